"""Keeps shared mappings coherent with direct I/O.

A write(2) to a file that is open for direct I/O bypasses the page cache, which backs mappings.
Linux (6.6 and later: fs/fuse/file.c, fuse_direct_io) first writes back and drops the pages in the
range, then sends the data. An access to a mapping in between reads a page in again with the old
data, and may change other bytes of it. The whole page is later written back, with the old data.

Two rules ensure that no cached page lacks the data of a write(2):

- A page that is read in during the write is overlaid with the written data, as a processor forwards
  a pending store to later loads.
- Pages that may have been read in earlier are invalidated first, by a thread that may block. Their
  changes are written back, and the write is applied on top. Linux before 6.16 can drop a page while
  a copy of it is still being written back (fs/fuse/file.c, fuse_writepage_args_page_fill), so the
  write waits for that too.

This costs nothing for files that cannot be mapped for writing, which requires O_RDWR.

Linux before 6.6 cannot map a file that is open for direct I/O (ENODEV). On those kernels such files
go through the page cache, and their pages are reported to `invalidation.py`.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from functools import partial
from mmap import PAGESIZE

import trio
from msgspec.structs import replace

from ...fs.codec import Buffer
from ...fs.errors import TideError
from ..cache.intervals import END_OF_FILE_MAX, IntervalSet
from ..servers.future import finally_, settled, then
from ..servers.maybe_awaitable import MaybeAwaitable
from ..takeover_record import MappingsRecord
from ..vfs.interface import MIXED, Opened
from .notifications import KernelNotifier
from .protocol import notify
from .protocol.opcodes import WRITE_CACHE, WRITE_LOCKOWNER
from .protocol.requests import Arguments

Store = Callable[[Arguments], MaybeAwaitable[int]]

RANGES_MAX = 1_024
"""The most page ranges tracked per file. Beyond this, the kernel is assumed to have all pages."""


class _Write:
    """A write(2) in progress.

    ``forwarded_ranges``: the ranges that were already forwarded to pages. ``waits``: the write is
    waiting for older pages to be invalidated; the vfs does not have the data yet, so it can still
    change.
    """

    __slots__ = ("data", "end", "forwarded_ranges", "start", "waits")

    def __init__(self, start: int, data: memoryview, waits: bool) -> None:
        self.start = start
        self.end = start + len(data)
        self.data = data
        self.forwarded_ranges = IntervalSet()
        self.waits = waits


class _File:
    """A file that is open ``openings`` times with O_RDWR. ``pages``: the ranges that the kernel may
    have cached. ``writes``: the write(2) calls in progress."""

    def __init__(self) -> None:
        self.openings = 0
        self.pages = IntervalSet()
        self.writes: list[_Write] = []
        self._writing_back: dict[trio.Event, tuple[int, int]] = {}
        """The ranges that are being written back, each keyed by its completion event."""

    def keep(self, start: int, end: int) -> None:
        """Record that the kernel has, or will have, the pages of this range."""
        self.pages.add(*_pages(start, end))
        if len(self.pages) > RANGES_MAX:
            self.pages.add(0, END_OF_FILE_MAX)

    def forwarded(self, start: int, end: int) -> list[tuple[int, bytes]]:
        """The data of pending writes to overlay on a page, as (offset in the page, data) pairs."""
        forwarded = []
        for write in self.writes:
            begin, stop = max(start, write.start), min(end, write.end)
            if begin < stop:
                data = write.data[begin - write.start : stop - write.start]
                forwarded.append((begin - start, bytes(data)))
                write.forwarded_ranges.add(begin, stop)
        return forwarded

    def written_back(self, start: int, data: memoryview) -> None:
        """Update pending writes from a written-back page they were forwarded to, which is newer."""
        for write in self.writes:
            if write.waits:
                for begin, end in write.forwarded_ranges.within(start, start + len(data)):
                    newer = data[begin - start : end - start]
                    write.data[begin - write.start : end - write.start] = newer

    def track_write_back(self, start: int, end: int, written: Awaitable[int]) -> Awaitable[int]:
        """Track the write-back of a page until ``written`` completes."""
        is_written = trio.Event()
        self._writing_back[is_written] = start, end

        def back() -> None:
            del self._writing_back[is_written]
            is_written.set()

        return finally_(written, back)

    async def wait_written_back(self, start: int, end: int) -> None:
        """Wait until the pages in the range are written back."""
        for is_written, (begin, stop) in list(self._writing_back.items()):
            if begin < end and start < stop:
                await is_written.wait()

    def has_older_pages(self, start: int, end: int) -> bool:
        """Whether the kernel may have pages that lack the data of a write to this range."""
        if not (self.pages.bytes or self.writes):
            return False
        first, last = _pages(start, end)
        return self.pages.intersects(first, last) or any(
            write.waits and write.start < last and first < write.end for write in self.writes
        )

    def begin(self, start: int, data: memoryview, *, waits: bool) -> _Write:
        """Register a write(2) as in progress."""
        write = _Write(start, data, waits)
        if waits:
            self.pages.remove(*_pages(write.start, write.end))
        self.writes.append(write)
        return write


def _pages(start: int, end: int) -> tuple[int, int]:
    """The range of whole pages that contains a byte range."""
    return start - start % PAGESIZE, end + -end % PAGESIZE


def _with(forwarded: list[tuple[int, bytes]], found: Buffer) -> Buffer:
    """Overlay pending data on a page. If the file ends before that data, zeros fill the gap."""
    page = bytearray(found)
    for at, data in forwarded:
        page.extend(bytes(max(0, at - len(page))))
        page[at : at + len(data)] = data
    return page


class Mappings:
    """The files of a mount, in one mode, that can be mapped for writing."""

    through_pages = False
    """Whether these files must not use direct I/O (Linux before 6.6)."""

    def __init__(self, caches: KernelNotifier) -> None:
        self._caches = caches
        self.files: dict[int, _File] = {}
        """The files that are open with O_RDWR. Only their reads and writes need this class."""
        self._handles: dict[int, tuple[int, int]] = {}
        """For each handle that is open with O_RDWR, its inode and the thread that opened it."""

    def opener(self, handle: int) -> int:
        """The thread that opened a handle; 0 if it is unknown or has no id on this machine."""
        return self._handles.get(handle, (0, 0))[1]

    # --- tracking open files

    def opened(self, inode: int, opened: Opened, flags: int, thread: int) -> Opened:
        """The reply to an open with O_RDWR."""
        self._handles[opened.handle] = inode, thread
        file = self.files.setdefault(inode, _File())
        file.openings += 1
        if opened.keep_cache:  # else the kernel drops all pages at the open(2)
            file.pages.add(0, END_OF_FILE_MAX)
        # only the servers know the end of the file
        if self.through_pages and not flags & os.O_APPEND:
            return replace(opened, direct_io=False)
        return opened

    def released(self, handle: int) -> None:
        """Record that an open file was closed."""
        inode, _ = self._handles.pop(handle, (0, 0))
        if inode:
            self.files[inode].openings -= 1
            if not self.files[inode].openings:
                del self.files[inode]

    def export(self) -> MappingsRecord:
        """The open files, for a successor."""
        pages = {inode: list(file.pages) for inode, file in self.files.items()}
        return MappingsRecord(self._handles, pages)

    def inherit(self, record: MappingsRecord) -> None:
        """Adopt the open files of a predecessor."""
        self._handles.update(record.handles)
        for inode, _ in record.handles.values():
            self.files.setdefault(inode, _File()).openings += 1
        for inode, pages in record.pages.items():
            self.files[inode].pages = IntervalSet(pages)

    # --- tracking pages

    def read_pages(
        self,
        inode: int,
        read: Callable[[int, int, int], MaybeAwaitable[Buffer]],
        handle: int,
        start: int,
        length: int,
    ) -> MaybeAwaitable[Buffer]:
        """Execute a READ into the page cache, which ``read`` passes to the vfs."""
        file = self.files[inode]
        file.keep(start, start + length)
        forwarded = file.forwarded(start, start + length)
        found = read(handle, start, length)
        if self.through_pages:
            found = then(found, partial(self._kept, inode))
        return then(found, partial(_with, forwarded)) if forwarded else found

    def _kept(self, inode: int, found: Buffer) -> Buffer:
        self._note_pages(inode)
        return found

    def _note_pages(self, inode: int) -> None:
        """Record that the kernel caches pages of a file, although the vfs assumes direct I/O."""
        if self._caches.leases is not None:
            self._caches.leases.note_pages(inode, MIXED)

    def write(self, inode: int, store: Store, arguments: Arguments) -> MaybeAwaitable[int]:
        """Execute a WRITE, which ``store`` passes to the vfs."""
        file = self.files[inode]
        start, flags, data = arguments[1], arguments[3], arguments[-1]
        if flags & WRITE_CACHE:
            file.written_back(start, data)
            writing_back = store(arguments)
            if hasattr(writing_back, "__await__"):
                return file.track_write_back(start, start + len(data), writing_back)
            return writing_back
        if not flags & WRITE_LOCKOWNER:
            # A write(2) through the page cache locks its pages: a wait for them would deadlock.
            file.keep(start, start + len(data))
            self._note_pages(inode)
        elif file.has_older_pages(start, start + len(data)):
            write = file.begin(start, data, waits=True)
            behind = self._store_after_invalidation(inode, file, write, partial(store, arguments))
            return self._await_write(inode, file, write, behind)
        written = store(arguments)
        if hasattr(written, "__await__"):
            return self._await_write(inode, file, file.begin(start, data, waits=False), written)
        return written

    async def _store_after_invalidation(
        self, inode: int, file: _File, write: _Write, store: Callable[[], MaybeAwaitable[int]]
    ) -> int:
        first, last = _pages(write.start, write.end)
        await self._caches.send_from_thread([notify.invalidate_pages(inode, first, last - first)])
        await file.wait_written_back(write.start, write.end)
        write.waits = False
        return await settled(store())

    async def _await_write(
        self, inode: int, file: _File, write: _Write, written: Awaitable[int]
    ) -> int:
        try:
            return await written
        except TideError:
            if write.forwarded_ranges:  # a page has data that was never written
                self._caches.invalidate_inode(inode, attributes_only=False)
            raise
        finally:
            file.writes.remove(write)
