"""Drops the pages of a file around those that unanswered requests have locked.

A notification drops pages in ascending order, and blocks at each page that is locked or being
written back (mm/truncate.c, ``invalidate_inode_pages2_range``). The request for that page may be
waiting for a lease, and the lease for this notification. Such a page need not be dropped: a READ
fills it with newer data, and a WRITE makes it the newest data. So further notifications drop the
ranges between those pages.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from mmap import PAGESIZE
from typing import TypeAlias

import trio

from ...fs.limits import FILE_MAX_BYTES, KERNEL_PAGE_POLL_MS, KERNEL_WITHHELD_TIMEOUT_MS
from ..cache.intervals import IntervalSet
from .dispatch import Dispatcher
from .protocol import notify
from .protocol.negotiation import BACKGROUND_MAX
from .protocol.opcodes import READ_LOCKOWNER, WRITE_CACHE, WRITE_LOCKOWNER, Opcode, SetAttrValid
from .protocol.requests import NODEID, OPCODE, Arguments, Header

Requests: TypeAlias = Sequence[tuple[Header, Arguments]]


def whole_pages(start: int, end: int) -> tuple[int, int]:
    """The range of whole pages that contains a byte range."""
    return start - start % PAGESIZE, end + -end % PAGESIZE


class PageLocks:
    """The pages that the kernel has locked on the client's account."""

    def __init__(
        self, send: Callable[[Iterable[bytes]], Awaitable[None]], dispatcher: Dispatcher
    ) -> None:
        """``send`` sends notifications that may block."""
        self._send = send
        self._dispatcher = dispatcher

    async def wait_dropped(self, inode: int, drop_all: Callable[[], Awaitable[None]]) -> None:
        """Wait until ``drop_all`` returns, or all pages of a file but the locked ones are
        dropped."""

        async def attempt(drop: Callable[[], Awaitable[None]]) -> None:
            await drop()
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(attempt, drop_all)
            skipped, withheld_ms = IntervalSet(), 0
            while withheld_ms < KERNEL_WITHHELD_TIMEOUT_MS:
                await trio.sleep(KERNEL_PAGE_POLL_MS / 1000)
                requests = self._dispatcher.unanswered()
                locked = _locked(inode, requests)
                if not all(skipped.covers(*one) for one in locked):
                    skipped, withheld_ms = locked, 0
                    gaps = [
                        notify.invalidate_pages(inode, start, end - start)
                        for start, end in locked.gaps(0, FILE_MAX_BYTES)
                    ]
                    nursery.start_soon(attempt, partial(self._send, gaps))
                elif _may_withhold(inode, requests):
                    withheld_ms += KERNEL_PAGE_POLL_MS
            nursery.cancel_scope.cancel()


def _locked(inode: int, requests: Requests) -> IntervalSet:
    """The locked pages of a file. Only direct I/O states a lock owner (fs/fuse/file.c,
    ``fuse_direct_io``). A write(2) through the page cache retains at most the lock of its last page
    (``fuse_fill_write_pages``)."""
    locked = IntervalSet()
    for header, arguments in requests:
        if header[NODEID] == inode and header[OPCODE] in (Opcode.READ, Opcode.WRITE):
            _, start, length, flags = arguments[:4]
            is_read, end = header[OPCODE] == Opcode.READ, start + length
            if not flags & (READ_LOCKOWNER if is_read else WRITE_LOCKOWNER):
                locked.add(*whole_pages(start if is_read or flags & WRITE_CACHE else end - 1, end))
    return locked


def _may_withhold(inode: int, requests: Requests) -> bool:
    """Whether the kernel may withhold the request for a locked page until one of these is answered,
    so that the page cannot be known. It limits background requests (fs/fuse/dev.c,
    ``flush_bg_queue``), and writes no dirty page back during a truncation, or while a sync waits
    for other pages (fs/fuse/dir.c, ``fuse_set_nowrite``)."""
    return len(requests) >= BACKGROUND_MAX or any(
        (header[OPCODE] == Opcode.SETATTR and arguments[0] & SetAttrValid.SIZE)
        or (header[OPCODE] == Opcode.WRITE and arguments[3] & WRITE_CACHE)
        for header, arguments in requests
        if header[NODEID] == inode
    )
