"""Known bugs of mode ``coda``, which the simulator excuses.

An assertion within a scene raises an exception group, so only the last assertion may fail.
"""

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.volumes import Settings, SetVolume
from tidefs.tests.sim.disconnection import conflicts_of, met_servers
from tidefs.tests.sim.stage import play

DOCUMENT, BACKUP = (b"document",), (b"document~",)
SETTLED_S = 60


async def create(user, path, data):
    file = await user.create(path, 0o644)
    await file.write(0, data)
    await file.close()


async def laptop_and_office(stage):
    office = await stage.mount("office", "uncached")
    await create(office, DOCUMENT, b"old")
    laptop = await stage.mount("laptop", "coda")
    await laptop.entries(())
    await laptop.read_all(DOCUMENT)
    return laptop, office


@pytest.mark.xfail(
    strict=True, raises=AssertionError, reason="a request has no identity beyond its session"
)
def test_a_killed_mount_has_no_conflict_with_itself():
    conflicts = []

    async def scene(stage):
        laptop, office = await laptop_and_office(stage)
        file = await laptop.open(DOCUMENT)
        await file.write(0, b"new")
        await file.fsync()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(laptop.unlink, DOCUMENT)
            await stage.seen("laptop>m1", "Unlink#")
            stage.remount("laptop")
            nursery.cancel_scope.cancel()
        await trio.sleep(1)
        assert not await office.entries(())
        await trio.sleep(SETTLED_S)
        await met_servers(stage.cluster, "laptop")
        conflicts.extend(conflicts_of(stage.cluster, "laptop"))

    play(scene)
    assert conflicts == []


@pytest.mark.xfail(
    strict=True, raises=AssertionError, reason="a refused change does not stop the later changes"
)
def test_a_refused_save_leaves_the_old_contents():
    """The save begins on a connected mount, so the old contents may be under the backup's name."""
    contents = []

    async def scene(stage):
        laptop, office = await laptop_and_office(stage)
        await laptop.rename(DOCUMENT, BACKUP, 0)
        await laptop.sync_directory(())
        disconnection = stage.cluster.mounts["laptop"].disconnection
        disconnection.order(Order.DISCONNECT)
        await create(laptop, DOCUMENT, b"new" * 100_000)
        await laptop.unlink(BACKUP)
        await office.vfs.core.meta.call(SetVolume(ROOT, Settings(bytes_max=10_000)))
        disconnection.order(Order.NONE)
        await trio.sleep(SETTLED_S)
        for entry in await office.entries(()):
            contents.append((await office.read_all((entry.name,)))[1])

    play(scene)
    assert contents == [b"old"]
