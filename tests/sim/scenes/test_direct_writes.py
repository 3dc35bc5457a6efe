"""A database whose mount writes to all replicas itself (`client/servers/direct_write.py`)."""

import random
from contextlib import ExitStack
from itertools import permutations
from typing import Any

import pytest
import trio
from tidefs.client.modlog import write_back
from tidefs.tests import tiers

from ..harness.stage import Stage, play
from ..harness.user import OpenFile
from .databases import PAGE_BYTES, PAGES, PATH, page, pages

COPIES = 3
SETTLED_S = 60


@pytest.fixture(autouse=True)
def small_disks(monkeypatch: Any) -> None:
    monkeypatch.setattr(write_back, "WRITE_BACK_FREE_MIN_BYTES", 0)


async def store(file: OpenFile, at: int, number: int) -> None:
    await file.write(at * PAGE_BYTES, page(number))
    await file.fdatasync()


async def database(stage: Stage) -> OpenFile:
    file = await (await stage.mount("c0")).create(PATH, 0o644)
    await file.write(0, page(0) * PAGES)
    await file.fsync()
    return file


async def get_going(file: OpenFile) -> None:
    for _ in range(6):
        await store(file, 0, 0)


def hosts(stage: Stage) -> list[str]:
    return [server.host for server in stage.cluster.chunkservers]


async def check_copies(stage: Stage, expected: list[int]) -> None:
    """Check that each chunkserver holds these pages."""
    await trio.sleep(SETTLED_S)
    for server in stage.cluster.chunkservers:
        assert [data for _, data in server.chunk_files()] == [b"".join(map(page, expected))]


def test_the_chunkservers_need_not_reach_each_other() -> None:
    async def scene(stage: Stage) -> None:
        file = await database(stage)
        await get_going(file)
        with ExitStack() as cuts, trio.fail_after(1):
            for pair in permutations(hosts(stage), 2):
                cuts.enter_context(stage.kept_back(*pair))
            await store(file, 1, 7)
        await check_copies(stage, [0, 7] + [0] * (PAGES - 2))

    play(scene, chunkservers=COPIES, replicas=COPIES)


@pytest.mark.parametrize("slow", range(COPIES))
def test_each_replica_is_waited_for(slow: int) -> None:
    async def scene(stage: Stage) -> None:
        file = await database(stage)
        await get_going(file)
        with stage.kept_back("c0", hosts(stage)[slow]), trio.move_on_after(5) as timeout:
            await store(file, 1, 7)
        assert timeout.cancelled_caught

    play(scene, chunkservers=COPIES, replicas=COPIES)


@pytest.mark.parametrize("which", range(COPIES))
@pytest.mark.parametrize("fault", ["restart", "connection", "silence"])
def test_a_replica_that_fails_gets_the_pages_later(fault: str, which: int) -> None:
    async def scene(stage: Stage) -> None:
        file = await database(stage)
        await get_going(file)
        server = stage.cluster.chunkservers[which]
        async with trio.open_nursery() as nursery:
            with stage.kept_back("c0", server.host):
                nursery.start_soon(store, file, 1, 7)
                await trio.sleep(15 if fault == "silence" else 0.1)
                if fault == "restart":
                    stage.restart(server)
                elif fault == "connection":
                    stage.break_connections("c0", server.host)
        await store(file, 2, 8)
        await check_copies(stage, [0, 7, 8] + [0] * (PAGES - 3))

    play(scene, chunkservers=COPIES, replicas=COPIES)


@pytest.mark.full
@pytest.mark.parametrize("seed", tiers.seeds(16, quick=4))
def test_another_mount_uses_the_same_write_number(seed: int) -> None:
    """An ``nfs`` mount writes without a write lease. Each replica may see either write first."""
    chance = random.Random(f"{seed} same number")

    async def scene(stage: Stage) -> None:
        mine = await database(stage)
        theirs = await (await stage.mount("c1", "nfs")).open(PATH)
        await store(theirs, 0, 0)
        await get_going(mine)
        links = [*permutations(hosts(stage), 2), *(("c0", host) for host in hosts(stage))]
        async with trio.open_nursery() as nursery:
            with stage.kept_back("c1", "m1"), ExitStack() as cuts:
                for link in links:
                    if chance.random() < 0.4:
                        cuts.enter_context(stage.kept_back(*link))
                for writing in chance.sample([(mine, 1, 7), (theirs, 2, 8)], 2):
                    nursery.start_soon(store, *writing)
                    await trio.sleep(0.1)
        await store(mine, 3, 9)
        expected = [0, 7, 8, 9] + [0] * (PAGES - 4)
        assert await pages(mine) == expected
        await check_copies(stage, expected)

    play(scene, chunkservers=COPIES, replicas=COPIES)
