"""Offline work in a volume that has moved is retained and listed."""

import os

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.reintegration import sender
from tidefs.client.coda.reintegration.queries import Queries
from tidefs.fs.attributes import referral_epoch
from tidefs.fs.errors import Code
from tidefs.tests.metaserver.placing import refused

from ..harness.user import MountRoot
from .moving import Moving, with_volume
from .salvaged_work import RESCUED, salvaged, work_offline
from .scene_steps import until
from .trips import at, files, shell

LISTED = [
    "move /v/a to /v/old",
    "move /v/d to /v/g",
    "remove /v/b",
    "remove /v/e/f",
    "remove /v/e\n",
    "set the attributes of /v/old, mode 600",
]


async def check_retained(trip: Moving, directory) -> None:
    await trip.reconnect()
    now = await trip.office.look(at("v"))
    assert (await trip.laptop.look(at("v"))).inode == now.inode
    await until(lambda: trip.parts.local.tree.inode(trip.root) is None)
    assert {one.name for one in await trip.office.entries(())} == {b"v", b"w", b"outside"}
    assert await files(trip.office, "w") == {"w/x": b"other"}
    found, text = await salvaged(trip, directory)
    assert found == RESCUED, text
    assert not [one for one in LISTED if one not in text], text
    assert "another client" not in text


@pytest.mark.parametrize("returns", [False, True])
@pytest.mark.parametrize("is_removed", [False, True])
def test_the_work_is_retained_and_other_volumes_get_theirs(tmp_path, is_removed, returns):
    async def scene(trip: Moving) -> None:
        before = await files(trip.office, "v")
        await work_offline(trip)
        await trip.move()
        if returns:
            await trip.move_back()
        if is_removed:
            await trip.remove_copy()
        await check_retained(trip, tmp_path)
        if returns:
            assert await files(trip.laptop, "v") == before

    with_volume(scene)


@pytest.mark.parametrize("units", [1, sender.UNITS_MAX])
def test_a_kill_after_the_first_retained_file_loses_nothing(tmp_path, monkeypatch, units):
    monkeypatch.setattr(sender, "UNITS_MAX", units)

    async def scene(trip: Moving) -> None:
        await work_offline(trip)
        await trip.move()
        containers, retained = trip.parts.containers, trio.Event()
        quarantine = containers.quarantine.add
        containers.quarantine.add = lambda one: (quarantine(one), retained.set())[0]
        trip.mend()
        await retained.wait()
        assert trip.parts.local.log
        await trip.cut(kills=True)
        await check_retained(trip, tmp_path)

    with_volume(scene)


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_mount_of_the_volume_itself(tmp_path, is_removed):
    async def scene(trip: Moving) -> None:
        trip.stage.kill("laptop")
        trip.stage.cluster.mount_roots["laptop"] = MountRoot(trip.root)
        trip.laptop = await trip.stage.mount("laptop", "coda")
        await work_offline(trip, "")
        await trip.cut(kills=True)
        await trip.move()
        if is_removed:
            await trip.remove_copy()
        await trip.reconnect()
        found, text = await salvaged(trip, tmp_path, "")
        assert found == RESCUED
        assert not [one for one in LISTED if one.replace("/v", "") not in text], text

    with_volume(scene)


@pytest.mark.parametrize("commits", [False, True])
@pytest.mark.parametrize("is_late", [False, True])
def test_reintegration_waits_for_a_frozen_volume(tmp_path, monkeypatch, commits, is_late):
    """``is_late``: the volume is frozen while the first transaction is planned."""

    async def scene(trip: Moving) -> None:
        await work_offline(trip)
        ours = await files(trip.laptop, "v")
        if is_late:
            before_first(monkeypatch, "attributes", trip.freeze)
            trip.mend()
            await trip.stage.seen(">laptop", "BUSY")
        else:
            await trip.freeze()
            trip.mend()
            await until(lambda: "/v is moving" in trip.parts.reintegration.failure)
            assert await files(trip.office, "w") == {"w/x": b"other"}
        if commits:
            await trip.commit()
            await check_retained(trip, tmp_path)
        else:
            await trip.abort()
            await trip.reconnect()
            assert (await files(trip.office, "v"), trip.conflicts) == (ours, [])

    with_volume(scene)


def before_first(monkeypatch, query: str, event) -> None:
    original = getattr(Queries, query)

    async def delayed(*arguments):
        monkeypatch.setattr(Queries, query, original)
        await event()
        return await original(*arguments)

    monkeypatch.setattr(Queries, query, delayed)


def test_a_removal_is_listed_if_the_volume_moves_during_its_plan(monkeypatch):
    async def scene(trip: Moving) -> None:
        await trip.hoard()
        trip.parts.order(Order.DISCONNECT)
        await shell(trip.laptop, "rm v/e/f")
        await shell(trip.office, "mkdir v/e/other")
        before_first(monkeypatch, "listing", trip.move)
        await trip.reconnect()
        assert [(one.path, one.kind) for _, one in trip.parts.local.conflicts.all()] == [
            ("/v/e/f", "refused")
        ]

    with_volume(scene)


def test_a_file_that_was_moved_into_the_volume_stays_at_its_source():
    async def scene(trip: Moving) -> None:
        await trip.hoard()
        trip.parts.order(Order.DISCONNECT)
        await shell(trip.laptop, "write v/x x; rm w/x")
        await trip.move()
        await trip.reconnect()
        assert (await files(trip.office, "w"), trip.conflicts) == ({"w/x": b"x"}, ["/v/x", "/w/x"])

    with_volume(scene)


@pytest.mark.parametrize("is_new", [False, True])
def test_a_file_that_stays_open_is_retained_again_at_its_close(tmp_path, is_new):
    async def scene(trip: Moving) -> None:
        await trip.hoard()
        await trip.cut()
        if is_new:
            await shell(trip.laptop, "rm v/d/c; write v/d/c c")
        file = await trip.laptop.open(at("v/d/c"), os.O_RDWR)
        await file.write(0, b"offline")
        await trip.move()
        await trip.reconnect()
        assert referral_epoch(await trip.laptop.look(at("v")))
        await trio.sleep(30)
        await file.write(7, b" and later")
        await (file.close() if is_new else refused(Code.STALE_HANDLE, file.close()))
        found, text = await salvaged(trip, tmp_path, "v/d")
        assert set(found.values()) == {b"offline", b"offline and later"}, text

    with_volume(scene)
