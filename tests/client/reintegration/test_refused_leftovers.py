"""After a refusal, every client reads the version that the servers have."""

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.reintegration.channel import Ledger
from tidefs.client.coda.reintegration.sender import Sender
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.volumes import Settings, SetVolume
from tidefs.fs.process.quantities import format_size

from .conflict_records import kept
from .conftest import set_quota
from .interference import LARGE


@pytest.mark.parametrize("writes_again", [False, True])
async def test_refused_bytes_of_an_open_file_are_not_cached_as_the_old_version(
    autojump_clock, two, denying, writes_again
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


async def test_a_superseded_save_does_not_empty_the_file(autojump_clock, two, is_refused):
    """The servers have the temporary file of the first save, whose bytes the second save drops."""
    async with two() as (anna, bert):
        await anna.put("/file", b"old")
        await anna.put("/first.tmp", b"")
        await anna.leave()
        await anna.put("/first.tmp", b"first")
        await anna.move("/first.tmp", "/file")
        await anna.put("/second.tmp", LARGE)
        await anna.move("/second.tmp", "/file")
        if await is_refused(anna, bert, {"/file": b"old"}, bytes_max=2_000):
            assert [kept(anna, conflict) for conflict in anna.conflicts()] == [LARGE]


async def test_a_file_is_in_no_conflict_if_the_quota_ends_before_its_bytes(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.leave()
        await anna.put("/file", LARGE)
        set_quota(anna, inodes_max=1)
        anna.reintegration.pauses.causes.watchers.append(lambda path, error: set_quota(anna))
        await anna.come_back()
        assert await anna.tree() == await bert.tree() == {"/file": LARGE}
        assert not anna.conflicts()


async def test_each_refused_version_stays_in_the_list(autojump_clock, two, denying):
    async with two() as (anna, _):
        await anna.put("/file", b"old")
        anna.cluster.apply(SetVolume(1, Settings(bytes_max=2_000)))
        versions = [LARGE, LARGE[::-1]]
        for version in versions:
            await anna.leave()
            await anna.put("/file", version)
            await anna.come_back()
        assert [kept(anna, conflict) for conflict in anna.conflicts()] == versions


async def test_a_late_write_to_a_file_whose_creation_was_refused_is_quarantined(
    autojump_clock, two, denying
):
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


SIZES = pytest.mark.parametrize("content", [b"x" * 3_000, LARGE * 20], ids=["inline", "staged"])


def refusals(laptop):
    assert {one.kind for one in laptop.conflicts()} == {"refused"}, laptop.conflicts()
    return {one.path: one for one in laptop.conflicts()}


@SIZES
async def test_a_refused_new_file_leaves_no_empty_file(autojump_clock, two, is_refused, content):
    async with two() as (anna, bert):
        await anna.put("/empty", b"")
        await anna.leave()
        await anna.put("/empty", content)
        await anna.put("/new", content)
        await anna.put("/fits", b"fits")
        if await is_refused(
            anna, bert, {"/empty": b"", "/fits": b"fits"}, {"/empty": b""}, bytes_max=2_000
        ):
            listed = refusals(anna)
            assert len(anna.conflicts()) == 2
            assert kept(anna, listed["/new"]) == kept(anna, listed["/empty"]) == content
            assert listed["/new"].their_version is None
            assert format_size(len(content)) in listed["/new"].detail


@SIZES
async def test_a_refused_new_file_is_listed_under_its_last_names(
    autojump_clock, two, is_refused, content
):
    async with two() as (anna, bert):
        await anna.leave()
        await anna.put("/new", content)
        await anna.mkdir("/d")
        await anna.move("/new", "/d/moved")
        await anna.link("/d/moved", "/d/other")
        await anna.chmod("/d/moved", 0o750)
        if await is_refused(anna, bert, {"/d": None}, {}, bytes_max=2_000):
            listed = refusals(anna)
            assert len(anna.conflicts()) == 2
            assert (kept(anna, listed["/d/moved"]), listed["/d/moved"].redo.mode) == (
                content,
                0o750,
            )
            assert "another name of /d/moved" in listed["/d/other"].detail


async def test_a_refused_name_that_others_have_written_stays(
    autojump_clock, two, denying, monkeypatch
):
    report = Ledger.record

    async def after_a_write(*arguments):
        await bert.put("/new", b"bert")
        await report(*arguments)

    monkeypatch.setattr(Ledger, "record", after_a_write)
    async with two() as (anna, bert):
        await anna.leave()
        await anna.put("/new", b"x" * 3_000)
        anna.cluster.apply(SetVolume(1, Settings(bytes_max=2_000)))
        await anna.come_back()
        assert await bert.tree() == {"/new": b"bert"}
        assert kept(anna, refusals(anna)["/new"]) == b"x" * 3_000


@pytest.mark.parametrize("was_removed", [False, True])
async def test_a_refused_directory_is_not_reported_as_created(
    autojump_clock, two, denying, was_removed
):
    async with two() as (anna, bert):
        if was_removed:
            await anna.mkdir("/d")
        await anna.leave()
        await (bert.remove("/d") if was_removed else anna.mkdir("/d"))
        await anna.put("/d/file", b"anna")
        await anna.symlink("/link", b"d")
        await anna.move("/link", "/d/link")
        anna.cluster.apply(SetVolume(1, Settings(inodes_max=1)))
        await anna.come_back()
        assert await anna.tree() == await bert.tree() == {}
        actions = sorted((one.path, one.redo.action) for one in anna.conflicts())
        assert actions == [("/d", "mkdir"), ("/d/file", "write"), ("/d/link", "symlink")]


@pytest.mark.parametrize("path", ["/file", "/new/file"])
async def test_refused_data_keeps_its_path_if_sending_is_interrupted_after_the_creation(
    autojump_clock, two, denying, monkeypatch, path
):
    """A listing from the servers removes the name from the cache before the data is sent."""
    send, interrupted = Sender.send, trio.Event()

    async def hang(*arguments):
        while not anna.conflicts():
            await send(*arguments)
        interrupted.set()
        await trio.sleep_forever()

    async with two() as (anna, _):
        await anna.leave()
        if path != "/file":
            await anna.mkdir("/new")
        await anna.put(path, LARGE)
        anna.cluster.apply(SetVolume(1, Settings(inodes_max=1)))
        monkeypatch.setattr(Sender, "send", hang)
        anna.servers.connectivity.order = Order.NONE
        await interrupted.wait()
        anna.local.parts.entries.forget_names(ROOT)
        anna.local.journal.commit()
        anna.kill()
        monkeypatch.setattr(Sender, "send", send)
        await anna.start()
        await anna.come_back()
        listed = refusals(anna)
        assert set(listed) - {"/new"} == {path}
        assert kept(anna, listed[path]) == LARGE
