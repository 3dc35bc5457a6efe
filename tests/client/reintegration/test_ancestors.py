"""The common ancestor of two versions of a file, for a three-way merge."""

import os

from tidefs.client.vfs.interface import NewAttributes
from tidefs.client.wholefile.ancestors import SIZE_MAX_BYTES

BASE = b"one\ntwo\nthree\n"
OURS, THEIRS = b"ONE\ntwo\nthree\n", b"one\ntwo\nTHREE\n"


async def write_in_place(laptop, path, data):
    await laptop.put(path, data)


async def truncate(laptop, path, data):
    await laptop.user.change(name(path), NewAttributes(size=4))
    await laptop.put(path, data)


async def truncate_open(laptop, path, data):
    file = await laptop.user.open(name(path))
    await file.truncate(4)
    await file.write(0, data)
    await file.close()


async def open_emptied(laptop, path, data):
    file = await laptop.user.open(name(path), os.O_RDWR | os.O_TRUNC)
    await file.write(0, data)
    await file.close()


async def replace_by_rename(laptop, path, data):
    await laptop.put(f"{path}.tmp", data)
    await laptop.move(f"{path}.tmp", path)


async def move_away_and_make_again(laptop, path, data):
    await laptop.move(path, f"{path}~")
    await laptop.put(path, data)
    await laptop.remove(f"{path}~")


async def remove_and_make_again(laptop, path, data):
    await laptop.remove(path)
    await laptop.put(path, data)


IN_PLACE = (write_in_place, truncate, truncate_open)
WAYS = {
    f"/{way.__name__}": way
    for way in (
        *IN_PLACE,
        open_emptied,
        replace_by_rename,
        move_away_and_make_again,
        remove_and_make_again,
    )
}


def name(path):
    return (path.strip("/").encode(),)


async def make_all(laptop, data=BASE):
    for path in WAYS:
        await laptop.put(path, data)
    await laptop.leave()


async def save_all(laptop, data=OURS):
    for path, way in WAYS.items():
        await way(laptop, path, data)


async def bases(laptop):
    """Return the contents of each conflict's ancestor by path, or None if it has no ancestor."""
    found = {}
    for conflict in laptop.conflicts():
        found[conflict.path] = None
        if conflict.base:
            file = laptop.disk.open(conflict.base)
            found[conflict.path] = await file.read(0, 1 << 30)
            file.close()
    return found


def kept(laptop):
    return laptop.disk.names("base")


async def test_a_conflict_names_the_common_ancestor(two):
    async with two() as (anna, bert):
        await make_all(anna)
        await save_all(anna)
        for path in WAYS:
            await bert.put(path, THEIRS)
        await anna.come_back()
        assert await bases(anna) == dict.fromkeys(WAYS, BASE)
        assert len(kept(anna)) == len(WAYS)


async def test_others_may_have_replaced_the_file(two):
    async with two() as (anna, bert):
        await make_all(anna)
        await save_all(anna)
        for path in WAYS:
            await replace_by_rename(bert, path, THEIRS)
        await anna.come_back()
        found = await bases(anna)
        assert found == dict.fromkeys(WAYS, BASE)


async def test_the_ancestor_survives_kills(two):
    async with two() as (anna, bert):
        await make_all(anna)
        await save_all(anna)
        await save_all(anna, OURS + b"four\n")
        anna.kill()
        for path in WAYS:
            await bert.put(path, THEIRS)
        await anna.start()
        await anna.come_back()
        assert await bases(anna) == dict.fromkeys(WAYS, BASE)
        anna.kill()
        await anna.start()
        assert await bases(anna) == dict.fromkeys(WAYS, BASE)


async def test_the_ancestor_is_deleted_when_the_change_is_sent(two):
    async with two() as (anna, _):
        await make_all(anna)
        await save_all(anna)
        await anna.local.journal.sync()
        assert len(kept(anna)) == len(WAYS)
        await anna.come_back()
        assert (anna.conflicts(), kept(anna)) == ([], [])


async def test_only_changed_files_have_an_ancestor(two):
    async with two() as (anna, _):
        for path in ("/read", "/removed", "/locked"):
            await anna.put(path, BASE)
        await anna.leave()
        await anna.get("/read")
        await anna.remove("/removed")
        await anna.chmod("/locked", 0o600)
        await anna.put("/new", OURS)
        await anna.put("/new", THEIRS)
        await anna.local.journal.sync()
        assert kept(anna) == []


async def test_empty_files_have_an_ancestor_but_large_and_damaged_ones_do_not(two):
    async with two() as (anna, bert):
        before = {"/large": bytes(SIZE_MAX_BYTES + 1), "/damaged": BASE, "/empty": b""}
        for path, data in before.items():
            await anna.put(path, data)
        await anna.leave()
        await anna.put("/damaged", OURS)
        (damaged,) = kept(anna)
        anna.disk.flip_bit(f"base/{damaged}", 3)
        await anna.put("/large", OURS)
        await anna.put("/empty", OURS)
        for path in before:
            await bert.put(path, THEIRS)
        await anna.come_back()
        assert await bases(anna) == {"/large": None, "/damaged": None, "/empty": b""}


async def test_a_file_may_have_to_be_read_from_the_device(two):
    async with two() as (anna, _):
        await make_all(anna)
        anna.disk.cold_percent = 100
        for way in IN_PLACE:
            await way(anna, f"/{way.__name__}", OURS)
        assert len(kept(anna)) == len(IN_PLACE)


async def test_ancestors_are_deleted_before_the_disk_is_full(two):
    async with two() as (anna, _):
        await make_all(anna)
        for way in IN_PLACE:
            await way(anna, f"/{way.__name__}", OURS)
        while anna.containers.space.make_space(1 << 40):
            pass
        assert kept(anna) == []
        assert await anna.get("/truncate") == OURS
