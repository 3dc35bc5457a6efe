"""The configuration file of a metaserver, which `deploy/` or a person writes."""

import msgspec

from ..fs.errors import Code, TideError
from ..fs.limits import (
    CHECKPOINT_ENTRIES,
    CHUNKSERVER_DEAD_MS,
    GARBAGE_GRACE_MS,
    HEARTBEAT_MS,
    LOG_RECORD_MAX_BYTES,
    LOG_SEGMENT_BYTES,
    MEMBERS_MAX,
    MOVE_BYTES_PER_S,
    RAFT_ELECTION_MIN_MS,
    RAFT_HEARTBEAT_MS,
    REPLICAS_DEFAULT,
    REPLICAS_MAX,
    REPLICAS_MIN_DURING_REPAIR,
    SESSION_LEASE_MS,
    TRASH_MS,
)
from ..fs.log import LEVELS
from ..fs.messages.places import ServerPlace
from ..fs.metrics.address import FORMS, is_metrics_address
from ..fs.process.config import Config, Duration, Size
from .storage.log_format import CLUSTER_ID_MAX_BYTES


class MemberConfig(Config, frozen=True, kw_only=True):
    """One metaserver of the group, and its addresses, the preferred one first."""

    server: int
    host: str = ""
    addresses: list[str]


class MetaserverConfig(Config, frozen=True, kw_only=True):
    """The configuration of one metaserver. Keys with a default are optional."""

    cluster: str
    server: int
    data: str
    listen: list[str]
    host: str = ""
    members: list[MemberConfig] = msgspec.field(default_factory=list)
    """The group: its founders when the directory is formatted, later the addresses of its members,
    which take precedence over those in the log. Empty: a group of one."""
    raft_heartbeat: Duration = Duration(RAFT_HEARTBEAT_MS)
    """The interval of a leader's heartbeats."""
    election_timeout: Duration = Duration(RAFT_ELECTION_MIN_MS)
    """A follower that hears no leader for so long, and up to twice as long, stands for election."""
    replicas: int = REPLICAS_DEFAULT
    """For a cluster that this start formats. Later the state has it."""
    log_level: str = "info"
    metrics: str = ""
    """The address of the HTTP endpoint for Prometheus; empty: there is none."""
    identity: str = ""
    """A directory with ``certificate.pem`` and ``key.pem``: then TCP is used under TLS only."""
    access: str = ""
    """The directory with the authority (`fs/access/authority_files.py`), if that is another one."""
    ready_file: str = ""
    root_mode: int = 0o755
    root_uid: int = 0
    root_gid: int = 0
    session_lease: Duration = Duration(SESSION_LEASE_MS)
    heartbeat: Duration = Duration(HEARTBEAT_MS)
    chunkserver_dead: Duration = Duration(CHUNKSERVER_DEAD_MS)
    """A chunkserver that is silent for so long counts as down. After a start, all have so long to
    return."""
    repair_after: Duration = Duration(2 * CHUNKSERVER_DEAD_MS)
    """The copies of a chunkserver that is down for so long are replaced, and no earlier than that
    after a start."""
    domain_label: str = "rack"
    """Chunkservers with the same value of this label may fail together, so the copies of a chunk
    are put on others, if possible."""
    move_rate: Size = Size(MOVE_BYTES_PER_S)
    """How many bytes a second are copied to move chunks between chunkservers; 0: none are moved."""
    garbage_grace: Duration = Duration(GARBAGE_GRACE_MS)
    trash: Duration = Duration(TRASH_MS)
    """For so long what is deleted is kept, in volumes for which nothing was set. The first leader
    puts it into the state, and later the state has it."""
    backup_max_age: Duration | None = None
    """A backup that is older is a problem: see ``service/health/recovery.py``. 0: no limit."""
    replicas_min: int = REPLICAS_MIN_DURING_REPAIR
    checkpoint_entries: int = CHECKPOINT_ENTRIES
    log_segment: Size = Size(LOG_SEGMENT_BYTES)

    def check(self, name: str) -> None:
        """BAD_CONFIG, with the file ``name`` and the key, when a value is invalid."""
        for key, good, why in (
            ("cluster", 0 < len(self.cluster.encode()) <= CLUSTER_ID_MAX_BYTES, _CLUSTER),
            ("server", 0 < self.server < 1 << 63, "must be between 1 and 2^63 - 1"),
            ("data", bool(self.data), "must name a folder"),
            ("listen", bool(self.listen), "must name an address, such as tcp:127.0.0.1:7000"),
            ("replicas", 0 < self.replicas <= REPLICAS_MAX, f"must be 1 to {REPLICAS_MAX}"),
            ("replicas_min", self.replicas_min > 0, "must be at least 1"),
            ("metrics", not self.metrics or is_metrics_address(self.metrics), FORMS),
            ("log_level", self.log_level in LEVELS, f"must be one of {', '.join(LEVELS)}"),
            ("access", bool(self.identity) or not self.access, "goes with identity"),
            ("checkpoint_entries", self.checkpoint_entries > 0, "must be at least 1"),
            ("log_segment", self.log_segment > LOG_RECORD_MAX_BYTES, _SEGMENT),
            ("raft_heartbeat", self.raft_heartbeat > 0, "must be at least 1ms"),
            ("election_timeout", self.election_timeout >= 4 * self.raft_heartbeat, _TIMEOUT),
            ("members", len(self.members) <= MEMBERS_MAX, f"can be {MEMBERS_MAX} at most"),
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
                        f"{address} cannot be of server {seen[address]} and of {member.server}",
                    )

    def founders(self, name: str) -> list[ServerPlace]:
        """The founders of the group, when its directories are formatted. BAD_CONFIG as in
        ``check``."""
        if not self.members:
            return [self.own_place]
        if self.server not in [member.server for member in self.members]:
            raise _bad_member(name, f"does not name this server itself, {self.server}")
        if len(self.members) % 2 == 0:
            raise _bad_member(
                name,
                f"names {len(self.members)} servers: a group of an even number survives no more"
                " failures than one less; name one less, or one more",
            )
        return self.places

    @property
    def places(self) -> list[ServerPlace]:
        """The places of the members in the configuration."""
        return [ServerPlace(one.server, one.host, list(one.addresses)) for one in self.members]

    @property
    def own_place(self) -> ServerPlace:
        """The place of this server, for the others."""
        for place in self.places:
            if place.server == self.server:
                return place
        return ServerPlace(self.server, self.host, list(self.listen))


def _bad_member(name: str, why: str) -> TideError:
    return TideError(Code.BAD_CONFIG, f"{name}: members {why}")


_CLUSTER = f"must be a name of 1 to {CLUSTER_ID_MAX_BYTES} bytes"
_SEGMENT = f"must be more than {LOG_RECORD_MAX_BYTES} bytes, the largest record"
_TIMEOUT = "must be at least four times raft_heartbeat: some heartbeats may be lost"
