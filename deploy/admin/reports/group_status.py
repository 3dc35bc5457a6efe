"""The report of ``tidefs cluster status``: the members of the group, and its problems."""

from collections.abc import Collection

import msgspec

from ....fs.errors import Code, TideError
from ....fs.messages.hello import METASERVER
from ....fs.messages.meta import GetStatus, Status
from ....fs.ports.clock import RealClock
from ...local_cluster.cluster_file import Member
from ...local_cluster.data_directories import is_fenced, is_lost
from ...terminal.console import shell_word
from ..leader.group_view import (
    JOINING,
    LEADER,
    REMOVED,
    VIEW_TIMEOUT_MS,
    GroupObserver,
    GroupView,
    MemberView,
    full_disk,
    no_leader_error,
)
from ..leader.rpc_client import RpcClient
from ..leader.target import Target
from ..servers.state_digests import Verification, compare
from .cluster_report import member_alerts, membership_alert

DOWN = "down"
FAR_BEHIND = 10_000
RECENT_CONTACT_MS = 500
_SECOND_NS = 10**9


class MemberReport(msgspec.Struct):
    """One member. If it did not answer, the numbers are 0 and the strings empty.

    ``role`` is a Role of raft/contract.py, or ``joining``, ``removed``, ``down``. ``vote``: whether
    it is a voter. Indexes count log entries; ``lag`` is the number of entries by which it trails
    the leader. ``silent_ms``: the time since the leader last received a message from it; -1: never.
    """

    id: str
    name: str
    host: str
    addresses: list[str]
    pid: int
    role: str
    vote: bool
    term: int
    commit: int
    applied: int
    lag: int
    silent_ms: int
    first_index: int
    last_index: int
    snapshot_index: int
    snapshot_age_s: int  # -1: no checkpoint was written or received since its start
    elections: int
    trouble: str
    in_maintenance: bool = False
    release: str = ""


class GroupReport(msgspec.Struct):
    """The report, as ``cluster status --json`` prints it. ``problems`` are sentences."""

    source: str
    cluster: str
    reachable: bool
    healthy: bool
    leader: str  # an id; empty: there is no leader
    term: int
    members: list[MemberReport]
    problems: list[str]
    verification: Verification | None
    notes: list[str] = msgspec.field(default_factory=list)
    """Sentences that need no action."""


async def fetch_report(target: Target, observer: GroupObserver, *, verify: bool) -> GroupReport:
    """Query all members and build the report."""
    view = await observer.observe()
    status = await _status_of_leader(observer.client, view)
    report = group_report(target, view, status.in_maintenance if status else ())
    if status is not None:
        report.problems += _cut_off(target, view, status)
    if verify and report.reachable:
        report.verification = verification = await compare(target, observer, view)
        if verification.agree is not True:
            report.problems.append(verification.sentence)
    report.healthy = not report.problems
    return report


async def _status_of_leader(client: RpcClient, view: GroupView) -> Status | None:
    if view.leader is None:
        return None
    try:
        return await client.call(view.leader.addresses, GetStatus(), timeout_ms=VIEW_TIMEOUT_MS)
    except TideError:
        return None


def _cut_off(target: Target, view: GroupView, status: Status) -> list[str]:
    """Describe the members that answer this machine, but not the leader."""
    down = {row.server for row in status.servers if row.state == DOWN} - {*status.in_maintenance}
    return [
        f"{target.name_of(member.server)} runs, but does not answer the leader: see its log, and"
        " check the network between them"
        for member in view.members
        if member.server in down
        and member.status is not None
        and not member.status.has_lost_records
    ]


def group_report(target: Target, view: GroupView, planned: Collection[int]) -> GroupReport:
    """The report for one view of the group. ``planned``: the servers in maintenance."""
    leader = view.leader
    members = [_member(target, view, member) for member in _in_order(target, view)]
    answers = [member.status for member in view.members if member.status is not None]
    report = GroupReport(
        source=target.name,
        cluster=answers[0].cluster if answers else "",
        reachable=bool(answers),
        healthy=False,
        leader=leader.id if leader else "",
        term=max((status.term for status in answers), default=0),
        members=members,
        problems=[],
        verification=None,
    )
    report.problems = _problems(target, view, planned)
    for member_view, member in zip(_in_order(target, view), members, strict=True):
        if member_view.server in planned:
            member.in_maintenance = True
            silent = " and does not answer" if member_view.status is None else ""
            report.notes.append(f"{target.name_of(member_view.server)} is in maintenance{silent}")
    return report


def _in_order(target: Target, view: GroupView) -> list[MemberView]:
    """Sort the members: local ones first, in the order of the cluster file, then the rest by
    name."""
    order = list(target.names())
    return sorted(
        view.members,
        key=lambda member: (
            order.index(member.server) if member.server in order else len(order),
            target.name_of(member.server),
        ),
    )


def _member(target: Target, view: GroupView, member: MemberView) -> MemberReport:
    status = member.status
    configuration = view.configuration
    lag, silent_ms = _lag(view, member.server)
    names = target.servers(METASERVER)
    report = MemberReport(
        id=member.id,
        name=names.label(member.server),
        host=status.host if status else names.host_of(member.server),
        addresses=member.addresses,
        pid=status.pid if status else 0,
        role=status.role if status else DOWN,
        vote=configuration is not None and member.server in configuration.voters,
        term=status.term if status else 0,
        commit=status.commit_index if status else 0,
        applied=status.applied_index if status else 0,
        lag=lag,
        silent_ms=silent_ms,
        first_index=status.first_index if status else 0,
        last_index=status.last_index if status else 0,
        snapshot_index=status.checkpoint_index if status else 0,
        snapshot_age_s=-1,
        elections=status.elections if status else 0,
        trouble=member.why,
        release=member.release,
    )
    if status is not None and status.snapshot_ns:
        report.snapshot_age_s = max(0, (RealClock().wall_ns() - status.snapshot_ns) // _SECOND_NS)
    return report


def _problems(target: Target, view: GroupView, planned: Collection[int]) -> list[str]:
    found = []
    if view.leader is None:
        error = no_leader_error(view)
        found.append(target.with_names(error.detail or str(error)))
    if view.denial() or view.other_release():
        return found  # the state of the members is unknown to this machine
    for member in _in_order(target, view):
        if member.status is not None or member.server not in planned:
            found += _local_problems(target, view, member) or _problem_of(target, view, member)
    if view.configuration is not None and view.configuration.voters_before:
        found.append("a change of the members is in progress: it will complete by itself")
    return found


def _local_problems(target: Target, view: GroupView, member_view: MemberView) -> list[str]:
    """Return the problems of a member that are evident from the local cluster directory."""
    local = target.cluster
    member: Member | None = None
    if local is not None:
        found = [
            member for member in local.file.of(METASERVER) if member.server == member_view.server
        ]
        member = found[0] if found else None
    if local is None or member is None:
        return []
    if alert := membership_alert(local, member, view):
        return [alert.sentence()]
    if member_view.status is not None:
        return []
    if is_lost(directory := local.member_directory(member)) or is_fenced(directory):
        return [
            local.fenced_message(member) if is_fenced(directory) else local.loss_message(member)
        ]
    if pid := local.running().get(member.name):
        log = local.directory_of(member.name) / "log"
        return [
            f"{member.name} runs (pid {pid}), but does not answer ({member_view.why}): see {log};"
            " if it hangs, kill it, and start it again with"
            f" `tidefs up {shell_word(local.directory)}`"
        ]
    return [
        f"{member.name} does not answer ({member_view.why}):"
        f" `tidefs up {shell_word(local.directory)}` starts it"
    ]


def _problem_of(target: Target, view: GroupView, member: MemberView) -> list[str]:
    """Return the problems of a member that are evident from its reply, or from the lack of one."""
    name = target.name_of(member.server) if member.server else member.addresses[0]
    status = member.status
    now = view.configuration
    if status is None:
        return [_silence(name, view, member)]
    if status.role == LEADER and view.leader is not None and view.leader.server != member.server:
        return [f"{name} still acts as the leader of term {status.term}: it was partitioned"]
    if status.role == REMOVED or (now is not None and member.server in now.removed):
        return [f"{name} was removed from the group: end its process"]
    if status.role == JOINING or (now and member.server not in [*now.voters, *now.learners]):
        return [f"{name} is not a member of the group"]
    found = full_disk(name, status) + [alert.sentence() for alert in member_alerts(target, member)]
    lag = _lag(view, member.server)[0]
    if lag > FAR_BEHIND and not (now and member.server in now.learners):
        found.append(f"{name} is {lag:,} log entries behind the leader")
    return found


def _silence(name: str, view: GroupView, member: MemberView) -> str:
    if member.error is not None and member.error.code is Code.ACCESS_DENIED:
        return f"{name} refuses this machine ({member.why})"
    if not 0 <= _lag(view, member.server)[1] < RECENT_CONTACT_MS:
        return f"{name} does not answer ({member.why})"
    return (
        f"{name} does not answer ({member.why}), although the leader is in contact with it: if its"
        " address has changed, run `tidefs cluster readdress` on its machine"
    )


def _lag(view: GroupView, server: int) -> tuple[int, int]:
    """Return a member's lag in log entries, and the ms since its last message to the leader (-1:
    never)."""
    leader = view.leader.status if view.leader else None
    for follower, match_index, silent_ms in leader.lag if leader else []:
        if leader is not None and follower == server:
            return max(0, leader.last_index - match_index), silent_ms
    return 0, -1
