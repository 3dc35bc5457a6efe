"""Creates the core and the driver of a member from the contents of its data directory."""

import logging

from ...fs.limits import CLOCK_DRIFT_MS, CLOCK_DRIFT_PARTS
from ...fs.messages.hello import METASERVER
from ...fs.messages.raft import Configuration
from ...fs.ports import Ports
from ...fs.ports.clock import elapsed_ns
from ...fs.rpc.handshake import Identity
from ..config import MetaserverConfig
from ..raft.contract import Begin, HardState, Timing
from ..raft.core import Member
from ..storage import hard_state as hard_state_file
from ..storage.damage import fatal_damage, naming_the_remedy
from ..storage.data_directory import open_directory
from ..storage.fence_mark import check_not_fenced
from ..storage.free_space import SpaceGuard
from ..storage.hard_state import HardStateFile
from ..storage.recovery import Recovered, has_hard_state, recover
from ..storage.recovery_timer import RecoveryTimer
from ..storage.store import Stores
from .driver import Driver

log = logging.getLogger(__name__)

MS_NS = 10**6
SPARE_RECORDS = 64


async def open_member(
    config: MetaserverConfig, ports: Ports, stores: Stores, timer: RecoveryTimer
) -> tuple[Recovered, Driver]:
    """Recover the data directory. The driver owns the recovered files. An error for damage names
    the remedy."""
    disk = ports.disk
    identity = Identity(config.cluster, METASERVER, config.server)
    with naming_the_remedy():
        founders = await open_directory(disk, identity, config.data, config.own_address)
        await check_not_fenced(disk)
        timer.ended("opening the data directory")
        recovered = await recover(
            disk, stores, config.cluster, segment_bytes=config.log_segment, phase_ended=timer.ended
        )
        try:
            if not await has_hard_state(disk, recovered, config.server, founders):
                log.warning("%s is lost, and the only member needs no vote", hard_state_file.PATH)
                await hard_state_file.renew(disk)
        except BaseException:
            recovered.store.close()
            recovered.oplog.close()
            raise
        return recovered, await start_driver(config, ports, recovered, founders)


async def start_driver(
    config: MetaserverConfig, ports: Ports, recovered: Recovered, founders: Configuration
) -> Driver:
    """Create a driver that is ready to ``run``. Takes ownership of ``recovered``, even on failure.

    ``founders``: the configuration from ``open_directory``, in force until the state or the log has
    another. Raises CORRUPT if the stored term and vote are outdated.
    """
    try:
        hard_state = await HardStateFile.open(ports.disk)
        try:
            begin = await _begin(config, ports, recovered, hard_state, founders)
            space = SpaceGuard(ports.disk, ports.clock, config.data)
            return Driver(Member(begin), recovered, hard_state, ports.clock, begin.timing, space)
        except BaseException:
            hard_state.close()
            raise
    except BaseException:
        recovered.store.close()
        recovered.oplog.close()
        raise


async def _begin(
    config: MetaserverConfig,
    ports: Ports,
    recovered: Recovered,
    hard_state: HardStateFile,
    founders: Configuration,
) -> Begin:
    group = recovered.state.tables.servers.group()
    applied_index = recovered.state.totals.applied_index
    begin = Begin(
        server=config.server,
        hard_state=hard_state.state,
        terms=recovered.oplog.terms,
        applied_index=applied_index,
        configuration=group or founders,
        later=[pair for pair in recovered.oplog.configurations if pair[0] > applied_index],
        timing=timing_of(config),
        now_ns=elapsed_ns(ports.clock),
        below=ports.randomness.below,
        logged=group is not None,
    )
    is_sole_member = recovered.is_sole_member(config.server, founders)
    found = await _checked(hard_state, recovered.oplog.last_term, is_sole_member=is_sole_member)
    return begin._replace(hard_state=found)


async def _checked(file: HardStateFile, last_term: int, *, is_sole_member: bool) -> HardState:
    """Return the hard state. Raises CORRUPT if the log has a later term: this member may then have
    voted and lost the record of its vote.

    The only member of a group cannot have voted for another, so it continues after the log's term.
    """
    if last_term <= file.state.term:
        return file.state
    if not is_sole_member:
        raise fatal_damage(
            f"hard_state is of term {file.state.term}, but the log has records of term {last_term}:"
            " it was lost, or is an old copy, and this server could vote twice"
        )
    log.warning("hard_state is older than the log: continuing after term %d", last_term)
    found = HardState(last_term, 0)
    await file.store(found)
    return found


def timing_of(config: MetaserverConfig) -> Timing:
    """The Raft timeouts."""
    return Timing(
        heartbeat_ns=config.raft_heartbeat * MS_NS,
        election_min_ns=config.election_timeout * MS_NS,
        drift_parts=CLOCK_DRIFT_PARTS,
        drift_ns=CLOCK_DRIFT_MS * MS_NS,
        spare_records=SPARE_RECORDS,
        patience_ns=config.election_patience * MS_NS,
    )
