"""A laptop dies at each moment of up to three saves, and restarts offline (`empty_battery.py`)."""

import os
import random
from contextlib import suppress
from itertools import product

import pytest
import trio
from tidefs.client.coda.disconnected.conflicts import Kind
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.wholefile import named_copies
from tidefs.fs.errors import TideError
from tidefs.tests.tiers import full, seeds

from ..harness.checkers.disconnection import met_servers
from ..harness.client_host import RESTART_AFTER_S
from ..harness.stage import play
from .empty_battery import (
    LINKS,
    PATH,
    SAVES,
    Case,
    Editor,
    hoarding_trip,
    kill_at,
    kill_everywhere,
    save_until,
    text,
)
from .trips import SETTLED_S, at, files, read, shell, write

INLINE, SEVERAL_PAGES, IN_CHUNKS = 2, 700, 20_000
"""Numbers of lines."""


def drawn(chance, saves, link, loses_power):
    return Case(
        saves,
        link,
        loses_power,
        lines=chance.choice((INLINE, SEVERAL_PAGES, IN_CHUNKS)),
        pause_s=chance.choice((0, 0, 0.4, 2)),
        syncs=chance.random() < 0.4,
        is_killed_twice=chance.random() < 0.3,
    )


@pytest.mark.parametrize("seed", seeds(8, quick=1))
@pytest.mark.parametrize("loses_power", [False, True])
@pytest.mark.parametrize("link", LINKS)
def test_some_moments_of_three_saves(link, loses_power, seed):
    chance = random.Random(f"{link} {loses_power} {seed}")
    for _ in range(6):
        saves = tuple(chance.choices(SAVES, k=3))
        kill_at(drawn(chance, saves, link, loses_power), chance.randint(1, 22))


@pytest.mark.parametrize(
    "case",
    [
        Case(("by_rename", "in_place")),
        Case(("append", "overwrite"), loses_power=True, pause_s=2, syncs=True),
    ],
    ids=["kill", "power loss"],
)
def test_each_moment_on_a_connected_mount(case):
    assert kill_everywhere(case) > 10


@pytest.mark.parametrize("seed", seeds(8, quick=1))
@pytest.mark.parametrize("save", ["by_rename", "overwrite"])
def test_a_power_loss_at_the_end_of_an_upload_leaves_the_file_readable(save, seed):
    """The journal can retain the new data version without the record of its copy."""
    for moment in range(7, 11):
        kill_at(Case((save,), loses_power=True, lines=IN_CHUNKS), moment, str(seed))


@pytest.mark.parametrize("seed", seeds(8, quick=1))
@pytest.mark.parametrize("moment", range(6, 9))
def test_a_power_loss_in_the_rewrite_of_an_unfetched_file_loses_no_version(moment, seed):
    """The journal records no copy, so the file can return to the empty state after O_TRUNC."""
    case = Case(("in_place",), loses_power=True, lines=IN_CHUNKS)

    async def scene(stage):
        trip = await hoarding_trip(stage, case)
        await shell(trip.office, f"save {PATH} unfetched")
        await save_until(trip, Editor(trip.laptop, case), case, moment)
        stage.kill("laptop")
        await trio.sleep(1)  # the messages that the laptop has sent still arrive
        await trip.restart_offline(power_loss=f"{moment} {seed}")
        shown = None
        with suppress(TideError):  # the laptop has no copy of the version that it knows
            shown = await read(trip.laptop, PATH)
        assert shown in (None, b"", text(0, case), text(1, case))
        await trio.sleep(RESTART_AFTER_S)
        sent = await read(trip.office, PATH)
        await write(trip.laptop, PATH, b"on the train")
        await trip.come_back()
        assert {b"on the train", sent} - {shown} <= set((await files(trip.office)).values())

    play(scene)


def test_a_torn_append_supersedes_the_version_on_the_servers():
    saves = "overwrite", "by_rename", "append"
    kill_at(Case(saves, "offline", True, SEVERAL_PAGES, pause_s=2, syncs=True), 22)


def test_an_append_in_the_write_back_journal_follows_the_sent_ones():
    kill_at(Case(("append",) * 3, loses_power=True, pause_s=0), 10)


PARTS = list(product(SAVES, LINKS))


@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("further", [full(0), pytest.param(2, marks=pytest.mark.exhaustive)])
@pytest.mark.parametrize("part", range(len(PARTS)))
def test_each_moment_of_all_saves(part, further):
    chance, (first, link) = random.Random(part), PARTS[part]
    for later in product(SAVES, repeat=further):
        for loses_power in (False, True):
            kill_everywhere(drawn(chance, (first, *later), link, loses_power))


@pytest.mark.parametrize("loses_power", [False, True])
def test_a_large_file_that_is_overwritten_stays_readable(loses_power, monkeypatch):
    monkeypatch.setattr(named_copies, "COPIED_MAX_BYTES", 0)
    kill_everywhere(Case(("overwrite",), loses_power=loses_power, syncs=True))


def test_an_unfinished_rewrite_does_not_replace_the_file():
    case = Case((), "offline")

    async def scene(stage):
        trip = await hoarding_trip(stage, case)
        before = await read(trip.laptop, PATH)
        file = await trip.laptop.open(at(PATH), os.O_WRONLY | os.O_TRUNC)
        await file.write(0, b"half of")
        await trip.parts.local.journal.sync()
        await trip.cut(kills=True)
        assert await read(trip.laptop, PATH) == before
        ((_, listed),) = trip.parts.local.conflicts.all()
        assert (listed.kind, listed.path) == (Kind.DAMAGED, f"/{PATH}")
        assert await trip.parts.containers.disk.open(listed.ours).read(0, 99) == b"half of"
        trip.mend()
        trip.parts.order(Order.NONE)
        await met_servers(stage.cluster, "laptop")
        assert await read(trip.office, PATH) == before

    play(scene)


@pytest.mark.parametrize("loss", ["", "a", "b", full("c"), full("d")])
@pytest.mark.parametrize("delay_s", [0, 0.01, 1, full(0.002), full(7)])
@pytest.mark.parametrize("open_s", [0, 6], ids=["unsynced", "synced once"])
@pytest.mark.parametrize("flags", [0, os.O_TRUNC], ids=["overwrite", "rewrite"])
def test_writes_to_an_open_file_are_not_rolled_back_once_they_are_sent(
    flags, open_s, delay_s, loss
):
    """The logged save sends the newest data. Its earlier copy must not pass for that version."""

    async def scene(stage):
        trip = await hoarding_trip(stage, Case((), "offline"))
        await write(trip.laptop, PATH, b"closed")
        file = await trip.laptop.open(at(PATH), os.O_WRONLY | flags)
        if open_s:
            await file.write(0, b"closed")
            await trio.sleep(open_s)
        await file.write(0, b"opened")
        trip.parts.order(Order.NONE)
        await stage.seen("laptop>", "Reintegrate")
        await trio.sleep(delay_s)
        stage.kill("laptop")
        await trio.sleep(1)  # the messages that the laptop has sent still arrive
        await trip.restart_offline(power_loss=loss)
        await trio.sleep(RESTART_AFTER_S)
        assert await read(trip.office, PATH) == b"opened"
        trip.mend()
        await met_servers(stage.cluster, "laptop")
        await trio.sleep(SETTLED_S)
        assert await files(trip.laptop) == await files(trip.office)
        assert await read(trip.office, PATH) == b"opened"

    play(scene)
