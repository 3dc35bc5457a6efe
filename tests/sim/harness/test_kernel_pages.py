"""Tests of the simulated kernel: which pages it caches, and which requests it sends to the
driver."""

import os
from contextlib import nullcontext
from mmap import PAGESIZE

import pytest
import trio
from tidefs.client.fuse.mappings import Mappings
from tidefs.client.fuse.protocol.notify import invalidate_pages
from tidefs.client.modes import mode_named
from tidefs.client.vfs.interface import Caller
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.tests.mount.memory_file_system import MemoryFileSystem
from tidefs.tests.sim.harness.calls import Reports
from tidefs.tests.sim.harness.descriptors import Descriptor
from tidefs.tests.sim.harness.linux import Linux
from tidefs.tests.sim.harness.linux_connection import Connection, Sight
from tidefs.tests.sim.mutations.mutation import patching

WRITE_S = 0.1
"""The duration of a write; its data becomes visible at the end."""


class SlowFiles(MemoryFileSystem):
    def __init__(self):
        super().__init__()
        self.file = self.new(Kind.FILE, 0o644, Caller(0, 0, 0, 0))
        self.file.data = bytearray(b"." * 2 * PAGESIZE)
        self.put(ROOT, b"file", self.file)
        self.refusal = None

    async def write(self, handle, offset, data, **how):
        await trio.sleep(WRITE_S)
        if self.refusal is not None:
            raise self.refusal
        return super().write(handle, offset, data, **how)


@pytest.fixture(params=[True, False], ids=["direct", "through pages"])
async def files(request, autojump_clock, nursery):
    files = SlowFiles()
    files.nursery = nursery
    files.direct_io = request.param
    return files


async def opened(files, **how):
    """A kernel, and the descriptors of two processes that have the file open and mapped."""
    connection = Connection(files, files.nursery, "seed", Sight.STACKS, mode_named("uncached"))
    connection.step = trio.lowlevel.checkpoint
    connection.note_causes()
    connection.become_thread()
    kernel, both = Linux(connection, **how), []
    for _ in range(2):
        file = await kernel.open((b"file",), os.O_RDWR)
        both.append(Descriptor(kernel, file, Reports(files, file.inode.node, "file")))
        both[-1].map()
    return kernel, *both


async def test_mappings_and_system_calls_are_coherent(files):
    _, file, other = await opened(files)
    await file.store(10, b"stored")
    assert await other.load(10, 6) == await other.read(10, 6) == b"stored"
    await other.write(PAGESIZE - 2, b"word")
    assert await file.load(PAGESIZE - 2, 2) + await file.load(PAGESIZE, 2) == b"word"
    assert await file.read(10, 6) == b"stored"


async def test_pages_are_written_back_on_request_and_in_the_background(files, nursery):
    kernel, file, other = await opened(files)
    data = files.file.data
    await file.store(0, b"one")
    assert data[:3] == b"..."
    await other.sync()
    assert data[:3] == b"one"
    await file.store(0, b"two")
    await file.close()
    assert data[:3] == b"two"
    await file.store(0, b"six")
    await file.unmap()
    assert data[:3] == b"six"
    assert files.released == 1
    await other.store(0, b"ten")
    nursery.start_soon(kernel.write_back_forever)
    await trio.sleep(2)
    assert data[:3] == b"ten"


@pytest.mark.parametrize("driver", ["right", "broken"])
async def test_a_store_concurrent_with_a_write(files, driver):
    """Without the driver's help, the page is read in and written back with stale data."""
    right = driver == "right" or not files.direct_io
    untracked = patching(Mappings, "opened", lambda _: lambda self, inode, opened, *how: opened)
    with nullcontext() if driver == "right" else untracked():
        _, file, other = await opened(files)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(file.write, 100, b"written")
            await trio.sleep(WRITE_S / 2)
            await other.store(200, b"stored")
        await other.sync()
        assert files.file.data[200:206] == b"stored"
        assert (files.file.data[100:107] == b"written") is right


async def test_a_write_back_error_is_reported_once(files):
    kernel, file, other = await opened(files)
    lost = []
    kernel.when_lost = lambda _: lost.append("stored")
    await file.store(0, b"stored")
    files.refusal = TideError(Code.NO_SPACE, "full")
    with pytest.raises(TideError, match="full"):
        await file.sync()
    await other.close()
    assert lost == ["stored"]


@pytest.mark.parametrize("writes_copies", [False, True])
async def test_only_a_copy_lets_a_page_be_dropped_during_its_write_back(files, writes_copies):
    kernel, file, _ = await opened(files, writes_copies=writes_copies)
    await file.store(0, b"one")
    files.nursery.start_soon(file.sync)
    await trio.sleep(WRITE_S / 2)
    await kernel.connection.notify(invalidate_pages(files.file.inode))
    assert files.file.data[:3] == (b"..." if writes_copies else b"one")
    assert await file.load(0, 3) == b"one"
