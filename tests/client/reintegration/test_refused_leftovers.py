"""After a refusal, every client reads the version that the servers have."""

import pytest
from tidefs.fs.messages.volumes import Settings, SetVolume

from .test_merge_refused import LARGE, kept


@pytest.mark.parametrize("writes_again", [False, True])
async def test_refused_bytes_of_an_open_file_are_not_cached_as_the_old_version(
    autojump_clock, two, writes_again
):
    async with two() as (anna, bert):
        await anna.put("/file", b"old")
        await anna.leave()
        file = await anna.user.open((b"file",))
        await file.write(0, LARGE)
        await file.fsync()
        anna.cluster.apply(SetVolume(1, Settings(bytes_max=2_000)))
        await anna.come_back()
        assert [kept(anna, conflict) for conflict in anna.conflicts()] == [LARGE]
        assert await anna.get("/file") == await bert.get("/file") == b"old"
        assert await file.read(0, len(LARGE)) == LARGE
        if writes_again:
            anna.cluster.apply(SetVolume(1, Settings(bytes_max=0)))
            await file.write(0, b"new")
        await file.close()
        await anna.come_back()
        tree = await bert.tree()
        assert await anna.tree() == tree
        assert (b"new" + LARGE[3:] if writes_again else b"old") in tree.values()


async def test_a_superseded_save_does_not_empty_the_file(autojump_clock, two):
    """The servers have the temporary file of the first save, whose bytes the second save drops."""
    async with two() as (anna, bert):
        await anna.put("/file", b"old")
        await anna.put("/first.tmp", b"")
        await anna.leave()
        await anna.put("/first.tmp", b"first")
        await anna.move("/first.tmp", "/file")
        await anna.put("/second.tmp", LARGE)
        await anna.move("/second.tmp", "/file")
        anna.cluster.apply(SetVolume(1, Settings(bytes_max=2_000)))
        await anna.come_back()
        assert await anna.get("/file") == await bert.get("/file") == b"old"
        assert [kept(anna, conflict) for conflict in anna.conflicts()] == [LARGE]


async def test_each_refused_version_stays_in_the_list(autojump_clock, two):
    async with two() as (anna, _):
        await anna.put("/file", b"old")
        anna.cluster.apply(SetVolume(1, Settings(bytes_max=2_000)))
        versions = [LARGE, LARGE[::-1]]
        for version in versions:
            await anna.leave()
            await anna.put("/file", version)
            await anna.come_back()
        assert [kept(anna, conflict) for conflict in anna.conflicts()] == versions


async def test_a_late_write_to_a_file_whose_creation_was_refused_is_kept(autojump_clock, two):
    async with two() as (anna, _):
        await anna.leave()
        file = await anna.user.create((b"file",), 0o644)
        await file.write(0, LARGE)
        await file.fsync()
        anna.cluster.apply(SetVolume(1, Settings(inodes_max=1)))
        await anna.come_back()
        await file.write(0, b"late")
        await file.close()
        await anna.come_back()
        assert b"late" + LARGE[4:] in [kept(anna, one) for one in anna.conflicts() if one.ours]
