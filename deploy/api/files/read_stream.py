"""Reads a large file sequentially, past the block cache.

Such a file would only displace other data, and copying it into the cache and out again costs as
much as receiving it. A stream fetches ahead, and hands out the received buffers. They are valid as
long as cached data would be: while the file has the same version, and no local changes.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress

import trio

from ....client.vfs.open_files import OpenFile
from ....fs.codec import Buffer
from ....fs.errors import TideError
from ....fs.limits import (
    API_REQUEST_MAX_BYTES,
    API_STREAM_MIN_BYTES,
    API_STREAMS_MAX,
    READ_AHEAD_BYTES,
)
from .tree import Tree


class _Piece:
    """A range that is being fetched. ``buffers`` stays empty if that fails."""

    def __init__(self) -> None:
        self.buffers: deque[memoryview] = deque()
        self.arrived = trio.Event()
        self.scope = trio.CancelScope()


class ReadStream:
    """The stream of one open file in mode ``nfs``."""

    def __init__(self, tree: Tree, opened: OpenFile) -> None:
        self._tree = tree
        self._opened = opened
        self._file = opened.file
        self._pieces: deque[_Piece] = deque()
        self._version = 0
        self._start = self._next = self._fetched = 0
        """The start of the sequential reads, their end, and the end of the pieces."""
        self._is_waiting = False

    async def read(self, offset: int, size: int) -> Buffer | None:
        """Between 1 and ``size`` bytes; None if the vfs must serve this read, which the caller then
        reports with ``follow``."""
        if self._is_waiting:  # another task reads the same open file
            return None
        if offset != self._next or not self._is_suitable():
            self.stop()
            return None
        if self._version != self._file.version:
            self.stop()
        if not self._fetch_ahead():
            return None
        piece = self._pieces[0]
        if not piece.arrived.is_set():
            self._is_waiting = True
            try:
                await piece.arrived.wait()
            finally:
                self._is_waiting = False
        if not (piece.buffers and self._version == self._file.version and self._is_suitable()):
            self.stop()
            return None
        return self._take(piece, size)

    def follow(self, offset: int, count: int) -> None:
        """Record a read that the vfs has served."""
        if not self._is_waiting:
            self.stop()
            if offset != self._next:
                self._start = offset
            self._next = offset + count

    def stop(self) -> None:
        """Drop what was fetched ahead."""
        while self._pieces:
            piece = self._pieces.pop()
            piece.scope.cancel()
            piece.buffers.clear()
        self._tree.streams.discard(self)

    def _is_suitable(self) -> bool:
        """The vfs also serves files with locks, whose reads it checks against the session."""
        file = self._file
        return (
            self._next - self._start >= API_REQUEST_MAX_BYTES
            and API_STREAM_MIN_BYTES <= file.size == file.server_size > self._next
            and not (file.has_changes or file.locks.session or self._opened.lost)
        )

    def _fetch_ahead(self) -> bool:
        """Fetch as far ahead as the reader has come. False: there are too many streams."""
        if not self._pieces:
            if len(self._tree.streams) >= API_STREAMS_MAX:
                return False
            self._tree.streams.add(self)
            self._fetched, self._version = self._next, self._file.version
        size, window = self._file.size, min(self._next - self._start, READ_AHEAD_BYTES)
        while self._fetched < min(size, self._next + window):
            start, piece = self._fetched, _Piece()
            self._fetched = min(size, start - start % API_REQUEST_MAX_BYTES + API_REQUEST_MAX_BYTES)
            self._pieces.append(piece)
            self._tree.nursery.start_soon(self._fetch, piece, start, self._fetched)
        return True

    async def _fetch(self, piece: _Piece, start: int, end: int) -> None:
        with piece.scope, suppress(TideError):  # the vfs repeats the read, and raises the error
            found = await self._tree.vfs.core.reader.fetch(self._file, start, end)
            if not piece.scope.cancel_called and sum(map(len, found)) == end - start:
                piece.buffers += (memoryview(one) for one in found if len(one))
        piece.arrived.set()

    def _take(self, piece: _Piece, size: int) -> memoryview:
        whole = piece.buffers.popleft()
        if len(whole) > size:
            piece.buffers.appendleft(whole[size:])
        if not piece.buffers:
            self._pieces.popleft()
        if not self._pieces:
            self.stop()
        self._next += min(size, len(whole))
        return whole[:size]
