"""The configuration file of a metaserver, written by `deploy/` or by an administrator."""

import msgspec

from ..fs.errors import Code, TideError
from ..fs.limits import (
    CHECKPOINT_ENTRIES,
    CHUNKSERVER_DEAD_MS,
    GARBAGE_GRACE_MS,
    HEARTBEAT_MS,
    LOCK_PROTECTION_MS,
    LOG_RECORD_MAX_BYTES,
    LOG_SEGMENT_BYTES,
    MEMBERS_MAX,
    MOVE_BYTES_PER_S,
    RAFT_ELECTION_MIN_MS,
    RAFT_HEARTBEAT_MS,
    RAFT_PATIENCE_MS,
    REPLICAS_DEFAULT,
    REPLICAS_MAX,
    REPLICAS_MIN_DURING_REPAIR,
    SESSION_LEASE_MS,
    TRASH_MS,
)
from ..fs.log import LEVELS
from ..fs.messages.locations import ServerAddress
from ..fs.metrics.address import FORMS, is_metrics_address
from ..fs.process.config import Config, Duration, Retention, Size
from .storage.log_format import CLUSTER_ID_MAX_BYTES


class MemberConfig(Config, frozen=True, kw_only=True):
    """One metaserver of the group: an entry of ``members``."""

    server: int
    """The id of the member: the value of ``server`` in its own configuration file."""
    host: str = ""
    """The name of the member's machine. Its ``unix:`` addresses are used only by metaservers with
    the same host name."""
    addresses: list[str]
    """The addresses at which the member is reached, the preferred one first: ``tcp:HOST:PORT`` or
    ``unix:PATH``. At least one is required."""


class MetaserverConfig(Config, frozen=True, kw_only=True):
    """The configuration of one metaserver. Keys with a default are optional."""

    cluster: str
    """The id of the cluster: a string of your choice, which must be the same on all its servers."""
    server: int
    """The id of this metaserver, from 1 to 2^63 - 1. It must be unique in the cluster, and the id
    of a removed member cannot be used again."""
    data: str
    """The data directory, which holds the operation log, the state and the checkpoints."""
    listen: list[str]
    """The addresses on which the metaserver accepts connections: ``tcp:HOST:PORT`` or
    ``unix:PATH``. At least one is required."""
    host: str = ""
    """The name of this machine, as shown in ``tidefs status`` and in metrics. The metaserver uses
    the ``unix:`` addresses of another server only if both have the same ``host``."""
    members: list[MemberConfig] = msgspec.field(default_factory=list)
    """The metaservers of the group, one ``[[members]]`` table each. ``tidefs metaserver --format``
    takes the founding members from this list: an odd number, at most 9, including this server; an
    empty list founds a group of one. Afterwards the list only supplies addresses, which take
    precedence over the addresses that the group has recorded."""
    raft_heartbeat: Duration = Duration(RAFT_HEARTBEAT_MS)
    """The interval at which the leader sends Raft heartbeats to the other metaservers."""
    election_timeout: Duration = Duration(RAFT_ELECTION_MIN_MS)
    """How long a follower waits without a message from the leader before it starts an election. The
    actual wait is random, up to twice this value. Must be at least four times
    ``raft_heartbeat``."""
    election_patience: Duration = Duration(RAFT_PATIENCE_MS)
    """The most that is added to that wait while the connection to the leader stays open. The
    addition is one ``election_timeout``, and more after late heartbeats. ``"0s"`` disables it."""
    replicas: int = REPLICAS_DEFAULT
    """The replica count with which a new cluster is created, from 1 to 9. To change the count of an
    existing cluster, use ``tidefs cluster set``."""
    raises_replicas: bool = False
    """Whether the replica count of a new cluster rises with the number of machines, up to 3, until
    ``tidefs cluster set`` gives one. It has no effect on an existing cluster."""
    stays_single: bool = False
    """Whether a new cluster with one metaserver retains one voter when it has spares, until
    ``tidefs cluster add``. It has no effect on an existing cluster."""
    join: list[str] = msgspec.field(default_factory=list)
    """Addresses of the group's metaservers. A metaserver that is not a member yet offers itself
    there as a spare. Without any, it waits for ``tidefs cluster add`` or ``replace``."""
    promote_after: Duration = Duration(10_000)
    """How long a spare must have kept up with the log before the leader gives it a vote."""
    replace_after: Duration = Duration(3_600_000)
    """How long a voter must be down, outside maintenance, before a spare takes over its vote. A new
    leader begins the time again. 0 disables this."""
    log_level: str = "info"
    """The lowest severity that is logged: ``debug``, ``info``, ``warning`` or ``error``."""
    metrics: str = ""
    """The address of the HTTP endpoint for Prometheus: ``HOST:PORT``, or ``PORT`` for the loopback
    interface. Empty: no endpoint."""
    readiness: str = ""
    """The address of the HTTP endpoint for readiness probes, in the form of ``metrics``.
    ``GET /ready`` returns 200 while this metaserver votes, reaches a leader and has applied all
    committed changes, and otherwise 503. Empty: no endpoint."""
    identity: str = ""
    """The directory with this server's ``certificate.pem`` and ``key.pem``. If it is set, all TCP
    connections require mutual TLS."""
    access: str = ""
    """The directory with the certificate and the key of the certificate authority,
    ``authority.pem`` and ``authority.key``. Requires the key ``identity``. Empty: the files are in
    the ``identity`` directory."""
    ready_file: str = ""
    """A file to which the metaserver writes its process id, addresses, release and protocol
    version, as JSON, once it listens. Empty: no file."""
    root_mode: int = 0o755
    """The permission bits of the root directory of a new cluster. It has no effect on an existing
    cluster."""
    root_uid: int = 0
    """The user id that owns the root directory of a new cluster. It has no effect on an existing
    cluster."""
    root_gid: int = 0
    """The group id of the root directory of a new cluster. It has no effect on an existing
    cluster."""
    session_lease: Duration = Duration(SESSION_LEASE_MS)
    """How long the session of a client stays valid without renewal. The locks and leases of an
    unreachable client block other clients for about this long. Must not be 0."""
    lock_protection: Duration = Duration(LOCK_PROTECTION_MS)
    """How long readers cannot revoke the locks of an unreachable client after its session
    lease has ended. A new leader begins the time again. With 0, any conflicting request revokes
    these locks."""
    heartbeat: Duration = Duration(HEARTBEAT_MS)
    """The interval at which chunkservers send heartbeats to the leader. The chunkservers obtain
    this value from the leader. Must not be 0."""
    chunkserver_dead: Duration = Duration(CHUNKSERVER_DEAD_MS)
    """The time without a heartbeat after which a chunkserver counts as down. A new leader also
    waits this long for the chunkservers to register. Must not be 0."""
    repair_after: Duration = Duration(2 * CHUNKSERVER_DEAD_MS)
    """How long re-replication waits for a chunkserver that is down, and after an election."""
    domain_label: str = "rack"
    """Which key in the ``labels`` of the chunkservers defines the failure domains. With ``rack``,
    all chunkservers labelled ``rack=a`` form one domain. The replicas of a chunk are placed in
    different domains where possible."""
    move_rate: Size = Size(MOVE_BYTES_PER_S)
    """The maximum number of bytes per second, in the whole cluster, that are copied to drain
    chunkservers, to spread replicas over failure domains and hosts, and to balance free space. 0
    disables these moves. Re-replication is exempt."""
    garbage_grace: Duration = Duration(GARBAGE_GRACE_MS)
    """How long garbage collection waits before it deletes a replica that belongs to no file. A new
    chunk that a mount is still writing is not deleted."""
    trash: Retention = Retention(TRASH_MS)
    """How long deleted files stay in the trash, in volumes without a retention of their own. 0
    disables the trash, and more than 60 days counts as 60 days. Once the cluster has run with a
    value other than 0, it ignores changes of this key: use ``tidefs volume set --trash``."""
    backup_pin: Retention = Retention(14 * 86_400_000)
    """How long the newest metadata backup keeps its chunks unchanged. 0 disables these pins."""
    backup_max_age: Retention | None = None
    """The age of the last metadata backup above which the health check ``BACKUP_OLD`` warns. If the
    key is set, the check also warns when no backup exists; 0 disables the check. Without the key,
    the age is 7 days, and the check starts with the first backup."""
    file_backup_max_age: Retention | None = None
    """Like ``backup_max_age``, for the last complete ``tidefs backup run`` and the health check
    ``FILE_BACKUP_OLD``."""
    replicas_min: int = REPLICAS_MIN_DURING_REPAIR
    """The number of replicas that a write must reach, at least 1. While fewer replicas are
    available, writes wait. A volume with a lower replica count needs only as many replicas as its
    count."""
    checkpoint_entries: int = CHECKPOINT_ENTRIES
    """The number of operation log entries between two checkpoints, at least 1."""
    log_segment: Size = Size(LOG_SEGMENT_BYTES)
    """The size of each file of the operation log. Must exceed 8 MiB, the size of the largest
    record."""

    def check(self, name: str) -> None:
        """Raise BAD_CONFIG, with the file ``name`` and the key, if a value is invalid."""
        for key, good, why in (
            ("cluster", 0 < len(self.cluster.encode()) <= CLUSTER_ID_MAX_BYTES, _CLUSTER),
            ("server", 0 < self.server < 1 << 63, "must be between 1 and 2^63 - 1"),
            ("data", bool(self.data), "must name a directory"),
            ("listen", bool(self.listen), "must name an address, such as tcp:127.0.0.1:7000"),
            ("replicas", 0 < self.replicas <= REPLICAS_MAX, f"must be 1 to {REPLICAS_MAX}"),
            ("replicas_min", self.replicas_min > 0, "must be at least 1"),
            ("metrics", not self.metrics or is_metrics_address(self.metrics), FORMS),
            ("readiness", not self.readiness or is_metrics_address(self.readiness), FORMS),
            ("log_level", self.log_level in LEVELS, f"must be one of {', '.join(LEVELS)}"),
            ("access", bool(self.identity) or not self.access, "requires identity"),
            ("checkpoint_entries", self.checkpoint_entries > 0, "must be at least 1"),
            ("log_segment", self.log_segment > LOG_RECORD_MAX_BYTES, _SEGMENT),
            ("raft_heartbeat", self.raft_heartbeat > 0, "must be at least 1ms"),
            ("heartbeat", self.heartbeat > 0, "must be at least 1ms"),
            ("session_lease", self.session_lease > 0, "must be at least 1ms"),
            ("chunkserver_dead", self.chunkserver_dead > 0, "must be at least 1ms"),
            ("election_timeout", self.election_timeout >= 4 * self.raft_heartbeat, _TIMEOUT),
            (
                "members",
                len(self.members) <= MEMBERS_MAX,
                f"can have at most {MEMBERS_MAX} entries",
            ),
        ):
            if not good:
                raise TideError(Code.BAD_CONFIG, f"{name}: {key} {why}")
        self._check_members(name)

    def _check_members(self, name: str) -> None:
        seen: dict[str, int] = {}
        ids = [member.server for member in self.members]
        for member in self.members:
            if not 0 < member.server < 1 << 63:
                raise _bad_member(name, f"server {member.server} must be between 1 and 2^63 - 1")
            if ids.count(member.server) > 1:
                raise _bad_member(name, f"names server {member.server} twice: each has its own id")
            if not member.addresses:
                raise _bad_member(name, f"server {member.server} needs an address")
            for address in member.addresses:
                if seen.setdefault(address, member.server) != member.server:
                    raise _bad_member(
                        name,
                        f"{address} cannot belong to both server {seen[address]} and"
                        f" {member.server}",
                    )

    def founders(self, name: str) -> list[ServerAddress]:
        """The founding members, for formatting a data directory. Raises BAD_CONFIG as ``check``
        does."""
        if not self.members:
            return [self.own_address]
        if self.server not in [member.server for member in self.members]:
            raise _bad_member(name, f"does not name this server itself, {self.server}")
        if len(self.members) % 2 == 0:
            raise _bad_member(
                name,
                f"names {len(self.members)} servers: an even number tolerates no more"
                " failures than one server fewer; add or remove one",
            )
        return self.member_addresses

    @property
    def member_addresses(self) -> list[ServerAddress]:
        """The addresses of the configured members."""
        return [
            ServerAddress(member.server, member.host, list(member.addresses))
            for member in self.members
        ]

    @property
    def own_address(self) -> ServerAddress:
        """The address at which the other members reach this server."""
        for member in self.member_addresses:
            if member.server == self.server:
                return member
        return ServerAddress(self.server, self.host, list(self.listen))


def _bad_member(name: str, why: str) -> TideError:
    return TideError(Code.BAD_CONFIG, f"{name}: members {why}")


_CLUSTER = f"must be a name of 1 to {CLUSTER_ID_MAX_BYTES} bytes"
_SEGMENT = f"must be more than {LOG_RECORD_MAX_BYTES} bytes, the largest record"
_TIMEOUT = "must be at least four times raft_heartbeat: some heartbeats may be lost"
