"""Gives read(2) the results of direct I/O where a file has to use the page cache.

Linux before 6.6 cannot map a file that is open for direct I/O (fs/fuse/file.c, ``fuse_file_mmap``),
and does not tell at open(2) whether a file will be mapped. A read(2) through the page cache sends
any number of READs. But if the attributes are not cached, it first requests them with its handle
(``fuse_cache_read_iter``). That request marks the start of the call:

- Under a lease, a recall waits from then on until the call has ended, so all its pages are of one
  version. The kernel does not report the end; `unprocessed_replies.py` has the proofs for it.
- Otherwise, the reply has a stamp of the contents in place of the mtime. The kernel drops its pages
  if the mtime changes (fs/fuse/inode.c, ``fuse_change_attributes``), whereas a notification would
  make it ignore the size in the reply. stat(2) sends no handle, and so never shows a stamp.
"""

from collections.abc import Callable

import msgspec
import trio
from msgspec.structs import replace

from ...fs.limits import KERNEL_LEASE_MARGIN_MS, KERNEL_PAGE_POLL_MS
from ..servers.future import then
from ..servers.maybe_awaitable import MaybeAwaitable
from ..vfs.interface import Known, PagedRead
from .invalidation import KernelCoherence
from .served_mode import ServedMode

STAMPS = 1 << 60
IDLE_POLLS = 3
"""A thread also sleeps interruptibly while its READ is queued (``fuse_do_readpage``). The queue is
read between two polls."""


class _Call(msgspec.Struct, eq=False):
    """A read(2) that delays recalls. ``reads``: the file's count of READs at the last poll."""

    end: Callable[[], None]
    due_s: float
    is_answered: bool = False
    reads: int = 0
    idle_polls: int = 0


class PagedReads:
    """The read(2) calls of one mode on the handles that ``Mappings`` has denied direct I/O."""

    def __init__(self, served: ServedMode) -> None:
        self._vfs = served.vfs
        self._files = served.mappings.files
        self._coherence = served.coherence
        self._callers = served.callers
        self._dispatcher = served.dispatcher
        self._calls: dict[tuple[int, int], _Call] = {}
        """By thread and inode."""
        self._is_polling = False

    def begin(self, thread: int, inode: int, handle: int) -> MaybeAwaitable[Known]:
        """The reply to the GETATTR with which a read(2) begins."""
        if thread:  # threads without an id cannot be told apart
            self._end((thread, inode))
        return then(self._vfs.begin_read(handle), lambda read: self._begun(thread, inode, read))

    def _begun(self, thread: int, inode: int, read: PagedRead) -> MaybeAwaitable[Known]:
        known = read.known
        if read.contents is not None:
            stamp = hash((read.contents, self._files[inode].paged_writes)) % STAMPS
            return Known(replace(known.attributes, mtime_ns=stamp), 0, 0)
        if read.end is None:
            return known
        assert self._coherence is not None, "the read has a lease"
        self._end((thread, inode))
        call = self._calls[thread, inode] = _Call(read.end, _due_s())
        if not self._is_polling:
            self._is_polling = True
            self._dispatcher.nursery.start_soon(self._poll)
        return self._answer(self._coherence, thread, call, Known(known.attributes, 0, 0))

    async def _answer(
        self, coherence: KernelCoherence, thread: int, call: _Call, known: Known
    ) -> Known:
        inode = known.attributes.inode
        pages = coherence.pages
        await pages.wait_pages_invalidated(inode)
        if pages.has_other_pages(inode, known.attributes.data_version):
            pages.invalidate_pages(inode)
            await pages.wait_pages_invalidated(inode)
        if coherence.sizes.is_new(known.attributes, thread, is_for_io=True):
            await coherence.sizes.send(known)
        call.is_answered, call.due_s = True, _due_s()
        coherence.replies.sent(thread)
        return known

    def _end(self, key: tuple[int, int]) -> None:
        if (call := self._calls.pop(key, None)) is not None:
            call.end()

    async def _poll(self) -> None:
        try:
            while self._calls:
                await trio.sleep(KERNEL_PAGE_POLL_MS / 1000)
                for key, call in list(self._calls.items()):
                    if self._has_ended(call, *key):
                        self._end(key)
        finally:
            self._is_polling = False
            for key in list(self._calls):
                self._end(key)

    def _has_ended(self, call: _Call, thread: int, inode: int) -> bool:
        """The time limit also frees a call that is blocked on the page of a local write, which
        waits for the recall. Unanswered READs extend it."""
        file = self._files.get(inode)
        is_tracked = bool(call.is_answered and thread)
        if file is None or (is_tracked and thread not in self._dispatcher.unprocessed):
            return True
        if file.reading:
            call.due_s += KERNEL_PAGE_POLL_MS / 1000
        is_quiet = not file.reading and file.reads == call.reads
        is_idle = is_tracked and is_quiet and self._callers.is_idle(thread)
        call.reads = file.reads
        call.idle_polls = call.idle_polls + 1 if is_idle else 0
        return call.idle_polls == IDLE_POLLS or trio.current_time() > call.due_s


def _due_s() -> float:
    return trio.current_time() + KERNEL_LEASE_MARGIN_MS / 1000
