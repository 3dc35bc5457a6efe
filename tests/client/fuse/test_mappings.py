"""Writes that bypass the page cache, in interleavings that are rare on a real mount."""

import os
from mmap import PAGESIZE
from types import SimpleNamespace

import pytest
import trio
from tidefs.client.fuse.mappings import RANGES_MAX
from tidefs.client.fuse.operations import table_of
from tidefs.client.fuse.protocol import notify
from tidefs.client.fuse.protocol.opcodes import (
    READ_LOCKOWNER,
    WRITE_CACHE,
    WRITE_LOCKOWNER,
    Opcode,
)
from tidefs.client.servers.future import settled
from tidefs.client.vfs.interface import MIXED, Caller
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.tests.client.fuse.idle import idle_mode
from tidefs.tests.mount.memory_file_system import MemoryFileSystem

ROOT = Caller(0, 0, 0, 0)


class Kernel(MemoryFileSystem):
    """Both sides of the operation table: a kernel with a page cache, and a file system whose writes
    are applied once ``may_write`` is set."""

    def __init__(self, flags=os.O_RDWR):
        super().__init__()
        self.may_write = trio.Event()
        self.refusal = None
        self.told = []
        self.while_forgetting = []
        self.file = self.new(Kind.FILE, 0o644, ROOT)
        self.file.data = bytearray(b"." * 4 * PAGESIZE)
        caches = SimpleNamespace(
            send_from_thread=self.invalidate_pages,
            invalidate_inode=lambda inode, attributes_only: None,
            leases=SimpleNamespace(note_pages=lambda *kept: self.kept.append(kept)),
        )
        self.kept = []
        served = idle_mode(self, caches)
        self.table, self.mappings = table_of(served), served.mappings
        self.handle = self.ask(Opcode.OPEN, flags, 0).handle

    def ask(self, opcode, *arguments):
        header = (0, opcode, 0, self.file.inode, 0, 0, 0, 0, 0)
        return self.table[opcode].call(header, arguments)

    async def invalidate_pages(self, wanted):
        self.told += wanted
        await trio.lowlevel.checkpoint()
        for meanwhile in self.while_forgetting:
            meanwhile()

    def read_page(self, number, flags=0):
        return self.ask(Opcode.READ, self.handle, number * PAGESIZE, PAGESIZE, flags, 0, 0)

    def write_past(self, offset, data, flags=WRITE_LOCKOWNER):
        data = memoryview(bytearray(data))
        return self.ask(Opcode.WRITE, self.handle, offset, len(data), flags, 0, 0, data)

    def write(self, handle, offset, data, **how):
        if self.may_write.is_set():
            return super().write(handle, offset, data, **how)
        return self.write_later(handle, offset, data)

    async def write_later(self, handle, offset, data):
        await self.may_write.wait()
        if self.refusal is not None:
            raise self.refusal
        return super().write(handle, offset, data)


async def test_a_page_is_read_after_the_writes_in_flight(nursery):
    kernel = Kernel()
    nursery.start_soon(settled, kernel.write_past(PAGESIZE - 2, b"word"))
    first, second = kernel.read_page(0), kernel.read_page(1)
    assert bytes(kernel.read_page(2)) == b"." * PAGESIZE
    assert bytes(kernel.read_page(1, READ_LOCKOWNER)) == b"." * PAGESIZE, "read(2) goes past them"
    nursery.start_soon(settled, kernel.write_past(4 * PAGESIZE + 3, b"behind the end"))
    last = kernel.read_page(4)
    kernel.may_write.set()
    assert bytes(await first) == b"." * (PAGESIZE - 2) + b"wo"
    assert bytes(await second) == b"rd" + b"." * (PAGESIZE - 2)
    assert bytes(await last) == b"\0\0\0behind the end"


async def test_older_pages_are_invalidated_before_the_write():
    kernel = Kernel()
    kernel.may_write.set()
    kernel.read_page(1)

    def written_back():
        page = b"." * 50 + b"mapping" + b"." * (PAGESIZE - 57)
        kernel.write_past(PAGESIZE, page, WRITE_CACHE)

    kernel.while_forgetting.append(written_back)
    assert await kernel.write_past(PAGESIZE + 10, b"written") == 7
    assert kernel.told == [notify.invalidate_pages(kernel.file.inode, PAGESIZE, PAGESIZE)]
    assert kernel.file.data[PAGESIZE:][:60] == b"." * 10 + b"written" + b"." * 33 + b"mapping..."
    assert kernel.write_past(PAGESIZE + 10, b"again") == 5, "at once: there are none"
    assert len(kernel.told) == 1


@pytest.mark.parametrize("may_delay", [True, False])
async def test_a_page_read_restarts_the_invalidation_before_a_write(monkeypatch, may_delay):
    """The repetition skips a page whose READ waits, and drops one that has received old data."""
    monkeypatch.setattr("tidefs.client.fuse.mappings.DELAYED_MAX", int(may_delay))
    kernel, reads = Kernel(), []
    kernel.may_write.set()
    kernel.read_page(1)
    kernel.while_forgetting.append(lambda: reads or reads.append(kernel.read_page(0)))
    assert await kernel.write_past(PAGESIZE - 2, b"word") == 4
    both = notify.invalidate_pages(kernel.file.inode, 0, 2 * PAGESIZE)
    second = notify.invalidate_pages(kernel.file.inode, PAGESIZE, PAGESIZE)
    assert kernel.told == [both, second if may_delay else both]
    assert (await settled(reads[0]))[-2:] == (b"wo" if may_delay else b"..")


async def test_a_page_under_write_back_is_written_first(nursery):
    """Before Linux 6.16, a notification does not wait for the write-back."""
    kernel = Kernel()
    kernel.read_page(0)
    old = kernel.write_past(0, b"." * 50 + b"mapping" + b"." * (PAGESIZE - 57), WRITE_CACHE)
    write = kernel.write_past(10, b"written")
    done = trio.Event()

    async def write_and_say_so():
        assert await write == 7
        done.set()

    nursery.start_soon(write_and_say_so)
    await trio.testing.wait_all_tasks_blocked()
    kernel.may_write.set()
    assert not done.is_set()
    await trio.testing.wait_all_tasks_blocked()
    assert not done.is_set(), "the page was not written yet"
    await old
    await done.wait()
    assert kernel.file.data[8:20] == b"..written..."
    assert kernel.file.data[50:57] == b"mapping"


async def test_writes_to_one_page_wait_together(nursery):
    kernel = Kernel()
    kernel.may_write.set()
    kernel.read_page(0)
    first, second = kernel.write_past(0, b"one"), kernel.write_past(100, b"two")
    for write in first, second:
        assert hasattr(write, "__await__")
        nursery.start_soon(settled, write)


async def test_no_page_retains_the_data_of_a_failed_write(nursery):
    kernel = Kernel()
    kernel.refusal = TideError(Code.NO_SPACE, "full")
    write = kernel.write_past(0, b"word")
    page = kernel.read_page(0)
    kernel.may_write.set()
    with pytest.raises(TideError, match="full"):
        await write
    assert (await page)[:4] == b"...."


async def test_a_file_that_cannot_be_mapped_writable_needs_no_invalidation():
    kernel = Kernel(os.O_WRONLY)
    kernel.may_write.set()
    kernel.read_page(0)
    assert kernel.write_past(0, b"word") == 4
    mapped = kernel.ask(Opcode.OPEN, os.O_RDWR, 0).handle
    kernel.read_page(0)
    kernel.ask(Opcode.RELEASE, mapped, 0, 0, 0)
    assert kernel.write_past(0, b"word") == 4
    assert not kernel.told


async def test_the_page_cache_is_used_if_direct_io_files_cannot_be_mapped(nursery):
    kernel = Kernel()
    kernel.direct_io = kernel.mappings.through_pages = True
    assert not kernel.ask(Opcode.OPEN, os.O_RDWR, 0).direct_io
    assert kernel.ask(Opcode.OPEN, os.O_RDWR | os.O_APPEND, 0).direct_io
    assert kernel.ask(Opcode.OPEN, os.O_WRONLY, 0).direct_io
    assert not kernel.ask(Opcode.OPEN, os.O_RDONLY, 0).direct_io
    kernel.read_page(0)
    nursery.start_soon(settled, kernel.write_past(0, b"word", 0))
    assert kernel.kept == [(kernel.file.inode, MIXED)]
    page = kernel.read_page(0)
    kernel.may_write.set()
    assert (await page)[:4] == b"word", "it was told to forget the page meanwhile"
    assert not kernel.told, "nobody waits for pages that the write itself holds"


async def test_scattered_pages_are_tracked_approximately():
    kernel = Kernel()
    kernel.may_write.set()
    for number in range(RANGES_MAX + 1):
        kernel.read_page(2 * number)
    assert await kernel.write_past(PAGESIZE, b"word") == 4
    assert kernel.told
