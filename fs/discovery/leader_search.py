"""Finds the leader among the metaservers.

All members are polled in parallel (GetMember), each with its own backoff, until one claims to be
the leader. A member that is down thus causes no delay. The connection to the leader is closed when
the leader has failed or was replaced (`leader_watch.py`).
"""

from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio

from ..errors import Code, TideError
from ..ids import ServerId, server_name
from ..limits import (
    MEMBER_ANSWER_TIMEOUT_MS,
    SEARCH_FIRST_MS,
    SEARCH_MAX_MS,
    SEARCH_QUERIES_BEFORE_BACKOFF,
)
from ..messages.raft import MemberStatus
from ..ports import Ports
from ..ports.randomness import Randomness
from ..rpc.backoff import Backoff
from ..rpc.handshake import Identity
from ..rpc.peer import Handler
from .leader_watch import Leader, Watch
from .member_links import Answer, MemberLinks
from .members import LEADER, UNIX, Members, Readdress
from .members_file import MembersFile

T = TypeVar("T")

UNIX_HEAD_START_MS = 20
"""How long the search waits before it tries TCP, when Unix sockets are configured."""

QUIET_MS = 1_000
"""Errors are logged only once a search takes longer than this, because elections are normal."""


class LeaderSearch:
    """Searches for the leader. ``handler`` answers requests of the metaservers; connections live in
    ``nursery``.

    ``on_error`` is called when ``errors`` has a new entry. ``readdress`` is called repeatedly in
    a long search, because all known members may have been replaced.
    """

    def __init__(
        self,
        ports: Ports,
        identity: Identity,
        members: Members,
        handler: Handler,
        nursery: trio.Nursery,
        on_error: Callable[[], object] = lambda: None,
        readdress: Readdress | None = None,
    ) -> None:
        self._clock = ports.clock
        self._randomness = ports.randomness
        self._members = members
        self._nursery = nursery
        self._readdress = readdress
        self._links = MemberLinks(ports, identity, members, handler, nursery, on_error)

    @property
    def cluster(self) -> str:
        """The id of the cluster that answered; ANY_CLUSTER before the first answer."""
        return self._links.cluster

    @property
    def errors(self) -> dict[str, TideError]:
        """The last error of each address during a search."""
        return self._links.errors

    async def use(self, memory: MembersFile) -> None:
        """Also query the members stored in ``memory``, and keep it up to date."""
        self._members.remembered = (await memory.load()).addresses()
        self._members.on_configuration = memory.learned
        self._nursery.start_soon(memory.run)

    async def find(self, take: Callable[[Leader], Awaitable[T]]) -> T:
        """Search until ``take`` accepts a leader without TideError, and return its result."""
        async with trio.open_nursery() as tasks:
            tasks.start_soon(self._handle_long_search)
            outcome = await self._until_taken(take, tasks)
            tasks.cancel_scope.cancel()
        self._links.clear_errors()
        return outcome

    async def _until_taken(self, take: Callable[[Leader], Awaitable[T]], tasks: trio.Nursery) -> T:
        search = _Round(self._links, self._members, self._randomness, tasks)
        while True:
            leader = await search.next()
            watch = Watch(self._clock, self._links, self._members, leader)
            self._nursery.start_soon(watch.run)
            try:
                return await take(leader)
            except TideError as error:
                leader.peer.close(str(error))
                self._links.record_error(leader.address, error)

    async def _handle_long_search(self) -> None:
        await trio.sleep(QUIET_MS / 1000)
        self._links.start_logging()
        while self._readdress is not None:
            addresses = await self._readdress()
            if addresses:
                self._members.configure(addresses)
            await trio.sleep(SEARCH_MAX_MS / 1000)


class _Round:
    """One search, with a task for each contact, including contacts discovered meanwhile."""

    def __init__(
        self, links: MemberLinks, members: Members, randomness: Randomness, tasks: trio.Nursery
    ) -> None:
        self._links = links
        self._members = members
        self._randomness = randomness
        self._tasks = tasks
        self._queried: set[int | str] = set()
        self._claimed = trio.Event()
        self._leader: Leader | None = None
        self._query_all()

    async def next(self) -> Leader:
        """Wait for the next member whose claim to be the leader no other member contradicts."""
        self._forget()
        await self._claimed.wait()
        assert self._leader is not None
        return self._leader

    def _forget(self) -> None:
        self._leader = None
        self._claimed = trio.Event()

    def _query_all(self) -> None:
        for contact in self._members.contacts():
            if contact.key not in self._queried:
                self._queried.add(contact.key)
                self._tasks.start_soon(self._query, contact.key)

    async def _query(self, key: int | str) -> None:
        pace = Backoff(
            self._randomness,
            first_ms=SEARCH_FIRST_MS,
            max_ms=SEARCH_MAX_MS,
            steady=SEARCH_QUERIES_BEFORE_BACKOFF,
        )
        if isinstance(key, str) and not key.startswith(UNIX) and self._members.any_unix:
            await trio.sleep(UNIX_HEAD_START_MS / 1000)  # both may be addresses of the same member
        while (contact := self._members.contact(key)) is not None:
            # The candidate leader is not polled again, because its ``Watch`` checks it.
            if self._leader is None or self._members.server_of(contact) != self._leader.server:
                answer = await self._links.query_status(contact, MEMBER_ANSWER_TIMEOUT_MS)
                if answer is not None:
                    self._on_answer(answer)
            self._query_all()  # includes members that were discovered in another way
            await trio.sleep(pace.next_ms() / 1000)
        self._queried.discard(key)
        self._query_all()

    def _on_answer(self, answer: Answer) -> None:
        peer, address, status = answer
        if not self._members.leads(status):
            self._links.record_error(address, _not_leading(status, self._members.leader_term))
        elif self._leader is None:
            self._leader = Leader(peer, address, status.server, status.term)
            self._claimed.set()
        if self._leader is not None and self._leader.term < self._members.leader_term:
            self._leader.peer.close(f"another metaserver leads in term {self._members.leader_term}")


def _not_leading(status: MemberStatus, leader_term: int) -> TideError:
    if status.role == LEADER:
        what = f"its term {status.term} is over, there was a leader in term {leader_term}"
    elif status.leader:
        what = f"it reports {server_name(ServerId(status.leader))} as the leader"
    else:
        what = f"a {status.role} in term {status.term} that knows no leader"
    return TideError(Code.NOT_LEADER, what)
