"""Builds the report of ``tidefs status`` from the leader's status and the local processes."""

from collections.abc import Callable
from typing import Any

import msgspec

from ...client.fuse import mountinfo
from ...client.mount import status_file
from ...fs.errors import Code, TideError
from ...fs.ids import ServerId, server_name
from ...fs.messages.health import ERROR, NOTICE, WARNING, Alert, from_sentence
from ...fs.messages.hello import METASERVER
from ...fs.messages.meta import ServerStatus, Status
from ...fs.messages.mount import ConnectionStatus
from ..exits import Failure, failure_of
from ..local_cluster.cluster import Cluster
from ..local_cluster.cluster_file import Member
from ..local_cluster.data_directories import is_fenced, is_lost
from ..local_cluster.mount_refs import MountRef
from ..local_cluster.supervisor_state import crash_loops
from .group_view import JOINING, LEADER, REMOVED, START_OTHERS, GroupView, full_disk
from .mount_client import connection_of
from .target import with_names


class ServerReport(msgspec.Struct):
    """One server. ``pid`` is 0 if it is not running. ``state``: the role of a metaserver in the
    group (leader, follower, learner, ...), or up, down, unreachable."""

    role: str
    id: str
    name: str
    host: str
    addresses: list[str]
    pid: int
    state: str
    total_bytes: int
    free_bytes: int
    chunks: int


class MountReport(msgspec.Struct):
    """One mount on this machine. ``driver``: kernel or pyfuse3; empty before the driver is chosen,
    or if another user owns the mount. ``connection`` is set only for this user's mounts that can
    work offline."""

    mount_point: str
    pid: int
    driver: str
    connection: ConnectionStatus | None = None


class Report(msgspec.Struct):
    """The report, as ``status --json`` prints it.

    The cluster is healthy if ``problems`` is empty; ``notes`` need no action. Each of the
    ``alerts`` also appears as a sentence in ``problems`` or, if it is a notice, in ``notes``.
    ``stored_bytes`` counts live files only, not snapshots or the trash.
    """

    source: str
    cluster: str
    reachable: bool
    healthy: bool
    replicas: int
    inodes: int
    stored_bytes: int
    chunks: int
    chunks_missing_copies: int
    sessions: int
    total_bytes: int
    free_bytes: int
    servers: list[ServerReport]
    mounts: list[MountReport]
    problems: list[str]
    notes: list[str] = msgspec.field(default_factory=list)
    snapshot_bytes: int = 0
    trash_bytes: int = 0
    alerts: list[Alert] = msgspec.field(default_factory=list)
    in_maintenance: list[str] = msgspec.field(default_factory=list)
    """The ids of the servers in maintenance."""

    def add(self, alert: Alert) -> None:
        """Add an alert, and its sentence to the problems or notes."""
        self.alerts.append(alert)
        (self.notes if alert.severity == NOTICE else self.problems).append(alert.sentence())
        self.healthy = not self.problems

    def rename(self, with_names: Callable[[str], str]) -> None:
        """Replace server ids by names in all alerts and sentences, so that both stay consistent."""
        self.problems = [with_names(problem) for problem in self.problems]
        self.notes = [with_names(note) for note in self.notes]
        self.alerts = [
            Alert(one.name, one.severity, with_names(one.cause), with_names(one.remedy))
            for one in self.alerts
        ]

    def as_builtins(self) -> Any:
        """Convert to JSON-compatible values."""
        built = msgspec.to_builtins(self)
        for mount, fields in zip(self.mounts, built["mounts"], strict=True):
            fields["connection"] = mount.connection and msgspec.structs.asdict(mount.connection)
        built["alerts"] = [msgspec.structs.asdict(alert) for alert in self.alerts]
        return built


def report_of(source: str, status: Status | Alert) -> Report:
    """Build the report from the leader's status, or from the alert that explains its absence."""
    report = Report(
        source=source,
        cluster="",
        reachable=not isinstance(status, Alert),
        healthy=False,
        replicas=0,
        inodes=0,
        stored_bytes=0,
        chunks=0,
        chunks_missing_copies=0,
        sessions=0,
        total_bytes=0,
        free_bytes=0,
        servers=[],
        mounts=[],
        problems=[],
    )
    if isinstance(status, Alert):
        report.add(status)
        return report
    report.cluster = status.cluster
    report.replicas = status.replicas_wanted
    report.inodes = status.inodes
    report.stored_bytes = status.stored_bytes
    report.snapshot_bytes = status.snapshot_bytes
    report.trash_bytes = status.trash_bytes
    report.chunks = status.chunks
    report.chunks_missing_copies = status.chunks_missing_copies
    report.sessions = status.sessions
    report.servers = [_of_server(server) for server in status.servers]
    up = [server for server in status.servers if server.role != METASERVER]
    report.total_bytes = sum(server.total_bytes for server in up if server.state == "up")
    report.free_bytes = sum(server.free_bytes for server in up if server.state == "up")
    report.in_maintenance = [server_name(ServerId(server)) for server in status.in_maintenance]
    named = {alert.sentence() for alert in status.alerts}
    report.notes = [sentence for sentence in status.notes if sentence not in named]
    report.healthy = True
    for alert in status.alerts:
        report.add(alert)
    for sentence in status.problems:
        if sentence not in named:  # a leader of release 0.2 or earlier names no check
            report.add(Alert("UNCLASSIFIED", WARNING, sentence, ""))
    return report


def report_without_leader(source: str, error: TideError, view: GroupView) -> Report:
    """Build the report for a cluster without a reachable leader, listing the members that
    answered."""
    report = report_of(source, _no_status_alert(error, view))
    _add_seen(report, view)
    return report


def _no_status_alert(error: TideError, view: GroupView) -> Alert:
    why = failure_of(error).message
    if error.code is Code.ACCESS_DENIED:
        if "`tidefs " in why:  # the metaserver has named the remedy
            return from_sentence("NO_ACCESS", ERROR, why, separator=". " if ". " in why else ": ")
        return Alert("NO_ACCESS", ERROR, why, "enrol this machine with `tidefs access add`")
    if error.code is Code.WRONG_PROTOCOL:
        remedy = "check the address, and upgrade the side that runs the older release"
    elif error.code in (Code.WRONG_CLUSTER, Code.WRONG_ROLE):
        remedy = "name a metaserver of this cluster"
    elif not view.up():
        why = f"no metaserver answers: {why}"
        remedy = "check the address, and start a majority of the metaservers"
    elif view.configuration is None:
        remedy = "name a metaserver that is a member of the group"
    elif view.leader is not None or view.may_elect():
        remedy = (
            "repeat the command; if this persists, see `tidefs cluster status` and the logs of the"
            " metaservers"
        )
    else:
        why = why.removesuffix(f"; {START_OTHERS}")
        remedy = (
            f"{START_OTHERS}; only if their disks are lost, run `tidefs cluster recover DIR` on a"
            " surviving machine"
        )
    return Alert("NO_LEADER", ERROR, why, remedy)


def _of_server(server: ServerStatus) -> ServerReport:
    return ServerReport(
        role=server.role,
        id=server_name(ServerId(server.server)),
        name="",
        host=server.host,
        addresses=server.addresses,
        pid=server.pid,
        state=server.state,
        total_bytes=server.total_bytes,
        free_bytes=server.free_bytes,
        chunks=server.chunks,
    )


def _add_seen(report: Report, view: GroupView) -> None:
    """Add the metaservers that answer although there is no leader."""
    for one in view.members:
        if one.status is not None:
            report.servers.append(
                ServerReport(
                    role=METASERVER,
                    id=one.id,
                    name="",
                    host=one.status.host,
                    addresses=one.addresses,
                    pid=one.status.pid,
                    state=one.status.role,
                    total_bytes=0,
                    free_bytes=0,
                    chunks=0,
                )
            )


def add_full_disks(report: Report, view: GroupView) -> None:
    """Add an alert for each follower whose disk is full. The leader reports its own disk."""
    for one in view.members:
        if one.status is not None and one.status.role != LEADER:
            for sentence in full_disk(f"{METASERVER} {one.id}", one.status):
                report.add(from_sentence("METADATA_DISK_FULL", WARNING, sentence))


def add_local(
    report: Report,
    cluster: Cluster,
    running: dict[str, int],
    users: list[MountRef],
    view: GroupView,
) -> None:
    """Add the servers and mounts of the cluster directory, and alerts for servers that do not
    work."""
    report.cluster = cluster.file.cluster
    report.replicas = report.replicas or cluster.file.replicas
    report.mounts = [_mount_report(ref) for ref in users]
    known = {server.id: server for server in report.servers}
    members = []
    for member in cluster.file.members:
        identity = server_name(ServerId(member.server))
        server = known.pop(identity, None) or ServerReport(
            role=member.role,
            id=identity,
            name="",
            host="",
            addresses=cluster.addresses(member),
            pid=0,
            state="unreachable",
            total_bytes=0,
            free_bytes=0,
            chunks=0,
        )
        server.name = member.name
        server.pid = running.get(member.name, 0)
        if alert := membership_alert(cluster, member, view):
            server.state = REMOVED if alert.name == "METASERVER_REMOVED" else JOINING
            report.add(alert)
        else:
            _assess_server(report, cluster, member, server)
        members.append(server)
    report.servers = [*members, *known.values()]
    try:
        cluster.check_address()
    except Failure as failure:
        report.add(from_sentence("ADDRESS_MISSING", WARNING, failure.message))
    for alert in crash_loops(cluster.directory):
        report.add(alert)
    report.rename(lambda text: with_names(cluster, text))


def _mount_report(ref: MountRef) -> MountReport:
    mount = mountinfo.mount_at(ref.mount_point)
    note = None if mount is None else status_file.status_of(mount)
    if mount is None or note is None:
        return MountReport(ref.mount_point, ref.pid, "")
    return MountReport(ref.mount_point, ref.pid, note.driver, connection_of(mount))


def add_mounts(report: Report, addresses: list[str]) -> None:
    """Add the local mounts whose SOURCE contains one of these addresses."""
    for mount in mountinfo.mounts():
        name = mount.source.removeprefix(mountinfo.SOURCE_PREFIX)
        if mount.is_tidefs and set(name.split(",")).intersection(addresses):
            note = status_file.status_of(mount)
            if note is not None:
                connection = connection_of(mount)
                report.mounts.append(MountReport(mount.point, note.pid, note.driver, connection))


def membership_alert(cluster: Cluster, member: Member, view: GroupView) -> Alert | None:
    """Return an alert, with the command to run, for a local metaserver that is not a member of the
    leader's group."""
    group, seen = view.configuration, view.find(member.server)
    if member.role != METASERVER or view.leader is None or group is None:
        return None
    if member.server in (*group.voters, *group.voters_before, *group.learners):
        return None
    if member.server in group.removed and not is_fenced(cluster.member_directory(member)):
        cause = f"{member.name} was removed from the group, or replaced"
        remedy = f"`tidefs cluster remove {cluster.directory} {member.name}` retires it"
        return Alert("METASERVER_REMOVED", WARNING, cause, remedy)
    if seen is None or seen.status is None or seen.status.role != JOINING:
        return None
    if member.joining:
        return from_sentence("MEMBER_NOT_VOTING", WARNING, cluster.joining_message(member))
    remedy = f"`tidefs cluster replace {cluster.directory} {member.name}` replaces the lost one"
    if not member.replaces:
        where = cluster.addresses(member)[-1].removeprefix("tcp:")
        remedy = (
            f"add two at once with `tidefs cluster add {cluster.directory} --address {where}"
            " --address OTHER:PORT`, or replace a member with `tidefs cluster replace"
            f" {cluster.directory} HOST`"
        )
    return Alert("METASERVER_WAITING", WARNING, f"{member.name} waits to join the group", remedy)


def _assess_server(report: Report, cluster: Cluster, member: Member, server: ServerReport) -> None:
    """Set the state of a server from the leader's view and the local process, and add its
    alerts."""
    severity = NOTICE if server.id in report.in_maintenance else WARNING
    if not server.pid:
        server.state = "down"
        if member.role == METASERVER and is_lost(cluster.member_directory(member)):
            report.add(from_sentence("METASERVER_DATA_LOST", WARNING, cluster.loss_message(member)))
        elif is_fenced(cluster.member_directory(member)):
            report.add(from_sentence("METASERVER_FENCED", WARNING, cluster.fenced_message(member)))
        else:
            cause, remedy = (
                f"{server.name} does not run",
                f"`tidefs up {cluster.directory}` starts it",
            )
            report.add(Alert("SERVER_NOT_RUNNING", severity, cause, remedy))
    elif server.state == "down":
        server.state = "unreachable"
    if server.state == "unreachable" and report.reachable:
        cause = f"{server.name} runs (pid {server.pid}), but the leader has no contact with it"
        remedy = f"see {cluster.directory_of(server.name)}/log"
        report.add(Alert("SERVER_UNREACHABLE", severity, cause, remedy))
    if member.joining:
        report.add(from_sentence("MEMBER_NOT_VOTING", WARNING, cluster.joining_message(member)))
