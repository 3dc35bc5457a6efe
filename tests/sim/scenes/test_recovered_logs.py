"""The buffered changes of a mount that stays up while `tidefs cluster recover` founds a group."""

import os

import pytest
import trio

from ..harness.stage import play
from ..harness.user import CALLER, settled
from .backups import found_group_from_the_leader
from .lock_files import JOBS, LOCK, create
from .outage_scenes import contents, cut_off

LOG = (*JOBS, b"log")


async def working_mount(stage):
    """A mount without a rival that buffers its changes in JOBS. Returns it, and a list that
    collects the names of its lost lock files."""
    user, lost = await stage.mount("c0"), []
    await user.mkdir(JOBS, 0o755)
    await trio.sleep(15)
    for number in range(5):
        await create(user, (*JOBS, b"%d" % number))
        await trio.sleep(0.5)
    user.vfs.core.write_back.on_lost_claim.append(lambda _, name, __: lost.append(name))
    return user, lost


@pytest.mark.parametrize("has_arrived", [False, True])
def test_a_recovery_alone_costs_no_lock_file(has_arrived):
    async def scene(stage):
        user, lost = await working_mount(stage)
        with cut_off(stage, only_replies=has_arrived):
            await create(user, LOCK)
            await trio.sleep(2)
            await found_group_from_the_leader(stage)
        await settled(user.vfs.core.write_back.flush())
        assert lost == []
        other = await stage.mount("c1")
        assert sorted(entry.name for entry in await other.entries(JOBS))[5:] == [b"lock"]

    play(scene, members=3)


def test_a_lock_that_another_client_has_taken_since_the_recovery_is_lost():
    async def scene(stage):
        user, lost = await working_mount(stage)
        with cut_off(stage):
            await create(user, LOCK)
            await found_group_from_the_leader(stage)
            other = await stage.mount("c1")
            await create(other, LOCK)
            await other.unlink(LOCK)
            await settled(other.vfs.core.write_back.flush())
        await settled(user.vfs.core.write_back.flush())
        assert lost == [b"lock"]

    play(scene, members=3)


def test_an_append_that_the_survivor_has_is_not_repeated():
    async def scene(stage):
        user, _ = await working_mount(stage)
        parent, flags = (await user.look(JOBS)).inode, os.O_CREAT | os.O_WRONLY | os.O_APPEND
        _, opened = await settled(user.vfs.create(parent, LOG[-1], 0o644, flags, CALLER))
        await settled(user.vfs.write(opened.handle, 0, b"one\n"))
        await trio.sleep(2)
        with cut_off(stage, only_replies=True):
            await settled(user.vfs.write(opened.handle, 4, b"two\n"))
            await trio.sleep(2)
            await found_group_from_the_leader(stage)
        await settled(user.vfs.core.write_back.flush())
        other = await stage.mount("c1")
        assert await contents(other, LOG) == b"one\ntwo\n"

    play(scene, members=3)
