"""Discovers the members and the leader of the metaserver group.

All information comes from GetMember. Every member answers that request immediately and includes the
addresses of the other members, so one initial address is enough.
"""

import os
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import NamedTuple

import trio

from ....fs.discovery.members import UNIX, UNIX_HEAD_START_MS
from ....fs.errors import Code, TideError
from ....fs.ids import ServerId, server_name
from ....fs.limits import MIB
from ....fs.messages.locations import ServerAddress
from ....fs.messages.meta import GetStatus, Status
from ....fs.messages.raft import Configuration, GetMember, MemberStatus
from ....fs.ports.network import NotListeningError, UnresolvedError
from ....fs.releases import release_of
from .rpc_client import RpcClient

LEADER = "leader"
JOINING = "joining"
REMOVED = "removed"
NOT_IN_GROUP = frozenset({JOINING, REMOVED})
"""The roles of members that belong to no group."""
VIEW_INTERVAL_MS = 300
LOCAL_POLL_S = 0.002
VIEW_TIMEOUT_MS = 2_000
POLL_MS = 50
STATUS_TIMEOUT_MS = 5_000
LEADER_TIMEOUT_MS = 20_000
"""An election takes less than a second. A command fails if it finds no leader for this long."""
RETRYABLE = frozenset(
    {Code.NOT_LEADER, Code.DISCONNECTED, Code.TIMED_OUT, Code.BUSY, Code.UNAVAILABLE}
)
"""Transient errors, which occur during an election or a membership change."""
ACCESS_REFUSALS = frozenset({Code.ACCESS_DENIED, Code.WRONG_ROLE})
"""The errors of a running metaserver for a request that this machine's access does not allow."""


class MemberView(NamedTuple):
    """The state of one member at one moment. ``server`` is 0 for an address that does not answer.

    If ``status`` is None, ``error`` is the reason.
    """

    server: int
    addresses: list[str]
    status: MemberStatus | None
    error: TideError | None

    @property
    def why(self) -> str:
        """The error message; empty if the member answered."""
        return "" if self.error is None else self.error.detail or str(self.error)

    @property
    def release(self) -> str:
        """The release of the member; empty if it did not answer."""
        return "" if self.status is None else release_of(self.status.release)

    @property
    def id(self) -> str:
        """The id for output."""
        return server_name(ServerId(self.server)) if self.server else "?"


class GroupView(NamedTuple):
    """All members at one moment."""

    members: list[MemberView]

    @property
    def leader(self) -> MemberView | None:
        """The leader with the highest term: a partitioned former leader may still claim the
        role."""
        leaders = [
            member for member in self.members if member.status and member.status.role == LEADER
        ]
        return max(
            leaders, key=lambda member: member.status.term if member.status else 0, default=None
        )

    @property
    def configuration(self) -> Configuration | None:
        """The configuration of the group: that of the leader, otherwise the newest known one."""
        leader = self.leader
        if leader is not None and leader.status is not None:
            return leader.status.configuration
        known = [member.status for member in self.members if member.status]
        known = [status for status in known if status.role not in NOT_IN_GROUP]
        if not known:
            return None
        return max(known, key=lambda status: (status.term, status.commit_index)).configuration

    def up(self) -> set[int]:
        """The ids of the members that answer."""
        return {member.server for member in self.members if member.status is not None}

    def may_elect(self) -> bool:
        """Whether a majority answers, so that there will be a leader soon."""
        now = self.configuration
        return now is not None and 2 * len(self.up() & {*now.voters}) > len(now.voters)

    def refuses(self) -> bool:
        """Whether the members fail with permanent errors, so that waiting is pointless."""
        if self.other_release() is not None:
            return True
        errors = [member.error for member in self.members]
        return all(error is not None and error.code not in RETRYABLE for error in errors)

    def unreached(self) -> list[MemberView]:
        """The members that do not answer, although they may be running."""
        silent = [member for member in self.members if member.error is not None]
        return [member for member in silent if not isinstance(member.error, NotListeningError)]

    def remedy(self) -> str:
        """What to do about the members that do not answer."""
        if any(isinstance(member.error, UnresolvedError) for member in self.members):
            return "check the host names, /etc/hosts and the name servers in /etc/resolv.conf"
        if self.unreached() and not self.up():
            return (
                "the network of this machine may be the cause; also check the addresses and"
                " firewalls. If the metaservers do not run, start a majority of them"
            )
        if self.unreached():
            return "check the addresses, the network and firewalls, and start the others"
        if self.up():
            return "start the others"
        return "check the address, and start a majority of the metaservers"

    def denial(self) -> TideError | None:
        """The error of a member that denies this machine access, if no member accepts it."""
        return self._refusal(Code.ACCESS_DENIED)

    def other_release(self) -> TideError | None:
        """The error of a member of another protocol version, if no member accepts this process."""
        return self._refusal(Code.WRONG_PROTOCOL)

    def _refusal(self, code: Code) -> TideError | None:
        errors = [] if self.up() else [member.error for member in self.members]
        return next((error for error in errors if error is not None and error.code is code), None)

    def find(self, server: int) -> MemberView | None:
        """The member with this id."""
        return next((member for member in self.members if member.server == server), None)


OnView = Callable[[GroupView], Awaitable[None]]


class GroupObserver:
    """Queries the status of the members of one group, and remembers their addresses."""

    def __init__(
        self,
        client: RpcClient,
        known: Iterable[ServerAddress],
        addresses: Sequence[str],
        remembered: Sequence[str] = (),
        *,
        leader_only: bool = False,
        on_view: OnView | None = None,
    ) -> None:
        """``known``: the members in the cluster directory. ``addresses``: addresses of any members.

        ``remembered`` addresses may be out of date, and are queried only if no leader is found
        without them. ``leader_only``: return as soon as the leader is found, so that an
        unresponsive member causes no delay. ``on_view`` is called with each view.
        """
        self.client = client
        self._on_view = on_view
        self._known = {
            server_address.server: list(server_address.addresses) for server_address in known
        }
        self._addresses = list(dict.fromkeys(addresses))
        self.remembered = list(remembered)
        self._leader_only = leader_only

    async def observe(self) -> GroupView:
        """Query all members in parallel, including those discovered from the replies."""
        found: dict[int, MemberView] = {}
        todo = [
            MemberView(server, server_addresses, None, None)
            for server, server_addresses in self._known.items()
        ]
        todo += [MemberView(0, [address], None, None) for address in self._addresses]
        nameless = await self._explore(todo, found)
        if GroupView([*found.values()]).leader is None:
            tried = {
                address for member in (*found.values(), *nameless) for address in member.addresses
            }
            todo = [
                MemberView(0, [address], None, None)
                for address in self.remembered
                if address not in tried
            ]
            silent = await self._explore(todo, found)
            if GroupView([*found.values()]).configuration is None:
                nameless += silent
        claimed = {address for member in found.values() for address in member.addresses}
        lost = [member for member in nameless if not claimed & set(member.addresses)]
        view = GroupView([*found.values(), *lost])
        if self._on_view is not None:
            await self._on_view(view)
        return view

    async def _explore(
        self, todo: list[MemberView], found: dict[int, MemberView]
    ) -> list[MemberView]:
        """Query ``todo`` and the members that their replies name. Returns the unresponsive
        addresses."""
        nameless: list[MemberView] = []
        while todo:
            answers: list[MemberView] = []
            async with trio.open_nursery() as nursery:
                # A local leader ends the search, and its socket needs no TLS.
                local = [member for member in todo if self._leader_only and _is_local(member)]
                for member in local:
                    nursery.start_soon(self._query, member, answers, nursery.cancel_scope)
                with trio.move_on_after(UNIX_HEAD_START_MS / 1000):
                    while len(answers) < len(local):  # noqa: ASYNC110
                        await trio.sleep(LOCAL_POLL_S)
                for member in todo:
                    if member not in local:
                        nursery.start_soon(self._query, member, answers, nursery.cancel_scope)
            for member in answers:
                if member.server == 0:
                    nameless.append(member)
                elif member.status is not None or member.server not in found:
                    found[member.server] = member
            if self._leader_only and GroupView(answers).leader is not None:
                break
            todo = [
                MemberView(server, addresses, None, None)
                for server, addresses in _addresses_in(found.values()).items()
                if server not in found
            ]
        return nameless

    async def _query(
        self, member: MemberView, answers: list[MemberView], asking: trio.CancelScope
    ) -> None:
        try:
            status = await self.client.call(
                member.addresses, GetMember(), timeout_ms=VIEW_TIMEOUT_MS
            )
        except TideError as error:
            answers.append(member._replace(error=error))
            return
        if member.server not in (0, status.server):
            if (
                len(member.addresses) > 1
                and member.addresses[0].startswith(UNIX)
                and member.server not in self._known
            ):
                # Two machines with one host name have a socket at the same path.
                await self._query(member._replace(addresses=member.addresses[1:]), answers, asking)
                return
            # The address now belongs to another server, so the member is unreachable.
            other = server_name(ServerId(status.server))
            message = f"{member.addresses[0]} is now the address of server {other}"
            answers.append(member._replace(error=TideError(Code.DISCONNECTED, message)))
        answers.append(MemberView(status.server, member.addresses, status, None))
        if self._leader_only and status.role == LEADER:
            asking.cancel()

    async def wait_leader(self, timeout_ms: int = LEADER_TIMEOUT_MS) -> GroupView:
        """Wait for a leader. NOT_LEADER has the reason when there is none in time."""
        began = trio.current_time()
        while True:
            view = await self.observe()
            if view.leader is not None:
                return view
            if view.refuses() or trio.current_time() - began >= timeout_ms / 1000:
                raise no_leader_error(view)
            await trio.sleep(POLL_MS / 1000)


async def leader_status(observer: GroupObserver) -> tuple[Status | TideError, GroupView]:
    """Return the leader's status of the cluster, or the error that prevented it, and the group
    view.

    Waits up to STATUS_TIMEOUT_MS for an election or a leadership transfer.
    """
    view = await observer.observe()
    deadline = trio.current_time() + STATUS_TIMEOUT_MS / 1000
    while view.leader is not None or view.may_elect():
        failure = None
        if view.leader is not None:
            try:
                return await observer.client.call(view.leader.addresses, GetStatus()), view
            except TideError as error:
                if error.code not in RETRYABLE:
                    return error, view
                failure = error
        is_late = trio.current_time() >= deadline
        await trio.sleep(POLL_MS / 1000)
        # The leader may have detected meanwhile that it has lost its majority.
        view = await observer.observe()
        if is_late:
            return (failure if failure and view.leader else no_leader_error(view)), view
    return no_leader_error(view), view


def no_leader_error(view: GroupView) -> TideError:
    """Return an error that explains why the group has no leader."""
    if (refusal := view.denial() or view.other_release()) is not None:
        return refusal
    up = view.up()
    configuration = view.configuration
    if configuration is None:
        failed = [member for member in view.members if member.error is not None]
        whys = "; ".join(dict.fromkeys(member.why for member in failed))
        errors = (member.error for member in failed if member.error is not None)
        first = next(errors, TideError(Code.DISCONNECTED))
        return TideError(first.code, whys or "no member of a group answers", data=first.data)
    voters = set(configuration.voters)
    majority = len(voters) // 2 + 1
    if len(voters & up) >= majority:
        followed = {member.status.leader for member in view.members if member.status is not None}
        silent = [
            member for member in view.members if member.server and {member.server} == followed - up
        ]
        if silent and len(followed) == 1:
            return TideError(
                Code.NOT_LEADER,
                f"the leader, metaserver {silent[0].id}, does not answer ({silent[0].why}); if its"
                " address has changed, run `tidefs cluster readdress` on its machine",
            )
        return TideError(
            Code.NOT_LEADER, "no metaserver leads at the moment, although enough are up"
        )
    causes = "".join(dict.fromkeys(f"; {member.why}" for member in view.unreached()))
    return TideError(
        Code.NOT_LEADER,
        f"no metaserver can lead: {len(voters & up)} of {len(voters)} answer, and a majority is"
        f" {majority}{causes}; {view.remedy()}",
    )


def full_disk(name: str, status: MemberStatus) -> list[str]:
    """Return a list with one message if the disk of a member is full, else an empty list."""
    if status.spare_bytes >= 0:
        return []
    missing_mib = -(status.spare_bytes // MIB)
    return [f"the disk with the metadata of {name} is full: free {missing_mib} MiB on it"]


def _is_local(member: MemberView) -> bool:
    return any(address.startswith(UNIX) for address in member.addresses[:1])


def _addresses_in(found: Iterable[MemberView]) -> dict[int, list[str]]:
    """Return the member addresses from the reported configurations; the newest takes precedence."""
    return {
        server_address.server: _usable(server_address)
        for member in sorted(
            found, key=lambda member: member.status.commit_index if member.status else 0
        )
        if member.status is not None
        for server_address in member.status.configuration.places
    }


def _usable(server_address: ServerAddress) -> list[str]:
    """Drop the Unix sockets of a remote server: the same path may belong to another server
    locally."""
    remote = [address for address in server_address.addresses if not address.startswith(UNIX)]
    return (
        remote
        if remote and server_address.host != os.uname().nodename
        else list(server_address.addresses)
    )
