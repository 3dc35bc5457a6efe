"""Lock files exclude whenever a mount has a rival. One that is alone keeps its write-back."""

import os
from collections import Counter
from functools import partial

import pytest
import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import NEW_DIRECTORY_MS
from tidefs.fs.messages.clients import EvictClient

from ..harness import compose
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


async def with_jobs(stage, mode="strict"):
    """A mount that made JOBS long ago."""
    laptop = await stage.mount("c0", mode)
    await laptop.mkdir(JOBS, 0o755)
    await trio.sleep(2)
    return laptop


async def two_mounts(stage, mode="strict"):
    """The second has not used any directory."""
    return await with_jobs(stage, mode), await stage.mount("c1")


async def buffers_a_lock(stage, laptop, name):
    await work_in(laptop, JOBS, name)
    return await is_buffered(stage, lambda: laptop.mkdir((*JOBS, name), 0o755))


@pytest.mark.parametrize("way", TAKING)
@pytest.mark.parametrize("mode", ["strict", "afs"])
def test_a_lock_has_one_owner_across_an_outage(mode, way):
    async def scene(stage):
        laptop, colleague = await two_mounts(stage, mode)
        await create_plainly(laptop, JOBS, b"theirs")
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
def test_a_mount_without_a_rival_keeps_its_write_back(way):
    async def scene(stage):
        laptop = await with_jobs(stage)
        await work_in(laptop, JOBS)
        assert await is_buffered(stage, lambda: TAKING[way](laptop, (*JOBS, b"own4")))

    play(scene)


def test_a_client_that_cannot_write_is_no_rival(monkeypatch):
    async def scene(stage):
        laptop = await with_jobs(stage)
        monkeypatch.setattr(compose, "Identity", partial(compose.Identity, is_passive=True))
        await (await stage.mount("c1")).entries(JOBS)
        assert await buffers_a_lock(stage, laptop, b"lock")

    play(scene)


@pytest.mark.parametrize("mode", ["strict", "coda"])
def test_a_mount_waits_exactly_while_a_rival_has_a_session(mode):
    async def scene(stage):
        laptop = await with_jobs(stage, mode)
        assert await buffers_a_lock(stage, laptop, b"before")
        visitor = await stage.mount("c1", "nfs")
        await trio.sleep(0.1)  # less than the interval of renewals
        assert not await is_buffered(stage, lambda: laptop.mkdir(LOCK, 0o755))
        await visitor.vfs.core.meta.close()
        assert await buffers_a_lock(stage, laptop, b"after")

    play(scene)


def test_the_arrival_of_a_rival_sends_the_buffered_claims():
    async def scene(stage):
        laptop = await with_jobs(stage)
        await work_in(laptop, JOBS)
        await trio.sleep(2)
        await laptop.mkdir(LOCK, 0o755)
        assert laptop.vfs.core.changes.count
        await stage.mount("c1")
        await trio.sleep(0.02)
        assert not laptop.vfs.core.changes.count

    play(scene)


def test_a_silent_session_is_a_rival_across_a_failover_until_it_ends():
    async def scene(stage):
        laptop, colleague = await two_mounts(stage)
        stage.kill("c1")
        await trio.sleep(LAPSE_S)
        assert not await buffers_a_lock(stage, laptop, b"silent")
        stage.restart(stage.leader())
        assert not await buffers_a_lock(stage, laptop, b"restarted")
        await laptop.vfs.core.meta.call(EvictClient(colleague.vfs.core.meta.session))
        assert await buffers_a_lock(stage, laptop, b"evicted")

    play(scene)


def test_a_mount_is_no_rival_of_its_own_earlier_session():
    async def scene(stage):
        laptop = await with_jobs(stage)
        with cut_off(stage):
            await trio.sleep(LAPSE_S)
        stage.restart(stage.leader())
        await laptop.mkdir((b"other",), 0o755)  # begins a log in the new session
        assert await buffers_a_lock(stage, laptop, b"lock")

    play(scene)


def test_other_changes_and_new_trees_are_buffered_beside_a_rival():
    async def scene(stage):
        laptop, _ = await two_mounts(stage)
        await work_in(laptop, JOBS)
        assert await is_buffered(stage, lambda: create_plainly(laptop, JOBS, b"plain"))
        tree = (*JOBS, b"tree")
        assert not await is_buffered(stage, lambda: laptop.mkdir(tree, 0o755))
        await laptop.mkdir((*tree, b"first"), 0o755)
        assert await is_buffered(stage, lambda: laptop.mkdir((*tree, b"second"), 0o755))
        assert await is_buffered(stage, lambda: create(laptop, (*tree, b"second", b"file")))
        await trio.sleep(NEW_DIRECTORY_MS / 1000)
        assert not await is_buffered(stage, lambda: laptop.mkdir((*tree, b"late"), 0o755))

    play(scene)


@pytest.mark.parametrize("is_leased", [False, True])
def test_a_directory_is_not_new_once_a_rival_has_read_it(is_leased):
    async def scene(stage):
        laptop, colleague = await two_mounts(stage)
        await laptop.mkdir(tree := (*JOBS, b"tree"), 0o755)
        if is_leased:
            await laptop.mkdir((*tree, b"first"), 0o755)
        await colleague.entries(tree)
        await work_in(laptop, tree)
        assert not await is_buffered(stage, lambda: laptop.mkdir((*tree, b"lock"), 0o755))

    play(scene)


def test_exclusive_creations_request_no_leases():
    async def scene(stage):
        laptop, _ = await two_mounts(stage)
        await laptop.entries(JOBS)
        with measured(laptop) as cost:
            for number in range(20):
                await laptop.symlink((*JOBS, b"%d" % number), b"owner")
        assert cost.requests == Counter(MakeSymlink=20)

    play(scene)


@pytest.mark.parametrize("way", TAKING)
@pytest.mark.parametrize("is_released", [False, True])
def test_a_claim_is_lost_to_a_rival_that_first_appears_during_the_outage(way, is_released):
    async def scene(stage):
        laptop, lost = await with_jobs(stage), []
        laptop.vfs.core.locking_processes.on_lost_claim.append(lambda *claim: lost.append(claim))
        await work_in(laptop, JOBS)
        await trio.sleep(2)
        with cut_off(stage):
            await TAKING[way](laptop, (*JOBS, b"own4"))
            colleague = await stage.mount("c1")
            await TAKING[way](colleague, (*JOBS, b"own3"))
            if is_released:
                await (colleague.rmdir if way == "mkdir" else colleague.unlink)(LOCK)
        await laptop.vfs.core.write_back.flush()
        assert lost == [((await laptop.look(JOBS)).inode, LOCK[-1], not is_released)]

    play(scene)
