"""A file that stays open across a disconnection never overwrites what others wrote."""

from contextlib import suppress

import pytest
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.hoard import refresh
from tidefs.client.coda.hoard.refresh import Refresher, UsedInodes
from tidefs.fs.errors import TideError
from tidefs.tests.client.reintegration.merge_table import BESIDE_F, F

COPY = BESIDE_F.replace("WHO", "anna")
NAME = (b"f.txt",)


def kinds(laptop):
    return [conflict.kind for conflict in laptop.conflicts()]


@pytest.mark.parametrize("opened", ["connected", "offline"])
@pytest.mark.parametrize("written", ["offline", "after the return"])
async def test_both_versions_are_preserved(autojump_clock, two, opened, written):
    async with two() as (anna, bert):
        await anna.put(F, b"base")
        if opened == "connected":
            file = await anna.user.open(NAME)
        await anna.leave()
        if opened == "offline":
            file = await anna.user.open(NAME)
        if written == "offline":
            await file.write(0, b"anna")
        await bert.put(F, b"bert")
        await anna.come_back()
        assert kinds(anna) == (["update/update"] if written == "offline" else [])
        assert await anna.get(F) == b"bert"
        await file.write(0, b"ANNA")
        await file.close()
        await anna.come_back()
        assert await bert.tree() == await anna.tree() == {F: b"bert", COPY: b"ANNA"}
        assert kinds(anna) == ["update/update"]


async def test_nothing_is_published_before_the_close_if_nobody_else_wrote(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put(F, b"base")
        await anna.leave()
        file = await anna.user.open(NAME)
        await file.write(0, b"anna")
        await anna.come_back()
        assert await bert.tree() == {F: b"base"}
        await file.close()
        assert await bert.tree() == {F: b"anna"}
        assert not anna.conflicts()


async def test_others_write_between_the_reconnection_and_the_close(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put(F, b"base")
        await anna.leave()
        file = await anna.user.open(NAME)
        await file.write(0, b"anna")
        await anna.come_back()
        await bert.put(F, b"bert")
        await file.close()
        await anna.come_back()
        assert await bert.tree() == {F: b"bert", COPY: b"anna"}


async def test_offline_writes_survive_a_removal_by_others(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put(F, b"base")
        await anna.leave()
        file = await anna.user.open(NAME)
        await file.write(0, b"anna")
        await bert.remove(F)
        await anna.come_back()
        await file.close()
        assert await bert.tree() == {F: b"anna"}
        assert kinds(anna) == ["update/remove"]


@pytest.mark.parametrize("is_closed_offline", [True, False])
@pytest.mark.parametrize("noticed", ["", "/", "/a/b", "/a/b /a /", "/ /a /a/b"])
async def test_offline_writes_retain_their_path_in_a_removed_directory(
    autojump_clock, two, noticed, is_closed_offline
):
    """``noticed``: the directories that the mount examines between the removal and the outage."""
    async with two() as (anna, bert):
        await anna.mkdir("/a")
        await anna.mkdir("/a/b")
        await anna.put("/a/b/f", b"base")
        directories = {path: (await anna.look(path)).inode for path in noticed.split()}
        file = await anna.user.open((b"a", b"b", b"f"))
        await anna.tree()
        await bert.remove("/a")
        assert await bert.tree() == {}
        for inode in directories.values():
            with suppress(TideError):
                await anna.vfs.core.pages.fetch_names(inode)
        refresher = Refresher(anna.servers, anna.local.parts, anna.vfs)
        await UsedInodes(anna.servers, anna.local.parts, refresher, lambda _: False).drop()
        anna.servers.connectivity.order = Order.DISCONNECT
        anna.servers.connection.decide()
        await file.write(0, b"anna")
        if is_closed_offline:
            await file.close()
        await anna.come_back()
        if not is_closed_offline:
            await file.close()
        assert (
            await bert.tree() == await anna.tree() == {"/a": None, "/a/b": None, "/a/b/f": b"anna"}
        )
        assert {one.path for one in anna.conflicts()} == {"/a", "/a/b", "/a/b/f"}
        assert set(kinds(anna)) == {"update/remove"}


async def test_the_path_of_an_open_file_is_not_evicted(autojump_clock, two, monkeypatch):
    monkeypatch.setattr(refresh, "OFFLINE_INODES_MAX", 0)
    monkeypatch.setattr(Refresher, "recently_used", lambda self: set())
    async with two() as (anna, bert):
        await bert.mkdir("/a")
        await bert.put("/a/f", b"base")
        await anna.tree()
        file = await anna.user.open((b"a", b"f"))
        refresher = Refresher(anna.servers, anna.local.parts, anna.vfs)
        await UsedInodes(anna.servers, anna.local.parts, refresher, lambda _: False).drop()
        assert anna.local.tree.path(file.inode) == "/a/f"
        await file.close()


async def test_a_file_that_this_machine_has_removed_is_in_no_conflict(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.leave()
        file = await anna.user.create(NAME, 0o644)
        await anna.remove(F)
        await anna.come_back()
        anna.vfs.core.metadata.forget([file.inode])
        await file.write(0, b"scratch")
        await file.close()
        assert await bert.tree() == {}
        assert not anna.conflicts()


async def test_the_last_close_wins_for_a_file_opened_after_reconnection(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put(F, b"base")
        file = await anna.user.open(NAME)
        await anna.leave()
        await anna.come_back()
        await file.close()
        file = await anna.user.open(NAME)
        await bert.put(F, b"bert")
        await file.write(0, b"anna")
        await file.close()
        assert await bert.tree() == {F: b"anna"}


async def test_session_expiry_during_a_suspend_counts_as_a_disconnection(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put(F, b"base")
        file = await anna.user.open(NAME)
        await file.write(0, b"anna")
        anna.remote.forget_leases()
        await bert.put(F, b"bert")
        anna.remote.lose_session()
        await file.close()
        await anna.come_back()
        assert await bert.tree() == {F: b"bert", COPY: b"anna"}
