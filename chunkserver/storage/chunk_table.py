"""The chunks of a server: an index of all, the state of active ones, and a bounded set of open
files.

An active chunk may be evicted, and its file closed, when the file is complete. A chunk with records
in the journal stays active until its next checkpoint.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import msgspec

from ...fs.errors import Code, TideError
from ...fs.ids import ChunkHandle, ChunkVersion
from ...fs.ports.disk import Disk, File
from .chunk import Chunk
from .chunk_format import HEADER_MAX_BYTES, Header, chunk_path, unpack_header

FILES_MAX = 256
ACTIVE_CHUNKS_MAX = 512
EVICTION_CANDIDATES = 8
"""How many are examined at most when one is to be evicted, so that it is quick if none can be."""


class Entry(msgspec.Struct, frozen=True, gc=False):
    """What the index has of every chunk."""

    version: ChunkVersion
    suspect: bool
    lost: int
    """As in the header; for a suspect chunk its own version."""
    stored_bytes: int


class OpenFiles:
    """The open chunk files. When there are too many, those that nobody needs are closed.

    A file with unsynced bytes stays open: only a process that has the file open is certain to learn
    that the kernel could not write some of them (Linux, Documentation/filesystems/vfs.rst,
    "Handling errors during writeback"). ``is_settled`` tells whether everything of a chunk is on
    stable storage. With more than ``count_max`` files the process may run out of descriptors.
    """

    def __init__(
        self, disk: Disk, is_settled: Callable[[ChunkHandle], bool], count_max: int
    ) -> None:
        self.limit(count_max)
        self.are_too_many = False
        self._disk = disk
        self._is_settled = is_settled
        self._files: OrderedDict[ChunkHandle, File] = OrderedDict()
        self._used: dict[ChunkHandle, int] = {}

    def limit(self, count_max: int) -> None:
        """Set ``count_max``."""
        self.count_max = max(count_max, 2 * FILES_MAX)

    def __len__(self) -> int:
        return len(self._files)

    def __contains__(self, handle: ChunkHandle) -> bool:
        return handle in self._files

    def is_missing(self, handle: ChunkHandle) -> bool:
        """Whether the directory lacks the file of a chunk. An open file remains readable."""
        return not self._disk.exists(chunk_path(handle))

    def get(self, handle: ChunkHandle, *, create: bool = False) -> File:
        """The file of a chunk, valid until the next await. NO_ENTRY when it does not exist."""
        file = self._files.get(handle)
        if file is None:
            self.close_some(EVICTION_CANDIDATES)
            file = self._files[handle] = self._disk.open(chunk_path(handle), create=create)
            self.are_too_many = len(self._files) > self.count_max
        else:
            self._files.move_to_end(handle)
        return file

    @contextmanager
    def using(self, handle: ChunkHandle, *, create: bool = False) -> Iterator[File]:
        """The file of a chunk, valid until the end of the block."""
        self._used[handle] = self._used.get(handle, 0) + 1
        try:
            yield self.get(handle, create=create)
        finally:
            self._used[handle] -= 1
            if not self._used[handle]:
                del self._used[handle]

    def close(self, handle: ChunkHandle) -> None:
        """Close the file if it is open."""
        file = self._files.pop(handle, None)
        if file is not None:
            file.close()
            self.are_too_many = len(self._files) > self.count_max

    def close_all(self) -> None:
        for handle in list(self._files):
            self.close(handle)

    def close_some(self, looked_at: int) -> None:
        """While too many are open, examine up to ``looked_at`` of the least recently used files,
        and close those that nobody needs."""
        for _ in range(looked_at):
            if len(self._files) < FILES_MAX:
                return
            handle = next(iter(self._files))
            self._files.move_to_end(handle)
            if handle not in self._used and self._is_settled(handle):
                self.close(handle)


class ChunkTable:
    """All chunks of a server."""

    def __init__(self, disk: Disk, files_max: int) -> None:
        self.files = OpenFiles(disk, self._is_settled, files_max)
        self.index: dict[int, Entry] = {}
        self.unindexed: set[ChunkHandle] = set()
        """Chunks that have a file, but whose header was not read yet."""
        self.stored_bytes = 0
        self._active: OrderedDict[int, Chunk] = OrderedDict()

    # --- the index -----------------------------------------------------------------------------

    def entry(self, handle: int) -> Entry | None:
        """The index entry of a chunk; None when there is no such chunk."""
        return self.index.get(handle)

    def add(self, handle: ChunkHandle, entry: Entry) -> None:
        """Add a chunk to the index, or replace its entry."""
        self.stored_bytes += entry.stored_bytes
        old = self.index.get(handle)
        if old is not None:
            self.stored_bytes -= old.stored_bytes
        self.index[handle] = entry
        self.unindexed.discard(handle)

    @property
    def stored_bytes_guessed(self) -> int:
        """The size of all chunks, estimated from those that are in the index."""
        known = len(self.index)
        return self.stored_bytes * (known + len(self.unindexed)) // known if known else 0

    def update(self, chunk: Chunk) -> None:
        """Write the current state of an active chunk to the index."""
        entry = Entry(chunk.version, chunk.suspect, chunk.lost_until_now, chunk.stored_bytes)
        self.add(chunk.handle, entry)

    def remove(self, handle: ChunkHandle) -> None:
        """The chunk was deleted: remove its entry and its state, and close its file."""
        self.stored_bytes -= self.index.pop(handle).stored_bytes
        self._active.pop(handle, None)
        self.files.close(handle)

    # --- active chunks -------------------------------------------------------------------------

    def active_chunks(self) -> list[Chunk]:
        """All chunks that are not idle, and some that are."""
        return list(self._active.values())

    def activate(self, chunk: Chunk) -> None:
        """Add the state of a chunk."""
        # Evict before the new chunk is there: when all others are busy, it would be evicted itself.
        if len(self._active) >= ACTIVE_CHUNKS_MAX:
            self._evict_some()
        self._active[chunk.handle] = chunk
        self.update(chunk)

    def get(self, handle: int) -> Chunk | None:
        """The state of a chunk, if it is active."""
        chunk = self._active.get(handle)
        if chunk is not None:
            self._active.move_to_end(chunk.handle)
        return chunk

    async def load(self, handle: int) -> Chunk:
        """The state of a chunk, read from its file when it is not active.

        NO_CHUNK; CORRUPT when the header was damaged, or the file deleted, since the start of the
        server.
        """
        chunk = self.get(handle)
        if chunk is not None:
            return chunk
        known = ChunkHandle(handle)
        self._check_held(known)
        if known not in self.files and self.files.is_missing(known):
            raise TideError(Code.CORRUPT, f"chunk {handle:016x}: its file is missing")
        with self.files.using(known) as file:
            data = await file.read(0, HEADER_MAX_BYTES)
            chunk = self.get(handle)
            if chunk is None:
                self._check_held(known)
                chunk = _from_header(known, file, unpack_header(data))
                self.activate(chunk)
        return chunk

    def _is_settled(self, handle: ChunkHandle) -> bool:
        chunk = self._active.get(handle)
        return chunk is None or chunk.idle

    def _check_held(self, handle: ChunkHandle) -> None:
        if handle not in self.index:
            raise TideError(Code.NO_CHUNK, f"chunk {handle:016x}")

    def _evict_some(self) -> None:
        """Evict the least recently used idle chunk."""
        for _ in range(EVICTION_CANDIDATES):
            handle, chunk = next(iter(self._active.items()))
            self._active.move_to_end(handle)
            if chunk.idle:
                del self._active[handle]
                return


def _from_header(handle: ChunkHandle, file: File, header: Header | None) -> Chunk:
    if header is None or header.handle != handle:
        raise TideError(Code.CORRUPT, f"chunk {handle:016x}: the header of its file is damaged")
    chunk = Chunk(handle, header.version, header.sums)
    chunk.lost = header.lost
    chunk.suspect = header.suspect
    chunk.measure(file)
    chunk.floor = header.sequence
    return chunk
