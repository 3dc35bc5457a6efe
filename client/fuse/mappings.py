"""Keeps shared mappings coherent with direct I/O.

A write(2) to a file that is open for direct I/O bypasses the page cache, which mappings show. Linux
(6.6 and later: fs/fuse/file.c, fuse_direct_io) first writes back and drops the pages in its range,
then sends the bytes. An access to a mapping in between reads a page in again with its old bytes,
and may change others. Later the whole page is written back, with the old bytes.

So the kernel keeps no page without the bytes of a write(2):

- A page that is read in while the write is under way gets its bytes on top, as a processor forwards
  a pending store to later loads.
- Pages that may have been read in before are forgotten first, by a thread that may wait. What was
  stored in them is written back then, and the bytes go on top of it. Linux before 6.16 forgets a
  page also while a copy of it is being written back (fs/fuse/file.c,
  fuse_writepage_args_page_fill): the write waits for that, too.

This costs nothing for files that cannot be mapped for writing: only those open with O_RDWR can.

Linux before 6.6 maps no file that is open for direct I/O (ENODEV). There these files go through the
page cache, and `invalidation.py` is told of their pages.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable
from functools import partial
from mmap import PAGESIZE
from typing import Any

import trio

from ...fs.codec import Buffer
from ...fs.errors import TideError
from ..cache.intervals import FOREVER, IntervalSet
from ..servers.future import finally_, settled, then
from ..servers.maybe_awaitable import MaybeAwaitable
from ..vfs.interface import MIXED, Opened
from .notifications import KernelNotices
from .operations import Call, Operations
from .protocol import notices
from .protocol.opcodes import READ_LOCKOWNER, WRITE_CACHE, WRITE_LOCKOWNER, Opcode
from .protocol.requests import NODEID, PID, Arguments, Header

RANGES_MAX = 1_024
"""Of the pages of one file. When there are more, the kernel is taken to have all pages."""


class _Write:
    """A write(2) that is under way.

    ``shown``: where pages have its bytes already. ``waits``: for older pages to be forgotten. The
    file system does not have the bytes yet, so they can still change.
    """

    __slots__ = ("data", "end", "shown", "start", "waits")

    def __init__(self, start: int, data: memoryview, waits: bool) -> None:
        self.start = start
        self.end = start + len(data)
        self.data = data
        self.shown = IntervalSet()
        self.waits = waits


class _File:
    """A file that is open with O_RDWR, ``openings`` times. ``pages``: where the kernel may have
    pages. ``writes``: those by write(2) that are under way."""

    def __init__(self) -> None:
        self.openings = 0
        self.pages = IntervalSet()
        self.writes: list[_Write] = []
        self._returning: dict[trio.Event, tuple[int, int]] = {}
        """Ranges that are being written back, and what is set when they are."""

    def keep(self, start: int, end: int) -> None:
        """The kernel has, or will have, the pages of these bytes."""
        self.pages.add(*_pages(start, end))
        if len(self.pages) > RANGES_MAX:
            self.pages.add(0, FOREVER)

    def forwarded(self, start: int, end: int) -> list[tuple[int, bytes]]:
        """Bytes of pending writes that a page gets on top, each with its offset in the page."""
        forwarded = []
        for write in self.writes:
            begin, stop = max(start, write.start), min(end, write.end)
            if begin < stop:
                data = write.data[begin - write.start : stop - write.start]
                forwarded.append((begin - start, bytes(data)))
                write.shown.add(begin, stop)
        return forwarded

    def written_back(self, start: int, data: memoryview) -> None:
        """A page that has shown a pending write is written back: its bytes are newer."""
        for write in self.writes:
            if write.waits:
                for begin, end in write.shown.within(start, start + len(data)):
                    newer = data[begin - start : end - start]
                    write.data[begin - write.start : end - write.start] = newer

    def returns(self, start: int, end: int, written: Awaitable[int]) -> Awaitable[int]:
        """A page is being written back."""
        is_back = trio.Event()
        self._returning[is_back] = start, end

        def back() -> None:
            del self._returning[is_back]
            is_back.set()

        return finally_(written, back)

    async def returned(self, start: int, end: int) -> None:
        """Return when the pages in that range are written back."""
        for is_back, (begin, stop) in list(self._returning.items()):
            if begin < end and start < stop:
                await is_back.wait()

    def has_older_pages(self, start: int, end: int) -> bool:
        """Whether the kernel may have pages that lack the bytes of a write to that range."""
        if not (self.pages.bytes or self.writes):
            return False
        first, last = _pages(start, end)
        return self.pages.intersects(first, last) or any(
            write.waits and write.start < last and first < write.end for write in self.writes
        )

    def begin(self, start: int, data: memoryview, *, waits: bool) -> _Write:
        """A write(2) is under way from now on."""
        write = _Write(start, data, waits)
        if waits:
            self.pages.remove(*_pages(write.start, write.end))
        self.writes.append(write)
        return write


def _pages(start: int, end: int) -> tuple[int, int]:
    """The range of whole pages that contains these bytes."""
    return start - start % PAGESIZE, end + -end % PAGESIZE


def _with(forwarded: list[tuple[int, bytes]], found: Buffer) -> Buffer:
    """The page with pending bytes on top. It may end before them, at the end of the file: zeros
    fill the gap."""
    page = bytearray(found)
    for at, data in forwarded:
        page.extend(bytes(max(0, at - len(page))))
        page[at : at + len(data)] = data
    return page


class Mappings:
    """The files of a mount, in one mode, that can be mapped for writing."""

    through_pages = False
    """Whether they must not be open for direct I/O (Linux before 6.6)."""

    def __init__(self, operations: Operations, caches: KernelNotices) -> None:
        """From now on ``operations`` keeps their pages coherent."""
        self._caches = caches
        self._files: dict[int, _File] = {}
        self._handles: dict[int, tuple[int, int]] = {}
        """Of each such open file: its inode, and the thread that opened it."""
        table = operations.by_opcode
        for opcode, wrapper in (
            (Opcode.OPEN, self._opening),
            (Opcode.CREATE, self._opening),
            (Opcode.TMPFILE, self._opening),
            (Opcode.RELEASE, self._releasing),
            (Opcode.READ, self._reading),
            (Opcode.WRITE, self._writing),
        ):
            table[opcode] = table[opcode]._replace(call=wrapper(table[opcode].call))

    def opener(self, handle: int) -> int:
        """The thread that opened a file; 0: it has no number on this machine, or is not known."""
        return self._handles.get(handle, (0, 0))[1]

    # --- which files

    def _opening(self, call: Call) -> Call:
        def called(header: Header, arguments: Arguments) -> Any:
            flags = arguments[0]

            def note(answer: Any) -> Any:
                if type(answer) is Opened:
                    return self._opened(header[NODEID], answer, flags, header)
                known, opened = answer
                return known, self._opened(known.attributes.inode, opened, flags, header)

            answer = call(header, arguments)
            return then(answer, note) if flags & os.O_ACCMODE == os.O_RDWR else answer

        return called

    def _opened(self, inode: int, opened: Opened, flags: int, header: Header) -> Opened:
        self._handles[opened.handle] = inode, header[PID]
        file = self._files.setdefault(inode, _File())
        file.openings += 1
        if opened.keep_cache:  # else the kernel drops all pages at the open(2)
            file.pages.add(0, FOREVER)
        if self.through_pages and not flags & os.O_APPEND:  # only the servers know its end
            return opened._replace(direct_io=False)
        return opened

    def _releasing(self, call: Call) -> Call:
        def called(header: Header, arguments: Arguments) -> MaybeAwaitable[None]:
            inode, _ = self._handles.pop(arguments[0], (0, 0))
            if inode:
                self._files[inode].openings -= 1
                if not self._files[inode].openings:
                    del self._files[inode]
            return call(header, arguments)

        return called

    # --- their pages

    def _reading(self, call: Call) -> Call:
        def called(header: Header, arguments: Arguments) -> MaybeAwaitable[Buffer]:
            file = self._files.get(header[NODEID])
            if file is None or arguments[3] & READ_LOCKOWNER:
                return call(header, arguments)
            start, end = arguments[1], arguments[1] + arguments[2]
            file.keep(start, end)
            forwarded = file.forwarded(start, end)
            found: MaybeAwaitable[Buffer] = call(header, arguments)
            if self.through_pages:
                found = then(found, partial(kept, header[NODEID]))
            return then(found, partial(_with, forwarded)) if forwarded else found

        def kept(inode: int, found: Buffer) -> Buffer:
            self._note_pages(inode)
            return found

        return called

    def _note_pages(self, inode: int) -> None:
        """The file system takes the bytes for direct I/O."""
        if self._caches.leases is not None:
            self._caches.leases.keeps_bytes(inode, MIXED)

    def _writing(self, call: Call) -> Call:
        def called(header: Header, arguments: Arguments) -> MaybeAwaitable[int]:
            file = self._files.get(header[NODEID])
            if file is None:
                return call(header, arguments)
            start, flags, data = arguments[1], arguments[3], arguments[-1]
            if flags & WRITE_CACHE:
                file.written_back(start, data)
                returning: MaybeAwaitable[int] = call(header, arguments)
                if hasattr(returning, "__await__"):
                    return file.returns(start, start + len(data), returning)
                return returning
            if not flags & WRITE_LOCKOWNER:
                # A write(2) through the page cache locks its pages: a wait for them would deadlock.
                file.keep(start, start + len(data))
                self._note_pages(header[NODEID])
            elif file.has_older_pages(start, start + len(data)):
                write = file.begin(start, data, waits=True)
                behind = behind_pages(file, write, header, arguments)
                return self._under_way(header, file, write, behind)
            written: MaybeAwaitable[int] = call(header, arguments)
            if hasattr(written, "__await__"):
                write = file.begin(start, data, waits=False)
                return self._under_way(header, file, write, written)
            return written

        async def behind_pages(
            file: _File, write: _Write, header: Header, arguments: Arguments
        ) -> int:
            first, last = _pages(write.start, write.end)
            notice = notices.forget_pages(header[NODEID], first, last - first)
            await self._caches.send_from_thread([notice])
            await file.returned(write.start, write.end)
            write.waits = False
            return await settled(call(header, arguments))

        return called

    async def _under_way(
        self, header: Header, file: _File, write: _Write, written: Awaitable[int]
    ) -> int:
        try:
            return await written
        except TideError:
            if write.shown:  # a page has bytes that were not written
                self._caches.invalidate_inode(header[NODEID], attributes_only=False)
            raise
        finally:
            file.writes.remove(write)
