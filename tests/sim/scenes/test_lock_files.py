"""Lock files exclude in a directory that several mounts use. Other directories keep write-back."""

import os
from collections import Counter

import pytest
import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.meta import MakeDirectory

from ..harness.stage import play
from ..harness.user import CALLER, settled
from .distant import measured
from .lock_files import JOBS, LOCK, TAKING, create
from .outage_scenes import LAPSE_S, cut_off


async def create_plainly(user, directory, name):
    """open(2) with O_CREAT, but without O_EXCL."""
    parent, flags = (await user.look(directory)).inode, os.O_CREAT | os.O_RDWR
    _, opened = await settled(user.vfs.create(parent, name, 0o644, flags, CALLER))
    await settled(user.vfs.release(opened.handle))


async def work_in(user, directory, prefix=b"own"):
    """Change a directory until the mount buffers what it may."""
    await user.entries(directory)
    for number in range(5):
        await create_plainly(user, directory, b"%s%d" % (prefix, number))
        await trio.sleep(0.5)
    await user.entries(directory)


async def is_buffered(stage, call):
    """Whether a call returns without the servers. It completes in any case."""
    done = trio.Event()

    async def run():
        await call()
        done.set()

    with cut_off(stage):
        stage.nursery.start_soon(run)
        await trio.sleep(0.2)
        has_returned = done.is_set()
    await done.wait()
    return has_returned


async def shared_jobs(stage, mode="strict", *, is_seen=False):
    """Two mounts. The second has changed JOBS, after the first has cached it if ``is_seen``."""
    laptop, colleague = await stage.mount("c0", mode), await stage.mount("c1")
    await trio.sleep(2)
    if is_seen:
        await laptop.mkdir(JOBS, 0o755)
    else:
        await colleague.mkdir(JOBS, 0o755)
    await colleague.mkdir(LOCK, 0o755)
    await colleague.rmdir(LOCK)
    await colleague.sync_directory(JOBS)
    return laptop, colleague


@pytest.mark.parametrize("way", TAKING)
@pytest.mark.parametrize("mode", ["strict", "afs"])
def test_a_lock_has_one_owner_across_an_outage(mode, way):
    async def scene(stage):
        laptop, colleague = await shared_jobs(stage, mode)
        await create(colleague, (*JOBS, b"theirs"))
        await work_in(laptop, JOBS)
        owners = []

        async def take(user, own):
            try:
                await TAKING[way](user, (*JOBS, own))
                owners.append(user)
            except TideError as error:
                if error.code is not Code.EXISTS:
                    raise

        async with trio.open_nursery() as nursery:
            with cut_off(stage):
                nursery.start_soon(take, laptop, b"own4")
                await trio.sleep(LAPSE_S)
                await take(colleague, b"theirs")
        assert owners == [colleague]

    play(scene)


@pytest.mark.parametrize("way", TAKING)
def test_a_private_directory_keeps_its_write_back(way):
    """Another mount only reads it."""

    async def scene(stage):
        laptop, colleague = await stage.mount("c0"), await stage.mount("c1")
        await laptop.mkdir(JOBS, 0o755)
        await work_in(laptop, JOBS, b"first")
        await colleague.entries(JOBS)
        await work_in(laptop, JOBS)
        assert await is_buffered(stage, lambda: TAKING[way](laptop, (*JOBS, b"own4")))

    play(scene)


def test_a_reply_that_overtakes_an_own_change_leaves_a_directory_private():
    async def scene(stage):
        laptop = await stage.mount("c0")
        metadata, jobs = laptop.vfs.core.metadata, (await laptop.mkdir(JOBS, 0o755)).inode
        ended = metadata.begin_change([jobs])
        await laptop.vfs.core.meta.call(MakeDirectory(jobs, b"first", 0o755, 0, 0))
        await metadata.fetch(jobs)
        ended()
        await work_in(laptop, JOBS)
        assert await is_buffered(stage, lambda: laptop.mkdir(LOCK, 0o755))

    play(scene)


def test_other_changes_and_new_trees_in_a_shared_directory_are_buffered():
    async def scene(stage):
        laptop, _ = await shared_jobs(stage)
        await work_in(laptop, JOBS)
        assert await is_buffered(stage, lambda: create_plainly(laptop, JOBS, b"plain"))
        tree = (*JOBS, b"tree")
        assert not await is_buffered(stage, lambda: laptop.mkdir(tree, 0o755))
        await laptop.mkdir((*tree, b"first"), 0o755)
        assert await is_buffered(stage, lambda: laptop.mkdir((*tree, b"second"), 0o755))

    play(scene)


def test_a_connected_coda_mount_waits_only_in_a_shared_directory():
    async def scene(stage):
        laptop, _ = await shared_jobs(stage, "coda")
        await laptop.mkdir(own := (b"own",), 0o755)
        await work_in(laptop, own)
        assert await is_buffered(stage, lambda: laptop.mkdir((*own, b"lock"), 0o755))
        await work_in(laptop, JOBS)
        assert not await is_buffered(stage, lambda: laptop.mkdir(LOCK, 0o755))

    play(scene)


def test_exclusive_creations_request_no_leases():
    async def scene(stage):
        laptop, _ = await shared_jobs(stage, is_seen=True)
        await laptop.entries(JOBS)
        with measured(laptop) as cost:
            for number in range(20):
                await laptop.symlink((*JOBS, b"%d" % number), b"owner")
        assert cost.requests == Counter(MakeSymlink=20)

    play(scene)


def test_a_mount_remembers_a_shared_directory_across_a_failover():
    async def scene(stage):
        laptop, _ = await shared_jobs(stage)
        await work_in(laptop, JOBS, b"first")
        stage.restart(stage.leader())
        await work_in(laptop, JOBS)
        assert not await is_buffered(stage, lambda: laptop.mkdir(LOCK, 0o755))

    play(scene)


def test_a_mount_acts_on_a_change_that_only_it_remembers():
    async def scene(stage):
        laptop, _ = await shared_jobs(stage, is_seen=True)
        stage.restart(stage.leader())
        await work_in(laptop, JOBS)
        assert not await is_buffered(stage, lambda: laptop.mkdir(LOCK, 0o755))

    play(scene)


def test_a_lease_that_is_acquired_in_advance_states_that_the_directory_is_shared():
    async def scene(stage):
        laptop, colleague = await shared_jobs(stage)
        await colleague.vfs.close()
        await laptop.mkdir((b"mine",), 0o755)
        await laptop.entries(JOBS)
        await laptop.mkdir((b"mine", b"first"), 0o755)
        with measured(laptop) as cost:
            await laptop.mkdir(LOCK, 0o755)
        assert (cost.requests["ClaimFree"], cost.requests["MakeDirectory"]) == (1, 1)

    play(scene)
