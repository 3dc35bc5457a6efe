"""Recalls, expiries and other threads meet a cached open, and a removal without its barrier.

Each scene also runs with a defect, which it must detect.
"""

import os
from contextlib import asynccontextmanager
from functools import partial
from mmap import PAGESIZE

import pytest
import trio
from tidefs.client.fuse.invalidation import KernelCoherence
from tidefs.client.fuse.page_invalidation import PageInvalidation
from tidefs.client.fuse.postponed import Postponed
from tidefs.client.fuse.protocol.opcodes import Opcode
from tidefs.tests.sim.harness.linux_connection import CURRENT, Sight
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.mutations.mutation import nothing, patching
from tidefs.tests.sim.workloads.linux_programs import DATA, LOG, RESIZED, TOP, mount_kernels

PAGE = b"p" * PAGESIZE
FAR = 20
"""A page that read-ahead from the first one does not reach."""
SIGHTS = pytest.mark.parametrize("sight", [Sight.STACKS, Sight.STATES], ids=["root", "user"])
NO_CATCHING_UP = patching(Postponed, "catch_up", nothing)
NO_BARRIER = patching(Postponed, "close_removal", nothing)


def check(scene, defect):
    """The scene passes, and fails with the defect."""
    play(scene)
    failure = AssertionError, OSError, pytest.fail.Exception
    with defect(), pytest.raises(BaseExceptionGroup) as caught:
        play(scene)
    assert caught.group_contains(failure)


async def kernels(stage, sight):
    """Two mounts whose threads are never delayed. The first has created the files."""
    there, here = await mount_kernels(stage, 1, {"k1": sight, "k0": sight})
    for linux in (here, there):
        linux.connection.step = linux._step = trio.lowlevel.checkpoint
    return here, there


@asynccontextmanager
async def unprocessed(linux, opcode, call, is_due=lambda: True):
    """Make a call in another thread, which does not process its reply to ``opcode`` meanwhile."""

    async def ask(asked, *arguments):
        reply = await linux.connection.ask(asked, *arguments)
        if asked is opcode and CURRENT.get() in threads and is_due():
            replied.set()
            await resumed.wait()
        return reply

    async def run():
        threads.append(linux.connection.become_thread())
        await call()

    threads, replied, resumed = [], trio.Event(), trio.Event()
    linux._ask = ask
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run)
        await replied.wait()
        yield resumed
        resumed.set()


# --- opens


async def cached_open(here, there):
    written = await there.open(LOG, os.O_WRONLY)
    for index in range(FAR + 1):
        await there.write(written, index, PAGE)
    await there.close(written)
    first = await here.open(LOG, os.O_RDONLY)
    assert await here.read(first, 0) == PAGE
    await here.close(first)
    opened = await here.open(LOG, os.O_RDONLY)
    assert opened.handle in here.connection.postponed.handles
    return opened


@SIGHTS
def test_a_cached_open_retains_a_file_that_another_mount_removes(sight):
    async def scene(stage):
        here, there = await kernels(stage, sight)
        opened = await cached_open(here, there)
        await there.unlink(LOG)
        await trio.sleep(60)  # an orphan that nobody has open is deleted by then
        assert await here.read(opened, FAR) == PAGE
        await here.close(opened)

    check(scene, NO_CATCHING_UP)


@SIGHTS
def test_a_cached_open_loses_its_pages_when_the_session_expires(sight):
    async def scene(stage):
        here, there = await kernels(stage, sight)
        opened, leader = await cached_open(here, there), stage.leader().host
        with stage.kept_back("k0", leader), stage.kept_back(leader, "k0"):
            await there.write(await there.open(LOG, os.O_WRONLY), 0, bytes(PAGESIZE))
            assert not opened.inode.pages
        assert await here.load(opened, 0) == bytes(PAGESIZE)
        await here.close(opened)

    check(scene, NO_CATCHING_UP)


def test_a_cached_open_retains_a_file_that_its_own_mount_removes():
    async def scene(stage):
        here, there = await kernels(stage, Sight.STACKS)
        opened = await cached_open(here, there)
        await here.unlink(LOG)
        await trio.sleep(60)
        assert await here.read(opened, FAR) == PAGE

    check(scene, patching(Postponed, "settle_opens", nothing))


def test_a_closed_file_leaves_no_trace():
    async def scene(stage):
        here, there = await kernels(stage, Sight.STACKS)
        await here.close(await cached_open(here, there))
        assert not here.connection.postponed.handles

    play(scene)


@SIGHTS
def test_the_stored_pages_of_a_prefetched_file_are_dropped_by_a_recall(sight):
    def untracked(store_pages):
        def store(self, inode, version, data):
            is_stored = store_pages(self, inode, version, data)
            self._inodes[inode].has_pages, self._inodes[inode].pages = False, None
            return is_stored

        return store

    async def scene(stage):
        here, there = await kernels(stage, sight)
        paths = [(TOP, b"%d" % number) for number in range(4)]
        for path in paths:
            file = await there.create(path)
            await there.write(file, 0, PAGE)
            await there.close(file)
        await trio.sleep(30)  # the leases of the writer are no obstacle to a prefetch then
        for path in paths:
            await here.resolve(path)
        for path in paths[:-1]:
            file = await here.open(path, os.O_RDONLY)
            assert await here.read(file, 0) == PAGE
            await here.close(file)
        opened = await here.open(paths[-1], os.O_RDONLY)
        assert opened.inode.pages[0].data == PAGE
        await there.write(await there.open(paths[-1], os.O_WRONLY), 0, bytes(PAGESIZE))
        assert await here.load(opened, 0) == bytes(PAGESIZE)

    check(scene, patching(PageInvalidation, "store_pages", untracked))


# --- removals


@asynccontextmanager
async def postponed_removal(here):
    """The mount has removed LOG, but its kernel still has the name."""

    async def remove():
        for other in (DATA, RESIZED):  # the expiry of a name would wait for the remover
            await here.unlink(other)
        await here.resolve(LOG)
        is_armed.append(True)
        await here.unlink(LOG)

    is_armed = []
    async with unprocessed(here, Opcode.UNLINK, remove, lambda: is_armed) as resumed:
        assert here.connection.postponed.removal is not None
        yield resumed


async def is_gone(linux, resumed):
    """Whether a lookup that begins before the remover continues fails."""

    async def resume_soon():
        await trio.sleep(0.01)
        resumed.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(resume_soon)
        try:
            await linux.resolve(LOG)
        except FileNotFoundError:
            return True
    return False


@SIGHTS
def test_no_thread_finds_a_name_whose_removal_another_mount_has_seen(sight):
    async def scene(stage):
        here, there = await kernels(stage, sight)
        async with postponed_removal(here) as resumed:
            with pytest.raises(FileNotFoundError):
                await there.resolve(LOG)
            assert await is_gone(here, resumed)

    check(scene, NO_BARRIER)


@SIGHTS
def test_no_thread_finds_a_removed_name_after_the_connection_breaks(sight):
    async def scene(stage):
        here, _ = await kernels(stage, sight)
        async with postponed_removal(here) as resumed:
            stage.break_connections("k0", stage.leader().host)
            await trio.sleep(0.1)
            assert await is_gone(here, resumed)

    check(scene, NO_BARRIER)


def test_a_request_of_another_thread_closes_the_barrier():
    async def scene(stage):
        here, _ = await kernels(stage, Sight.STACKS)
        async with postponed_removal(here) as resumed:
            await here.connection.ask(Opcode.STATFS, 1, b"")
            assert await is_gone(here, resumed)

    check(scene, NO_BARRIER)


@pytest.mark.parametrize("change", ["create", "unlink"])
def test_an_earlier_reply_does_not_restore_the_mtime_of_a_directory(change):
    async def scene(stage):
        here, _ = await kernels(stage, Sight.STACKS)
        top = await here.resolve((TOP,))
        await here.close(await here.create((TOP, b"first")))
        await here.resolve(LOG)
        before = await here.fstat(top)
        top.until_s = 0.0
        async with unprocessed(here, Opcode.GETATTR, partial(here.fstat, top)):
            top.until_s = trio.current_time() + 1  # Linux 6.18 checks permission without them
            await trio.sleep(0.01)
            await (here.create((TOP, b"second")) if change == "create" else here.unlink(LOG))
        assert (await here.fstat(top)).mtime > before.mtime

    check(scene, patching(KernelCoherence, "_note_receiver", nothing))
