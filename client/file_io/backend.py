"""What file I/O needs of the mount, and where the servers have bytes of a file."""

from typing import NamedTuple, Protocol

import trio

from ...fs.attributes import Attributes
from ...fs.limits import CHUNK_BYTES, LAYOUT_CHUNKS_MAX
from ...fs.messages.meta import Extents, GetExtents, GetLayout, Layout
from ...fs.ports.clock import Clock
from ..modlog.reintegrate import Reintegrator
from ..servers.interface import ChunkServers, MetaServers
from ..servers.retry import Retry
from .file import File


class Absorb(Protocol):
    """Updates all caches with attributes from a reply: see `client/vfs/metadata.py`."""

    def __call__(self, attributes: Attributes, *, own: int = 0) -> None: ...


class Backend(NamedTuple):
    """The same for all files of a mount."""

    meta: MetaServers
    chunks: ChunkServers
    clock: Clock
    nursery: trio.Nursery
    absorb: Absorb
    timeout_ms: int | None
    """Of a soft mount; None: a hard mount."""
    reintegrator: Reintegrator
    buffers: bool
    """Whether a write returns before its bytes are committed. Then others may see some of them
    before the rest."""
    offline_timeout_ms: int | None = None
    """How long an operation waits for chunkservers, if there is something to do without; None: as
    ``timeout_ms`` says."""

    def retry(self) -> Retry:
        """For one operation that begins now."""
        return Retry(self.clock, self.offline_timeout_ms or self.timeout_ms)


async def fetch_layout(
    backend: Backend,
    inode: int,
    first: int,
    count: int,
    *,
    write: bool = False,
    session: int | None = None,
) -> Layout:
    """Where chunks are: see GetLayout."""
    request = GetLayout(inode, first, count, write, backend.reintegrator.volume_of_new(inode))
    reply = await backend.meta.call(request, session=session)
    if reply.capabilities:
        backend.chunks.learn(reply, write=write)
    return reply


async def extents(backend: Backend, file: File, offset: int) -> Extents:
    """The ranges of a file that are stored, from ``offset`` on, as far as one reply tells."""
    reply = await backend.meta.call(GetExtents(file.inode, offset))
    backend.absorb(reply.attributes)
    return reply


async def chunk_runs(backend: Backend, file: File) -> list[tuple[int, int]]:
    """The chunks that a file has: first index and count of each run that one GetLayout may name."""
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
