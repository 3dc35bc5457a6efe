"""Answers GetMember and GetMetrics from one member's view of itself and the group."""

from collections.abc import Callable

import msgspec

from ...fs.errors import TideError
from ...fs.messages.locations import ServerAddress
from ...fs.messages.raft import Configuration, MemberStatus, Metrics
from ...fs.ports.clock import Clock, elapsed_ns
from ...fs.releases import THIS_RELEASE
from ..config import MetaserverConfig
from ..raft.contract import Role
from ..replication.checkpointer import Checkpointer
from ..replication.driver import Driver
from ..replication.peers.snapshot_sender import SnapshotSender
from ..sessions.recalls import RecallStatistics

JOINING = "joining"
REMOVED = "removed"
NEVER_MS = -1


class MemberView:
    """What a member reports about itself, whether or not it leads."""

    def __init__(
        self,
        config: MetaserverConfig,
        driver: Driver,
        checkpointer: Checkpointer,
        sender: SnapshotSender,
        clock: Clock,
        addresses: list[str],
        pid: int,
        duplicates: Callable[[], list[str]],
        copy_failure: Callable[[], str],
    ) -> None:
        """``duplicates`` returns a sentence for each member whose id a second process claims.
        ``copy_failure`` returns why the working copy was recently rebuilt, or nothing."""
        self._copy_failure = copy_failure
        self.duplicates = duplicates
        self.server = config.server
        self.recalls = RecallStatistics()
        self.lock_revocations = 0
        self.silent_sessions_ended = 0
        self._config = config
        self._driver = driver
        self._checkpointer = checkpointer
        self._sender = sender
        self._clock = clock
        self.pid = pid
        self._addresses = {member.server: member for member in config.member_addresses}
        self._addresses.setdefault(self.server, ServerAddress(self.server, config.host, addresses))

    def host_of(self, server: int) -> str:
        """The name of a member's machine, if it is known."""
        return next((p.host for p in self.configuration().places if p.server == server), "")

    def configuration(self) -> Configuration:
        """The configuration in force. Addresses in this member's configuration file take
        precedence."""
        now = self._driver.core.configuration
        places = [self._addresses.get(member.server, member) for member in now.places]
        return msgspec.structs.replace(now, places=places)

    def status(self) -> MemberStatus:
        """The current status of this member."""
        driver = self._driver
        core = self._driver.core
        return MemberStatus(
            cluster=self._config.cluster,
            server=self.server,
            host=self._config.host,
            pid=self.pid,
            role=self._role(),
            term=core.term,
            leader=core.leader,
            commit_index=core.commit_index,
            applied_index=driver.state.totals.applied_index,
            first_index=driver.oplog.first_index,
            last_index=driver.oplog.last_index,
            checkpoint_index=self._checkpointer.checkpoint_index,
            snapshot_ns=self._checkpointer.checkpoint_ns,
            elections=core.elections,
            configuration=self.configuration(),
            lag=self._lag(),
            spare_bytes=driver.space.space().spare_bytes if driver.space is not None else 0,
            has_lost_records=driver.has_lost_records,
            lacks_inodes=driver.space is not None and driver.space.lacks_inodes(),
            release=THIS_RELEASE,
            copy_failure=self._copy_failure(),
        )

    async def obstacle(self) -> str:
        """Why the group cannot rely on this member at the moment; empty if it can."""
        if self.server not in self._driver.core.configuration.voters:
            return "this metaserver is not a voting member"
        try:
            await self._driver.confirm()
        except TideError:
            return "this metaserver reaches no leader, or has not caught up"
        return ""

    def storage_problem(self) -> str:
        """A message on why this member cannot create checkpoints; empty if it can."""
        why = self._checkpointer.problem
        return f"no checkpoint of the metadata can be made, so its log grows: {why}" if why else ""

    def storage_note(self) -> str:
        """A note that space for checkpoints is low; empty if there is enough."""
        if not self._checkpointer.is_low_on_space:
            return ""
        return (
            f"the disk with the metadata ({self._config.data}) is low on space: it holds no"
            " second checkpoint"
        )

    def metrics(self) -> Metrics:
        """The metrics of this process, as described in `fs/metrics/catalog.py`."""
        core = self._driver.core
        totals = self._driver.state.totals
        behind = [core.next_index - 1 - found.match_index for found in core.progress().values()]
        age_ns = self._clock.wall_ns() - self._checkpointer.checkpoint_ns
        values: dict[str, float] = {
            "raft_term": core.term,
            "raft_leads": core.role is Role.LEADER,
            "raft_commit_index": core.commit_index,
            "raft_applied_index": totals.applied_index,
            "raft_elections_total": core.elections,
            "raft_lag_max": max(behind, default=0),
            "log_first_index": self._driver.oplog.first_index,
            "log_last_index": self._driver.oplog.last_index,
            "log_syncs_total": self._driver.oplog.syncs,
            "entries_applied_total": self._driver.applied_count,
            "cluster_version": totals.version,
            "session_lease_told_ms": totals.lease_ms,
            "locks_held": totals.locks_held,
            "locks_waiting": totals.locks_waiting,
            "silent_sessions": self._driver.state.tables.sessions.silent.count(),
            "silent_sessions_ended_total": self.silent_sessions_ended,
            "lock_revocations_total": self.lock_revocations,
            **self.recalls.values(leads=core.role is Role.LEADER),
            "checkpoint_index": self._checkpointer.checkpoint_index,
            "checkpoint_age_s": age_ns // 10**9 if self._checkpointer.checkpoint_ns else -1,
            "snapshots_sent_total": self._sender.sent_count,
            "snapshots_installed_total": self._driver.installed_count,
        }
        return Metrics([(name, float(value)) for name, value in values.items()])

    def _role(self) -> str:
        core = self._driver.core
        now = self._driver.core.configuration
        if self.server in now.removed:
            return REMOVED
        if core.role is not Role.LEADER and not now.voters:
            return JOINING
        return core.role.value

    def _lag(self) -> list[tuple[int, int, int]]:
        now_ns = elapsed_ns(self._clock)
        return [
            (
                server,
                progress.match_index,
                (now_ns - progress.heard_ns) // 10**6 if progress.heard_ns else NEVER_MS,
            )
            for server, progress in sorted(self._driver.core.progress().items())
        ]
