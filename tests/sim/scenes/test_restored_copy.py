"""A cache notices that its cluster was restored from a copy, in which numbers repeat."""

from copy import deepcopy

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.tests.sim.harness.checkers.disconnection import conflicts_of
from tidefs.tests.sim.harness.checkers.group_watch import GroupWatch
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.scenes.lost_replies import all_contents, create

SETTLED_S = 30


@pytest.fixture(autouse=True)
def _history_may_fork(monkeypatch):
    monkeypatch.setattr(GroupWatch, "applied", lambda *_: False)
    monkeypatch.setattr(GroupWatch, "leads", lambda *_: None)


async def restart(stage, server, disk=None):
    """Restart the metaserver, on ``disk`` if given. Return a copy of its disk."""
    server.stop(machine=False)
    await trio.sleep(1)
    server.disk = disk or server.disk
    copy = deepcopy(server.disk)
    server.start()
    return copy


async def forked(stage, mode, before_restore=None):
    """The laptop caches a diary. After the restore, other data has its number and version."""
    office = await stage.mount("office", "uncached")
    await create(office, (b"common",), b"common")
    server = stage.cluster.servers()[0]
    copy = await restart(stage, server)
    await create(office, (b"diary",), b"diary")
    laptop = await stage.mount("laptop", mode)
    assert await all_contents(laptop) == [b"common", b"diary"]
    diary = await laptop.look((b"diary",))
    await trio.sleep(2)
    if before_restore is not None:
        await before_restore(laptop)
    stage.kill("office")
    await restart(stage, server, copy)
    office = await stage.mount("other", "uncached")
    await create(office, (b"bills",), b"bills")
    bills = await office.look((b"bills",))
    assert (bills.inode, bills.data_version) == (diary.inode, diary.data_version)
    return office


async def remounted(stage, mode="coda"):
    stage.kill("laptop")
    laptop = await stage.mount("laptop", mode, keeps_disk=True)
    await trio.sleep(SETTLED_S)
    return laptop


def quarantined(stage):
    disk = stage._hosts["laptop"].disk
    return {path: disk.content(path) for path in disk.paths() if path.startswith("aside/")}


@pytest.mark.parametrize("mode", ["afs", "coda"])
def test_cached_files_are_preserved_and_not_served(mode):
    async def scene(stage):
        await forked(stage, mode)
        assert await all_contents(await remounted(stage, mode)) == [b"common", b"bills"]
        kept = quarantined(stage)
        assert b"diary" in kept.values()
        await restart(stage, stage.cluster.servers()[0])
        await remounted(stage, mode)
        assert quarantined(stage) == kept
        if mode == "coda":
            (conflict,) = conflicts_of(stage.cluster, "laptop")
            assert (conflict.entry.name, kept) == (b"diary", {conflict.kept: b"diary"})

    play(scene)


def test_a_running_mount_sends_nothing_and_loses_nothing():
    async def scene(stage):
        async def edit(laptop):
            stage.cluster.mounts["laptop"].disconnection.order(Order.DISCONNECT)
            file = await laptop.open((b"diary",))
            await file.write(0, b"DIARY")
            await file.close()
            await laptop.unlink((b"common",))

        office = await forked(stage, "coda", edit)
        client = stage.cluster.mounts["laptop"]
        client.disconnection.order(Order.NONE)
        await trio.sleep(SETTLED_S)
        assert "restored from a copy" in client.trouble
        assert await all_contents(await remounted(stage)) == [b"common", b"bills"]
        assert await all_contents(office) == [b"common", b"bills"]
        kept = quarantined(stage)
        listed = {one.path: kept[one.kept] for one in conflicts_of(stage.cluster, "laptop")}
        assert listed["/diary"] == b"DIARY"
        assert b"Unlink" in listed["/"]

    play(scene)
