"""A replica that may have lost writes serves nothing until the leader has chosen it, and the leader
waits for other replicas only if an acknowledged write may be among those."""

import os
from unittest import mock

import pytest
import trio
from tidefs.chunkserver.disks.stores import Stores
from tidefs.chunkserver.storage.durability import Checkpointer
from tidefs.fs.limits import KIB, MIB
from tidefs.fs.messages.meta import GetStatus

from .open_tails import LOG, mounted
from .outage_scenes import contents, save
from .power_losses import lose_unsynced_pages, result_of
from .scene_steps import administer

SIZE = 2 * MIB
LAST = SIZE - 4 * KIB


@pytest.fixture(autouse=True)
def _unsynced_pages_are_lost(monkeypatch):
    lose_unsynced_pages(monkeypatch)


async def checkpointed_file(stage):
    user = await mounted(stage)
    await save(user, LOG, b"o" * SIZE)
    await trio.sleep(15)
    return user, await user.open(LOG, os.O_WRONLY)


def read_through_cached_layout(victim):
    async def scene(stage):
        user, file = await checkpointed_file(stage)
        reader = await stage.mount("c1")
        for letter in b"p", b"n":  # the first write after a checkpoint is synced
            await file.write(LAST, letter * 4 * KIB)
            await user.sync_directory(())
        await file.close()
        opened = await reader.open(LOG, os.O_RDONLY)
        await opened.read(0, 1)
        server = stage.cluster.chunkservers[victim]
        server.stop(machine=False)
        server.disk.crash(mock.Mock(below=lambda _: 0))
        server.start()
        await stage.seen(f"{server.host}>", "ReportChunks")
        return bytes(await opened.read(LAST, 1))

    return result_of(scene, chunkservers=2, replicas=2)


def test_a_cached_layout_leads_to_no_old_data():
    assert {read_through_cached_layout(victim) for victim in (0, 1)} == {b"n"}


def test_without_the_refusal_it_does():
    with mock.patch.object(Stores, "served_version", Stores.recent_version):
        assert b"p" in {read_through_cached_layout(victim) for victim in (0, 1)}


# --- all machines lose power, and one stays dead


async def new_file(user, file):
    await file.close()
    await user.unlink(LOG)
    file = await user.create(LOG, 0o644)
    await file.write(0, b"n" * SIZE)
    await file.fsync()


async def small_overwrite(user, file):
    await file.write(LAST, b"n" * 4 * KIB)
    await file.fsync()


async def committed_then_synced(user, file):
    for letter in b"p", b"n":
        await file.write(0, letter * SIZE)
        await user.sync_directory(())
    await file.fsync()


async def synced_then_committed(user, file):
    await small_overwrite(user, file)
    await file.write(LAST, b"u" * 4 * KIB)
    await user.sync_directory(())


def after_the_blackout(program, *, restarts=False):
    """The last byte, and the findings once a spare server has had time for the repair. None if the
    read waits."""

    async def scene(stage):
        *holders, spare = stage.cluster.chunkservers
        spare.stop(machine=False)
        await program(*await checkpointed_file(stage))
        stage.kill("c0")
        for server in (stage.leader(), *holders):
            server.stop(machine=True)
        for server in (stage.leader(), *holders[1:]):
            server.start()
        if restarts:
            await trio.sleep(1)
            for server in holders[1:]:
                stage.restart(server)
        spare.start()
        with trio.move_on_after(60):
            found = await contents(await stage.mount("c1"), LOG)
            await trio.sleep(30)
            alerts = (await administer(stage, GetStatus())).alerts
            assert not [alert for alert in alerts if alert.name.startswith("CHUNKS_")]
            assert spare.chunks()
            return found[-1:]
        return None

    return result_of(scene, chunkservers=4, replicas=3)


@pytest.mark.parametrize("program", [new_file, small_overwrite, committed_then_synced])
def test_synced_data_is_read_and_repaired_without_the_dead_server(program):
    assert after_the_blackout(program, restarts=program is small_overwrite) == b"n"


def test_without_the_note_of_the_sync_it_waits():
    with mock.patch.object(Checkpointer, "note_all_synced"):
        assert after_the_blackout(small_overwrite) is None


def test_an_unsynced_overwrite_still_waits():
    assert after_the_blackout(synced_then_committed) is None
