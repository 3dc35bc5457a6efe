"""A backup from before the move of a volume is restored in the source, which is also the home."""

import pytest
import trio
from tidefs.fs.errors import TideError
from tidefs.fs.messages.recovery import AcceptRecovery
from tidefs.fs.messages.roles import SetRole
from tidefs.fs.messages.volumes import Role, VolumeState

from ..harness.inside import check_state
from ..harness.user import User
from .backups import back_up, restore
from .moving import with_volume
from .scene_steps import tables, until

WAITED_S = 20


def state(moving):
    check_state(moving.stage.cluster)
    return tables(moving.stage).volume_states.of(moving.root)


async def restore_without_mounts(stage, pieces, hosts=("office", "laptop")):
    for host in hosts:
        stage.kill(host)
    await trio.sleep(WAITED_S)
    await restore(stage.cluster, pieces)


async def restore_without_chunkservers(moving, pieces, mode="strict"):
    """Returns a new mount."""
    stage = moving.stage
    for server in stage.cluster.chunkservers:
        server.stop(machine=True)
    await restore_without_mounts(stage, pieces)
    return User((await stage.mount("later", mode)).vfs, (), only_reads=True)


async def make_durably(user, *path):
    await user.mkdir(path, 0o755)
    await user.sync_directory(path[:-1])


def has_new_directory(moving):
    found = tables(moving.stage)
    return found.names.find(found.inodes.require(moving.root), b"new") is not None


@pytest.mark.parametrize("mode", ["strict", "nfs", "afs", "coda"])
@pytest.mark.parametrize("is_frozen", [False, True])
def test_no_change_reaches_the_old_copy(mode, is_frozen):
    async def scene(moving):
        pieces = await back_up(moving.office)
        await moving.freeze()
        if is_frozen:
            pieces = await back_up(moving.office)
        await moving.commit()
        user = await restore_without_chunkservers(moving, pieces, mode)
        await make_durably(user, b"outside")

        async def change():
            with pytest.raises(TideError):
                await make_durably(user, b"v", b"new")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(change)
            await trio.sleep(WAITED_S)
            moving.stage.cluster.chunkservers[-1].start()
        assert (state(moving), has_new_directory(moving)) == (VolumeState.MOVED, False)
        await make_durably(user, b"w", b"new")

    with_volume(scene)


def test_a_late_report_ends_the_use_of_an_accepted_copy():
    async def scene(moving):
        pieces = await back_up(moving.office)
        await moving.move()
        user = await restore_without_chunkservers(moving, pieces)
        await moving.call(AcceptRecovery())
        await make_durably(user, b"v", b"new")
        file = await user.open((b"v", b"a"))
        assert await file.read(0, 9) == b"a"
        moving.stage.cluster.chunkservers[0].start()
        await until(lambda: state(moving) is VolumeState.MOVED)
        await trio.sleep(WAITED_S)
        with pytest.raises(TideError, match="has moved"):
            await file.attributes()
        assert has_new_directory(moving)

    with_volume(scene)


@pytest.mark.parametrize("has_move", [False, True])
def test_a_reopened_copy_stays_active(has_move):
    async def scene(moving):
        stage = moving.stage
        pieces = await back_up(moving.office)
        await moving.move()
        if not has_move:
            await restore_without_mounts(stage, pieces)
        user = await stage.mount("later")
        await until(lambda: state(moving) is VolumeState.MOVED)
        await moving.reopen()
        await moving.call(SetRole(moving.root, Role.ACTIVE))
        hosts = ["later", *["office", "laptop"] * has_move]
        await restore_without_mounts(stage, await back_up(user), hosts)
        await make_durably(User((await stage.mount("last")).vfs, (), only_reads=True), b"w", b"new")
        assert state(moving) is VolumeState.ACTIVE

    with_volume(scene)
