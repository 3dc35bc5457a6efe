"""A simulated kernel page cache, in front of the FUSE driver's table of operations.

It models Linux since 6.6, where a file that is open for direct I/O can be mapped (fs/fuse/file.c,
mm/filemap.c, mm/truncate.c):

- A page is read in when a mapping touches it, and becomes dirty with a store. The whole page is
  written back, through any file with a writable mapping: by msync(2), munmap(2) and close(2), and
  in the background.
- read(2) and write(2) of a file that is open for direct I/O bypass the pages. Dirty pages in their
  range are written back first, and write(2) drops them (``fuse_direct_io``). Other processes may
  fault them in again while the call is in progress.
- Any other write(2) locks the pages that it writes until it is answered.
- Pages are dropped at open(2) (except with FOPEN_KEEP_CACHE), when the file's mtime has changed
  (FUSE_AUTO_INVAL_DATA), and on a notification. Dropping waits for the page locks, and writes back
  dirty pages (``invalidate_inode_pages2_range``).
- Before 6.16, dropping does not wait for a write-back in progress, which uses a copy of the page
  (``fuse_writepage_args_page_fill``).

File sizes never change in this model, and the kernel caches nothing under leases: see ``linux.py``.
"""

import os
import random
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from mmap import PAGESIZE
from typing import Any
from weakref import WeakKeyDictionary

import trio
from tidefs.client.fuse.operations import table_of
from tidefs.client.fuse.protocol import structures
from tidefs.client.fuse.protocol.opcodes import (
    READ_LOCKOWNER,
    WRITE_CACHE,
    WRITE_LOCKOWNER,
    Opcode,
)
from tidefs.client.vfs.interface import FileSystem, LeasedCaches, OpenedFile
from tidefs.client.vfs.vfs import Vfs
from tidefs.fs.errors import TideError
from tidefs.tests.client.fuse.idle import idle_mode

from .calls import Reports, calling, on_descriptor
from .user import changing

ALIVE = os.getpid()
"""The pid in requests: a process that is not exiting, so that errors are reported to it."""
ON_ITS_WAY_MAX_S = 0.0005
"""The maximum latency of a request to the driver, or of its reply."""
WRITTEN_BACK_MAX_S = 1.0
"""The maximum delay before a dirty page is written back in the background."""


class _Page:
    """A page, resident or not. ``held``: locked while it is read in, written or dropped. ``sent``:
    locked during write-back."""

    __slots__ = ("data", "dirty", "held", "sent")

    def __init__(self) -> None:
        self.data: bytearray | None = None
        self.dirty = False
        self.held = trio.Lock()
        self.sent = trio.Lock()

    def cleaned(self) -> bytes | None:
        """Mark the page clean; return the data to write back if it was dirty."""
        if not self.dirty:
            return None
        assert self.data is not None
        self.dirty = False
        return bytes(self.data)


class _Inode:
    """The pages of a file. ``mapped``: the descriptors usable for write-back, the newest last."""

    def __init__(self) -> None:
        self.pages: dict[int, _Page] = {}
        self.mapped: list[Descriptor] = []
        self.mtime_ns = 0
        self.error: TideError | None = None
        """The last write-back error, until it is reported."""

    def within(self, start: int, end: int) -> Iterator[tuple[int, _Page]]:
        """The offset and the page of each page that overlaps this range."""
        for number in range(start // PAGESIZE, -(-end // PAGESIZE)):
            yield number * PAGESIZE, self.pages.setdefault(number, _Page())

    def there(self) -> list[tuple[int, _Page]]:
        return [(number * PAGESIZE, page) for number, page in sorted(self.pages.items())]


class Kernel:
    """The kernel of one mount. Implements ``KernelCaches``, and the notifications for
    ``Mappings``."""

    leases: LeasedCaches | None = None
    reads_files = False

    def __init__(
        self, vfs: FileSystem, seed: str, nursery: trio.Nursery, *, copies: bool = False
    ) -> None:
        """``copies``: model a kernel before 6.16, which writes back copies of pages."""
        self.vfs = vfs
        self.when_lost: Callable[[], None] = lambda: None
        """Called when a dirty page could not be written back."""
        self._copies = copies
        self._table = table_of(idle_mode(vfs, self))
        self._inodes: dict[int, _Inode] = {}
        self._random = random.Random(seed)
        self._nursery = nursery

    def inode(self, number: int) -> _Inode:
        return self._inodes.setdefault(number, _Inode())

    async def ask(
        self,
        opcode: Opcode,
        inode: int,
        *arguments: Any,
        asked: Callable[[], None] = lambda: None,
    ) -> Any:
        """Send a request to the driver and return its reply. The driver starts a task for a slow
        request. ``asked`` is called once the driver has read the request."""
        header = (0, int(opcode), 0, inode, 0, 0, ALIVE, 0, 0)
        await self._pass_on()
        try:
            answer = self._table[opcode].call(header, arguments)
        finally:
            asked()
        if hasattr(answer, "__await__"):
            await trio.lowlevel.checkpoint()
            answer = await answer
        await self._pass_on()
        return answer

    async def _pass_on(self) -> None:
        await trio.sleep(self._random.uniform(0, ON_ITS_WAY_MAX_S))

    async def open(self, inode: int, flags: int, process: int) -> "Descriptor":
        """open(2)."""
        with calling(f"#{inode}"):
            opened = await self.ask(Opcode.OPEN, inode, flags, 0)
        if not opened.keep_cache:
            await self.drop(inode, self.inode(inode).there())
        return Descriptor(self, inode, opened, process)

    # --- pages

    async def read_in(self, inode: int, handle: int, at: int, page: _Page) -> bytearray:
        """Return the data of a page, reading it in if necessary."""
        while page.data is None:
            async with page.held:
                if page.data is None:
                    await _until_free(page.sent)
                    found = await self.ask(Opcode.READ, inode, handle, at, PAGESIZE, 0, 0, 0)
                    page.data = bytearray(found).ljust(PAGESIZE, b"\0")
        return page.data

    async def write_back(self, inode: int, pages: Iterable[tuple[int, _Page]]) -> None:
        """Write back the dirty pages, and wait for write-backs in progress."""
        for at, page in pages:
            if page.dirty or page.held.locked() or page.sent.locked():
                await page.held.acquire()
                async with page.sent:
                    data = page.cleaned()
                    if data is None:
                        page.held.release()
                    else:
                        await self._send(inode, at, data, page.held.release)

    async def drop(self, inode: int, pages: Iterable[tuple[int, _Page]]) -> None:
        """Write back the dirty pages and evict all, so that the next access reads them in again."""
        for at, page in pages:
            if page.data is not None or page.held.locked():
                async with page.held:
                    data, page.data = page.cleaned(), None
                    if data is not None or not self._copies:
                        async with page.sent:
                            if data is not None:
                                await self._send(inode, at, data, lambda: None)

    async def _send(self, inode: int, at: int, data: bytes, asked: Callable[[], None]) -> None:
        copy = memoryview(bytearray(data))
        async with self.inode(inode).mapped[-1].used() as handle:
            try:
                arguments = handle, at, len(copy), WRITE_CACHE, 0, 0, copy
                await self.ask(Opcode.WRITE, inode, *arguments, asked=asked)
            except TideError as error:
                self.inode(inode).error = error
                self.when_lost()

    def tell_error(self, inode: int) -> None:
        """Raise the pending write-back error, once."""
        found = self.inode(inode)
        error, found.error = found.error, None
        if error is not None:
            raise error

    async def write_back_forever(self) -> None:
        """Write pages back at random intervals, as memory pressure and timers would."""
        while True:
            await trio.sleep(self._random.uniform(0, WRITTEN_BACK_MAX_S))
            for number, inode in list(self._inodes.items()):
                await self.write_back(number, inode.there())

    # --- notifications

    async def send_from_thread(self, wanted: Iterable[bytes]) -> None:
        """Process invalidation notifications, even if the caller is cancelled."""

        async def run() -> None:
            await self._notify(wanted)
            done.set()

        done = trio.Event()
        self._nursery.start_soon(run)
        await done.wait()

    async def _notify(self, wanted: Iterable[bytes]) -> None:
        for notice in wanted:
            *_, inode, offset, length = structures.INVAL_INODE.unpack(notice)
            await self._pass_on()
            found = self.inode(inode)
            pages = found.within(offset, offset + length) if length else found.there()
            await self.drop(inode, pages)

    async def invalidate_inode_and_wait(self, inode: int) -> None:
        await self.drop(inode, self.inode(inode).there())

    def invalidate_inode(self, inode: int, *, attributes_only: bool) -> None:
        if not attributes_only:
            self._nursery.start_soon(self.invalidate_inode_and_wait, inode)

    async def expire_entry(self, parent: int, name: bytes) -> None:
        """Do nothing: no dentries are cached."""

    async def invalidate_unlocked_pages(self, inode: int) -> None:
        self.invalidate_inode(inode, attributes_only=False)

    async def extend(self, inode: int, size: int) -> None:
        """Do nothing: sizes are not cached."""


class Descriptor:
    """An open file of a process."""

    def __init__(self, kernel: Kernel, inode: int, opened: OpenedFile, process: int) -> None:
        self.inode = inode
        self.reports = Reports(kernel.vfs, inode, f"#{inode}")
        self._kernel = kernel
        self._file = kernel.inode(inode)
        self._handle = opened.handle
        self._direct = opened.direct_io
        self._process = process
        self._users = 1
        """The reference count: the descriptor, each mapping, and each page under write-back."""

    # --- read(2) and write(2)

    @on_descriptor
    async def read(self, offset: int, length: int) -> bytes:
        kernel, end = self._kernel, offset + length
        if self._direct:
            await kernel.write_back(self.inode, self._file.within(offset, end))
            arguments = self._handle, offset, length, READ_LOCKOWNER, self._process, 0
            return bytes(await kernel.ask(Opcode.READ, self.inode, *arguments))
        await self._look_at_time()
        found = b""
        for at, page in self._file.within(offset, end):
            data = await kernel.read_in(self.inode, self._handle, at, page)
            found += data[max(0, offset - at) : end - at]
        return found

    async def _look_at_time(self) -> None:
        """Drop the pages if the mtime has changed."""
        known = await self._kernel.ask(Opcode.GETATTR, self.inode, 0, 0)
        if self._file.mtime_ns != known.attributes.mtime_ns:
            self._file.mtime_ns = known.attributes.mtime_ns
            await self._kernel.drop(self.inode, self._file.there())

    @on_descriptor
    async def write(self, offset: int, data: bytes) -> None:
        pages = list(self._file.within(offset, offset + len(data)))
        async with changing(self._kernel.vfs, self.inode):
            if self._direct:
                await self._kernel.write_back(self.inode, pages)
                await self._kernel.drop(self.inode, pages)
                await self._send(offset, data, WRITE_LOCKOWNER)
            else:
                await self._write_through(pages, offset, data)

    async def _write_through(
        self, pages: list[tuple[int, _Page]], offset: int, data: bytes
    ) -> None:
        async with AsyncExitStack() as held:
            for at, page in pages:
                await held.enter_async_context(_holding(page))
                if page.data is not None:
                    _put(page.data, at, offset, data)
            await self._send(offset, data, 0)

    async def _send(self, offset: int, data: bytes, flags: int) -> None:
        arguments = self._handle, offset, len(data), flags, self._process, os.O_RDWR
        sent = memoryview(bytearray(data))
        written = await self._kernel.ask(Opcode.WRITE, self.inode, *arguments, sent)
        assert written == len(data), f"write took {written} of {len(data)} bytes"

    # --- a shared mapping

    def map(self) -> None:
        """mmap(2) of the whole file, with MAP_SHARED and PROT_WRITE."""
        self._users += 1
        self._file.mapped.append(self)

    @on_descriptor
    async def load(self, offset: int, length: int) -> bytes:
        """Read bytes of one page through the mapping."""
        ((at, page),) = self._file.within(offset, offset + length)
        data = await self._kernel.read_in(self.inode, self._handle, at, page)
        return bytes(data[offset - at : offset - at + length])

    @on_descriptor
    async def store(self, offset: int, data: bytes) -> None:
        """Write bytes of one page through the mapping. The first store after a write-back waits for
        the page lock (``fuse_page_mkwrite``)."""
        ((at, page),) = self._file.within(offset, offset + len(data))
        while True:
            await self._kernel.read_in(self.inode, self._handle, at, page)
            if page.data is not None and page.dirty:
                break
            async with page.held:
                if page.data is not None:
                    await _until_free(page.sent)
                    page.dirty = True
                    break
        _put(page.data, at, offset, data)

    @on_descriptor
    async def unmap(self) -> None:
        """munmap(2)."""
        await self._kernel.write_back(self.inode, self._file.there())
        self._file.mapped.remove(self)
        await self._leave()

    # --- sync and close

    async def sync(self) -> None:
        """fsync(2), and msync(2) with MS_SYNC."""
        with self.reports.syncing():
            async with changing(self._kernel.vfs, self.inode):
                await self._kernel.write_back(self.inode, self._file.there())
                await self._kernel.ask(Opcode.FSYNC, self.inode, self._handle, 0)
            self._kernel.tell_error(self.inode)

    @on_descriptor
    async def close(self) -> None:
        """close(2). A mapping outlives the descriptor."""
        try:
            await self._kernel.write_back(self.inode, self._file.there())
            await self._kernel.ask(Opcode.FLUSH, self.inode, self._handle, self._process)
            self._kernel.tell_error(self.inode)
        finally:
            await self._leave()

    @asynccontextmanager
    async def used(self) -> AsyncIterator[int]:
        """Yield the file handle, and prevent its release meanwhile."""
        self._users += 1
        try:
            yield self._handle
        finally:
            await self._leave()

    async def _leave(self) -> None:
        self._users -= 1
        if not self._users:
            await self._kernel.ask(Opcode.RELEASE, self.inode, self._handle, 0, 0, 0)


async def _until_free(lock: trio.Lock) -> None:
    async with lock:
        return


def _put(page: bytearray, at: int, offset: int, data: bytes) -> None:
    """Copy the part of ``data``, which begins at ``offset``, that overlaps the page at ``at``."""
    start, end = max(at, offset), min(at + PAGESIZE, offset + len(data))
    page[start - at : end - at] = data[start - offset : end - offset]


@asynccontextmanager
async def _holding(page: _Page) -> AsyncIterator[None]:
    """Lock a page for a write, and evict it if the write fails."""
    async with page.held:
        await _until_free(page.sent)
        try:
            yield
        except TideError:
            page.data, page.dirty = None, False
            raise


_KERNELS: WeakKeyDictionary[FileSystem, Kernel] = WeakKeyDictionary()


def kernel_of(vfs: FileSystem) -> Kernel:
    """The simulated kernel of a mount."""
    return _KERNELS[vfs]


@asynccontextmanager
async def paged(vfs: Vfs, seed: str) -> AsyncIterator[None]:
    """Within this context, the mount has a kernel with a page cache."""
    copies = random.Random(f"{seed} copies").random() < 0.5
    async with trio.open_nursery() as nursery:
        vfs.kernel = kernel = _KERNELS[vfs] = Kernel(vfs, seed, nursery, copies=copies)
        nursery.start_soon(kernel.write_back_forever)
        yield
        nursery.cancel_scope.cancel()
