"""Synced writes that the release of a lock cannot publish stay in the cache directory."""

import pytest
import trio
from tidefs.client.vfs.interface import LockRange
from tidefs.fs.errors import TideError
from tidefs.fs.limits import LOCK_END
from tidefs.fs.messages.volumes import Settings, SetVolume
from tidefs.tests.client.reintegration.conflict_records import kept
from tidefs.tests.client.reintegration.conftest import TIMEOUT_S, set_quota
from tidefs.tests.client.reintegration.interference import LARGE
from tidefs.tests.client.reintegration.merge_table import F


async def locked_and_synced(laptop, *, flock):
    await laptop.put(F, b"old")
    await laptop.leave()  # caches the name in the mount's tree
    await laptop.come_back()
    file = await laptop.user.open((b"f.txt",))
    whole = LockRange(start=0, end=LOCK_END, exclusive=True, pid=1)
    await file.lock(1, whole, wait=False, flock=flock)
    await file.write(0, LARGE)
    await file.fsync()
    laptop.cluster.apply(SetVolume(1, Settings(bytes_max=2_000)))
    return file


@pytest.mark.parametrize(("flock", "is_denied"), [(True, True), (False, True), (False, False)])
async def test_synced_writes_are_listed_after_a_refused_close(
    autojump_clock, two, request, flock, is_denied
):
    if is_denied:
        request.getfixturevalue("denying")
    async with two(fsync_publishes=False) as (anna, bert):
        file = await locked_and_synced(anna, flock=flock)
        listed = trio.Event()
        anna.local.conflicts.watchers.append(lambda number, conflict: listed.set())
        with pytest.raises(TideError):
            await file.close()
        with trio.fail_after(TIMEOUT_S):
            await listed.wait()
        (conflict,) = anna.conflicts()
        assert (conflict.kind, conflict.path, kept(anna, conflict)) == ("refused", F, LARGE)
        assert await anna.tree() == await bert.tree() == {F: b"old"}


async def test_synced_writes_wait_after_a_close_over_the_quota(autojump_clock, two):
    async with two(fsync_publishes=False) as (anna, bert):
        file = await locked_and_synced(anna, flock=True)
        with pytest.raises(TideError):
            await file.close()
        assert F in await anna.come_back_paused()
        assert (await anna.get(F), await bert.get(F)) == (LARGE, b"old")
        set_quota(anna)
        await anna.come_back()
        assert await anna.tree() == await bert.tree() == {F: LARGE}
        assert not anna.conflicts()


async def test_a_new_file_whose_close_has_failed_is_listed_by_its_name(autojump_clock, two):
    async with two() as (anna, _):
        set_quota(anna, bytes_max=2_000)
        listed = trio.Event()
        anna.local.conflicts.watchers.append(lambda number, conflict: listed.set())
        with pytest.raises(TideError):
            await anna.put(F, LARGE)
        await listed.wait()
        assert [(one.path, kept(anna, one)) for one in anna.conflicts()] == [(F, LARGE)]


async def test_a_later_close_that_succeeds_leaves_no_conflict(autojump_clock, two):
    async with two(fsync_publishes=False) as (anna, bert):
        file = await locked_and_synced(anna, flock=True)
        with pytest.raises(TideError):
            await file.unlock(1, 0, LOCK_END, flock=True)
        anna.cluster.apply(SetVolume(1, Settings(bytes_max=0)))
        await file.write(0, b"new")
        await file.close()
        assert await bert.get(F) == b"new" + LARGE[3:]
        assert not anna.conflicts()


async def test_a_holder_keeps_its_version_if_its_lock_was_local(autojump_clock, two):
    """SQLite reads under a shared lock, and then acquires an exclusive one."""
    async with two() as (anna, bert):
        await anna.put(F, b"old old")
        await anna.leave()
        file = await anna.user.open((b"f.txt",))
        await file.lock(1, LockRange(False, 0, LOCK_END, 1), wait=False, flock=False)
        await bert.put(F, b"new new")
        await anna.come_back()
        await file.lock(1, LockRange(True, 0, LOCK_END, 1), wait=False, flock=False)
        await file.write(0, b"OLD")
        await file.close()
        await anna.come_back()
        assert sorted((await bert.tree()).values()) == [b"OLD old", b"new new"]
