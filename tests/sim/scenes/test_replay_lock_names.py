"""After an outage, two machines may have taken the same lock file or lock directory."""

import os

import pytest
import trio
from tidefs.client.salvage.changes import Outcome
from tidefs.fs.errors import Code
from tidefs.fs.ids import ROOT

from ..harness.stage import play
from ..harness.user import CALLER, settled
from .outage_scenes import LOCK, A, B, contents, error_of, outage, save, write
from .replay_scenes import BUFFERING_MODES, OLD, OUT, REWRITE, agreed, copies, stores, two_mounts

__all__ = ["stores"]


@pytest.mark.parametrize("is_waiting", [False, True])
def test_the_release_of_a_lock_directory_spares_that_of_another_machine(is_waiting):
    async def scene(stage):
        user, other = await two_mounts(stage)

        async def release():
            if is_waiting:
                await trio.sleep(3)
                assert await error_of(user.rmdir(OUT)) is Code.DEVICE_ERROR
            else:
                await user.rmdir(OUT)

        async with trio.open_nursery() as nursery, outage(stage):
            await user.mkdir(OUT, 0o755)
            nursery.start_soon(release)
            theirs = await other.mkdir(OUT, 0o755)
        assert not copies(await agreed(stage, user, other))
        assert (await user.look(OUT)).inode == theirs.inode

    play(scene)


INDEX, INDEX_LOCK = A, (b"a.lock",)
CONTESTED = Outcome.CONTESTED, "new names"


async def update_like_git(user, path=INDEX):
    await save(user, INDEX_LOCK, b"theirs")
    await user.rename(INDEX_LOCK, path, 0)


@pytest.mark.parametrize("is_waiting", [False, True])
@pytest.mark.parametrize("path", [INDEX, (b"absent",)])
@pytest.mark.parametrize("mode", BUFFERING_MODES)
def test_a_lock_with_two_owners_does_not_replace_the_other_update(mode, path, is_waiting, stores):
    """The rename waits through the outage, or follows it."""

    async def scene(stage):
        user, other = await two_mounts(stage, mode)

        async def commit():
            await trio.sleep(3)
            assert await error_of(user.rename(INDEX_LOCK, path, 0)) is Code.DEVICE_ERROR

        async with trio.open_nursery() as nursery, outage(stage):
            await save(user, INDEX_LOCK, b"ours")
            if is_waiting:
                nursery.start_soon(commit)
            await update_like_git(other, path)
        if not is_waiting:
            await agreed(stage, user)
            await commit()
        assert await contents(other, path) == b"theirs"
        assert stores[0].listed() == [CONTESTED]
        assert "a.lock" in stores[0].changes[0].cause.detail
        await user.rename(INDEX_LOCK, path, 0)
        assert await contents(other, path) == b"ours"

    play(scene)


def test_a_lock_with_two_owners_does_not_replace_an_update_in_place():
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            await save(user, INDEX_LOCK, b"ours")
            await save(other, INDEX_LOCK, b"")
            await write(other, INDEX, b"theirs", REWRITE)
            await other.unlink(INDEX_LOCK)
        assert await error_of(user.rename(INDEX_LOCK, INDEX, 0)) is Code.DEVICE_ERROR
        assert await contents(other, INDEX) == b"theirs"

    play(scene)


def test_the_lock_of_another_machine_is_not_renamed_in_place_of_a_conflict_copy():
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            await save(user, INDEX_LOCK, b"ours")
            await save(other, INDEX_LOCK, b"half")
        await agreed(stage, user)
        assert await error_of(user.rename(INDEX_LOCK, INDEX, 0)) is Code.DEVICE_ERROR
        assert await contents(other, INDEX) == OLD

    play(scene)


def test_a_buffered_rename_of_a_lock_with_two_owners_keeps_both_versions(stores):
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            await save(user, INDEX_LOCK, b"ours")
            await user.rename(INDEX_LOCK, INDEX, 0)
            await update_like_git(other)
        tree = await agreed(stage, user, other)
        assert (tree[INDEX], *copies(tree).values()) == (b"theirs", b"ours")
        assert stores[0].listed() == [(Outcome.COPIED, "conflict copy")]

    play(scene)


@pytest.mark.parametrize("other_releases", [False, True])
def test_a_released_lock_with_two_owners_is_listed(other_releases, stores):
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            await user.mkdir(OUT, 0o755)
            await user.rmdir(OUT)
            await other.mkdir(OUT, 0o755)
            if other_releases:
                await other.rmdir(OUT)
        await agreed(stage, user, other)
        assert stores[0].listed() == [CONTESTED]

    play(scene)


@pytest.mark.parametrize("other_removes", [False, True])
def test_temporary_files_beside_unrelated_work_cost_at_most_one_entry(other_removes, stores):
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            for number in range(8):
                await save(user, (b"tmp%d" % number,), b"ours")
            await user.unlink((b"tmp1",))
            await user.rename((b"tmp2",), LOCK, 0)
            await save(other, (b"unrelated",), b"theirs")
            if other_removes:
                await update_like_git(other)
        await user.rename((b"tmp0",), B, 0)
        assert (await agreed(stage, user, other))[B] == b"ours"
        assert stores[0].listed() == [CONTESTED] * other_removes

    play(scene)


def test_a_lock_that_is_taken_again_after_the_outage_is_not_stale():
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            await save(user, INDEX_LOCK, b"stale")
            await update_like_git(other)
        await agreed(stage, user)
        await other.unlink(INDEX_LOCK)
        await save(user, INDEX_LOCK, b"ours")
        await user.rename(INDEX_LOCK, INDEX, 0)
        assert await contents(other, INDEX) == b"ours"

    play(scene)


def test_a_creation_without_o_excl_takes_no_lock(stores):
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            flags = os.O_CREAT | os.O_RDWR
            _, opened = await settled(user.vfs.create(ROOT, b"plain", 0o644, flags, CALLER))
            await settled(user.vfs.release(opened.handle))
            await update_like_git(other)
        await agreed(stage, user, other)
        assert stores[0].listed() == []

    play(scene)
