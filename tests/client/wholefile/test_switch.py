"""Publications and fsync(2) of a ``coda`` mount between offline and connected."""

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.phases import ConnectionPhase
from tidefs.tests.client.reintegration.conftest import laptops
from tidefs.tests.client.reintegration.interference import LARGE, leave


async def reach(laptop, phase):
    laptop.servers.connectivity.order = Order.NONE
    with trio.fail_after(60):
        while laptop.servers.connectivity.phase is not phase:  # noqa: ASYNC110
            await trio.sleep(0.1)


@pytest.mark.parametrize("call", ["close", "fsync"])
async def test_a_writer_waits_for_the_drain_and_its_data_survives(autojump_clock, call):
    async with laptops("anna", fsync_publishes=False) as (anna,):
        await anna.put("/file", b"old")
        await anna.leave()
        file = await anna.user.open((b"file",))
        await file.write(0, b"new")
        anna.reintegration.is_suspended = True  # so the open file is not reviewed
        await reach(anna, ConnectionPhase.DRAINING)
        anna.reintegration.is_suspended, end = False, anna.local.log.end
        await getattr(file, call)()
        assert (anna.servers.connectivity.phase, anna.local.log.end) == (
            ConnectionPhase.CONNECTED,
            end,
        )
        assert anna.cluster.content(file.inode) == (b"new" if call == "close" else b"old")
        assert anna.containers.newest(file.inode).kept == (call == "fsync")
        anna.kill()
        await anna.start()
        assert await anna.get("/file") == b"new"


async def hold_a_change(anna):
    await leave(anna)
    await anna.put("/full/large", LARGE)
    await reach(anna, ConnectionPhase.BACKGROUND)


@pytest.mark.parametrize("call", ["close", "fsync"])
async def test_a_save_beside_a_full_volume_returns_after_its_arrival(autojump_clock, call):
    async with laptops("anna") as (anna,):
        await hold_a_change(anna)
        file = await anna.user.open((b"free", b"f"))
        await file.write(3, b"er")
        await getattr(file, call)()
        assert anna.cluster.content(file.inode) == b"older"


async def test_a_directory_beside_a_full_volume_is_synced_to_the_servers(autojump_clock):
    async with laptops("anna") as (anna,):
        await hold_a_change(anna)
        await anna.move("/free/f", "/free/new")
        inode = (await anna.look("/free")).inode
        assert anna.local.log.touches(inode)
        await anna.user.sync_directory((b"free",))
        assert not anna.local.log.touches(inode)
