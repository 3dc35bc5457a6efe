"""A database on one mount: synced data survives every crash and is visible to all mounts.

The other mount reads the file occasionally, so its cache holds a slightly older version.
"""

import random
from contextlib import nullcontext
from itertools import count
from typing import Any

import pytest
import trio
from tidefs.client.file_io import dirty_ranges
from tidefs.client.modlog import schedule, write_back
from tidefs.tests import tiers

from ..harness.stage import Stage, play
from ..harness.user import OpenFile, User
from ..mutations.catalog import ANSWERING_BEFORE_THE_SYNC, ENDING_THE_ROUND_UNSYNCED
from .databases import (
    PAGE_BYTES,
    PAGES,
    PAGES_MAX,
    PATH,
    has_all,
    lose_power,
    make_disks_fast,
    page,
    pages,
)

MODES = ("strict", "strict", "uncached", "nfs")


@pytest.mark.full
@pytest.mark.parametrize("grows", [False, True])
@pytest.mark.parametrize("seed", tiers.seeds(8, quick=4))
def test_synced_pages_are_visible_after_a_crash(seed: int, grows: bool, monkeypatch: Any) -> None:
    """Pages are overwritten; and, as in a new write-ahead log, some are added."""
    monkeypatch.setattr(write_back, "WRITE_BACK_FREE_MIN_BYTES", 0)  # these disks are small
    chance = random.Random(f"{seed} database")
    synced = [0] * PAGES

    async def work(file: OpenFile) -> None:
        for number in count(1):
            is_new = grows and len(synced) < PAGES_MAX and chance.random() < 0.5
            at = len(synced) if is_new else chance.randrange(len(synced))
            await file.write(at * PAGE_BYTES, page(number))
            await file.fdatasync()
            synced[at : at + 1] = [number]
            if chance.random() < 0.05:
                await trio.sleep(2 * chance.random())

    async def scene(stage: Stage) -> None:
        if seed % 4 < 2:
            make_disks_fast(stage)
        writer, reader = await stage.mount("c0"), await stage.mount("c1", chance.choice(MODES))
        mine = await writer.create(PATH, 0o644)
        await mine.write(0, page(0) * PAGES)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(work, mine)
            for _ in range(chance.randrange(1, 6)):
                await trio.sleep(2 * chance.random())
                before = list(synced)
                file = await reader.open(PATH)
                found = await pages(file)
                assert has_all(found, before)
                await file.close()
                if chance.random() < 0.5:  # while the writer is running
                    lose_power(chance.choice(stage.cluster.chunkservers))
            await trio.sleep(chance.random() / 2)
            victims = chance.choice(("client", "client and leader", "all"))
            stage.kill("c0")
            nursery.cancel_scope.cancel()
        if victims != "client":
            lose_power(stage.leader())
        if victims == "all":
            for server in stage.cluster.servers():
                lose_power(server)
        found = await pages(await reader.open(PATH))
        assert has_all(found, synced), victims
        late = await stage.mount("c2")
        assert await pages(await late.open(PATH)) == found

    copies = 2 + seed % 2
    play(scene, members=3, chunkservers=copies, replicas=copies)


@pytest.mark.parametrize("is_fast", [False, True])
@pytest.mark.parametrize("broken", [None, ANSWERING_BEFORE_THE_SYNC, ENDING_THE_ROUND_UNSYNCED])
def test_everything_loses_power_at_once(broken: Any, is_fast: bool, monkeypatch: Any) -> None:
    """Synced data survives, and a chunkserver that replies before its sync is detected."""
    monkeypatch.setattr(write_back, "WRITE_BACK_FREE_MIN_BYTES", 0)
    expected = page(29) + page(30) + page(29) * (PAGES - 2)
    kept: list[bool] = []

    async def scene(stage: Stage) -> None:
        if is_fast:
            make_disks_fast(stage)
        mine = await (await stage.mount("c0")).create(PATH, 0o644)
        for number in range(1, 30):
            await mine.write(0, page(number) * PAGES)
            await mine.fdatasync()
            await mine.write(PAGE_BYTES, page(number + 1))
            await mine.fdatasync()
        stage.kill("c0")
        for server in stage.cluster.servers():
            lose_power(server)
        file = await (await stage.mount("c1")).open(PATH)
        kept.append(await file.read(0, len(expected)) == expected)

    with broken() if broken else nullcontext():
        play(scene, chunkservers=2, replicas=2)
    assert kept == [not broken]


async def overwritten(user: User, mine: OpenFile) -> None:
    """Overwrite and sync data, leaving the metadata update in the write-back log."""
    await mine.write(0, page(0) * PAGES)
    for number in range(1, 5):
        await mine.write(0, page(number))
        await mine.fdatasync()
    assert user.vfs.core.write_back.is_any


def test_the_database_is_removed_while_it_is_open() -> None:
    """The file is then closed before the metaservers have received its last write."""

    async def scene(stage: Stage) -> None:
        user = await stage.mount("c0")
        mine = await user.create(PATH, 0o644)
        await overwritten(user, mine)
        await user.unlink(PATH)
        await overwritten(user, mine)
        await mine.close()
        await trio.sleep(0.5)
        with trio.fail_after(5):
            await (await user.create((b"next",), 0o644)).fsync()

    play(scene)


def test_the_mount_is_partitioned_for_longer_than_its_session_lease() -> None:
    async def scene(stage: Stage) -> None:
        user, other = await stage.mount("c0"), await stage.mount("c1")
        mine = await user.create(PATH, 0o644)
        await overwritten(user, mine)
        await mine.write(PAGE_BYTES, page(9))
        with stage.kept_back("c0", "m1"), stage.kept_back("m1", "c0"):
            assert (await pages(await other.open(PATH)))[0] == 4
        with trio.fail_after(30):
            await mine.fsync()
        assert (await pages(mine))[:2] == [4, 9]
        assert (await pages(await other.open(PATH)))[:2] == [4, 9]

    play(scene)


@pytest.mark.parametrize("mode", ["strict", "nfs"])
def test_two_mounts_write_alternately(mode: str, monkeypatch: Any) -> None:
    """The other mount's writes may be unsynced, so an fdatasync must sync all chunks."""
    monkeypatch.setattr(write_back, "WRITE_BACK_FREE_MIN_BYTES", 0)

    async def scene(stage: Stage) -> None:
        user = await stage.mount("c0")
        mine = await user.create(PATH, 0o644)
        await overwritten(user, mine)
        theirs = await (await stage.mount("c1", mode)).open(PATH)
        await theirs.write(PAGE_BYTES, page(7))
        await theirs.close()
        await mine.read(0, PAGE_BYTES)
        with trio.fail_after(5):
            for number in (8, 9):
                await mine.write(2 * PAGE_BYTES, page(number))
                await mine.fdatasync()
        for server in stage.cluster.servers():
            lose_power(server)
        assert (await pages(await (await stage.mount("c2")).open(PATH)))[:3] == [4, 7, 9]

    play(scene)


def test_the_session_ends_while_a_sync_fails(monkeypatch: Any) -> None:
    """Rewriting the pages needs a new write lease, which is granted only after the log is sent."""
    monkeypatch.setattr(write_back, "WRITE_BACK_FREE_MIN_BYTES", 0)
    monkeypatch.setattr(schedule, "WRITE_BACK_MS", 10**6)  # no write-back is due during the test
    monkeypatch.setattr(dirty_ranges, "WRITE_RANGES_MAX", 32)  # more would make the log large
    many = 2 * dirty_ranges.WRITE_RANGES_MAX + 2

    async def scene(stage: Stage) -> None:
        user = await stage.mount("c0")
        mine = await user.create(PATH, 0o644)
        await overwritten(user, mine)
        for at in range(0, many, 2):  # more ranges than fit into one request
            await mine.write(at, b"\1")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(mine.fdatasync)
            with stage.kept_back("c0", "m1"), stage.kept_back("m1", "c0"):
                with stage.kept_back("s1", "c0"):
                    await trio.sleep(0.1)  # both writes arrive
                with stage.kept_back("c0", "s1"):
                    await stage.seen("c0>s1 held", "SyncChunk")
                    await trio.sleep(40)
        assert (await (await (await stage.mount("c1")).open(PATH)).read(0, many))[::2] == (
            b"\1" * (many // 2)
        )

    play(scene)
