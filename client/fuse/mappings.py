"""Keeps shared mappings coherent with direct I/O.

A write(2) to a file that is open for direct I/O bypasses the page cache, which backs mappings.
Linux (6.6 and later: fs/fuse/file.c, fuse_direct_io) first writes back and drops the pages in the
range, then sends the data. An access to a mapping in between reads a page in again with the old
data, and may change other bytes of it. The whole page is later written back, with the old data.

Two rules ensure that no cached page lacks the data of a write(2):

- A page that is requested during the write is read after the write. With the new data any earlier,
  the page would show a write that later reads on other mounts miss.
- Pages that may have been read in earlier are invalidated first, by a thread that may block. Their
  changes are written back, and the write is applied on top. Linux before 6.16 can drop a page while
  a copy of it is still being written back (fs/fuse/file.c, fuse_writepage_args_page_fill), so the
  write waits for that too.

This costs nothing for files that cannot be mapped for writing, which requires O_RDWR.

Linux before 6.6 cannot map a file that is open for direct I/O (ENODEV), so readable files use the
page cache there (`paged_reads.py`). Appenders do not: the kernel can split a write(2) through the
page cache (fuse_fill_write_pages), and other mounts would append in between. The direct I/O of
those kernels ignores the page cache, so read-only files are tracked too, and a direct read first
has the pages written back.
"""

import os
from collections.abc import Awaitable, Callable
from functools import partial

import trio
from msgspec.structs import replace

from ...fs.codec import Buffer
from ..cache.intervals import END_OF_FILE_MAX, IntervalSet
from ..servers.future import finally_, settled
from ..servers.maybe_awaitable import MaybeAwaitable
from ..takeover_record import MappingsRecord
from ..vfs.interface import MIXED, OpenedFile
from .notifications import KernelNotifier, whole_pages
from .protocol import notify
from .protocol.negotiation import BACKGROUND_MAX
from .protocol.opcodes import WRITE_CACHE, WRITE_LOCKOWNER
from .protocol.requests import Arguments

Store = Callable[[Arguments], MaybeAwaitable[int]]

RANGES_MAX = 1_024
"""The most page ranges tracked per file. Beyond this, the kernel is assumed to have all pages."""
DELAYED_MAX = BACKGROUND_MAX // 2
"""The most READs that wait for invalidations. They must not fill the kernel's background queue, in
which the request for a page that blocks an invalidation may wait."""


class _Write:
    """A write(2) in progress.

    ``waits``: it is waiting for older pages to be invalidated, in the scope ``invalidation``.
    ``delayed``: the locked pages whose READs wait for ``done``.
    """

    __slots__ = ("delayed", "done", "end", "invalidation", "start", "waits")

    def __init__(self, start: int, end: int, waits: bool) -> None:
        self.start = start
        self.end = end
        self.waits = waits
        self.invalidation = trio.CancelScope()
        self.delayed = IntervalSet()
        self.done = trio.Event()


class _File:
    """A file that is open ``openings`` times. ``pages``: the ranges that the kernel may have
    cached. ``writes``: the write(2) calls in progress."""

    def __init__(self) -> None:
        self.openings = 0
        self.reads = self.reading = self.paged_writes = 0
        """Before Linux 6.6: the READs of pages so far, the unanswered ones, and the write(2) calls
        through the page cache."""
        self.pages = IntervalSet()
        self.writes: list[_Write] = []
        self._writing_back: dict[trio.Event, tuple[int, int]] = {}
        """The ranges that are being written back, each keyed by its completion event."""

    def keep(self, start: int, end: int) -> None:
        """Record that the kernel has, or will have, the pages of this range."""
        self.pages.add(*whole_pages(start, end))
        if len(self.pages) > RANGES_MAX:
            self.pages.add(0, END_OF_FILE_MAX)

    def track_read(self, found: MaybeAwaitable[Buffer]) -> MaybeAwaitable[Buffer]:
        """Count a READ."""

        def answered() -> None:
            self.reads = self.reads + 1
            self.reading = self.reading - 1

        self.reading += 1
        if hasattr(found, "__await__"):
            return finally_(found, answered)
        answered()
        return found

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
        first, last = whole_pages(start, end)
        return self.pages.intersects(first, last) or any(
            write.waits and write.start < last and first < write.end for write in self.writes
        )

    def begin(self, start: int, data: memoryview, *, waits: bool) -> _Write:
        """Register a write(2) as in progress."""
        write = _Write(start, start + len(data), waits)
        if waits:
            self.pages.remove(*whole_pages(write.start, write.end))
        self.writes.append(write)
        return write


class Mappings:
    """The files of a mount, in one mode, that can be mapped for writing."""

    through_pages = False
    """Whether these files must not use direct I/O (Linux before 6.6)."""

    def __init__(self, caches: KernelNotifier) -> None:
        self._caches = caches
        self._delayed = 0
        self.files: dict[int, _File] = {}
        """The files that are open with O_RDWR. Only their reads and writes need this class."""
        self._handles: dict[int, tuple[int, int]] = {}
        """For each handle that is open with O_RDWR, its inode and the thread that opened it."""

    def opener(self, handle: int) -> int:
        """The thread that opened a handle; 0 if it is unknown or has no id on this machine."""
        return self._handles.get(handle, (0, 0))[1]

    def is_paged(self, handle: int) -> bool:
        """Whether `paged_reads.py` serves the reads of a handle."""
        return self.through_pages and handle in self._handles

    def handles_beside(self, handle: int) -> list[int]:
        """The tracked handles of the same file, including this one."""
        inode, _ = self._handles.get(handle, (0, 0))
        if not inode or self.files[inode].openings == 1:
            return [handle]
        return [other for other, (of, _) in self._handles.items() if of == inode]

    # --- tracking open files

    def opened(self, inode: int, opened: OpenedFile, flags: int, thread: int) -> OpenedFile:
        """The reply to an open. Under leases, the vfs tracks its own choice of the page cache."""
        access = flags & os.O_ACCMODE
        is_tracked = self.through_pages and (opened.direct_io or self._caches.leases is None)
        if access != os.O_RDWR and (access or not is_tracked):
            return opened
        self._handles[opened.handle] = inode, thread if access else 0
        file = self.files.setdefault(inode, _File())
        file.openings += 1
        if opened.keep_cache:  # else the kernel drops all pages at the open(2)
            file.pages.add(0, END_OF_FILE_MAX)
        if self.through_pages and opened.direct_io and not (access and flags & os.O_APPEND):
            self._caches.invalidate_inode(inode, attributes_only=True)
            return replace(opened, direct_io=False, keep_cache=False)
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
        earlier = []
        for write in file.writes:
            if write.start < start + length and start < write.end:
                write.invalidation.cancel()  # it is repeated, without the delayed pages
                if not write.waits or self._delayed < DELAYED_MAX:
                    write.delayed.add(start, start + length)
                    earlier.append(write)
        found: MaybeAwaitable[Buffer]
        if earlier:
            self._delayed += 1
            found = self._read_after(earlier, partial(read, handle, start, length))
        else:
            found = read(handle, start, length)
        return file.track_read(found) if self.through_pages else found

    def write_back(self, inode: int, start: int, length: int) -> Awaitable[None] | None:
        """Prepare a direct read, on a kernel that does not write the stores to mappings back."""
        file = self.files[inode]
        pages = whole_pages(start, start + length)
        if not file.pages.intersects(*pages):
            return None
        return self._write_back(inode, file, *pages)

    async def _write_back(self, inode: int, file: _File, start: int, end: int) -> None:
        await self._caches.send_from_thread([notify.invalidate_pages(inode, start, end - start)])
        await file.wait_written_back(start, end)

    async def _read_after(
        self, writes: list[_Write], read: Callable[[], MaybeAwaitable[Buffer]]
    ) -> Buffer:
        try:
            for write in writes:
                await write.done.wait()
        finally:
            self._delayed -= 1
        return await settled(read())

    def _note_pages(self, inode: int) -> None:
        """Record that the kernel caches pages of a file, although the vfs assumes direct I/O."""
        if self._caches.leases is not None:
            self._caches.leases.note_pages(inode, MIXED)

    def write(self, inode: int, store: Store, arguments: Arguments) -> MaybeAwaitable[int]:
        """Execute a WRITE, which ``store`` passes to the vfs."""
        file = self.files[inode]
        start = arguments[1]
        flags = arguments[3]
        data = arguments[-1]
        if flags & WRITE_CACHE:
            writing_back = store(arguments)
            if hasattr(writing_back, "__await__"):
                return file.track_write_back(start, start + len(data), writing_back)
            return writing_back
        if not flags & WRITE_LOCKOWNER:
            # A write(2) through the page cache locks its pages: a wait for them would deadlock.
            file.keep(start, start + len(data))
            file.paged_writes += 1
            self._note_pages(inode)
        elif file.has_older_pages(start, start + len(data)):
            write = file.begin(start, data, waits=True)
            behind = self._store_after_invalidation(inode, file, write, partial(store, arguments))
            return self._await_write(file, write, behind)
        written = store(arguments)
        if hasattr(written, "__await__"):
            return self._await_write(file, file.begin(start, data, waits=False), written)
        return written

    async def _store_after_invalidation(
        self, inode: int, file: _File, write: _Write, store: Callable[[], MaybeAwaitable[int]]
    ) -> int:
        while write.waits:
            with trio.CancelScope() as write.invalidation:
                gaps = write.delayed.gaps(*whole_pages(write.start, write.end))
                await self._caches.send_from_thread(
                    notify.invalidate_pages(inode, start, end - start) for start, end in gaps
                )
                await file.wait_written_back(write.start, write.end)
                write.waits = write.invalidation.cancel_called
        return await settled(store())

    async def _await_write(self, file: _File, write: _Write, written: Awaitable[int]) -> int:
        try:
            return await written
        finally:
            file.writes.remove(write)
            write.done.set()
