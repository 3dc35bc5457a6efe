"""A lack of quota pauses a volume: nothing is removed because of data that has not arrived."""

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.revalidation import INTERVAL_S
from tidefs.client.coda.reintegration.sender import Sender
from tidefs.fs.messages.meta import CreateUnnamed

from .conftest import set_quota
from .interference import LARGE, leave
from .merge_table import F, play
from .saves import WAYS

PROGRAMS = {
    "gzip": lambda data: [("put", "/full/f.gz", data), ("remove", "/full/f")],
    "git gc": lambda data: [
        ("put", "/full/tmp_pack", data),
        ("link", "/full/tmp_pack", "/full/pack"),
        ("remove", "/full/tmp_pack"),
        ("remove", "/full/objects"),
    ],
    "mv": lambda data: [("put", "/full/g", data), ("remove", "/free/f"), ("remove", "/free/d")],
    "mv, and a new file": lambda data: [
        ("put", "/full/g", data),
        ("remove", "/free/f"),
        ("put", "/free/f", b"unrelated"),
    ],
    "mv of a database": lambda data: [
        ("put", "/full/db", data),
        ("remove", "/free/db-wal"),
        ("remove", "/free/db"),
    ],
    "copy and overwrite": lambda data: [("put", "/full/f.1", data), ("put", "/full/f", b"new")],
}
each_size = pytest.mark.parametrize("data", [LARGE, LARGE[:3_000]], ids=["staged", "inline"])


async def check_arrival(anna, bert):
    local = await anna.tree()
    await anna.come_back()
    assert await anna.tree() == await bert.tree() == local
    assert (anna.conflicts(), anna.reintegration.pauses.causes.description) == ([], "")


@each_size
@pytest.mark.parametrize("program", PROGRAMS)
async def test_originals_stay_until_their_copy_arrives(autojump_clock, two, program, data):
    async with two() as (anna, bert):
        full = await leave(anna)
        before = await bert.tree()
        await play(anna, PROGRAMS[program](data))
        local = await anna.tree()
        for _ in range(2):
            assert "volume full" in await anna.come_back_paused()
            assert (await anna.tree(), await bert.tree()) == (local, before)
            anna.kill()
            await anna.start()
        await anna.come_back_paused()
        set_quota(anna, full)
        await check_arrival(anna, bert)


async def test_other_volumes_continue(autojump_clock, two):
    async with two() as (anna, bert):
        full = await leave(anna)
        expected = await bert.tree()
        await anna.put("/full/large", LARGE)
        for path in ("/free/offline", "/free/paused", "/free/f"):
            await anna.put(path, LARGE)
            await anna.come_back_paused()
            expected[path] = LARGE
            assert await bert.tree() == expected
        set_quota(anna, full)
        await check_arrival(anna, bert)


@pytest.mark.parametrize(
    "calls",
    [
        [("put", "/free/f", b"")],
        [("symlink", "/free/t", b"../full/copy"), ("move", "/free/t", "/free/f")],
    ],
)
async def test_an_original_outlasts_the_wait_for_its_copy(autojump_clock, two, calls):
    async with two() as (anna, bert):
        full = await leave(anna)
        original = await bert.get("/free/f")
        await play(anna, [("put", "/full/copy", LARGE), *calls])
        await anna.come_back_paused()
        assert (await bert.tree())["/free/f"] == original
        set_quota(anna, full)
        await check_arrival(anna, bert)


async def test_a_paused_mount_sees_the_changes_of_others(autojump_clock, two):
    async with two() as (anna, bert):
        await leave(anna)
        await anna.put("/full/large", LARGE)
        await play(bert, [("put", "/free/f", b"bert"), ("put", "/full/f", b"bert")])
        await anna.come_back_paused()
        await play(bert, [("remove", "/free/d/f"), ("put", "/free/new", b"bert")])
        await trio.sleep(2 * INTERVAL_S)
        assert await anna.tree() == {**await bert.tree(), "/full/large": LARGE}


@pytest.mark.parametrize("way", WAYS)
async def test_saves_in_another_volume_stay_whole(autojump_clock, two, way):
    async with two() as (anna, bert):
        await anna.put(F, b"old")
        full = await leave(anna)
        await anna.put("/full/large", LARGE)
        await play(anna, [*WAYS[way](b"one"), ("put", F, b"two"), *WAYS["anew"](b"last")])
        await anna.come_back_paused()
        assert await bert.get(F) in (b"old", b"last")
        set_quota(anna, full)
        await check_arrival(anna, bert)


@each_size
@pytest.mark.parametrize("path", ["/full/new", "/full/f"])
async def test_deleting_the_file_ends_the_pause(autojump_clock, two, path, data):
    async with two() as (anna, bert):
        await leave(anna)
        await play(anna, [("put", path, data), ("put", "/full/small", b"small")])
        assert path in await anna.come_back_paused()
        await anna.remove(path)
        with trio.fail_after(5):
            await check_arrival(anna, bert)


@each_size
@pytest.mark.parametrize("path", ["/full/new", "/full/f"])
async def test_a_file_that_is_deleted_during_its_refused_upload_holds_nothing(
    autojump_clock, two, path, data, monkeypatch
):
    is_deleted, refused = trio.Event(), Sender._refused

    async def delete_first(self, *arguments):
        await anna.remove(path)
        is_deleted.set()
        await refused(self, *arguments)

    async with two() as (anna, bert):
        await leave(anna)
        await anna.put(path, data)
        monkeypatch.setattr(Sender, "_refused", delete_first)
        anna.servers.connectivity.order = Order.NONE
        await is_deleted.wait()
        with trio.fail_after(5):
            await check_arrival(anna, bert)


async def test_a_renamed_tree_arrives_after_the_pause(autojump_clock, two, is_refused):
    async with two() as (anna, bert):
        await anna.leave()
        await play(anna, [("mkdir", "/draft"), ("mkdir", "/draft/d"), ("put", "/draft/d/f", b"x")])
        await play(anna, [("chmod", "/draft", 0o700), ("move", "/draft", "/final")])
        if await is_refused(anna, bert, {}, inodes_max=1):
            listed = [one.entry.name for one in anna.conflicts()]
            assert listed == [b"final", b"final/d", b"final/d/f"]


@pytest.mark.parametrize("path", [b"f", b"new"])
async def test_later_writes_to_an_open_paused_file_arrive(autojump_clock, two, path):
    async with two() as (anna, bert):
        full = await leave(anna)
        before = await bert.tree()
        await anna.put(f"/full/{path.decode()}", b"")
        file = await anna.user.open((b"full", path))
        await file.write(0, LARGE)
        await file.fsync()
        await anna.come_back_paused()
        await file.write(0, b"late")
        await file.close()
        assert await bert.tree() == before
        set_quota(anna, full)
        await check_arrival(anna, bert)
        assert await bert.get(f"/full/{path.decode()}") == b"late" + LARGE[4:]


async def test_a_pause_is_reported_once_and_uploads_nothing_in_vain(autojump_clock, two):
    async with two() as (anna, _):
        await leave(anna)
        pauses, began = anna.reintegration.pauses, []
        pauses.causes.watchers.append(lambda path, error: began.append(path))
        await anna.put("/full/large", LARGE)
        await anna.come_back_paused()
        pauses.causes.resume()
        await anna.come_back_paused()
        anna.cluster.calls.clear()
        await trio.sleep(30)
        assert not any(isinstance(one, CreateUnnamed) for one in anna.cluster.calls)
        assert began == ["/full/large"]
