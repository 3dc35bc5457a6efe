"""Prefetching within one directory: what it saves, and where it must do no harm."""

import random

import pytest
import trio
from tidefs.client.vfs.prefetch import layouts
from tidefs.fs.attributes import Kind
from tidefs.fs.limits import PREFETCH_PAUSE_MS
from tidefs.tests.tiers import full

from ..harness.slow_link import DOWNLINK_FACTOR, SlowLink
from ..harness.stage import play
from .distant import directory, measured, mount_far, read_file, write_files

SIZE = 20_000
FILES = directory(b"d", [SIZE] * 40)
PATHS = [*FILES]
PAUSE_S = PREFETCH_PAUSE_MS / 1000
MODES = ["strict", full("afs"), full("coda")]


async def make(stage, files=FILES):
    maker = await stage.mount("maker", "nfs")
    await write_files(maker, files)
    return maker


async def read(user, paths):
    """The cost of reading files, with the requests that follow, until the walk has ended."""
    with measured(user) as cost:
        for path in paths:
            await read_file(user, path, SIZE)
        await trio.sleep(PAUSE_S)
    cost.seconds -= PAUSE_S
    return cost


async def replace(user, path, data):
    file = await user.open(path)
    await file.truncate(0)
    await file.write(0, data)
    await file.close()


async def mount_slow(stage, bytes_per_s):
    network = stage.cluster.network
    network.slow_links["slow"] = SlowLink(network, "slow", bytes_per_s // DOWNLINK_FACTOR, 0.02)
    return await stage.mount("slow")


@pytest.mark.parametrize("mode", MODES)
def test_one_miss_locates_the_siblings_and_two_fetch_them(mode):
    async def scene(stage):
        await make(stage)
        user = await mount_far(stage, mode=mode)
        assert (await read(user, PATHS[20:21])).received_bytes == SIZE
        cost = await read(user, PATHS[7:8])
        assert (cost.serial, cost.received_bytes) == (1, SIZE)
        await read(user, PATHS[:2])
        assert (await read(user, PATHS)).received_bytes == 0

    play(scene)


@pytest.mark.parametrize("mode", MODES)
def test_the_layout_of_a_changed_file_is_not_used(mode):
    async def scene(stage):
        maker, user = await make(stage), await stage.mount("c0", mode)
        await read(user, PATHS[:1])
        await replace(maker, PATHS[9], b"n" * SIZE)
        with measured(user) as cost:
            assert (await user.read_all(PATHS[9]))[1] == b"n" * SIZE
        assert cost.received_bytes == SIZE

    play(scene)


@pytest.mark.parametrize("is_listed", [False, True])
def test_a_write_lease_on_a_sibling_is_neither_recalled_nor_awaited(is_listed):
    async def scene(stage):
        await make(stage)
        user, writer = await stage.mount("c0"), await stage.mount("writer")
        if is_listed:
            await user.entries((b"d",))
        file = await writer.open(PATHS[-1])
        await file.write(0, b"new")
        assert writer.vfs.core.metadata.attributes.owned(file.inode)
        with stage.kept_back("writer", stage.leader().host):
            assert (await read(user, PATHS[:12])).seconds < 0.5
        assert writer.vfs.counters.recalls == 0
        assert (await user.read_all(PATHS[-1]))[1].startswith(b"new")

    play(scene)


def test_a_directory_that_keeps_changing_is_listed_ever_more_rarely():
    async def scene(stage):
        maker, user = await make(stage, dict.fromkeys(FILES, 0)), await stage.mount("c0")
        await user.look((b"d",))
        with measured(user) as cost:
            for path in PATHS[:30]:
                await user.look(path)
                await maker.mknod((b"d", b"new" + path[-1]), Kind.FILE, 0o644)
        assert 1 <= cost.requests["ReadDirectory"] + cost.requests["ReadTree"] <= 4

    play(scene)


def test_files_that_keep_changing_are_not_fetched_again_and_again():
    async def scene(stage):
        maker = await make(stage, dict.fromkeys(PATHS[:8], SIZE))
        user, fetched = await stage.mount("c0"), []
        for _ in range(4):
            await user.entries((b"d",))
            fetched.append((await read(user, PATHS[:2])).received_bytes // SIZE)
            for path in PATHS[:8]:
                await replace(maker, path, (await maker.read_all(path))[1])
        assert fetched == [8, 2, 2, 2]

    play(scene)


@pytest.mark.full
@pytest.mark.parametrize("directories", [1, 30])
def test_a_random_reader_fetches_few_other_files(directories, monkeypatch):
    monkeypatch.setattr(layouts, "PREFETCHED_LAYOUTS_MAX", 200)

    async def scene(stage):
        files = {}
        for number in range(directories):
            files |= directory(b"%d" % number, [SIZE] * (600 // directories))
        await make(stage, files)
        user = await mount_far(stage)
        for number in range(directories):
            await user.entries((b"%d" % number,))
        cost = await read(user, random.Random(3).sample([*files], 40))
        assert cost.received_bytes <= 110 * SIZE, "only the first misses earn credit"
        assert len(user.vfs.core.content_prefetch._layouts._requested) <= 200

    play(scene)


@pytest.mark.parametrize(("reads", "is_fetched"), [(15, False), (320, True)])
def test_a_larger_directory_is_fetched_after_many_misses(reads, is_fetched):
    async def scene(stage):
        files = directory(b"d", [100] * 320)
        await make(stage, files)
        user = await stage.mount("c0")
        await user.entries((b"d",))
        for path in random.Random(3).sample([*files], reads):
            await read_file(user, path, 100)
        assert user.vfs.counters.round_trips["GetContents"] < 40
        cached = sum(
            bool(user.vfs.core.metadata.cached_version(entry.attributes.inode))
            for entry in await user.entries((b"d",))
        )
        assert cached == 320 if is_fetched else cached < 100

    play(scene)


def test_a_slow_link_does_not_carry_a_whole_directory():
    async def scene(stage):
        await make(stage)
        user = await mount_slow(stage, 125_000)
        assert (await read(user, PATHS[::-5])).received_bytes <= 10 * SIZE

    play(scene)


def test_a_slow_link_carries_one_long_listing_for_a_lookup():
    async def scene(stage):
        await make(stage, directory(b"a", [0] * 60) | directory(b"b", [0] * 60))
        user = await mount_slow(stage, 8_000)
        await user.look((b"a", b"0"))
        await trio.sleep(PAUSE_S)
        with measured(user) as cost:
            await user.look((b"b", b"0"))
        assert (cost.requests["ReadDirectory"], cost.requests["Lookup"]) == (0, 1)

    play(scene)
