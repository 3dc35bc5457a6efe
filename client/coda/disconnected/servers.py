"""The metaservers, or this machine in their place.

Connected, requests go to the metaservers, and the tree learns from the replies. Otherwise the
emulator answers. When the state changes, the vfs above is told that there is a new connection: so
its promises end, and it asks for everything again.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Protocol, TypeVar

import trio
from msgspec.structs import replace

from ....fs.attributes import Attributes
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.limits import READDIR_ENTRIES_MAX
from ....fs.messages.base import Message, Request
from ....fs.messages.locks import (
    LocksGranted,
    SetLock,
)
from ....fs.messages.meta import (
    Commit,
    Create,
    Entry,
    GetAttributes,
    GetContent,
    Layout,
    Link,
    Listing,
    Lookup,
    MakeDirectory,
    MakeSymlink,
    Node,
    Open,
    Publish,
    ReadDirectory,
    Removed,
    RemoveDirectory,
    RemoveXattr,
    Rename,
    RenameDone,
    SetAttributes,
    SetXattr,
    Unlink,
)
from ....fs.messages.modlog import BeginLog, Reintegrate
from ....fs.messages.quotas import ReserveBudgets
from ....fs.ports.clock import Clock
from ...modlog.log import Record, SentBatch
from ...servers.counters import Counters
from ...servers.future import resolved, then
from ...servers.interface import HeldLocks, MetaServers, SessionEvents, UnsentChanges
from ...servers.retryable_errors import opened_inode, opens
from .connectivity import NS_PER_MS, Connectivity, State
from .emulator import Emulator, Storage
from .inode_numbers import Numbers
from .lock_transfer import LockTransfer
from .records import Origin
from .replies import Replies

log = logging.getLogger(__name__)

R = TypeVar("R", bound=Message)

PROBE_MS = 1_000
"""How often it is checked whether the servers answer."""
LEARN_MS = 500
"""The tree learns from replies after at most this time."""
LEARNED_AT_ONCE = 200
LEARN_ATTEMPTS = 20
FAR_NS = 3_600 * 10**9
"""What this machine says itself is valid for as long as it answers."""


NEW_BYTES = (Publish, Commit)
OF_NAMES = (
    *(Create, MakeDirectory, MakeSymlink, Link, Unlink, RemoveDirectory, Rename),
    *(SetXattr, RemoveXattr),
)


class RemoteServers(MetaServers, Protocol):
    """The real ones."""

    async def probe(self, timeout_ms: int) -> None:
        """Return when the leader has answered; TideError when it does not in time."""
        ...

    def set_cut_off(self, cut_off: bool) -> None:
        """Whether requests that wait for a server end with NOT_CACHED."""
        ...


class WriteBack(Protocol):
    """The changes of the mount that are sent to the servers soon after they were made."""

    def hand_over(self) -> None:
        """This machine is about to answer itself: give it all of them, by ``take_over``."""
        ...

    def go_on(self, guessed: Iterable[int]) -> None:
        """The servers answer again. In the directories ``guessed`` they may have other names than
        this machine has told, though at the same version."""
        ...


class LogWrites(Protocol):
    """Logs what was written to a file that is still open, as an offline fsync(2) does."""

    async def __call__(self, inode: int, *, appends: bool) -> None:
        """``appends``: also if the file was only appended to."""


class _Unsent:
    """The same changes, for the real servers, which have other numbers for some inodes."""

    def __init__(self, unsent: UnsentChanges, servers: DisconnectableServers) -> None:
        self._unsent = unsent
        self._servers = servers

    def precedes(self, request: Request[Any]) -> bool:
        return self._unsent.precedes(self._servers.numbers.from_servers(request))

    async def flush(self) -> None:
        """NOT_CACHED if this machine has taken them over meanwhile: then it must answer what waits
        for them, too."""
        await self._unsent.flush()
        if self._servers.emulates:
            raise TideError(Code.NOT_CACHED, "the servers do not have the latest changes")


class DisconnectableServers:
    """Implements ``MetaServers`` for the vfs, and ``SessionEvents`` for the real servers."""

    def __init__(
        self,
        remote: RemoteServers,
        emulator: Emulator,
        connectivity: Connectivity,
        numbers: Numbers,
        clock: Clock,
        storage: Storage,
    ) -> None:
        self.connectivity = connectivity
        self.numbers = numbers
        self.counters: Counters = remote.counters
        self.changed = trio.Event()
        """Set, and replaced, at each change of the state."""
        self.cut_off: Callable[[], None] = lambda: None
        """Called when this machine is about to answer itself."""
        self.changed_elsewhere: Callable[[list[int]], None] = lambda inodes: None
        """Called with inodes that others are about to change."""
        self.interrupted: Callable[[], None] = lambda: None
        """Called when the mount goes offline, comes back, or has lost its session."""
        self.sync_with_log: Callable[[int], None] = lambda inode: None
        """Called with the other files of a set when one of them is created or stored offline."""
        self.log_writes: LogWrites | None = None
        self.must_review: Callable[[], bool] = lambda: False
        """Whether open files must be compared with the servers before the mount is connected."""
        self.write_back: WriteBack | None = None
        self._remote = remote
        self._emulator = emulator
        self._teacher = Replies(emulator.tree)
        self.clock = clock
        self._storage = storage
        self._events: SessionEvents | None = None
        self._session = remote.session or 1
        self._lock_transfer = LockTransfer(remote, emulator.locks, numbers, is_local=self.emulates)
        self._opened: dict[int, int] = {}
        """How often each inode is open."""
        self._working: set[trio.CancelScope] = set()
        """Work that needs servers."""
        self._publishing: set[trio.CancelScope] = set()
        """The part of that work that also ends with the session."""
        self._nursery: trio.Nursery | None = None
        self._replies: list[tuple[Request[Any], Message]] = []
        """From which the tree has not learned yet."""
        emulator.locks.begin(self._session, [])  # the mount may start offline
        emulator.locks.granted = self._granted_here
        remote.listen(self)
        remote.set_cut_off(self.state is State.DISCONNECTED)

    @property
    def state(self) -> State:
        return self.connectivity.state

    @property
    def emulates(self) -> bool:
        """Whether this machine answers."""
        return self.connectivity.state is not State.CONNECTED

    # --- the state

    async def run(self) -> None:
        """Watch the connection, and learn, for ever."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(self._learn_forever)
            while True:
                began = trio.current_time()
                await self._probe()
                self.decide()
                if not self.connectivity.is_missing or not self._remote.is_linked:
                    began = trio.current_time()  # else the pause was the wait for an answer
                await trio.sleep_until(began + PROBE_MS / 1000)

    async def _probe(self) -> None:
        began_ns = self.clock.monotonic_ns()
        if not self._remote.is_linked:
            self.connectivity.lost()
            return
        try:
            await self._remote.probe(PROBE_MS)
        except TideError as error:
            log.debug("no answer from the metaservers: %s", error)
            now_ns = self.clock.monotonic_ns()
            self.connectivity.missed(now_ns, (now_ns - began_ns) / NS_PER_MS)
        else:
            now_ns = self.clock.monotonic_ns()
            self.connectivity.answered(now_ns, (now_ns - began_ns) / NS_PER_MS)

    def decide(self) -> None:
        """Enter the state that follows from what has happened."""
        now_ns = self.clock.monotonic_ns()
        before = self.state
        unsent = (
            bool(self._emulator.log) or not self._lock_transfer.is_agreed() or self.must_review()
        )
        after = self.connectivity.next_state(now_ns, unsent=unsent)
        if after is not before:
            self._enter(after)

    def _enter(self, after: State) -> None:
        now_ns, before = self.clock.monotonic_ns(), self.state
        log.info("%s, was %s", after.value, before.value)
        if after.emulates is not before.emulates:
            self._change_sides(after, now_ns)
        else:
            self.connectivity.enter(after, now_ns)
        self._remote.set_cut_off(after is State.DISCONNECTED)
        if after is State.DISCONNECTED:
            for scope in self._working:
                scope.cancel()
        self.changed.set()
        self.changed = trio.Event()

    def _change_sides(self, after: State, now_ns: int) -> None:
        self.interrupted()
        if after.emulates:
            if not self._emulator.log.sender:  # what is in flight may still be carried out in it
                self._emulator.log.sends_in(self.session_there)
            self.catch_up()
            if self.write_back is not None:
                self.write_back.hand_over()
            self.cut_off()
            for inode, count in self._opened.items():
                for _ in range(count):
                    self._remote.released(self.numbers.there(inode))
        if self._events is not None:
            self._events.claims()
        self.connectivity.enter(after, now_ns)
        if self._events is None:
            return
        if after.emulates:
            self._lock_transfer.take(self._session)
            self._events.linked()
            return
        if self.write_back is not None:
            self.write_back.go_on(self._emulator.tree.take_guessed())
        self._emulator.log.sets.clear()
        self._open_again()
        session, self._session = self._session, self._remote.session
        self._lock_transfer.give(self._session)
        if session == self._session:
            self._events.linked()
        else:
            self._events.expired(session)

    def _open_again(self) -> None:
        """Tell the servers which files are open here."""
        assert self._nursery is not None, "it runs"
        for inode, count in self._opened.items():
            for _ in range(count):
                self._remote.opened(self.numbers.there(inode), known=False)
        self._nursery.start_soon(self._announce, list(self._opened))

    async def _announce(self, inodes: Sequence[int]) -> None:
        for inode in inodes:
            if self.emulates or inode not in self._opened:
                continue
            there = self.numbers.there(inode)
            self._remote.opened(there)  # it may be closed before the servers answer
            try:
                await self._remote.exchange(Open(there, 0))
            except TideError as error:
                log.warning("%s is open here, and not there: %s", inode, error)
            finally:
                self._remote.released(there)

    # --- locks

    @property
    def locks(self) -> HeldLocks | None:
        """The locks of the mount."""
        return self._lock_transfer.locks

    @locks.setter
    def locks(self, locks: HeldLocks | None) -> None:
        self._lock_transfer.locks = locks

    async def agree_on_locks(self) -> None:
        """See ``LockTransfer.agree``."""
        await self._lock_transfer.agree()

    # --- learning

    async def _learn_forever(self) -> None:
        while True:
            await trio.sleep(LEARN_MS / 1000)
            while self._replies:
                self._learn(LEARNED_AT_ONCE)
                await trio.lowlevel.checkpoint()

    def learn(self, request: Request[Any], reply: Message) -> None:
        """The servers have carried out a change that was made here first, with this result."""
        self._replies.append((request, reply))

    def take_over(self, changes: Sequence[Record], sent: SentBatch) -> dict[int, Attributes]:
        """No server gets these changes of the mount by its modification log any more; see
        ``Emulator.take_over``. What the inodes are like after them."""
        for change in changes:
            if change.made_inode:
                self.numbers.not_there(change.made_inode)
        for lost in self._emulator.take_over(changes, sent):
            log.error("a change is lost that was done here already: %s", lost)
        for change in changes:
            if change.made_inode and not self._emulator.log.touches(change.made_inode):
                self.numbers.forget(change.made_inode)  # it was removed, too
        try:
            self._storage.commit()
        except TideError as error:  # the next commit has them, too
            log.warning("%d changes are not stored yet: %s", len(changes), error)
        inodes = {one.inode for change in changes for one in change.after}
        found = ((inode, self._emulator.tree.inode(inode)) for inode in inodes)
        return {inode: known.attributes() for inode, known in found if known is not None}

    def catch_up(self) -> None:
        """Learn from all replies at once."""
        if self._replies:
            self._learn(len(self._replies))

    def _learn(self, count: int) -> None:
        replies, self._replies = self._replies[:count], self._replies[count:]
        for request, reply in replies:
            self._teacher.learn(request, reply)
        try:
            self._storage.commit()
        except TideError as error:  # the next commit has it, too
            log.warning("what the servers have said is not stored yet: %s", error)

    # --- MetaServers: requests

    def _emulated(self, request: Request[R], *, was_sent: bool = False) -> R | Awaitable[R]:
        """The answer of this machine. What it does not know is asked for, if there are servers.
        ``was_sent``: they were asked already, and the answer was lost. New bytes are not sent, for
        changes before them may be in the log: who has them keeps them by ``store``."""
        try:
            reply: Any = self._emulator.answer(request, is_unclear=was_sent)
        except TideError as error:
            is_lookup = isinstance(request, Lookup) and request.name not in (b".", b"..")
            may_ask = error.code is Code.NOT_CACHED or (is_lookup and error.code is Code.NO_ENTRY)
            if self.state is State.DISCONNECTED or isinstance(request, NEW_BYTES) or not may_ask:
                raise
            if is_lookup:  # others may have made it since the directory was listed
                coming = self._remote.start(self.numbers.to_servers(request))
                return then(coming, self._learner_of_name(request), _instead_of_none(error))
            if isinstance(request, ReadDirectory) and self._emulator.log.touches(request.inode):
                return self._merged_listing(request)
            return then(
                self._remote.start(self.numbers.to_servers(request)), self._learner(request)
            )
        if isinstance(request, Create):
            self._sync_set_with_log((request.parent, request.name))
        return reply  # type: ignore[no-any-return]

    async def _merged_listing(self, request: Any) -> Any:
        """The listing of a directory in which this machine has changed names, and does not know all
        of them: those of the servers beside its own."""
        directory, cookie, found = request.inode, 0, []
        while True:
            page = ReadDirectory(self.numbers.there(directory), cookie, READDIR_ENTRIES_MAX)
            reply: Listing = self.numbers.from_servers(await self._remote.call(page))
            found += reply.entries
            if reply.end:
                break
            cookie = reply.entries[-1].cookie
        if not self.emulates:
            return await self.call(request)
        log, tree = self._emulator.log, self._emulator.tree
        for entry in found:
            if not log.may_have_taken(entry.attributes.inode, directory, entry.name):
                tree.others_made(directory, entry.name, entry.attributes)
        tree.begin_names(directory)
        return self._emulator.answer(request)

    def _learner_of_name(self, request: Any) -> Callable[[Any], Any]:
        """For a name that is not known here: this machine may have removed it itself."""

        def learn(reply: Any) -> Any:
            found: Entry = self.numbers.from_servers(reply)
            place, emulator = (request.parent, request.name), self._emulator
            if emulator.log.may_have_taken(found.attributes.inode, *place):
                raise TideError(Code.NO_ENTRY, f"{request.name!r} was removed on this machine")
            learned = self._learner(request)(reply)
            if emulator.log.touches(request.parent):
                emulator.tree.others_made(*place, found.attributes)
            return learned

        return learn

    def _learner(self, request: Request[R]) -> Callable[[R], R]:
        def learn(reply: R) -> R:
            if self.emulates and opens(request):
                self._opened_late(opened_inode(self.numbers.to_servers(request), reply))
            reply = self.numbers.from_servers(reply)
            if self.emulates and isinstance(reply, Layout):
                reply = self._with_fetched_version(reply)  # type: ignore[assignment]
            self._replies.append((request, reply))
            # The next answer is this machine's, and must agree with this one. And if the process is
            # killed, the next one must not take an open file that was removed for one that is lost.
            if self.emulates or self._removes_open(reply):
                self.catch_up()
            return reply

        return learn

    def _with_fetched_version(self, layout: Layout) -> Layout:
        """A layout may be the first reply with a newer version. Offline versions must follow it."""
        inode = layout.attributes.inode
        if self._emulator.tree.inode(inode) is None or self._emulator.log.stores(inode):
            return layout
        return replace(layout, attributes=self._emulator.fetched(layout.attributes))

    def _removes_open(self, reply: Message) -> bool:
        """Whether a file has lost its last name that is open here."""
        removed = getattr(reply, "displaced", None) if isinstance(reply, RenameDone) else None
        if isinstance(reply, Removed):
            removed = reply.attributes
        return removed is not None and not removed.links and removed.inode in self._opened

    def _opened_late(self, there: int) -> None:
        """The servers have opened a file for a mount that does not tell them of its open files at
        the moment, nor that they are closed."""
        self._remote.opened(there)
        self._remote.released(there)

    def _is_elsewhere(self, request: Request[Any]) -> bool:
        """Whether a request is about bytes that this machine does not have, and could get."""
        if self.state is State.DISCONNECTED or not isinstance(request, Open | GetContent):
            return False
        known = self._emulator.tree.inode(request.inode)
        if known is None or self._emulator.log.stores(request.inode):
            return known is None
        return known.size > 0 and known.data_version != request.known_data_version

    async def _fetched(self, request: Any) -> tuple[Any, memoryview]:
        there = GetContent(self.numbers.there(request.inode), request.known_data_version)
        reply, content = await self._remote.exchange(there)
        reply = self.numbers.from_servers(reply)
        return replace(reply, attributes=self._emulator.fetched(reply.attributes)), content

    def _instead(self, request: Request[R]) -> Callable[[TideError], Any]:
        """What follows an error: if the servers are cut off meanwhile, this machine answers."""

        def answer(error: TideError) -> Any:
            if self._takes_over(request, error):
                return self._emulated(request, was_sent=True)
            self._teacher.refused(request, error)
            return None

        return answer

    def _takes_over(
        self, request: Request[Any], error: TideError, session: int | None = None
    ) -> bool:
        """Whether this machine answers a request that was sent, and failed. ``session``: the one to
        which it is bound.

        So it does when nobody knows whether the servers have carried it out, because the session
        has ended: a machine may sleep in the middle of a change. Then it finds out before it makes
        the change again."""
        if error.code is Code.SESSION_EXPIRED and session is None and _is_of_names(request):
            if not self.emulates:
                self._enter(State.REINTEGRATING)
            return True
        return error.code is Code.NOT_CACHED and self.emulates

    def start(self, request: Request[R], payload: Sequence[Buffer] = ()) -> Awaitable[R]:
        if self.emulates:
            return resolved(lambda: self._emulated(request))
        coming = self._remote.start(self.numbers.to_servers(request), payload)
        return then(coming, self._learner(request), self._instead(request))

    def start_exchange(self, request: Request[R]) -> Awaitable[tuple[R, memoryview]]:
        empty = memoryview(b"")
        if self.emulates and self._is_elsewhere(request):
            return self._fetched(request)
        if self.emulates:
            return then(resolved(lambda: self._emulated(request)), lambda reply: (reply, empty))
        learn, instead = self._learner(request), self._instead(request)

        def answer(error: TideError) -> Any:
            reply = instead(error)
            return None if reply is None else then(reply, lambda reply: (reply, empty))

        coming = self._remote.start_exchange(self.numbers.to_servers(request))
        return then(coming, lambda both: (learn(both[0]), both[1]), answer)

    async def call(
        self, request: Request[R], payload: Sequence[Buffer] = (), *, session: int | None = None
    ) -> R:
        reply, _ = await self.exchange(request, payload, session=session)
        return reply

    async def exchange(
        self, request: Request[R], payload: Sequence[Buffer] = (), *, session: int | None = None
    ) -> tuple[R, memoryview]:
        was_sent = not self.emulates
        is_of_log = isinstance(request, BeginLog | Reintegrate | ReserveBudgets)
        if (
            is_of_log and not was_sent
        ):  # who sends the log has not noticed yet that it is taken over
            raise TideError(Code.NOT_CACHED, "the servers do not get changes at the moment")
        if was_sent:
            try:
                reply, content = await self._remote.exchange(
                    self.numbers.to_servers(request), payload, session=session
                )
            except TideError as error:
                if is_of_log or not self._takes_over(request, error, session):
                    self._teacher.refused(request, error)
                    raise
            else:
                return self._learner(request)(reply), content
        await trio.lowlevel.checkpoint()
        if was_sent and isinstance(request, SetLock):  # who asks must know that it is asked here
            raise TideError(Code.SESSION_EXPIRED, "no server can be reached")
        if self._is_elsewhere(request):
            return await self._fetched(request)
        answer = self._emulated(request, was_sent=was_sent)
        return (await answer if hasattr(answer, "__await__") else answer), memoryview(b"")

    # --- bytes

    def check_reachable(self, what: str) -> None:
        """NOT_CACHED while no server can be reached."""
        if self.state is State.DISCONNECTED:
            raise TideError(Code.NOT_CACHED, what)

    @contextmanager
    def needs_servers(self, what: str, *, publishes: bool = False) -> Iterator[None]:
        """For work that needs the servers: NOT_CACHED as soon as the mount is disconnected.
        ``publishes``: also when the session expires, as the machine may have slept for days."""
        scope = trio.CancelScope()
        self._working.add(scope)
        if publishes:
            self._publishing.add(scope)
        try:
            with scope:
                yield
        finally:
            self._working.remove(scope)
            self._publishing.discard(scope)
        if scope.cancelled_caught:
            raise TideError(Code.NOT_CACHED, what)

    def send_in_background(self) -> None:
        """The link is too slow to wait for: the log of changes takes over what is being sent."""
        if not self.emulates:
            self._enter(State.REINTEGRATING)
        for scope in self._publishing:
            scope.cancel()

    def store(
        self,
        inode: int,
        size: int,
        stored_bytes: int,
        mtime_ns: int | None,
        base: Origin,
        *,
        always: bool = False,
        was_sent: bool = False,
    ) -> Node | None:
        """The bytes of a file are those of its newest container, until the servers have them.
        ``base``: the version from which they were made. None: the servers can be reached, and
        must get them. ``always``: they were asked, and cannot take them now. Then this machine
        answers until they have them. ``was_sent``: they may have them already."""
        if not self.emulates:
            if not always:
                return None
            self._enter(State.REINTEGRATING)
        if place := self._emulator.tree.place(inode):
            self._sync_set_with_log(place)
        return self._emulator.store(inode, size, stored_bytes, mtime_ns, base, is_unclear=was_sent)

    def _sync_set_with_log(self, place: tuple[int, bytes]) -> None:
        """A logged change of one file of a set is useless without the other files."""
        files = self._emulator.log.sets.of(place)
        for other in files.places if files else ():
            if other != place and (member := self._emulator.tree.find(*other)):
                self.sync_with_log(member)

    async def sync(self) -> None:
        """All changes that were made here are on stable storage."""
        await self._storage.sync()

    # --- MetaServers: the session

    @property
    def session(self) -> int:
        return self._session if self.emulates else self._remote.session

    @property
    def session_there(self) -> int:
        """The one that this mount has on the servers, or had last."""
        return self._remote.session

    @property
    def lease_until_ns(self) -> int:
        if self.emulates:
            return self.clock.monotonic_ns() + FAR_NS
        return self._remote.lease_until_ns

    @property
    def is_linked(self) -> bool:
        return not self.emulates and self._remote.is_linked

    def listen(self, events: SessionEvents) -> SessionEvents | None:
        before, self._events = self._events, events
        return before

    def go_first(self, unsent: UnsentChanges) -> None:
        self._remote.go_first(_Unsent(unsent, self))

    async def settled(self) -> None:
        if self.state is not State.DISCONNECTED:
            await self._remote.settled()

    async def renew(self, session: int) -> None:
        if not self.emulates:
            await self._remote.renew(session)

    def opened(self, inode: int, *, known: bool = True) -> None:
        self._opened[inode] = self._opened.get(inode, 0) + 1
        if not self.emulates:
            self._remote.opened(self.numbers.there(inode), known=known)

    def is_open(self, inode: int) -> bool:
        """Whether a file is open here."""
        return inode in self._opened

    def open_inodes(self) -> list[int]:
        """All files that are open here."""
        return list(self._opened)

    def is_locked(self, inode: int) -> bool:
        """Whether a file is locked here, while this machine answers."""
        return self._emulator.locks.is_locked(inode)

    def corrected(self, inodes: list[int]) -> None:
        """Reintegration has changed these inodes in the tree: the mount and its kernel must drop
        what they have cached."""
        if self._nursery is not None:
            self._nursery.start_soon(self._recall, inodes)

    async def _recall(self, inodes: list[int]) -> None:
        recalling = None if self._events is None else self._events.recalled(inodes)
        if recalling is not None:
            await recalling

    def released(self, inode: int, *, known: bool = True) -> None:
        self._opened[inode] -= 1
        if not self._opened[inode]:
            del self._opened[inode]
            self._emulator.closed(inode)
        if not self.emulates:
            self._remote.released(self.numbers.there(inode), known=known)

    def reserved(self, inode: int, index: int, handle: int) -> None:
        if not self.emulates:
            self._remote.reserved(self.numbers.there(inode), index, handle)

    def committed(self, inode: int, index: int, handle: int) -> None:
        self._remote.committed(self.numbers.there(inode), index, handle)

    # --- SessionEvents: what the real servers say

    def linked(self) -> None:
        if not self.emulates and self._events is not None:
            self._events.linked()

    def expired(self, session: int) -> None:
        self.interrupted()
        for scope in self._publishing:
            scope.cancel()
        if not self.emulates and self._events is not None:
            self._events.expired(session)

    def claims(self) -> list[int]:
        if self.emulates or self._events is None:
            return []
        return [self.numbers.there(inode) for inode in self._events.claims()]

    def downgraded(self) -> list[int]:
        if self.emulates or self._events is None:
            return []
        return [self.numbers.there(inode) for inode in self._events.downgraded()]

    def granted(self, notice: LocksGranted) -> None:
        if not self.emulates and self._events is not None:
            self._events.granted(notice)

    def recalled(self, inodes: list[int]) -> Awaitable[None] | None:
        if self._events is None:
            return None
        here = [self.numbers.here(inode) for inode in inodes]
        if not self.emulates:
            self.changed_elsewhere(here)
            return self._events.recalled(here)
        others = [inode for inode in here if not self._emulator.log.touches(inode)]
        if others and self._nursery is not None and self.state is not State.DISCONNECTED:
            self._nursery.start_soon(self._learn_again, others)
        return None

    async def _learn_again(self, inodes: Sequence[int]) -> None:
        """Others change these inodes, while this machine answers although there are servers."""
        for inode in inodes:
            request = GetAttributes(inode)
            try:
                for _ in range(LEARN_ATTEMPTS):
                    reply = await self._remote.call(self.numbers.to_servers(request))
                    if reply.leased or not self.emulates:
                        break
                    await trio.sleep(LEARN_MS / 1000)  # the change is still under way
            except TideError as error:
                log.debug("inode %d was changed by others: %s", inode, error)
                continue
            self._learner(request)(reply)
        self._learn(len(self._replies))
        await self._recall(list(inodes))

    def _granted_here(self, notice: LocksGranted) -> None:
        if self._events is not None:
            self._events.granted(notice)


def _instead_of_none(known: TideError) -> Callable[[TideError], None]:
    """If no server can be asked any more, what this machine knows counts."""

    def failed(error: TideError) -> None:
        if error.code is Code.NOT_CACHED:
            raise known

    return failed


def _is_of_names(request: Request[Any]) -> bool:
    """Whether it is a change of names or attributes, which this machine can make in place of the
    servers, and which they may have made already."""
    if isinstance(request, SetAttributes):
        return request.size is None
    return isinstance(request, OF_NAMES)
