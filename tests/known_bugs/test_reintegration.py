"""Known bugs of mode ``coda``.

An assertion within a scene raises an exception group, so only the last assertion may fail.
"""

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.modlog import reintegrate
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.volumes import Settings, SetVolume
from tidefs.tests.sim.disconnection import conflicts_of, met_servers
from tidefs.tests.sim.stage import play

DOCUMENT, BACKUP = (b"document",), (b"document~",)
EXPIRED_S = 20
SETTLED_S = 60


async def create(user, path, data):
    file = await user.create(path, 0o644)
    await file.write(0, data)
    await file.close()


async def all_contents(user):
    return [(await user.read_all((entry.name,)))[1] for entry in await user.entries(())]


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
        contents.extend(await all_contents(office))

    play(scene)
    assert contents == [b"old"]


@pytest.mark.xfail(
    strict=True,
    raises=AssertionError,
    reason="the end of a session raises the version of a file without changing the file",
)
def test_an_expired_session_causes_no_conflict(monkeypatch):
    """The simulator has no excuse for this conflict, and reports that it has no cause."""
    monkeypatch.setattr(reintegrate, "WRITE_BACK_FREE_MIN_BYTES", 0)  # these disks are small
    conflicts = []

    async def save(user, data):
        await create(user, (b"temporary",), data * 20_000)
        await user.rename((b"temporary",), DOCUMENT, 0)

    async def scene(stage):
        laptop, _ = await laptop_and_office(stage)
        for name in (b"1", b"2", b"3"):  # the mount acquires a write lease on the directory
            await create(laptop, (name,), name)
            await trio.sleep(0.1)
        await save(laptop, b"a")
        await laptop.sync_directory(())
        await trio.sleep(1)
        with stage.kept_back("laptop", "m1"):
            await trio.sleep(EXPIRED_S)
        await trio.sleep(SETTLED_S)
        with stage.kept_back("laptop", "m1"):
            await trio.sleep(EXPIRED_S)
            await laptop.read_all(DOCUMENT)
            await save(laptop, b"b")
        await met_servers(stage.cluster, "laptop")
        conflicts.extend(conflicts_of(stage.cluster, "laptop"))

    play(scene)
    assert conflicts == []
