"""Assembles the components of one leader, and orders the updates of their tables.

``sessions/`` and ``chunks/`` do not depend on each other. This module coordinates what concerns
both.
"""

import logging
from collections.abc import Iterable, Sequence

import trio

from ...fs.flight_recorder import NO_INODE, recorder
from ...fs.messages import locks
from ...fs.ports import Ports
from ..chunks.capabilities import Capabilities
from ..chunks.chunk_manager import ChunkManager
from ..chunks.maintenance import Maintenance
from ..config import MetaserverConfig
from ..replication.driver import Driver, perform_with_retry
from ..replication.pause_aware_clock import HEARTBEATS_PER_GAP, PauseAwareClock
from ..sessions.arbiter import Arbiter
from ..sessions.budget_recalls import BudgetRecalls
from ..sessions.coherence import Coherence
from ..sessions.failed_writers import FailedWriters
from ..sessions.recalls import Recalls
from ..sessions.session_manager import SessionConnections, SessionManager
from ..sessions.tail_gate import TailGate
from ..state.effects import (
    AccessChanged,
    ChunksDoubted,
    ChunksDropped,
    ChunkserversChanged,
    ChunksReweighed,
    Effect,
    FeedGrown,
    FeedsChanged,
    GrownPastTruncation,
    LocksGranted,
    LocksRevoked,
    MovesChanged,
    Orphaned,
    ServerAdmitted,
    SessionEnded,
    SessionSilenced,
    SessionStarted,
    SilenceEnded,
    UnfinishedCloneTrashed,
)
from ..state.entries import FormatCluster
from ..state.tables.tails import TailRecord
from .authorization import Authorization
from .clone_remains import CloneRemains
from .feeds import FeedKeeper
from .incidents import IncidentLog
from .machines import sites
from .maintenance_windows import MaintenanceWindows
from .member_status import MemberView
from .moves.coordinator import MoveCoordinator
from .moves.lost_moves import LostMoves
from .moves.participant import MoveParticipant
from .moves.writers import WriterSearch
from .mutations import Mutations
from .reachability import Reachability
from .revocations import LostRevocations
from .size_propagation import propagate_sizes
from .snapshot_schedule import SnapshotScheduler
from .snapshots import SnapshotCreator
from .state_check import Corrections
from .steering import MemberLink, Steering
from .tail_recovery import TailRecovery
from .trash_purger import TrashPurger
from .volume_removal import VolumeRemover

log = logging.getLogger(__name__)


class Leader:
    """The leader's components: built from the state when a term begins, and dropped at its end.

    Request handlers and health checks take their components from here. So the parts of ``sessions``
    and ``chunks`` that they use directly are attributes too.
    """

    def __init__(
        self,
        config: MetaserverConfig,
        ports: Ports,
        driver: Driver,
        view: MemberView,
        term: int,
        link_to: MemberLink,
    ) -> None:
        self.config = config
        self.ports = ports
        self.driver = driver
        self.state = state = driver.state
        self.term = term
        self.view = view
        self.incidents = IncidentLog()
        self.reachability = Reachability(config, ports)
        clock = PauseAwareClock(ports.clock, HEARTBEATS_PER_GAP * config.heartbeat * 10**6)
        self.clock = clock
        self.began_ns = clock.now_ns()
        self.connections = SessionConnections()
        self.sessions = SessionManager(
            state, driver, clock, self.connections, config.session_lease, config.lock_protection
        )
        self.silence = self.sessions.silence
        self.retained_files = self.sessions.retained_files
        self.orphans = self.sessions.orphans
        self.authorization = Authorization(state, self.sessions)
        leases = self.sessions.leases
        grace_period = self.sessions.grace_period
        arbiter = Arbiter(
            leases,
            grace_period,
            exists=lambda inode: state.tables.inodes.get(inode) is not None,
            leads=lambda: driver.term == term and driver.leads(),
        )
        self.recalls = Recalls(state, self.sessions, arbiter, self.connections, clock, view.recalls)
        gate = TailGate(state.tables, leases.lost_tails)
        self.coherence = Coherence(
            state, leases, grace_period, arbiter, self.recalls, gate, self._recover_tails
        )
        self.writers = FailedWriters(state, driver, leases, self.coherence)
        self.chunks = ChunkManager(config, state, driver, clock, ports.randomness, term)
        self.chunkservers = self.chunks.servers
        self.reverted_servers = self.chunks.reverted
        self.tails = TailRecovery(driver, gate, self.sessions, self.coherence, self.chunks)
        self.windows = MaintenanceWindows(state, driver, clock, self.chunks)
        self.steering = Steering(config, ports.clock, driver, self.chunks, self.windows, link_to)
        self.capabilities = Capabilities(
            state, self.chunks.connections, ports.clock, ports.randomness
        )
        self.revocations = LostRevocations(driver, clock, config.chunkserver_dead)
        self.maintenance = Maintenance(
            config,
            state,
            driver,
            self.chunks,
            clock,
            ports.randomness,
            reservations_known=lambda: not grace_period.is_active,
            sites=lambda: sites(state, driver.core.configuration),
        )
        self.volume_remover = VolumeRemover(state, driver, self.coherence)
        self.snapshots = SnapshotCreator(
            state, driver, clock, self.coherence, self.chunks, self.capabilities
        )
        self.snapshot_scheduler = SnapshotScheduler(
            state, driver, driver.group_clock, self.coherence, self.snapshots
        )
        self.clone_remains = CloneRemains(driver, self.coherence, self.snapshot_scheduler)
        self.feeds = FeedKeeper(state, driver, self.connections)
        self.coordinator = MoveCoordinator(driver, self.coherence)
        search = WriterSearch(state, self.sessions.open_files, self.connections)
        self.lost_moves = LostMoves(
            driver, self.coherence, self.chunks.connections, self.revocations
        )
        self.participant = MoveParticipant(
            ports, driver, self.coherence, search, self.coordinator, self.lost_moves
        )
        self.corrections = Corrections(driver, self.coherence)
        self.trash = TrashPurger(
            state,
            driver,
            driver.group_clock,
            self.chunks,
            -(-config.trash // 1000),  # rounded up: 0 would disable the trash
            self.orphans.wake,
            config.backup_pin,
        )
        self.budgets = BudgetRecalls(
            state, driver, clock, self.sessions.session_leases, self.connections, self.coherence
        )
        self.mutations = Mutations(
            state,
            driver,
            clock,
            self.sessions,
            self.chunks,
            self.coherence,
            self.volume_remover,
            self.snapshot_scheduler,
            self.budgets,
        )

    async def begin(self) -> None:
        """Log the entries that the term needs before it serves requests. Raises NOT_LEADER if the
        term has ended."""
        if not self.state.totals.cluster:
            await perform_with_retry(self.driver, _format_cluster(self.config))
        await self.sessions.begin()
        await self.chunks.begin()

    async def run(self) -> None:
        """Run the background tasks until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.sessions.run, self._before_expiry)
            nursery.start_soon(self.tails.run)
            nursery.start_soon(self.writers.run)
            nursery.start_soon(self.budgets.run)
            nursery.start_soon(self.chunks.run)
            nursery.start_soon(self.capabilities.run)
            nursery.start_soon(self.revocations.run)
            nursery.start_soon(self.maintenance.run, self.writers.wake)
            nursery.start_soon(self.windows.run)
            nursery.start_soon(self.volume_remover.run)
            nursery.start_soon(self.snapshot_scheduler.run)
            nursery.start_soon(self.trash.run)
            nursery.start_soon(propagate_sizes, self.driver)
            nursery.start_soon(self.coordinator.run)
            nursery.start_soon(self.participant.run)
            nursery.start_soon(self.lost_moves.run)
            self.feeds.maintain_in(nursery)
            self.steering.run_in(nursery)
            self.clone_remains.remove_in(nursery)

    async def _recover_tails(self, tails: list[TailRecord]) -> None:
        await self.tails.attempt(tails)

    async def _before_expiry(self, session: int) -> None:
        await self.tails.before_expiry(session)
        await self.writers.before_expiry(session)

    def resume(
        self, session: int, open_inodes: Iterable[int], reserved: Iterable[tuple[int, int, int]]
    ) -> None:
        """Restore what a session holds: its open files, and the (inode, index, handle) of its
        uncommitted reserved chunks."""
        self.chunks.resume(session, reserved)
        self.sessions.resume(session, open_inodes)

    def follow(self, effects: Sequence[Effect]) -> None:
        """Perform the effects of an applied entry, before its proposer gets the reply."""
        for effect in effects:
            if isinstance(effect, Orphaned):
                self.orphans.orphaned(effect.inode)
                self.retained_files.orphaned(effect.inode)
            elif isinstance(effect, ChunksDropped):
                self.chunks.delete(effect.handles)
            elif isinstance(effect, ChunksDoubted):
                self.chunks.examine(effect.handles)
                self.writers.wake()
            elif isinstance(effect, GrownPastTruncation):
                self.chunks.grown_past_truncation(effect.handle)
            elif isinstance(effect, ChunksReweighed):
                self.chunks.examine(effect.handles)
            elif isinstance(effect, AccessChanged):
                self.capabilities.access_changed()
                self.silence.access_changed()
                if effect.in_place:
                    self.authorization.limits_changed(effect.in_place, self.connections.peers())
            elif isinstance(effect, ChunkserversChanged):
                self.chunks.servers_changed()
                self.steering.wake()
            elif isinstance(effect, ServerAdmitted):
                self.steering.wake()
            else:
                self._follow_volume(effect)

    def _follow_volume(self, effect: Effect) -> None:
        if isinstance(effect, FeedGrown):
            self.feeds.grown(effect.volume)
        elif isinstance(effect, FeedsChanged):
            self.feeds.changed()
        elif isinstance(effect, MovesChanged):
            self.coordinator.wake()
            self.participant.wake()
        elif isinstance(effect, UnfinishedCloneTrashed):
            self.clone_remains.purge(effect.directory)
        else:
            self._follow_session(effect)

    def _follow_session(self, effect: Effect) -> None:
        if isinstance(effect, SessionStarted):
            self.sessions.started(effect.session)
        elif isinstance(effect, SessionEnded):
            self._end_session(effect.session, expired=effect.expired)
        elif isinstance(effect, SessionSilenced):
            self._end_session(effect.session, expired=True)
        elif isinstance(effect, SilenceEnded):
            recorder.record(NO_INODE, "silence ended", session=effect.session, heir=effect.heir)
            if effect.heir:
                log.info("session %d continues as session %d", effect.session, effect.heir)
            else:
                self.view.silent_sessions_ended += 1
                self.orphans.expect_space()
            self.sessions.close_files(effect.session, effect.heir)
        elif isinstance(effect, LocksRevoked):
            self.view.lock_revocations += 1
            recorder.record(effect.inode, "locks revoked", session=effect.session)
            log.warning("silent session %d loses its locks on inode %d", *effect)
        elif isinstance(effect, LocksGranted):
            # A client that misses the notification polls.
            notice = locks.LocksGranted(effect.session, effect.grants)
            self.connections.notify(effect.session, notice)

    def _end_session(self, session: int, *, expired: bool) -> None:
        """Remove a session from all tables. Changes that wait for it are woken last."""
        recorder.record(NO_INODE, "session ended", session=session, expired=expired)
        if expired:
            log.info("session %d has expired", session)
            self.writers.wake()
        self.chunks.end_session(session, expired=expired)
        self.sessions.end(session)
        self.connections.end(session)
        self.mutations.end_session(session)
        self.recalls.end(session)
        self.tails.after_session_end()
        self.clone_remains.examine_snapshots()
        self.coherence.session_reclaimed()


def _format_cluster(config: MetaserverConfig) -> FormatCluster:
    """The first entry of a new cluster."""
    return FormatCluster(
        cluster=config.cluster,
        replicas=config.replicas,
        root_mode=config.root_mode,
        root_uid=config.root_uid,
        root_gid=config.root_gid,
        raises_replicas=config.raises_replicas,
        stays_single=config.stays_single,
    )
