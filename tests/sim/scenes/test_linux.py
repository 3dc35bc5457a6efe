"""The client keeps the caches of the modelled kernel coherent, and the model detects defects."""

import os
from contextlib import nullcontext
from functools import partial
from itertools import cycle
from mmap import PAGESIZE

import pytest
import trio
from tidefs.client.fuse import barriers, notifications
from tidefs.client.fuse.file_sizes import FileSizes
from tidefs.client.fuse.protocol.notify import invalidate_pages
from tidefs.client.fuse.unprocessed_replies import KernelReplies
from tidefs.tests.depth import deep
from tidefs.tests.sim.harness import linux_connection
from tidefs.tests.sim.harness.checkers.conditions import ViolationError
from tidefs.tests.sim.harness.linux_connection import Sight
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.mutations.mutation import nothing, nothing_soon, patching
from tidefs.tests.sim.workloads.linux_programs import (
    DATA,
    LOG,
    SUBJECTS,
    mount_kernels,
    share_directory,
)

NEW = b"n" * PAGESIZE
TWO_HOSTS = {"k0": Sight.STACKS, "k1": Sight.STACKS}


def run(seed, subject, sight=None):
    play(partial(share_directory, seed=seed, subject=subject, sight=sight))


@pytest.mark.parametrize("seed", range(deep(1)))
@pytest.mark.parametrize("subject", [one for one in SUBJECTS if one != "names"])
def test_calls_are_linearizable(subject, seed):
    run(seed, subject)


@pytest.mark.parametrize("seed", range(deep(1)))
@pytest.mark.parametrize("sight", Sight)
def test_names_are_linearizable_whatever_the_client_sees_of_threads(sight, seed):
    run(seed, "names", sight)


async def mapper_and_writer(stage):
    """Functions that load a page on k0, where it is cached, and that overwrite it on k1."""
    here, there = await mount_kernels(stage, 1, TWO_HOSTS)
    mapped, written = [await linux.open(DATA, os.O_RDWR) for linux in (here, there)]
    assert await here.load(mapped, 0) == bytes(PAGESIZE)
    return here, partial(here.load, mapped, 0), partial(there.write, written, 0, NEW)


def test_a_partitioned_mount_drops_its_pages_before_its_session_expires():
    async def scene(stage):
        async def check():
            assert await load() == NEW

        _, load, write = await mapper_and_writer(stage)
        leader = stage.leader().host
        async with trio.open_nursery() as nursery:
            with stage.kept_back("k0", leader), stage.kept_back(leader, "k0"):
                await write()
                nursery.start_soon(check)
                await trio.sleep(1)

    play(scene)


def test_a_session_resumes_only_after_the_pages_are_dropped():
    async def scene(stage):
        here, load, write = await mapper_and_writer(stage)
        here.connection.step = partial(trio.sleep, 1)
        stage.break_connections("k0", stage.leader().host)
        await write()
        assert await load() == NEW

    play(scene)


def test_the_size_from_stat_can_be_mapped_before_the_writer_has_processed_its_reply():
    async def scene(stage):
        async def write():
            linux.connection.become_thread()
            await linux.write(written, 0, NEW)

        (linux,) = await mount_kernels(stage, 1, {"k0": Sight.STACKS})
        mapped, written = [await linux.open(LOG, flags) for flags in (os.O_RDONLY, os.O_WRONLY)]
        await linux.fstat(mapped.inode)
        linux.connection.step = partial(trio.sleep, 0.4)
        stage.nursery.start_soon(write)
        await trio.sleep(0.6)
        linux.connection.step = partial(trio.sleep, 0.01)
        stage.nursery.start_soon(linux.connection.notify, invalidate_pages(mapped.inode.node))
        assert (await linux.fstat(mapped.inode)).size == PAGESIZE
        assert await linux.load(mapped, 0) == NEW

    play(scene)


def test_a_busy_reader_gets_no_zeros_from_a_file_that_is_truncated_after_its_turn():
    async def scene(stage):
        async def rotate():
            for _ in range(12):
                await written.write(0, 200 * NEW)
                await trio.sleep(0.03)
                await written.truncate(0)
                await trio.sleep(0.03)
            nursery.cancel_scope.cancel()

        (linux,) = await mount_kernels(stage, 1, {"k0": Sight.STACKS})
        written, found = await (await stage.mount("c0")).open(LOG), set()
        read = await linux.open(LOG, os.O_RDONLY)
        linux.connection.step = partial(trio.sleep, 0.000_2)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(rotate)
            for index in cycle(range(200)):
                found.add((await linux.read(read, index))[:1])
                await linux.connection.step()
        assert found == {b"", b"n"}

    play(scene)


@pytest.mark.parametrize("size", [0, 10])
def test_read_ahead_that_waits_for_a_truncation_gives_no_zeros(size):
    """The READ comes between the recall and its notification."""

    async def scene(stage):
        async def notify_late(notification):
            recalled.set()
            await trio.sleep(0.001)
            await notify(notification)

        (linux,) = await mount_kernels(stage, 1, {"k0": Sight.STACKS})
        written, recalled = await (await stage.mount("c0")).open(LOG), trio.Event()
        await written.write(0, 4 * NEW)
        read = await linux.open(LOG, os.O_RDONLY)
        linux.connection.step = partial(trio.sleep, 0.000_5)
        assert await linux.read(read, 2) == NEW
        notify, linux.connection.notify = linux.connection.notify, notify_late
        stage.nursery.start_soon(written.truncate, size)
        await recalled.wait()
        page = await linux.load(read, 0)
        assert page[: read.inode.stat.size] == NEW[:size]

    play(scene)


def _impatient(wait):
    async def impatient(*arguments):
        with trio.move_on_after(0.01):
            return await wait(*arguments)
        return False

    return impatient


@pytest.mark.parametrize("is_impatient", [False, True])
def test_a_lookup_waits_for_a_slow_expiry_of_its_name(is_impatient):
    """A barrier that opens after a timeout is a defect that few random programs show."""

    async def scene(stage):
        async def notify_late(notification):
            await trio.sleep(0.2)
            await notify(notification)

        here, there = await mount_kernels(stage, 1, dict.fromkeys(TWO_HOSTS, Sight.IDS))
        await here.resolve(LOG)
        notify, here.connection.notify = here.connection.notify, notify_late
        await there.unlink(LOG)
        with nullcontext() if is_impatient else pytest.raises(FileNotFoundError):
            await here.resolve(LOG)

    defect = patching(barriers.DirectoryBarriers, "_wait_for_expiry", _impatient)
    with defect() if is_impatient else nullcontext():
        play(scene)


MUTATIONS = {
    "a recall gives up on pages": (
        patching(notifications.PageLocks, "wait_dropped", _impatient),
        ("mappings", Sight.STACKS, "mapped page . is stale"),
    ),
    "a recall waits for locked pages": (
        patching(notifications, "_locked", lambda locked: lambda inode, _: locked(inode, [])),
        ("mappings", Sight.STACKS, "a deadlock"),
    ),
    "stat does not raise the size": (
        patching(FileSizes, "has_grown", nothing),
        ("sizes", Sight.STACKS, "after (stat|open), the last page"),
    ),
    "a reply counts as processed": (
        patching(KernelReplies, "wait_processed", nothing_soon),
        ("names", Sight.STACKS, "a name is stale"),
    ),
}


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", MUTATIONS)
def test_the_model_detects_a_defect(name, monkeypatch):
    patched, (subject, sight, message) = MUTATIONS[name]
    if subject == "names":  # the race needs a name with a time to live, and a slow thread
        monkeypatch.setattr(barriers, "KERNEL_UNCACHED_LOOKUPS_MIN", 1)
        monkeypatch.setattr(linux_connection, "PREEMPTED_IN", 0.3)
    for seed in range(100):
        try:
            with patched():
                run(seed, subject, sight)
        except ExceptionGroup:
            run(seed, subject, sight)
            if pytest.ExceptionInfo.from_current().group_contains(ViolationError, match=message):
                return
    pytest.fail("no seed detects the defect")
