"""The services of the mount that file I/O uses, and queries for layouts and extents."""

from collections.abc import Awaitable, Callable, Container
from functools import partial
from typing import NamedTuple, Protocol

import trio

from ...fs.attributes import Attributes
from ...fs.errors import Code, TideError
from ...fs.limits import CHUNK_BYTES, LAYOUT_CHUNKS_MAX
from ...fs.messages.meta import Extents, GetExtents, GetLayout, Layout
from ...fs.ports.clock import Clock
from ...fs.ports.randomness import Randomness
from ...fs.round_trip import FIRST_CALL_ROUND_TRIPS
from ..modlog.log import WriteBackLog
from ..modlog.tails import Tails
from ..modlog.write_back import WriteBack
from ..salvage.changes import Salvage
from ..servers.chunks.client import ChunkClient
from ..servers.inflight import UnansweredError
from ..servers.interface import MetaServers
from ..servers.retry import ParkingRetry, Retry
from ..servers.write_window import WriteWindow
from .file import File


class Absorb(Protocol):
    """Updates all caches with attributes from a reply: see `client/vfs/metadata.py`."""

    def __call__(self, attributes: Attributes, *, own: int = 0) -> object: ...


class Backend(NamedTuple):
    """The services and settings that all files of a mount share."""

    meta: MetaServers
    chunks: ChunkClient
    clock: Clock
    randomness: Randomness
    nursery: trio.Nursery
    absorb: Absorb
    timeout_ms: int | None
    """The timeout of a soft mount; None for a hard mount."""
    write_back: WriteBack
    changes: WriteBackLog
    tails: Tails
    window: WriteWindow
    buffers: bool
    """Whether a write returns before its data is committed. If so, other clients may see part of
    the data before the rest."""
    offline_timeout_ms: int | None
    """How long an operation waits for chunkservers if the mount can continue offline. None: use
    ``timeout_ms``."""
    bound: Container[int]
    """See ``LockingProcesses.bound``."""
    salvage: Salvage

    def session_for(self, file: File) -> int | None:
        """The only session in which the changes of a file may be applied; None: any."""
        if file.locks.session is None and file.inode in self.bound:
            return self.meta.session
        return file.locks.session

    def retry(self, written: File | None = None) -> Retry:
        """Create the retry state for an operation that starts now. ``written``: the file, if the
        operation stores its data."""
        if self.offline_timeout_ms is None and written is not None:
            may_park = partial(self.write_back.may_park, written.inode)
            return ParkingRetry(self.clock, self.timeout_ms, may_park)
        if self.offline_timeout_ms is None:
            return Retry(self.clock, self.timeout_ms)
        round_trips = FIRST_CALL_ROUND_TRIPS + 2  # with a grant, and the report of a failure
        return Retry(
            self.clock, self.meta.round_trip().timeout_ms(self.offline_timeout_ms, round_trips)
        )


async def under_locks[T](file: File, send: Callable[..., Awaitable[T]]) -> T:
    """Call ``send`` with the ``session`` that holds the locks on a file, and again if the locks
    have moved to a new session before the request was executed."""
    losses = file.lock_losses
    while True:
        session = file.locks.session
        try:
            return await send(session=session)
        except UnansweredError:
            raise
        except TideError as error:
            has_moved = file.locks.session != session and file.lock_losses == losses
            if error.code is not Code.SESSION_EXPIRED or not has_moved:
                raise


async def fetch_layout(
    backend: Backend,
    inode: int,
    first: int,
    count: int,
    *,
    write: bool = False,
    session: int | None = None,
    grows_to: int = 0,
    exclusive: bool = False,
) -> Layout:
    """Fetch the locations of chunks: see GetLayout."""
    volume = backend.write_back.volume_of_new(inode)
    nowait = write and backend.write_back.may_park(inode)
    request = GetLayout(inode, first, count, write, volume, grows_to, exclusive, nowait)
    reply = await backend.write_back.early_layout(request, session) if write else None
    if reply is None:
        reply = await backend.meta.call(request, session=session)
    backend.chunks.learn(reply, write=write)
    return reply


async def extents(backend: Backend, file: File, offset: int) -> Extents:
    """Fetch the stored ranges of a file from ``offset`` on, as many as fit in one reply."""
    reply = await backend.meta.call(GetExtents(file.inode, offset))
    backend.absorb(reply.attributes)
    return reply


async def chunk_runs(backend: Backend, file: File) -> list[tuple[int, int]]:
    """List the chunks of a file as (first index, count) runs that each fit in one GetLayout."""
    found: list[tuple[int, int]] = []
    at = 0
    while at < file.server_size:
        reply = await extents(backend, file, at)
        for start, end in [] if reply.inline else reply.ranges:
            stop = -(-end // CHUNK_BYTES)
            for first in range(start // CHUNK_BYTES, stop, LAYOUT_CHUNKS_MAX):
                found.append((first, min(LAYOUT_CHUNKS_MAX, stop - first)))
        at = max(reply.until, at + 1)
    return found
