"""A save is atomic, however the editor saves, and follows a rename by another client."""

import pytest
import trio
from msgspec import structs
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.fs.messages.meta import Change
from tidefs.fs.messages.volumes import Settings, SetVolume
from tidefs.tests.client.conftest import FakeMeta
from tidefs.tests.client.reintegration.conflict_records import kept
from tidefs.tests.client.reintegration.interference import LARGE
from tidefs.tests.client.reintegration.merge_table import F, G, back_up, play, replace

from .saves import BACKUP, WAYS

each_way = pytest.mark.parametrize("way", WAYS)


def backup(way):
    return {BACKUP: b"old"} if way.startswith("backup") else {}


@each_way
@pytest.mark.parametrize("data", [LARGE, LARGE[:3000]], ids=["chunks", "inline"])
async def test_a_refused_save_changes_nothing(autojump_clock, two, is_refused, way, data):
    async with two() as (anna, bert):
        await anna.put(F, b"old")
        await anna.leave()
        await play(anna, WAYS[way](data))
        if await is_refused(anna, bert, {F: b"old"}, bytes_max=2_000):
            (conflict,) = anna.conflicts()
            assert (conflict.kind, conflict.path, kept(anna, conflict)) == ("refused", F, data)


async def test_a_chain_of_saves_is_refused_as_one(autojump_clock, two, is_refused):
    """The first save is being sent when the second one replaces its file, so it stays logged."""
    async with two() as (anna, bert):
        await anna.put(F, b"old")
        await anna.leave()
        await play(anna, replace(b"first"))
        anna.local.parts.send_progress.freeze([number for number, _ in anna.local.log.all()])
        await play(anna, back_up(b"second"))
        anna.local.parts.send_progress.sent()
        if await is_refused(anna, bert, {F: b"old"}, inodes_max=1):
            (conflict,) = anna.conflicts()
            assert (conflict.kind, conflict.path, kept(anna, conflict)) == ("refused", F, b"second")


async def test_a_rename_without_a_reply_stays_in_its_chain_of_saves(
    autojump_clock, two, is_refused
):
    async with two() as (anna, bert):
        await anna.put(F, b"old")
        await anna.leave()
        await play(anna, replace(b"first"))
        *_, (number, rename) = anna.local.log.all()
        anna.local.log.put(number, structs.replace(rename, is_in_doubt=True))
        await play(anna, replace(LARGE))
        if await is_refused(anna, bert, {F: b"old"}, bytes_max=2_000):
            assert [kept(anna, conflict) for conflict in anna.conflicts()] == [LARGE]


async def test_the_save_after_an_applied_rename_without_a_reply_is_whole(
    autojump_clock, two, is_refused
):
    async with two() as (anna, bert):
        await anna.put(F, b"old")
        await anna.put(G, b"first")
        await anna.leave()
        await anna.move(G, F)
        ((number, rename),) = anna.local.log.all()
        anna.local.log.put(number, structs.replace(rename, is_in_doubt=True))
        await bert.move(G, F)
        await play(anna, replace(LARGE))
        if await is_refused(anna, bert, {F: b"first"}, bytes_max=2_000):
            assert [(one.path, kept(anna, one)) for one in anna.conflicts()] == [(F, LARGE)]


async def test_a_refused_file_is_listed_under_its_last_name(autojump_clock, two, is_refused):
    async with two() as (anna, bert):
        await anna.put(F, b"old")
        await anna.leave()
        await anna.put("/new", b"new")
        await anna.move("/new", G)
        if await is_refused(anna, bert, {F: b"old"}, inodes_max=1):
            (conflict,) = anna.conflicts()
            assert (conflict.kind, conflict.path, kept(anna, conflict)) == ("refused", G, b"new")


@pytest.mark.parametrize("way", [way for way in WAYS if way != "anew"])  # see `planner_check`
async def test_a_save_follows_a_rename(autojump_clock, two, way):
    async with two() as (anna, bert):
        await anna.put(F, b"old")
        await anna.leave()
        await play(anna, WAYS[way](b"new"))
        await bert.move(F, G)
        await anna.come_back()
        assert await anna.tree() == await bert.tree() == {G: b"new", **backup(way)}
        assert not anna.conflicts()
        await anna.put(G, b"NEW")
        assert await bert.get(G) == b"NEW"


@pytest.mark.parametrize("way", ["replaced", "backed up"])
async def test_a_file_that_was_renamed_and_written_is_in_conflict(autojump_clock, two, way):
    async with two() as (anna, bert):
        await anna.put(F, b"old")
        await anna.leave()
        await play(anna, WAYS[way](b"anna"))
        await bert.move(F, G)
        await bert.put(G, b"bert")
        await anna.come_back()
        assert await bert.tree() == {F: b"anna", G: b"bert"}
        assert [one.kind for one in anna.conflicts()] == ["update/update"]


@each_way
@pytest.mark.parametrize("quota", [0, 1 << 20])
async def test_the_name_has_a_whole_version_whenever_the_mount_is_killed(
    autojump_clock, two, monkeypatch, way, quota
):
    """An extended attribute keeps the save out of an ordinary batch."""
    exchange, left, reached = FakeMeta.exchange, [0], [trio.Event()]

    async def exchanged(self, request, payload=(), *, session=None):
        reply = await exchange(self, request, payload, session=session)
        left[0] -= isinstance(request, Change)
        if isinstance(request, Change) and not left[0]:
            reached[0].set()
            await trio.sleep_forever()
        return reply

    monkeypatch.setattr(FakeMeta, "exchange", exchanged)
    step, is_met = 0, True
    while is_met:
        step += 1
        async with two() as (anna, bert):
            anna.cluster.apply(SetVolume(1, Settings(bytes_max=quota)))
            await anna.put(F, b"old")
            await anna.leave()
            await play(anna, WAYS[way](LARGE))
            await anna.user.set_xattr((b"f.txt",), b"user.a", b"1", 0)
            left[0], reached[0] = step, trio.Event()
            anna.servers.connectivity.order = Order.NONE
            with trio.move_on_after(5):
                await reached[0].wait()
            is_met, left[0] = reached[0].is_set(), -1
            anna.kill()
            for meta in anna.cluster.metas.values():
                if meta is not bert.remote:
                    meta.forget_leases()
            assert await bert.get(F) in (b"old", LARGE), step
            await anna.start()
            await anna.come_back()
            assert await anna.tree() == await bert.tree() == {F: LARGE, **backup(way)}, step
            assert await bert.user.get_xattr((b"f.txt",), b"user.a") == b"1"
            assert not anna.conflicts(), step
    assert step > 3


async def test_swapping_names_is_not_a_save(autojump_clock, two):
    async with two() as (anna, bert):
        await play(anna, [("put", F, b"f"), ("put", G, b"g")])
        await anna.leave()
        await play(anna, [("move", F, "/t"), ("move", G, F), ("move", "/t", G)])
        await bert.put(F, b"F")
        await anna.come_back()
        assert await anna.tree() == await bert.tree() == {F: b"g", G: b"F"}
        assert not anna.conflicts()


@each_way
async def test_a_save_keeps_the_mode_that_others_have_set(autojump_clock, two, way):
    async with two() as (anna, bert):
        await anna.put(F, b"old")
        await anna.leave()
        await play(anna, WAYS[way](b"new"))
        if way != "in place":
            await anna.chmod(F, 0o644)  # editors copy the old mode
        await bert.chmod(F, 0o600)
        await anna.come_back()
        assert await bert.tree() == {F: b"new", **backup(way)}
        assert (await bert.look(F)).mode == (await anna.look(F)).mode == 0o600


async def test_a_version_that_was_renamed_keeps_its_new_name(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put(F, b"old")
        await anna.leave()
        await play(anna, [("move", F, G), ("put", F, b"anna")])
        await bert.put(F, b"bert")
        await anna.come_back()
        (conflict,) = anna.conflicts()
        assert (
            await anna.tree()
            == await bert.tree()
            == {F: b"bert", G: b"old", conflict.ours: b"anna"}
        )


async def test_a_file_that_was_saved_and_removed_stays_under_its_name(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put(F, b"old")
        await anna.leave()
        await play(anna, [*back_up(b"anna"), ("remove", F)])
        await bert.put(F, b"bert")
        await anna.come_back()
        assert await anna.tree() == await bert.tree() == {F: b"bert"}
        assert [(one.kind, one.path) for one in anna.conflicts()] == [("remove/update", F)]


async def test_a_temporary_file_that_the_servers_have_replaces_nothing_if_it_is_refused(
    autojump_clock, two, is_refused
):
    async with two() as (anna, bert):
        await play(anna, [("put", F, b"old"), ("put", "/f.new", b"")])
        await anna.leave()
        await play(anna, replace(LARGE[:3000]))
        if await is_refused(anna, bert, {F: b"old", "/f.new": b""}, bytes_max=2_000):
            assert [(one.path, kept(anna, one)) for one in anna.conflicts()] == [(F, LARGE[:3000])]


@each_way
async def test_a_saved_file_that_another_client_has_moved_and_changed_stays_distinct(
    autojump_clock, two, way
):
    """A backup is the local inode of the moved file, and becomes another remote file."""
    async with two() as (anna, bert):
        await bert.put(F, b"old")
        await anna.leave()
        await play(anna, WAYS[way](b"ours"))
        await play(bert, [("put", F, b"theirs"), ("move", F, G)])
        await anna.come_back()
        assert await anna.tree() == await bert.tree() == {F: b"ours", G: b"theirs", **backup(way)}


@pytest.mark.parametrize("way", ["replaced", "backed up", "anew", "twice"])
@pytest.mark.parametrize("is_written_first", [False, True])
async def test_a_write_to_another_name_of_the_replaced_file_arrives(
    autojump_clock, two, way, is_written_first
):
    async with two() as (anna, bert):
        await anna.put(F, b"old")
        await anna.link(F, G)
        anna.cluster.apply(SetVolume(1, Settings(bytes_max=1 << 30)))
        await anna.leave()
        save, write = WAYS[way](b"saved"), [("put", G, b"new work")]
        await play(anna, write + save if is_written_first else save + write)
        await anna.come_back()
        assert await anna.tree() == await bert.tree() == {F: b"saved", G: b"new work"}
        assert not anna.conflicts()


@pytest.mark.parametrize("is_link_removed", [False, True])
@pytest.mark.parametrize("position", range(3))
async def test_a_save_does_not_follow_a_file_that_has_another_name(
    autojump_clock, two, position, is_link_removed
):
    async with two() as (anna, bert):
        await anna.put(F, b"old")
        await anna.link(F, G)
        await anna.leave()
        steps = [("remove", F), ("put", F, b"saved")]
        steps.insert(position, ("put", G, b"new work"))
        await play(anna, steps)
        await play(bert, [("move", F, "/moved"), *[("remove", G)] * is_link_removed])
        await anna.come_back()
        tree = await bert.tree()
        assert tree == await anna.tree()
        assert (tree[F], tree["/moved" if is_link_removed else G]) == (b"saved", b"new work")
