"""Several mounts write and sync disjoint pages of one file, while servers and links fail.

Every call returns, and every page is at least as new as it was at its last sync.
"""

import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import count
from typing import Any

import pytest
import trio
from tidefs.client.modlog import write_back
from tidefs.fs.errors import TideError
from tidefs.tests import tiers

from ..harness.stage import Stage, play
from ..harness.user import OpenFile, User
from .databases import (
    PAGE_BYTES,
    PAGES,
    PATH,
    has_all,
    lose_power,
    make_disks_fast,
    page,
    pages,
)

BURSTS = 8


class Writers:
    """The writing hosts, and the last synced number of each page."""

    def __init__(self, stage: Stage, chance: random.Random) -> None:
        self.synced = [0] * PAGES
        self.hosts = [f"c{number}" for number in range(chance.choice((2, 2, 3)))]
        self._stage = stage
        self._chance = chance
        self._numbers = count(1)

    async def work(self, user: User, host: str) -> None:
        """Write in bursts, so that each mount is the only writer for a while."""
        chance, mine = self._chance, range(self.hosts.index(host), PAGES, len(self.hosts))
        file = await user.open(PATH)
        for _ in range(BURSTS):
            await trio.sleep(chance.choice((0, 0.05, 0.5, 2)) * chance.random())
            with suppress(TideError):  # its session has ended, and another mount has written
                for _ in range(chance.randrange(1, 12)):
                    await self._commit(file, chance.sample(mine, chance.choice((1, 1, 3))))
                if chance.random() < 0.3:
                    before = list(self.synced)
                    assert has_all(await pages(await user.open(PATH)), before)

    async def _commit(self, file: OpenFile, places: list[int]) -> None:
        number = next(self._numbers)
        for at in places:
            await file.write(at * PAGE_BYTES, page(number))
        await (file.fsync() if self._chance.random() < 0.1 else file.fdatasync())
        for at in places:
            self.synced[at] = number

    async def disturb(self) -> None:
        """Inject one fault after another, for ever."""
        stage, chance = self._stage, self._chance
        while True:
            await trio.sleep(chance.random())
            host, server = chance.choice(self.hosts), chance.choice(stage.cluster.servers())
            fault = chance.choice(("restart", "power", "break", "break", "delay", "delay", "cut"))
            if fault == "restart":
                stage.restart(server)
            elif fault == "power":
                lose_power(server)
            elif fault == "break":
                stage.break_connections(host, server.host)
            else:
                with stage.kept_back(*chance.sample((host, server.host), 2)):
                    await trio.sleep(chance.random() * (1 if fault == "delay" else 20))


def scene_of(seed: int) -> Callable[[Stage], Awaitable[None]]:
    chance = random.Random(f"{seed} shared database")

    async def scene(stage: Stage) -> None:
        if seed % 4 < 2:
            make_disks_fast(stage)
        writers = Writers(stage, chance)
        modes = ("strict", chance.choice(("strict", "strict", "nfs", "uncached")), "strict")
        users = {host: await stage.mount(host, modes[at]) for at, host in enumerate(writers.hosts)}
        file = await users["c0"].create(PATH, 0o644)
        await file.write(0, page(0) * PAGES)
        await file.fsync()
        async with trio.open_nursery() as faults:
            faults.start_soon(writers.disturb)
            async with trio.open_nursery() as working:
                for host, user in users.items():
                    working.start_soon(writers.work, user, host)
            faults.cancel_scope.cancel()
        for host in users:
            stage.kill(host)
        for server in stage.cluster.servers():
            lose_power(server)
        found = await pages(await (await stage.mount("late")).open(PATH))
        assert has_all(found, writers.synced), (found, writers.synced)

    return scene


@pytest.mark.full
@pytest.mark.parametrize("seed", tiers.seeds(8, quick=2))
def test_no_call_hangs_and_no_synced_page_is_lost(seed: int, monkeypatch: Any) -> None:
    monkeypatch.setattr(write_back, "WRITE_BACK_FREE_MIN_BYTES", 0)
    copies = 2 + seed % 2
    play(scene_of(seed), chunkservers=copies, replicas=copies)
