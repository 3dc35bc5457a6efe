"""Routes requests to the metaservers or to the emulator.

While connected, requests go to the metaservers, and their replies update the local tree. Otherwise
the emulator serves them. A switch is reported to the vfs as a new connection, so its leases end and
it revalidates everything.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final, TypeVar

import trio
from msgspec.structs import replace

from ....fs.attributes import Attributes
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message, Request
from ....fs.messages.locks import (
    LocksGranted,
    SetLock,
)
from ....fs.messages.meta import (
    Create,
    CreateUnnamed,
    Layout,
    Link,
    MakeDirectory,
    MakeSymlink,
    Node,
    Open,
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
from ...servers.future import resolved, settled, then
from ...servers.inflight import UnansweredError
from ...servers.interface import SessionEvents, UnsentChanges
from ...servers.metaserver import MetaClient
from ...servers.session import opened_inode, opens
from ...takeover_record import OfflineRecord
from .connection import LARGE_BYTES, Connection
from .connectivity import Connectivity
from .doubts import Doubts
from .emulator import Emulator, Storage
from .exclusive import ExclusiveCreations
from .forked_sets import ForkedSets
from .inode_numbers import InodeNumbers
from .local_locks import REQUESTS
from .lock_transfer import LockTransfer
from .mount_parts import MountParts
from .orphans import Orphans
from .phases import Detour, Phase, State
from .records import Attempt, Doubt, Origin
from .remote_reads import RemoteReads
from .replies import Replies
from .revalidation import Revalidation, Users

log = logging.getLogger(__name__)

R = TypeVar("R", bound=Message)

LEARN_MS = 500
"""The maximum delay before a reply is applied to the local tree."""
LEARNED_AT_ONCE = 200
FAR_NS = 3_600 * 10**9
"""The lease duration during emulation: local replies stay valid until emulation ends."""


METADATA_CHANGES = (
    Create,
    MakeDirectory,
    MakeSymlink,
    Link,
    Unlink,
    RemoveDirectory,
    Rename,
    SetXattr,
    RemoveXattr,
)
DELAYED = (*METADATA_CHANGES, SetAttributes, SetLock)
"""The requests that would keep a draining mount from connecting."""


class _Unsent:
    """Adapts ``UnsentChanges`` to remote inode numbers."""

    def __init__(self, unsent: UnsentChanges, servers: DisconnectableServers) -> None:
        self._unsent = unsent
        self._servers = servers

    def precedes(self, request: Request[Any]) -> bool:
        return self._unsent.precedes(self._servers.numbers.from_servers(request))

    async def flush_before(self, request: Request[Any]) -> None:
        """Flush the changes. NOT_CACHED if the emulator has taken them over meanwhile: it must then
        also serve the requests that wait for them."""
        await self._unsent.flush_before(self._servers.numbers.from_servers(request))
        if self._servers.emulates:
            raise TideError(Code.NOT_CACHED, "the servers do not have the latest changes")


class DisconnectableServers:
    """Implements ``MetaServers`` for the vfs, ``SessionEvents`` for the real servers, and
    ``Owner`` for the connection."""

    def __init__(
        self,
        remote: MetaClient,
        emulator: Emulator,
        connectivity: Connectivity,
        numbers: InodeNumbers,
        forked_sets: ForkedSets,
        clock: Clock,
        storage: Storage,
        mount: Callable[[], MountParts],
    ) -> None:
        """``mount`` is first called after the whole client is assembled."""
        self.connectivity: Final = connectivity  # the file cache reads it too
        self.numbers = numbers
        self.unread = emulator.log.unread
        self.counters: Counters = remote.counters
        self.round_trip = remote.round_trip
        self.gate = remote.gate
        self.changed = trio.Event()
        """Set, and replaced, at each change of the state."""
        self.mount = mount
        self._remote = remote
        self._emulator = emulator
        self._forked_sets = forked_sets
        self._tree_updater = Replies(emulator.tree)
        self.clock = clock
        self._storage = storage
        self._listener: SessionEvents | None = None
        self._session = remote.session or 1
        self._opened = emulator.tree.opened
        """The open count of each inode."""
        self._orphans = Orphans(emulator.tree, self._opened)
        self.connection = Connection(connectivity, remote, emulator.log, clock, self)
        self.exclusive = ExclusiveCreations(self, emulator, self._orphans, mount)
        users = Users(lambda: mount().written(), self._refreshed, self.exclusive.note_shared)
        self.revalidation = Revalidation(remote, emulator.log, numbers, connectivity, users)
        self._reads = RemoteReads(
            remote, emulator, numbers, connectivity, self.revalidation, self._learner, self.call
        )
        self._lock_transfer = LockTransfer(
            remote,
            emulator,
            self.connection,
            self.revalidation,
            numbers,
            self._orphans,
            lambda: mount().locks,
            emulates=self.emulates,
        )
        self._working: set[trio.CancelScope] = set()
        """Work that needs servers."""
        self._long_uploads: dict[int, int] = {}
        """The logged change of each large file whose upload was given up. No call waits again."""
        self._publishing: set[trio.CancelScope] = set()
        """The part of that work that also ends with the session, or when emulation starts."""
        self._nursery: trio.Nursery | None = None
        self._replies: list[tuple[Request[Any], Message]] = []
        """The replies that have not been applied to the tree yet."""
        emulator.locks.begin(self._session, [])  # the mount may start offline
        self.doubts = Doubts(storage, numbers.to_local, lambda: bool(self._opened))
        remote.observe(self.doubts)
        remote.listen(self)
        remote.set_offline(self.state is State.DISCONNECTED)

    @property
    def state(self) -> State:
        return self.connectivity.state

    @property
    def emulates(self) -> bool:
        """Whether the emulator serves requests."""
        return self.connectivity.state is not State.CONNECTED

    @property
    def _events(self) -> SessionEvents:
        assert self._listener is not None, "the vfs listens before any task runs"
        return self._listener

    # --- the state

    async def run(self) -> None:
        """Monitor the connection and apply replies to the tree, forever."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(self._learn_forever)
            nursery.start_soon(self.revalidation.run)
            await self.connection.run()

    def decide(self) -> None:
        """See ``Connection.decide``."""
        self.connection.decide()

    def held_changes(self) -> Collection[int]:
        return self.mount().held_changes()

    def is_ready(self) -> bool:
        return self._lock_transfer.is_agreed() and not self.mount().must_review()

    def must_stay_offline(self) -> bool:
        return self.mount().must_stay_offline()

    def switch(self, after: Phase, enter: Callable[[], None]) -> None:
        before = self.connectivity.phase
        if after in (Phase.CONNECTED, Phase.DISCONNECTED):
            self.revalidation.reset()
        if after.state.emulates is not before.state.emulates:
            self._switch_emulation(after.state, enter)
        elif after is Phase.DISCONNECTED:
            self.catch_up()
            self.mount().cut_off(is_disconnected=True)
            enter()
        else:
            enter()
            # The emulator's leases do not expire, so stale replies would outlast their phase.
            if before.may_be_stale and not after.may_be_stale:
                self.mount().interrupted()
                self._invalidate_all()
        if after.state is before.state:
            return
        self._remote.set_offline(after is Phase.DISCONNECTED)
        if after is Phase.DISCONNECTED:
            # Chunk requests are retried for a long time, so their callers would hang.
            for scope in self._working:
                scope.cancel()
        self.changed.set()
        self.changed = trio.Event()

    def _invalidate_all(self) -> None:
        """End the leases that the emulator has granted."""
        self._events.leases_to_reclaim()
        self._events.linked()

    def _switch_emulation(self, after: State, enter: Callable[[], None]) -> None:
        # First, while the cached attributes still describe the base versions of open files.
        self.mount().interrupted()
        if after.emulates:
            self._cancel_publications()
            # Requests in flight may still be applied in this session. After a crash, the next
            # mount finds the session here, and closes it before it sends the log.
            if not self._emulator.log.sender:
                self._emulator.log.set_sender(self.remote_session)
            # The unsent changes build on the queued replies, so the tree needs those first.
            self.catch_up()
            self.mount().hand_over()
            self.mount().cut_off(is_disconnected=after is State.DISCONNECTED)
            # Closes are not passed on during emulation. ``_open_again`` restores the counts.
            for inode, count in self._opened.items():
                for _ in range(count):
                    self._remote.released(self.numbers.to_remote(inode))
        self._events.leases_to_reclaim()
        enter()
        if after.emulates:
            self._lock_transfer.take(self._session)
            self._events.linked()
            return
        self.mount().resume(self._emulator.tree.take_guessed())
        self._emulator.log.sets.clear()
        self.unread.connected()
        self._open_again()
        session, self._session = self._session, self._remote.session
        self._lock_transfer.give(self._session)
        if session == self._session:
            self._events.linked()
        else:
            self._events.expired(session)

    def _open_again(self) -> None:
        """Register the locally open files with the servers."""
        assert self._nursery is not None, "it runs"
        for inode, count in self._opened.items():
            for _ in range(count):
                self._remote.opened(self.numbers.to_remote(inode), known=False)
        self._nursery.start_soon(self._announce, list(self._opened))

    async def _announce(self, inodes: Sequence[int]) -> None:
        for inode in inodes:
            if self.emulates or inode not in self._opened:
                continue
            remote = self.numbers.to_remote(inode)
            self._remote.opened(remote)  # it may be closed before the servers answer
            try:
                await self._remote.exchange(Open(remote, 0))
            except TideError as error:
                log.warning("cannot reopen inode %s on the servers: %s", inode, error)
            finally:
                self._remote.released(remote)

    # --- locks

    async def agree_on_locks(self) -> None:
        """See ``LockTransfer.agree``."""
        await self._lock_transfer.agree()

    async def update_locks(self) -> None:
        """Have the servers' locks follow the programs'. After an error, the next call tries
        again."""
        try:
            if self.state in (State.WEAK, State.REINTEGRATING):
                await self._lock_transfer.release_unused()
            if self.emulates and not self.connectivity.phase.locks_are_local:
                await self._lock_transfer.share_held()
        except TideError as error:
            log.info("the locks on the servers cannot be updated yet: %s", error)

    @property
    def refused_locks(self) -> set[int]:
        """See ``LockTransfer.refused``."""
        return self._lock_transfer.refused

    @property
    def awaited_until(self) -> int:
        """Other clients or local calls wait for the changes below this number."""
        return max(self._lock_transfer.awaited_until, self.exclusive.awaited_until)

    # --- takeover

    def export(self) -> OfflineRecord:
        """Commit the journal, and return the state that is not in it."""
        # The successor reads the tree from the journal, and gets no queued replies.
        self.catch_up()
        self._storage.commit()
        connectivity, emulator = self.connectivity, self._emulator
        return OfflineRecord(
            self.state.value,
            connectivity.is_flushing,
            connectivity.round_trip_ms,
            self._session,
            self._lock_transfer.export(),
            list(emulator.tree.guessed),
            emulator.unnamed,
            list(self._orphans.inodes),
        )

    def inherit(self, record: OfflineRecord) -> None:
        """Adopt the state of a predecessor, before the vfs is created."""
        order, now_ns = self.connectivity.order, self.clock.monotonic_ns()
        connectivity = self.connectivity
        connectivity.start(now_ns, State(record.state))
        connectivity.order, connectivity.is_flushing = order, record.is_flushing
        connectivity.round_trip_ms = record.round_trip_ms
        self._session = record.session
        self._emulator.tree.guessed.update(record.guessed)
        self._emulator.unnamed.update(record.unnamed)
        self._orphans.inodes.update(record.orphans)
        self._remote.set_offline(self.state is State.DISCONNECTED)

    def inherit_locks(self, record: OfflineRecord) -> None:
        """Complete ``inherit``, once the vfs has its locks."""
        self._lock_transfer.inherit(self._session, record.remote_locks, emulates=self.emulates)

    # --- updating the local tree

    async def _learn_forever(self) -> None:
        while True:
            await trio.sleep(LEARN_MS / 1000)
            # In portions, so that a burst of replies does not stall the mount's requests.
            while self._replies:
                self._learn(LEARNED_AT_ONCE)
                await trio.lowlevel.checkpoint()

    def learn(self, request: Request[Any], reply: Message) -> None:
        """Queue the result of a write-back change that the servers have applied."""
        self._replies.append((request, reply))

    def take_over(self, changes: Sequence[Record], sent: SentBatch) -> dict[int, Attributes]:
        """Move changes from the write-back log to the offline log; see ``Emulator.take_over``.
        Return the resulting attributes of the inodes."""
        for change in changes:
            if change.created_inode:
                self.numbers.mark_local_only(change.created_inode)
        for lost in self._emulator.take_over(changes, sent):
            log.error("a change that was already applied locally is lost: %s", lost)
        for change in changes:
            if change.created_inode and not self._emulator.log.touches(change.created_inode):
                self.numbers.forget(change.created_inode)  # it was removed, too
        try:
            self._storage.commit()
        except TideError as error:  # the next commit includes them
            log.warning("%d changes are not stored yet: %s", len(changes), error)
        inodes = {after.inode for change in changes for after in change.after}
        entries = ((inode, self._emulator.tree.inode(inode)) for inode in inodes)
        return {inode: known.attributes() for inode, known in entries if known is not None}

    def catch_up(self) -> None:
        """Apply all queued replies to the tree. A mount that is killed and then starts offline
        shows only the applied replies."""
        if self._replies:
            self._learn(len(self._replies))

    def _learn(self, count: int) -> None:
        replies, self._replies = self._replies[:count], self._replies[count:]
        for request, reply in replies:
            self._tree_updater.learn(request, reply)
        self._commit()

    def _commit(self) -> None:
        try:
            self._storage.commit()
        except TideError as error:  # the next commit includes the updates
            log.warning("updates of the local tree are not stored yet: %s", error)

    # --- MetaServers: requests

    def _emulated(self, request: Request[R], doubt: Doubt | None = None) -> R | Awaitable[R]:
        """Serve a request from the emulator, and forward cache misses to the servers if they are
        reachable. ``doubt``: the request is in doubt."""
        if isinstance(request, Link):  # an orphan's creation must be logged
            self.connection.detour(Detour.FILE)
        try:
            reply: Any = self._emulator.answer(request, doubt)
        except TideError as error:
            if (forwarded := self._reads.forward(request, error)) is None:
                raise
            return forwarded
        if isinstance(request, Create):
            self._sync_set_with_log((request.parent, request.name))
        elif isinstance(request, Link):
            self._orphans.inodes.discard(request.inode)
        if isinstance(request, DELAYED):
            self.connection.wake_sender()
        # Where remote changes must be visible, a reply that no remote lease covers is not cached.
        if hasattr(reply, "leased") and (not self.emulates or self._reads.doubtful(request)):
            reply = replace(reply, leased=False)
        return reply  # type: ignore[no-any-return]

    def _learner(self, request: Request[R]) -> Callable[[R], R]:
        def learn(reply: R) -> R:
            if self.emulates and opens(request):
                self._opened_late(opened_inode(self.numbers.to_servers(request), reply))
            reply = self.numbers.from_servers(reply)
            if self.emulates and isinstance(reply, Layout):
                reply = self._with_fetched_version(reply)  # type: ignore[assignment]
            if isinstance(request, CreateUnnamed) and request.linkable and isinstance(reply, Node):
                self._emulator.unnamed[reply.attributes.inode] = request.parent
            self._replies.append((request, reply))
            # The next reply is emulated, and must be consistent with this one. Also, after a
            # process crash, recovery must not mistake a removed open file for a lost one.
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
        """Whether the reply removes the last link of a locally open file."""
        removed = getattr(reply, "displaced", None) if isinstance(reply, RenameDone) else None
        if isinstance(reply, Removed):
            removed = reply.attributes
        return removed is not None and not removed.links and removed.inode in self._opened

    def _opened_late(self, remote: int) -> None:
        """Release a file that the servers opened during emulation, when the mount does not report
        opens and closes to them."""
        self._remote.opened(remote)
        self._remote.released(remote)

    def _instead(self, request: Request[R]) -> Callable[[TideError], Any]:
        """An error handler that falls back to the emulator if the mount has gone offline."""

        def answer(error: TideError) -> Any:
            if self._takes_over(request, error):
                doubt = _doubt_of(request, error)
                if doubt is None and self.exclusive.concern(request):
                    return self.exclusive.create(request)
                return self._emulated(request, doubt)
            self._tree_updater.refused(request, error)
            return None

        return answer

    def _takes_over(
        self, request: Request[Any], error: TideError, session: int | None = None
    ) -> bool:
        """Whether the emulator takes over a failed request. ``session``: the session to which the
        request is bound.

        The emulator also takes over a request that is in doubt because the session expired, as when
        a machine sleeps during a change. Reintegration determines the outcome before it repeats the
        change.
        """
        if error.code is Code.SESSION_EXPIRED and session is None and _is_metadata_change(request):
            self.connection.detour(Detour.SESSION)
            return True
        if error.code is Code.STALE_HANDLE:
            self.catch_up()
            return self._orphans.adopt(request, error)
        return error.code is Code.NOT_CACHED and self.emulates

    def start(self, request: Request[R], payload: Sequence[Buffer] = ()) -> Awaitable[R]:
        if self.emulates or self._orphans.concern(request):
            if self.exclusive.concern(request):
                return self.exclusive.create(request)
            if self.emulates and self._must_wait(request):
                return self.call(request, payload)
            return resolved(lambda: self._emulated(request))
        coming = self._remote.start(self.numbers.to_servers(request), payload)
        return then(coming, self._learner(request), self._instead(request))

    def start_exchange(self, request: Request[R]) -> Awaitable[tuple[R, memoryview]]:
        empty = memoryview(b"")
        if self.emulates and self._must_wait(request):
            return self.exchange(request)
        if self.emulates and self._reads.is_elsewhere(request):
            return self._reads.fetch(request)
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
        if self.emulates:
            await self._wait(request)
            # The mount may have connected during the wait, which can replace the session.
            if self.state is State.CONNECTED and session not in (None, self.session):
                raise TideError(Code.SESSION_EXPIRED, "the mount has connected")
        was_sent, doubt = not (self.emulates or self._orphans.concern(request)), None
        is_write_back = isinstance(request, BeginLog | Reintegrate | ReserveBudgets)
        if is_write_back and not was_sent:  # the write-back sender has not yet noticed the takeover
            raise TideError(Code.NOT_CACHED, "write-back is suspended while offline")
        if was_sent:
            try:
                reply, content = await self._remote.exchange(
                    self.numbers.to_servers(request), payload, session=session
                )
            except TideError as error:
                if is_write_back or not self._takes_over(request, error, session):
                    self._tree_updater.refused(request, error)
                    raise
                doubt = _doubt_of(request, error)
            else:
                return self._learner(request)(reply), content
        # The locks have moved to the emulator. This error makes the lock manager ask again.
        if was_sent and isinstance(request, SetLock) and not self._orphans.concern(request):
            raise TideError(Code.SESSION_EXPIRED, "no server can be reached")
        if self._reads.is_elsewhere(request):
            return await self._reads.fetch(request)
        if self.emulates and isinstance(request, REQUESTS):
            is_local = self.connectivity.phase.locks_are_local
            return await self._lock_transfer.answer(request, is_local=is_local), memoryview(b"")
        return await settled(self._emulated(request, doubt)), memoryview(b"")

    def _must_wait(self, request: Request[Any]) -> bool:
        if isinstance(request, DELAYED):
            return self.connectivity.phase.delays_writers
        return bool(self._reads.doubtful(request))

    async def _wait(self, request: Request[Any]) -> None:
        """The only wait between the arrival of a request and the choice of who serves it."""
        await trio.lowlevel.checkpoint()
        if isinstance(request, DELAYED):
            await self.connection.admit()
        elif self._must_wait(request):
            await self._reads.validate(request)

    # --- file data

    def check_reachable(self, what: str) -> None:
        """Raise NOT_CACHED if the mount is disconnected."""
        if self.state is State.DISCONNECTED:
            raise TideError(Code.NOT_CACHED, what)

    @contextmanager
    def needs_servers(self, what: str, *, publishes: bool = False) -> Iterator[None]:
        """For work that needs the servers: NOT_CACHED as soon as the mount is disconnected.
        ``publishes``: also when emulation starts, and when the session expires, as the machine may
        have slept for days."""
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
        """Move the uploads in progress to the offline log, because the link is too slow."""
        self.connection.detour(Detour.FILE)

    def _cancel_publications(self) -> None:
        """Move the uploads in progress to the offline log. They need the servers' write leases and
        append locks: those of the emulator exclude no other client."""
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
        doubt: Doubt | None = None,
        is_append: bool = False,
        written_ns: int | None = None,
    ) -> Node | None:
        """Log the newest container as the contents of a file. ``base``: the version from which it
        derives. Return None if the mount is connected and the caller must publish. ``always``:
        publishing has failed, so emulate until the data is reintegrated. ``doubt``: see
        ``Emulator.store``."""
        if not (always or self.emulates):
            return None
        self.connection.detour(Detour.FILE)
        if dentry := self._emulator.tree.entry(inode):
            self._sync_set_with_log(dentry)
        number = self._emulator.log.end
        reply = self._emulator.store(
            inode,
            size,
            stored_bytes,
            mtime_ns,
            base,
            doubt=doubt,
            is_append=is_append,
            written_ns=written_ns,
        )
        if doubt is not None:
            self.doubts.logged(number, doubt)
        if always:
            self.connection.expect_long_work()
            if stored_bytes - (base.size if is_append else 0) > LARGE_BYTES:
                self._long_uploads[inode] = number
        self.connection.wake_sender()
        return reply

    @property
    def delays_writers(self) -> bool:
        """Whether a publication may have to wait in ``admit`` or ``delivered``."""
        phase = self.connectivity.phase
        return phase.delays_writers or phase is Phase.BACKGROUND

    async def admit(self) -> None:
        """See ``Connection.admit``."""
        await self.connection.admit()

    async def delivered(self, inode: int, *, sync: bool) -> None:
        """Wait for the logged data of a file, if other clients expect it at its close or fsync.
        Nobody expects a file whose name has not arrived."""
        changes = self._emulator.log
        if changes.has(self._long_uploads.get(inode, 0)):
            return
        self._long_uploads.pop(inode, None)
        if changes.touches(inode) and (sync or not self.numbers.is_local_only(inode)):
            await self.connection.wait_sent(changes.barrier())

    def _sync_set_with_log(self, dentry: tuple[int, bytes]) -> None:
        """A logged change of one file of a set is useless without the other files."""
        files = self._emulator.log.sets.of(dentry)
        for other in files.entries if files else ():
            if other != dentry and (member := self._emulator.tree.find(*other)):
                self.mount().sync_with_log(member)

    async def sync(self) -> None:
        """Flush all local changes to stable storage."""
        await self._storage.sync()

    # --- MetaServers: the session

    @property
    def session(self) -> int:
        return self._session if self.emulates else self._remote.session

    @property
    def remote_session(self) -> int:
        """The current or most recent session on the servers."""
        return self._remote.session

    @property
    def cluster_version(self) -> int:
        return self._remote.cluster_version

    @property
    def lease_until_ns(self) -> int:
        if self.emulates:
            return self.clock.monotonic_ns() + FAR_NS
        return self._remote.lease_until_ns

    @property
    def is_linked(self) -> bool:
        return not self.emulates and self._remote.is_linked

    def listen(self, events: SessionEvents) -> SessionEvents | None:
        before, self._listener = self._listener, events
        return before

    def send_first(self, unsent: UnsentChanges) -> None:
        self._remote.send_first(_Unsent(unsent, self))

    async def settled(self) -> None:
        if self.state is not State.DISCONNECTED:
            await self._remote.settled()

    async def renew(self, session: int) -> None:
        try:
            if not self.emulates:
                await self._remote.renew(session)
        except TideError:
            if not self.emulates:  # otherwise the emulator has the locks now
                raise

    def opened(self, inode: int, *, known: bool = True) -> None:
        self._opened[inode] = self._opened.get(inode, 0) + 1
        if not self.emulates:
            self._remote.opened(self.numbers.to_remote(inode), known=known)

    def is_open(self, inode: int) -> bool:
        """Whether a file is open on this mount."""
        return inode in self._opened

    def open_inodes(self) -> list[int]:
        """All files that are open on this mount."""
        return list(self._opened)

    def is_locked(self, inode: int) -> bool:
        """Whether a file is locked in the emulator."""
        return self._emulator.locks.is_locked(inode)

    def check_use(self, locked: Callable[[], set[int]], inode: int, name: bytes | None) -> None:
        """Implements ``CheckUse``."""
        if self._forked_sets.may_exist:
            self.catch_up()
            self._forked_sets.check(locked, inode, name)

    def corrected(self, inodes: list[int]) -> None:
        """Invalidate the mount's and the kernel's caches of inodes that changed in the tree."""
        if self._nursery is not None:
            self._nursery.start_soon(self._recall, inodes)

    async def _recall(self, inodes: list[int]) -> None:
        recalling = self._events.recalled(inodes)
        if recalling is not None:
            await recalling

    def released(self, inode: int, *, known: bool = True) -> None:
        self._opened[inode] -= 1
        if not self._opened[inode]:
            del self._opened[inode]
            self._orphans.inodes.discard(inode)
            self._emulator.closed(inode)
        if not self.emulates:
            self._remote.released(self.numbers.to_remote(inode), known=known)

    def reserved(self, inode: int, index: int, handle: int) -> None:
        if not self.emulates:
            self._remote.reserved(self.numbers.to_remote(inode), index, handle)

    def committed(self, inode: int, index: int, handle: int) -> None:
        self._remote.committed(self.numbers.to_remote(inode), index, handle)

    # --- SessionEvents: notifications from the real servers

    def linked(self) -> None:
        if self.mount().must_stay_offline():
            self.decide()
        self._end_leases()
        if not self.emulates:
            self._events.linked()

    def _end_leases(self) -> None:
        self.revalidation.reset()
        # In these phases the emulator's leases rest on those of the servers, which have ended.
        if self.emulates and not self.connectivity.phase.may_be_stale:
            self._invalidate_all()

    def expired(self, session: int) -> None:
        self.mount().interrupted()
        self._cancel_publications()
        has_locks = self.mount().locks.held()
        self._end_leases()
        if has_locks and not self._remote.was_evicted(session):
            self.connection.detour(Detour.SESSION)  # which requests the locks again
        if not self.emulates:
            self._events.expired(session)

    async def resuming(self) -> None:
        if not self.emulates:
            await self._events.resuming()

    def leases_to_reclaim(self) -> list[int]:
        if self.emulates:
            return []
        return [self.numbers.to_remote(inode) for inode in self._events.leases_to_reclaim()]

    def downgraded(self) -> list[int]:
        if self.emulates:
            return []
        return [self.numbers.to_remote(inode) for inode in self._events.downgraded()]

    def granted(self, notice: LocksGranted) -> None:
        if not self.connectivity.phase.locks_are_local:
            self._events.granted(replace(notice, session=self.session) if self.emulates else notice)

    def recalled(self, inodes: list[int], generation: int = 0) -> Awaitable[None] | None:
        local = [self.numbers.to_local(inode) for inode in inodes]
        if not self.emulates:
            self.mount().changed_elsewhere(local)
            return self._events.recalled(local, generation)
        self.revalidation.recalled(local)
        if not self.connectivity.phase.may_be_stale:
            self.corrected(local)
        # The vfs does not answer this recall, so a fetch that holds the file must delay it here.
        return self.mount().holds_ended(local)

    def _refreshed(self, inodes: list[int]) -> None:
        """Pass on what ``Revalidation`` has changed in the tree."""
        if not inodes:
            return
        for inode in inodes:
            self.mount().forget_names(inode)
        self._commit()
        self.corrected(inodes)
        self.mount().changed_elsewhere(inodes)

    def granted_locally(self, notice: LocksGranted) -> None:
        self._events.granted(replace(notice, session=self.session))


def _doubt_of(request: Request[Any], error: TideError) -> Doubt | None:
    """The identity of a failed request; None if it cannot have been applied."""
    if not isinstance(error, UnansweredError):
        return None
    return Doubt([Attempt(error.mutation, request.METHOD)])


def _is_metadata_change(request: Request[Any]) -> bool:
    """Whether a request changes entries or attributes, so that the emulator can apply it even if it
    is in doubt."""
    if isinstance(request, SetAttributes):
        return request.size is None
    return isinstance(request, METADATA_CHANGES)
