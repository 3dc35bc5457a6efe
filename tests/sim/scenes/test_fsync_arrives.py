"""fsync(2) in modes ``afs`` and ``coda`` waits for the servers as long as they answer."""

import os

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import AGEING_MS, Order
from tidefs.client.coda.disconnected.phases import ConnectionPhase
from tidefs.fs.errors import Code
from tidefs.fs.messages.roles import SetRole
from tidefs.fs.messages.volumes import Role
from tidefs.tests.metaserver.placing import refused

from ..harness.stage import play
from .scene_steps import administer, tables, until
from .small_office import LARGE, get, listed, names, put, run


async def written(user, path, data):
    file = await user.open(names(path), os.O_RDWR)
    await file.write(0, data)
    return file


async def weaken(site):
    site.link.round_trip_s = 0.6
    await site.reaches(ConnectionPhase.WEAK)


@pytest.mark.parametrize("syncs_locally", [False, True])
@pytest.mark.parametrize("mode", ["afs", "coda"])
def test_on_a_connected_mount(mode, syncs_locally):
    async def scene(stage):
        office, laptop = await stage.mount("office"), await stage.mount("laptop", mode)
        await put(office, "f", b"0")
        await (await written(laptop, "f", b"1")).fsync()
        assert await get(office, "f") == (b"0" if syncs_locally else b"1")

    play(scene, syncs_locally=syncs_locally)


def test_on_a_weak_connection():
    async def scene(site):
        await weaken(site)
        with trio.fail_after(AGEING_MS / 1000 - 5):
            await (await written(site.laptop, "d/n", b"1")).fsync()
            assert await get(site.office, "d/n") == b"1"
            await site.laptop.rename(names("d/n"), names("d/m"), 0)
            await site.laptop.sync_directory(names("d"))
            assert "m" in await listed(site.office, "d")

    run(scene)


def test_a_series_on_a_weak_connection_opens_one_session():
    async def scene(site):
        await weaken(site)
        file, trips = await written(site.laptop, "d/n", b"1"), []
        for number in range(4):
            began_s = trio.current_time()
            await file.write(0, b"%d" % number)
            await file.fsync()
            trips.append((trio.current_time() - began_s) / site.link.round_trip_s)
            await trio.sleep(1)
        assert max(trips[1:]) < 4, trips

    run(scene)


def test_a_sender_that_is_suspended_for_a_takeover_ends_the_calls_that_wait():
    async def scene(site):
        await weaken(site)
        site.parts.reintegration.is_suspended = True
        with trio.fail_after(AGEING_MS / 1000 - 5):
            await (await written(site.laptop, "d/n", b"1")).fsync()
        assert await get(site.office, "d/n") == b"1"

    run(scene)


@pytest.mark.parametrize("has_backlog", [False, True])
def test_on_a_slow_uplink(has_backlog):
    async def scene(site):
        data = os.urandom(1 << 21)
        site.parts.order(Order.DISCONNECT if has_backlog else Order.NONE)
        file = await written(site.laptop, "d/n", data)
        if has_backlog:
            await put(site.laptop, "d/log", LARGE)
            site.parts.order(Order.NONE)
            await site.reaches(ConnectionPhase.SENDING)
        await file.fsync()
        assert await get(site.office, "d/n") == data

    run(scene)


@pytest.mark.parametrize("order", [Order.WEAK, Order.DISCONNECT])
def test_an_order_ends_the_wait(order):
    async def scene(site):
        await weaken(site)
        file = await written(site.laptop, "d/n", os.urandom(1 << 22))
        with trio.fail_after(5):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(file.fsync)
                await trio.sleep(2)
                assert nursery.child_tasks
                site.parts.order(order)
        assert await get(site.office, "d/n") == b"0"

    run(scene)


def test_only_a_file_that_waits_for_space_fails():
    async def scene(site):
        await site.fill()
        await (await written(site.laptop, "d/n", b"1")).fsync()
        assert await get(site.office, "d/n") == b"1"
        await site.laptop.unlink(names("d/n"))  # it waits for the full volume
        await site.laptop.sync_directory(names("d"))
        file = await site.laptop.open(names("small/large"))
        await refused(Code.OVER_QUOTA, file.fsync())
        await site.make_space()
        await file.fsync()

    run(scene)


def test_a_refused_change_fails():
    async def scene(site):
        await weaken(site)
        file = await written(site.laptop, "small/n", b"1")
        await until(lambda: tables(site.stage).totals.migrated_index)
        await administer(site.stage, SetRole(site.small.root, Role.RETIRED))
        await refused(Code.DEVICE_ERROR, file.fsync())

    run(scene)
