"""Each file and directory of a stopped mount's cache is damaged in turn. The mount starts, no read
or upload is wrong, and unsent work is sent or reported."""

import os
from contextlib import suppress
from itertools import count

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.doubts import Doubts
from tidefs.client.wholefile.container_files import KEPT, SEAL
from tidefs.fs.errors import TideError
from tidefs.fs.limits import KIB
from tidefs.fs.messages.meta import Commit, Publish

from ..harness.checkers.disconnection import met_servers
from ..harness.stage import play
from .outage_scenes import LAPSE_S, contents, save, write

OLD = {(name,): name * 10 * KIB for name in (b"clean", b"edited", b"open")}
UNSENT = {
    "afs": {(b"open",): b"OPEN" * 10 * KIB},
    "coda": {
        (b"edited",): b"EDITED" * 10 * KIB,
        (b"open",): b"OPEN" * 10 * KIB,
        (b"new",): b"NEW" * 10 * KIB,
    },
}
HAVE_WORK = ("journal", "c")


def missing(disk, path):
    disk.lose(path)


def unreadable(disk, path):
    disk.spoil(path)


def zeroed(disk, path):
    if path in disk.directories():
        disk.lose(path)
        disk.make_directory(path)
    else:
        disk.overwrite(path, 0, bytes(len(disk.content(path))))


def order(stage, value):
    servers = stage.cluster.mounts["c0"].disconnection.servers
    servers.connectivity.order = value
    servers.connection.decide()


async def work_and_die(stage, office, mode):
    """Return the disk of a killed mount, with copies and unsent work."""
    for path, data in OLD.items():
        await save(office, path, data)
    user = await stage.mount("c0", mode)
    await user.entries(())
    for path in OLD:
        await contents(user, path)
    unsent = dict(UNSENT[mode])
    if mode == "coda":
        order(stage, Order.DISCONNECT)
        await save(user, (b"new",), unsent[b"new",])
        await write(user, (b"edited",), unsent[b"edited",])
    file = await user.open((b"open",), os.O_RDWR)
    await file.write(0, unsent[b"open",])
    await file.fsync()
    stage.kill("c0")
    disk = stage._left["c0"]
    disk.make_directory("aside")
    return disk


def damage_one(mode, damage, number, *, of_open_file=False):
    """Return the path with this number; empty if there are not so many. A file that was open for
    writing is zeroed only with ``of_open_file``, and then nothing else is."""
    damaged = []

    async def scene(stage):
        office = await stage.mount("office", "strict")
        disk = await work_and_die(stage, office, mode)
        paths = [*disk.directories(), *disk.paths()]
        if number >= len(paths):
            return
        damaged.append(path := paths[number])
        is_work = path in disk.paths() and disk.content(path) in UNSENT[mode].values()
        is_seal = path.startswith(SEAL)
        if of_open_file != (damage is zeroed and path.startswith(KEPT)):
            return
        damage(disk, path)
        user = await stage.mount("c0", mode, keeps_disk=True)
        await check_reads(user, mode, path)
        if mode == "coda":
            order(stage, Order.NONE)
            await met_servers(stage.cluster, "c0")
        await trio.sleep(LAPSE_S)  # the killed session ends
        found = await check_reads(office, mode, path)
        assert await check_reads(user, mode, path) == found, path
        assert found.keys() >= OLD.keys(), path
        lost = [name for name, data in UNSENT[mode].items() if found.get(name) != data]
        assert len(lost) <= (len(UNSENT[mode]) if path in HAVE_WORK else is_work or is_seal), path
        if lost and mode == "coda":
            assert list(stage.cluster.mounts["c0"].disconnection.local.conflicts.all()), path
        if path == "journal" or is_seal:
            assert {*map(disk.content, disk.paths())} >= {*map(UNSENT[mode].get, lost)}

    play(scene, syncs_locally=True)  # so that the cache has a synced, open file
    return damaged[0] if damaged else ""


async def check_reads(user, mode, damaged):
    """Return what can be read."""
    found = {}
    for path in OLD | UNSENT[mode]:
        with suppress(TideError):
            found[path] = await contents(user, path)
            assert found[path] in (OLD.get(path, b""), UNSENT[mode].get(path)), (damaged, path)
    return found


@pytest.mark.parametrize("damage", [missing, unreadable, zeroed])
@pytest.mark.parametrize("mode", ["afs", "coda"])
def test_a_mount_starts_with_any_damage_and_serves_no_wrong_byte(mode, damage):
    damaged = []
    for number in count():
        if not (path := damage_one(mode, damage, number)):
            break
        damaged.append(path)
    assert {"c", "aside", "identity", "history"} < {*damaged}


@pytest.mark.parametrize("mode", ["afs", "coda"])
def test_a_zeroed_file_that_was_open_for_writing_is_not_published(mode):
    for number in count():
        if not damage_one(mode, zeroed, number, of_open_file=True):
            break


@pytest.mark.parametrize("is_damaged", [False, True])
@pytest.mark.parametrize("size", [200, 40 * KIB], ids=["inline", "chunk"])
@pytest.mark.parametrize("flags", [os.O_RDWR, os.O_WRONLY | os.O_APPEND], ids=["write", "append"])
def test_a_file_whose_upload_was_in_flight_is_verified(monkeypatch, flags, size, is_damaged):
    name, old = (b"file",), b"o" * size
    new = old + b"new\n" if flags & os.O_APPEND else b"new\n" + old[4:]
    sending = Doubts.sending

    async def scene(stage):
        office = await stage.mount("office", "strict")
        await save(office, name, old)
        user = await stage.mount("c0", "coda")
        await contents(user, name)
        file = await user.open(name, flags)
        await file.write(0, b"new\n")
        (container,) = user.vfs.contents.containers.index.all_changed()
        is_recorded = trio.Event()

        def unsent(doubts, mutation, request):
            sending(doubts, mutation, request)
            if isinstance(request, Publish | Commit) and request.inode == container.inode:
                for server in stage.cluster.servers():
                    stage.cluster.network.block("c0", server.host, hold=False)
                is_recorded.set()

        with monkeypatch.context() as patch:
            patch.setattr(Doubts, "sending", unsent)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(file.fsync)
                await is_recorded.wait()
                stage.kill("c0")
                nursery.cancel_scope.cancel()
        if is_damaged:
            stage._left["c0"].overwrite(container.path, new.index(b"new"), b"!")
        for server in stage.cluster.servers():
            stage.cluster.network.open("c0", server.host)
        await stage.mount("c0", "coda", keeps_disk=True)
        await met_servers(stage.cluster, "c0")
        await trio.sleep(LAPSE_S)  # the killed session ends
        found = await contents(office, name)
        assert found in (old, new) if is_damaged else found == new
        conflicts = stage.cluster.mounts["c0"].disconnection.local.conflicts.all()
        assert bool(list(conflicts)) == is_damaged

    play(scene)
