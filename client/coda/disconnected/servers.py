"""Routes requests to the metaservers or to the emulator.

While connected, requests go to the metaservers, and their replies update the local tree. Otherwise
the emulator serves them. `assembly.py` builds the router, and lists its collaborators.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

import trio
from msgspec.structs import replace

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message, Request
from ....fs.messages.locks import SetLock
from ....fs.messages.meta import Create, Link, SetAttributes
from ....fs.messages.modlog import BeginLog, Reintegrate
from ....fs.messages.quotas import ReserveBudgets
from ....fs.ports.clock import Clock
from ...servers.counters import Counters
from ...servers.future import resolved, settled, then
from ...servers.inflight import UnansweredError
from ...servers.interface import SessionEvents, UnsentChanges
from ...servers.metaserver import MetaClient
from ..tree.records import METADATA_CHANGES, Attempt, Doubt, is_metadata_change
from .arrivals import Arrivals
from .connection import Connection
from .connectivity import Connectivity
from .doubts import Doubts
from .emulator import Emulator
from .exclusive import ExclusiveCreations
from .forked_sets import ForkedSets
from .inode_numbers import InodeNumbers
from .local_locks import REQUESTS
from .lock_transfer import LockTransfer
from .log_writer import LogWriter
from .mount_parts import MountParts
from .mount_session import MountSession
from .open_counts import OpenCounts
from .orphans import Orphans
from .phases import Detour, State
from .remote_reads import RemoteReads
from .revalidation import Revalidation
from .server_work import ServerWork
from .succession import Succession
from .transitions import Transitions
from .tree_updates import TreeUpdates
from .unread import UnreadVersions

FAR_NS = 3_600 * 10**9
"""The lease duration during emulation: local replies stay valid until emulation ends."""


DELAYED = (*METADATA_CHANGES, SetAttributes, SetLock)
"""The requests that would keep a draining mount from connecting."""


class _Unsent:
    """Adapts ``UnsentChanges`` to remote inode numbers."""

    def __init__(self, unsent: UnsentChanges, servers: DisconnectableServers) -> None:
        self._unsent = unsent
        self._servers = servers
        self._numbers = servers.numbers

    def precedes(self, request: Request[Any]) -> bool:
        return self._unsent.precedes(self._numbers.from_servers(request))

    async def flush_before(self, request: Request[Any]) -> None:
        """Flush the changes. Raises NOT_CACHED if the emulator has taken them over meanwhile: it
        must then also serve the requests that wait for them."""
        await self._unsent.flush_before(self._numbers.from_servers(request))
        if self._servers.emulates:
            raise TideError(Code.NOT_CACHED, "the servers do not have the latest changes")


class DisconnectableServers:
    """Implements ``MetaServers`` for the vfs. The components that are built on it find its
    collaborators in its public attributes."""

    def __init__(
        self,
        *,
        remote: MetaClient,
        emulator: Emulator,
        connectivity: Connectivity,
        connection: Connection,
        transitions: Transitions,
        numbers: InodeNumbers,
        session: MountSession,
        opens: OpenCounts,
        orphans: Orphans,
        updates: TreeUpdates,
        work: ServerWork,
        log_writer: LogWriter,
        doubts: Doubts,
        exclusive: ExclusiveCreations,
        arrivals: Arrivals,
        revalidation: Revalidation,
        reads: RemoteReads,
        locks: LockTransfer,
        forked_sets: ForkedSets,
        unread: UnreadVersions,
        succession: Succession,
        clock: Clock,
        mount: Callable[[], MountParts],
    ) -> None:
        self.connectivity: Final = connectivity
        self.connection = connection
        self.numbers = numbers
        self.mount_session = session
        self.opens = opens
        self.updates = updates
        self.work = work
        self.log_writer = log_writer
        self.doubts = doubts
        self.exclusive = exclusive
        self.arrivals = arrivals
        self.revalidation = revalidation
        self.locks = locks
        self.succession = succession
        self.clock = clock
        self.mount = mount
        self.unread = unread
        self.counters: Counters = remote.counters
        self.round_trip = remote.round_trip
        self.gate = remote.gate
        self._remote = remote
        self._emulator = emulator
        self._transitions = transitions
        self._orphans = orphans
        self._reads = reads
        self._forked_sets = forked_sets

    @property
    def state(self) -> State:
        return self.connectivity.state

    @property
    def emulates(self) -> bool:
        """Whether the emulator serves requests."""
        return self.connectivity.state is not State.CONNECTED

    async def run(self) -> None:
        """Monitor the connection and commit the tree, forever."""
        async with trio.open_nursery() as nursery:
            self.mount_session.run_in(nursery)
            self.opens.run_in(nursery)
            nursery.start_soon(self.updates.run)
            nursery.start_soon(self.revalidation.run)
            await self.connection.run()

    @property
    def changed(self) -> trio.Event:
        """Set at the next change of the state."""
        return self._transitions.changed

    @property
    def awaited_until(self) -> int:
        """Other clients or local calls wait for the changes below this number."""
        return max(
            self.locks.awaited_until, self.exclusive.awaited_until, self.arrivals.awaited_until
        )

    def check_use(self, locked: Callable[[], set[int]], inode: int, name: bytes | None) -> None:
        """Implements ``CheckUse``."""
        if self._forked_sets.may_exist:
            self._forked_sets.check(locked, inode, name)

    # --- MetaServers: requests

    def start[R: Message](
        self, request: Request[R], payload: Sequence[Buffer] = ()
    ) -> Awaitable[R]:
        if self.emulates or self._orphans.concern(request):
            if self.exclusive.concern(request):
                return self.exclusive.create(request)
            if self.emulates and self._must_wait(request):
                return self.call(request, payload)
            return resolved(lambda: self._emulated(request, None, payload))
        coming = self._remote.start(self.numbers.to_servers(request), payload)
        return then(coming, self.updates.learner(request), self._instead(request))

    def start_exchange[R: Message](self, request: Request[R]) -> Awaitable[tuple[R, memoryview]]:
        empty = memoryview(b"")
        if self.emulates and self._must_wait(request):
            return self.exchange(request)
        if self.emulates and self._reads.is_elsewhere(request):
            return self._reads.fetch(request)
        if self.emulates:
            return then(resolved(lambda: self._emulated(request)), lambda reply: (reply, empty))
        learn = self.updates.learner(request)
        instead = self._instead(request)

        def answer(error: TideError) -> Any:
            reply = instead(error)
            return None if reply is None else then(reply, lambda reply: (reply, empty))

        coming = self._remote.start_exchange(self.numbers.to_servers(request))
        return then(coming, lambda both: (learn(both[0]), both[1]), answer)

    async def call[R: Message](
        self, request: Request[R], payload: Sequence[Buffer] = (), *, session: int | None = None
    ) -> R:
        reply, _ = await self.exchange(request, payload, session=session)
        return reply

    async def exchange[R: Message](
        self, request: Request[R], payload: Sequence[Buffer] = (), *, session: int | None = None
    ) -> tuple[R, memoryview]:
        if self.emulates:
            await self._wait(request)
            # The mount may have connected during the wait, which can replace the session.
            if self.state is State.CONNECTED and session not in (None, self.session):
                raise TideError(Code.SESSION_EXPIRED, "the mount has connected")
        was_sent = not (self.emulates or self._orphans.concern(request))
        doubt = None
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
                    self.updates.refused(request, error)
                    raise
                doubt = _doubt_of(request, error)
            else:
                return self.updates.learner(request)(reply), content
        # The locks have moved to the emulator. This error makes the lock manager ask again.
        if was_sent and isinstance(request, SetLock) and not self._orphans.concern(request):
            raise TideError(Code.SESSION_EXPIRED, "no server can be reached")
        if self._reads.is_elsewhere(request):
            return await self._reads.fetch(request)
        if self.emulates and isinstance(request, REQUESTS):
            is_local = self.connectivity.phase.locks_are_local
            return await self.locks.answer(request, is_local=is_local), memoryview(b"")
        return await settled(self._emulated(request, doubt, payload)), memoryview(b"")

    def _must_wait(self, request: Request[Any]) -> bool:
        if isinstance(request, DELAYED):
            return self.connectivity.phase.delays_writers or bool(self._reads.opened(request))
        return bool(self._reads.doubtful(request))

    async def _wait(self, request: Request[Any]) -> None:
        """The only wait between the arrival of a request and the choice of who serves it."""
        await trio.lowlevel.checkpoint()
        if isinstance(request, DELAYED):
            await self._reads.list_trees(self._reads.opened(request))
            await self.connection.admit()
        elif self._must_wait(request):
            await self._reads.validate(request)

    def _emulated[R: Message](
        self, request: Request[R], doubt: Doubt | None = None, payload: Sequence[Buffer] = ()
    ) -> R | Awaitable[R]:
        """Serve a request from the emulator, and forward cache misses to the servers if they are
        reachable. ``doubt``: the request is in doubt."""
        if doubt is not None:
            self.doubts.emulating(doubt)
        if isinstance(request, Link):  # an orphan's creation must be logged
            self.connection.detour(Detour.FILE)
        try:
            reply: Any = self._emulator.answer(request, doubt)
        except TideError as error:
            if (forwarded := self._reads.forward(request, payload, error)) is None:
                raise
            return forwarded
        if isinstance(request, Create):
            self.log_writer.sync_set_with_log((request.parent, request.name))
        elif isinstance(request, Link):
            self._orphans.discard(request.inode)
        if isinstance(request, DELAYED):
            self.connection.wake_sender()
        # Where remote changes must be visible, a reply that no remote lease covers is not cached.
        if hasattr(reply, "leased") and (not self.emulates or self._reads.doubtful(request)):
            reply = replace(reply, leased=False)
        return reply  # type: ignore[no-any-return]

    def _instead[R: Message](self, request: Request[R]) -> Callable[[TideError], Any]:
        """An error handler that falls back to the emulator if the mount has gone offline."""

        def answer(error: TideError) -> Any:
            if self._takes_over(request, error):
                doubt = _doubt_of(request, error)
                if doubt is None and self.exclusive.concern(request):
                    return self.exclusive.create(request)
                return self._emulated(request, doubt)
            self.updates.refused(request, error)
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
        if error.code is Code.SESSION_EXPIRED and session is None and is_metadata_change(request):
            self.connection.detour(Detour.SESSION)
            return True
        if error.code is Code.STALE_HANDLE:
            return self._orphans.adopt(request, error)
        return error.code is Code.NOT_CACHED and self.emulates

    # --- MetaServers: the session

    @property
    def session(self) -> int:
        return self.mount_session.id

    @property
    def remote_session(self) -> int:
        """The current or most recent session on the servers."""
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
        return self.mount_session.listen(events)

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
        self.opens.opened(inode, known=known)

    def released(self, inode: int, *, known: bool = True) -> None:
        self.opens.released(inode, known=known)

    def reserved(self, inode: int, index: int, handle: int) -> None:
        if not self.emulates:
            self._remote.reserved(self.numbers.to_remote(inode), index, handle)

    def committed(self, inode: int, index: int, handle: int) -> None:
        self._remote.committed(self.numbers.to_remote(inode), index, handle)


def _doubt_of(request: Request[Any], error: TideError) -> Doubt | None:
    """The identity of a failed request; None if it cannot have been applied."""
    if not isinstance(error, UnansweredError):
        return None
    return Doubt([Attempt(error.mutation, request.METHOD)])
