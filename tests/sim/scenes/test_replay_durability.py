"""After an outage, a change applies only when the data before it is durable, and a loss is
reported."""

import errno

import pytest
import trio
from tidefs.client.salvage.changes import Outcome
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import GIB, KIB, PARKED_RETRY_MS

from ..harness.fuse_threads import processes
from ..harness.stage import play
from .outage_scenes import A, B, buffering, contents, error_of, outage, save, tree_of, write
from .replay_scenes import (
    BUFFERING_MODES,
    OLD,
    OUT,
    agreed,
    create_anew,
    fill_disks,
    stores,
    take_lock,
    two_mounts,
    with_directory,
)

__all__ = ["stores"]


async def lose_a_copy(stage, user, other):
    """``flock lock cp a b; rm a``, and the lock is lost."""
    copier, remover = processes(user)
    lock_file, copy = await copier.open(b"lock"), await copier.open(b"b")
    await copier.lock(lock_file)
    async with outage(stage):
        await copier.write(copy, b"copy")
        await remover.unlink(b"a")
        await take_lock(other)


def test_a_removal_waits_until_a_lost_copy_is_saved(stores):
    async def scene(stage):
        user, other = await two_mounts(stage)
        stores[0].may_write = trio.Event()
        await lose_a_copy(stage, user, other)
        await trio.sleep(30)
        assert await contents(other, A) == OLD
        stores[0].may_write.set()
        assert A not in await agreed(stage, user, other)
        assert stores[0].files()

    play(scene)


def test_a_file_keeps_its_name_if_its_other_link_is_lost(stores):
    async def scene(stage):
        user, other = await with_directory(stage, 0o755)
        async with outage(stage):
            await user.link(A, (b"out", b"a"))
            await user.unlink(A)
            await other.unlink((b"out", b"file"))
            await other.rmdir(OUT)
        assert (await agreed(stage, user, other))[A] == OLD
        assert stores[0].listed() == [(Outcome.LOST, "link"), (Outcome.LOST, "unlink")]

    play(scene)


def test_all_later_changes_are_given_up_if_a_loss_cannot_be_saved(stores):
    async def scene(stage):
        user, other = await two_mounts(stage)
        stores[0].is_full = True
        await lose_a_copy(stage, user, other)
        assert (await agreed(stage, user, other))[A] == OLD
        await user.unlink(A)  # a new call is applied
        assert A not in await tree_of(other)

    play(scene)


@pytest.mark.parametrize("mode", BUFFERING_MODES)
def test_a_save_with_a_backup_fails_on_full_disks_and_loses_nothing(mode, stores):
    async def scene(stage):
        user, new = await buffering(stage, mode), b"n" * 40 * KIB
        fill_disks(stage)
        await trio.sleep(1)  # a chunkserver caches its free space
        await save(user, (b"a.new",), new)
        await user.rename(A, (b"a.bak",), 0)
        assert await error_of(user.rename((b"a.new",), A, 0)) is Code.NO_SPACE
        await user.rename((b"a.bak",), A, 0)
        await user.unlink(B)
        await user.vfs.core.write_back.flush()
        (waiting,) = stores[0].changes
        assert (waiting.outcome, list(waiting.pieces)) == (Outcome.WAITING, [(0, new)])
        files = len(stores[0].files())
        stage.cluster.chunkservers[0].disk.capacity_bytes += 2 * GIB
        await trio.sleep(4 * PARKED_RETRY_MS / 1000)
        tree = await agreed(stage, user)
        assert (tree[A], tree[(b"a.new",)], B in tree) == (OLD, new, False)
        assert len(stores[0].files()) == files - 1, "the data that waited is withdrawn"

    play(scene)


@pytest.mark.parametrize("phase_s", [0, 2])
def test_only_about_a_second_is_acknowledged_in_an_outage(phase_s):
    async def scene(stage):
        user, acknowledged = await buffering(stage), []
        await trio.sleep(phase_s)
        began_s = trio.current_time()
        async with outage(stage):
            with trio.move_on_after(20):
                for number in range(200):
                    await save(user, (b"f%d" % number,), b"x")
                    acknowledged.append(trio.current_time() - began_s)
                    await trio.sleep(0.1)
        assert 1 <= acknowledged[-1] < 1.7

    play(scene)


def test_a_lost_change_of_a_name_is_reported_as_eio():
    async def scene(stage):
        user, other = await two_mounts(stage)
        await user.mkdir(OUT, 0o755)
        await user.sync_directory(())
        async with outage(stage):
            file = await user.create((b"out", b"mine"), 0o644)
            await other.rmdir(OUT)
        with pytest.raises(TideError) as caught:
            await file.fsync()
        assert caught.value.errno == errno.EIO

    play(scene)


def test_the_sync_of_a_directory_fails_if_another_mount_has_taken_a_new_name():
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            await create_anew(user, b"mine")
            await create_anew(other, b"theirs")
        assert await error_of(user.sync_directory(())) is Code.DEVICE_ERROR
        await user.sync_directory(())

    play(scene)


@pytest.mark.smoke
def test_a_recall_waits_for_the_file_that_a_late_log_is_writing(caplog):
    async def scene(stage):
        user, colleague = await buffering(stage, size=40 * KIB), await stage.mount("c1")
        write_back, found = user.vfs.core.write_back, []
        inode = (await user.look(A)).inode

        async def read():
            found.append(await contents(colleague, A))

        async with outage(stage):
            await write(user, A, b"new")
        async with trio.open_nursery() as nursery:
            with stage.kept_back("c0", stage.cluster.chunkservers[0].host):
                while write_back.replay_lease_among([inode]) is None:  # noqa: ASYNC110
                    await trio.sleep(0.001)
                nursery.start_soon(read)
                await trio.sleep(1)
                assert not found
        assert found[0][:4] == b"newo"

    play(scene)
    assert not [record for record in caplog.records if record.levelname == "ERROR"]
