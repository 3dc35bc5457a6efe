"""The servers as the vfs uses them, with retries and failover inside.

Two Protocols. `metaserver.py` and `chunkserver.py` implement them over RPC; tests and the simulator
have their own. A call ends with a reply or a *final* TideError: a hard mount waits for the servers
as long as it takes, a soft one ends with TIMED_OUT.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Protocol, TypeVar

from ...fs.codec import Buffer
from ...fs.messages.base import Message, Request
from ...fs.messages.chunk import ChunkPart
from ...fs.messages.locks import LockAnswer, LocksGranted, SetLock
from ...fs.messages.meta import Layout
from ...fs.messages.places import ChunkPlace
from .counters import Counters
from .future import Future

R = TypeVar("R", bound=Message)


class SessionEvents(Protocol):
    """What happens to the session. None of these waits."""

    def linked(self) -> None:
        """There is a new connection: notices may have been missed."""
        ...

    def expired(self, session: int) -> None:
        """That session has expired, with all its locks. There will be another one."""
        ...

    def granted(self, notice: LocksGranted) -> None:
        """Locks that were waited for are granted."""
        ...

    def claims(self) -> list[int]:
        """Called before ``linked``: the inodes whose exclusive promises the session must keep on
        the new connection."""
        ...

    def downgraded(self) -> list[int]:
        """Exclusive promises become shared ones; the inodes of those that are in use, and stay."""
        ...

    def recalled(self, inodes: list[int]) -> Awaitable[None] | None:
        """The promises of these inodes end. The recall is answered when what is returned was
        awaited."""
        ...


class HeldLocks(Protocol):
    """The locks of a mount's applications, which keep them while the mount works without servers,
    and afterwards. None of these waits."""

    def held(self) -> list[SetLock]:
        """Requests that would get all of them again."""
        ...

    def wanted(self) -> list[SetLock]:
        """The requests that are not answered yet, or that wait for others."""
        ...

    def moved(self, session: int, answers: Sequence[tuple[SetLock, LockAnswer | None]]) -> None:
        """From now on the locks are held in this session, and it is asked for those that are
        wanted. ``answers``: what the servers say about locks that are held; None: another client
        has a lock that conflicts with it."""
        ...


class UnsentChanges(Protocol):
    """Changes that were made here and not yet sent to the servers."""

    def precedes(self, request: Request[Any]) -> bool:
        """Whether the changes must be sent before this request."""
        ...

    async def flush(self) -> None:
        """Return when the servers have them."""
        ...


class MetaServers(Protocol):
    """The metaservers: they appear as one server, with retries and failover inside.

    A ``Change`` gets its session, slot and sequence here, so it is executed exactly once. If the
    session expires while a change is in flight, its outcome is unknown: the call ends with
    SESSION_EXPIRED, ``session`` is a new one, and the caller decides whether to repeat it.

    Which inodes are open, and which chunks are reserved, is noted for ResumeSession; the methods
    for that do not wait.
    """

    counters: Counters
    """Of all requests of this mount."""

    @property
    def session(self) -> int:
        """The session's id. It changes when a session has expired: then its reservations are void,
        and files that it had open may be deleted."""
        ...

    @property
    def lease_until_ns(self) -> int:
        """Until then, by the monotonic clock, the session cannot have expired."""
        ...

    def listen(self, events: SessionEvents) -> SessionEvents | None:
        """From now on report to ``events``, and to nobody else. Who was reported to before."""
        ...

    @property
    def is_linked(self) -> bool:
        """Whether the leader is connected, so that it can recall promises at once."""
        ...

    def go_first(self, unsent: UnsentChanges) -> None:
        """Send these changes before each request that they ``precede``."""
        ...

    async def settled(self) -> None:
        """Return when all changes are answered whose callers were cancelled before this: what is
        sent now comes after them."""
        ...

    async def renew(self, session: int) -> None:
        """Return when that session is known to live, with a new lease; SESSION_EXPIRED."""
        ...

    async def call(
        self, request: Request[R], payload: Sequence[Buffer] = (), *, session: int | None = None
    ) -> R:
        """The reply to ``request``, or a final TideError. Buffers of ``payload`` must not change
        before this returns.

        ``session``: in that session or not at all. What was decided under its locks must not be
        done in a later one; SESSION_EXPIRED also when nothing was sent. Requests about locks have
        no timeout on a soft mount."""
        ...

    async def exchange(
        self, request: Request[R], payload: Sequence[Buffer] = (), *, session: int | None = None
    ) -> tuple[R, memoryview]:
        """As ``call``, with the reply's payload."""
        ...

    def start(self, request: Request[R], payload: Sequence[Buffer] = ()) -> Awaitable[R]:
        """As ``call``. If possible the request is sent before this returns: then the result is a
        ``Future``, which needs no task."""
        ...

    def start_exchange(self, request: Request[R]) -> Awaitable[tuple[R, memoryview]]:
        """As ``start``, with the reply's payload."""
        ...

    def opened(self, inode: int, *, known: bool = True) -> None:
        """Count one opening of ``inode``. ``known``: by an Open or Create that was answered."""
        ...

    def released(self, inode: int, *, known: bool = True) -> None:
        """One opening ended. After the last one a Release is sent, batched, in the background, if
        the servers may know that the inode was open."""
        ...

    def reserved(self, inode: int, index: int, handle: int) -> None:
        """GetLayout has reserved a fresh chunk, which will be committed later."""
        ...

    def committed(self, inode: int, index: int, handle: int) -> None:
        """That chunk was committed or given up, and is not reserved any more."""
        ...


Rest = Callable[[], Awaitable[None]]
"""Does the rest of an operation that has begun without a task."""


class ChunkServers(Protocol):
    """The chunkservers: bytes of one chunk at a time. Offsets are within the chunk.

    After an error of placement (STALE_VERSION, NO_CHUNK, REPLICA_FAILED, BAD_CHECKSUM,
    OUT_OF_ORDER, UNAVAILABLE) the caller gets the layout anew and tries again. Others are final.
    """

    async def read(self, place: ChunkPlace, offset: int, length: int) -> Sequence[Buffer]:
        """Exactly ``length`` bytes, zeros behind the end of the chunk. Every replica is tried."""
        ...

    def learn(self, layout: Layout, *, write: bool) -> None:
        """A layout has come, with what lets this client use the chunks, and write them or not."""
        ...

    def start_read(
        self, place: ChunkPlace, offset: int, length: int, version: int
    ) -> Future[Sequence[Buffer]] | None:
        """As ``read``, but sent before this returns, without a task. Only one replica is tried,
        with a short timeout: after an error, call ``read``. None when it would have to wait.
        ``version``: the data version of the file. As long as it is the same, and this client does
        not write to the chunk, its bytes may be as they were."""
        ...

    async def write(
        self,
        place: ChunkPlace,
        offset: int,
        buffers: Sequence[Buffer],
        fence: int = 0,
        *,
        sync: bool = False,
        also: Sequence[tuple[int, int]] = (),
    ) -> None:
        """All replicas have the bytes. A ``fresh`` place creates the chunk. ``fence``, ``sync`` and
        ``also``: see WriteChunk; FENCED.

        REPLICA_FAILED after the failure was reported to the metaserver. The buffers must not change
        before this returns; after a failure, never.
        """
        ...

    def start_write(
        self,
        place: ChunkPlace,
        offset: int,
        buffers: Sequence[Buffer],
        fence: int,
        also: Sequence[tuple[int, int]],
        done: Callable[[Rest | None], None],
    ) -> bool:
        """As ``write`` with ``sync``, but sent before this returns, without a task. False: it would
        have to wait, and nothing was sent.

        ``done`` is called once. With None: all replicas have synced the bytes. Otherwise the first
        attempt has failed, and the argument must be awaited: it ends as ``write`` does.
        """
        ...

    async def sync(self, place: ChunkPlace, since: int) -> None:
        """All that was written to the chunk is on stable storage on every replica of ``place``.

        ``since``: the version at which this client wrote the oldest of it; 0: it wrote nothing.
        OUT_OF_ORDER when every replica has crashed since then and may have lost some of it.
        REPLICA_FAILED, for other failures, after they were reported to the metaserver.
        """
        ...

    async def clone(self, place: ChunkPlace, source: ChunkPlace, length: int) -> None:
        """Copy the first ``length`` bytes of a chunk to the fresh chunk ``place``: all its replicas
        have the same bytes then, on stable storage. After a failure some of them may have the copy,
        or get it later."""
        ...

    async def assemble(
        self,
        place: ChunkPlace,
        sources: Sequence[ChunkPlace],
        parts: list[ChunkPart],
        seed: int,
        digest: bytes,
    ) -> None:
        """As ``clone``, from parts of several chunks: see AssembleChunk."""
        ...

    async def fingerprints(self, place: ChunkPlace, offset: int, length: int, seed: int) -> Buffer:
        """The packed segments of a range, from any replica: see GetFingerprints."""
        ...

    async def stored_ranges(self, place: ChunkPlace) -> list[tuple[int, int]]:
        """The ranges of a chunk that are not holes, from any replica."""
        ...
