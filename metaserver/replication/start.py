"""Creates the core and the driver of a member from the contents of its data directory."""

import logging

from ...fs.errors import Code, TideError
from ...fs.limits import CLOCK_DRIFT_MS, CLOCK_DRIFT_PARTS
from ...fs.messages.raft import Configuration
from ...fs.ports import Ports
from ...fs.ports.clock import elapsed_ns
from ..config import MetaserverConfig
from ..raft.contract import Begin, HardState, Timing
from ..raft.core import Member
from ..storage.free_space import SpaceGuard
from ..storage.hard_state import HardStateFile
from ..storage.recovery import Recovered
from .driver import Driver

log = logging.getLogger(__name__)

MS_NS = 10**6
SPARE_RECORDS = 64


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
    found = await _checked(hard_state, recovered.oplog.last_term, begin)
    return begin._replace(hard_state=found)


async def _checked(file: HardStateFile, last_term: int, begin: Begin) -> HardState:
    """Return the hard state. Raises CORRUPT if the log has a later term: this member may then have
    voted and lost the record of its vote.

    The only member of a group cannot have voted for another, so it continues after the log's term.
    """
    if last_term <= file.state.term:
        return file.state
    known = [begin.configuration, *(configuration for _, configuration in begin.later)]
    if any(
        [*configuration.voters, *configuration.voters_before] != [begin.server]
        for configuration in known
    ):
        raise TideError(
            Code.CORRUPT,
            f"hard_state is of term {file.state.term}, but the log has records of term {last_term}:"
            " it was lost, or is an old copy, and this server could vote twice. When the rest of"
            " the group is healthy, replace this member: tidefs cluster replace",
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
