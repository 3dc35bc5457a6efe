"""After a power loss, a file holds only what was written to it, and the best replica prevails
(docs/spec/guarantees.md, "File data").

Each scene returns what it has found, so that it can also run with its rule reverted.
"""

import os
from unittest import mock

import pytest
import trio
from tidefs.chunkserver.storage import recovery
from tidefs.chunkserver.storage.watermark import Watermark
from tidefs.client.file_io import commit, push, writer
from tidefs.client.file_io.file import File
from tidefs.fs.limits import KIB, MIB
from tidefs.fs.messages.chunkservers import ForgetChunkservers
from tidefs.fs.messages.meta import GetStatus
from tidefs.metaserver.chunks import replicas
from tidefs.metaserver.chunks.locations import Chunkservers

from ..harness.stage import play
from .open_tails import HEAD, LOG, OTHER, mounted, open_log
from .outage_scenes import APPEND, LAPSE_S, contents, save, write
from .power_losses import lose_unsynced_pages, result_of
from .scene_steps import administer, tables, until

MODES = ["strict", "nfs", "afs", "coda", "uncached"]
NEW = b"n" * len(HEAD)


@pytest.fixture(autouse=True)
def _unsynced_pages_are_lost(monkeypatch):
    lose_unsynced_pages(monkeypatch)


def cut_power(stage):
    stage.kill("c0")
    for server in stage.cluster.servers():
        server.stop(machine=True)
        server.start()


# --- no byte that nobody wrote


async def appended(user, data):
    await save(user, LOG, data[: len(HEAD)])
    await user.sync_directory(())
    await write(user, LOG, data[len(HEAD) :], APPEND)


async def created(user, data):
    await save(user, LOG, data)


async def renamed(user, data):
    await save(user, LOG, b"old")
    await user.sync_directory(())
    await save(user, OTHER, data)
    await user.rename(OTHER, LOG, 0)


async def outgrows_its_inode(user, data):
    await save(user, LOG, data[:100])
    await user.sync_directory(())
    await write(user, LOG, data[100:], APPEND)


def after_power_loss(mode, program, data):
    """The file, if all machines lose power as soon as its size is in the metaservers' log."""

    async def scene(stage):
        user = await stage.mount("c0", mode)
        await trio.sleep(5)
        await program(user, data)
        inode = (await user.look(LOG)).inode
        await until(lambda: getattr(tables(stage).inodes.get(inode), "size", 0) == len(data))
        await user.sync_directory(())
        cut_power(stage)
        return await contents(await stage.mount("c1"), LOG)

    return result_of(scene)


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("program", [appended, created, renamed, outgrows_its_inode])
@pytest.mark.parametrize("size", [100 * KIB, 3 * MIB // 2], ids=["one request", "several"])
def test_a_size_never_survives_without_its_data(mode, program, size):
    assert after_power_loss(mode, program, b"d" * size) == b"d" * size


@pytest.mark.parametrize("size", [100 * KIB, 3 * MIB // 2])
def test_without_the_sync_of_growth_the_file_has_zeros(size):
    with mock.patch.object(File, "growth_start", return_value=1 << 62):
        assert 0 in after_power_loss("strict", created, b"d" * size)


def test_a_small_file_needs_no_request_for_its_sync():
    with mock.patch.object(commit.Committer, "_sync_growth", side_effect=AssertionError):
        assert after_power_loss("strict", created, NEW) == NEW


@pytest.mark.parametrize("mode", ["strict", "nfs", "uncached"])
def test_data_that_is_lost_before_its_commit_is_written_again(mode, monkeypatch):
    data, push_all = b"d" * 2 * MIB, writer.Writer.push_all

    async def scene(stage):
        async def push_and_lose_power(self, file):
            monkeypatch.setattr(writer.Writer, "push_all", push_all)
            await push_all(self, file)
            (server,) = stage.cluster.chunkservers
            server.stop(machine=True)
            server.start()

        user = await stage.mount("c0", mode)
        await trio.sleep(5)
        monkeypatch.setattr(writer.Writer, "push_all", push_and_lose_power)
        await created(user, data)
        await user.sync_directory(())
        assert writer.Writer.push_all is push_all
        cut_power(stage)
        assert await contents(await stage.mount("c1"), LOG) == data

    play(scene)


@pytest.mark.parametrize("is_in_flight", [False, True], ids=["dirty", "in flight"])
def test_a_background_commit_does_not_pass_over_unsent_data(is_in_flight, monkeypatch):
    monkeypatch.setattr(writer, "COMMIT_BEHIND_BYTES", MIB)
    first, send = b"1" * (MIB if is_in_flight else KIB), push.Pusher._send

    async def delays_the_first(self, file, slot, ranges, *, sync):
        if is_in_flight and ranges[0][0] == MIB:
            await trio.sleep(60)
        return await send(self, file, slot, ranges, sync=sync)

    async def scene(stage):
        user = await stage.mount("c0", "nfs")
        await trio.sleep(5)
        await save(user, LOG, b"0" * MIB)
        monkeypatch.setattr(push.Pusher, "_send", delays_the_first)
        file = await user.open(LOG)
        await file.write(MIB, first)
        await file.write(2 * MIB, b"2" * MIB)
        await trio.sleep(0.5)
        stage.kill("c0")
        found = await contents(await stage.mount("c1"), LOG)
        assert found[MIB : MIB + len(first)] in (b"", first)

    play(scene)


@pytest.mark.parametrize("flags", [0, os.O_APPEND], ids=["write", "append"])
@pytest.mark.parametrize("mode", ["strict", "nfs", "uncached"])
def test_growth_is_synced_on_the_current_replicas(mode, flags):
    """The mount has unsynced writes past the end of the file, and one of their replicas is gone."""

    async def scene(stage):
        user, other = await stage.mount("c0", mode), await stage.mount("c1", "uncached")
        await trio.sleep(5)
        await save(user, LOG, b"0" * MIB)
        file = await user.open(LOG, os.O_WRONLY | flags)
        overwriting = await user.open(LOG)
        await overwriting.write(MIB - KIB, b"1" * KIB)
        await overwriting.close()
        await (await other.open(LOG)).truncate(MIB // 2)
        stage.cluster.chunkservers[0].stop(machine=True)
        await trio.sleep(LAPSE_S)
        await file.write(MIB // 2, NEW)
        await file.close()
        assert await contents(other, LOG) == b"0" * (MIB // 2) + NEW

    play(scene, chunkservers=3, replicas=3)


# --- a worse replica never replaces a better one


async def overwrite_and_lose(stage, *, reboots=True):
    """Commit an overwrite without a sync. Then the first chunkservers lose it, the last one is only
    killed, and all are down."""
    user = await mounted(stage)
    logger = await open_log(stage, user, os.O_WRONLY)
    await trio.sleep(15)  # a checkpoint
    await logger.file.write(0, b"x")  # the first write after a checkpoint is journaled and synced
    await user.sync_directory(())
    await logger.file.write(0, NEW)
    await user.sync_directory(())
    stage.kill("c0")
    *worse, better = stage.cluster.chunkservers
    better.stop(machine=False)
    for server in worse:
        server.stop(machine=False)
        server.disk.crash(mock.Mock(below=lambda _: 0), reboots=reboots)
    return worse, better


async def attempts(stage, seconds):
    """Read and write the file, which must wait."""
    reader, writing = await stage.mount("c2"), await stage.mount("c3", "nfs")
    with trio.move_on_after(seconds):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(contents, reader, LOG)
            nursery.start_soon(write, writing, LOG, b"n")


def after_the_worse_return_first(count, *, fails_over=False, reboots=True):
    async def scene(stage):
        worse, better = await overwrite_and_lose(stage, reboots=reboots)
        if fails_over:
            stage.restart(stage.leader())
        for server in worse:
            server.start()
        await attempts(stage, 30)
        stage.restart(worse[0])
        await trio.sleep(60)
        better.start()
        await trio.sleep(LAPSE_S)
        return await contents(await stage.mount("c1"), LOG)

    return result_of(scene, chunkservers=count, replicas=count)


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("fails_over", [False, True], ids=["same leader", "new leader"])
def test_replicas_that_have_lost_power_wait_for_a_better_one(count, fails_over):
    assert after_the_worse_return_first(count, fails_over=fails_over) == NEW


def test_without_the_wait_the_worse_replica_prevails():
    with mock.patch.object(Chunkservers, "awaited", return_value=[]):
        assert after_the_worse_return_first(3) != NEW


def after_a_late_report():
    """The leader still takes the worse replicas for clean when it fences them."""
    report = Chunkservers.report

    async def scene(stage):
        worse, better = await overwrite_and_lose(stage)
        with mock.patch.object(Chunkservers, "report"):
            for server in worse:
                server.start()
            await attempts(stage, 30)
        assert Chunkservers.report is report
        for server in worse:
            stage.restart(server)
        better.start()
        await trio.sleep(LAPSE_S)
        return await contents(await stage.mount("c1"), LOG)

    return result_of(scene, chunkservers=3, replicas=3)


def test_a_replica_refuses_a_version_that_is_meant_for_a_clean_one():
    assert after_a_late_report() == NEW


def test_without_that_refusal_the_worse_replica_prevails():
    with mock.patch.object(replicas, "replace", lambda request, **_: request):
        assert after_a_late_report() != NEW


def test_the_status_names_the_file_and_the_removal_of_the_server_ends_the_wait():
    async def scene(stage):
        worse, better = await overwrite_and_lose(stage)
        stage.restart(stage.leader())
        for server in worse:
            server.start()
        await attempts(stage, 30)
        alerts = (await administer(stage, GetStatus())).alerts
        (alert,) = (alert for alert in alerts if alert.name == "CHUNKS_UNAVAILABLE")
        assert "lost power" in alert.cause
        assert f"{better.place.server:016x}" in alert.cause
        assert "(in /log)" in alert.cause
        assert "tidefs chunkserver remove" in alert.remedy
        await administer(stage, ForgetChunkservers([better.place.server]))
        assert len(await contents(await stage.mount("c1"), LOG)) == len(HEAD)
        await trio.sleep(15)
        alerts = (await administer(stage, GetStatus())).alerts
        assert "CHUNKS_UNAVAILABLE" not in [alert.name for alert in alerts]

    play(scene, chunkservers=3, replicas=3)


def test_nothing_waits_for_a_server_that_cannot_have_the_chunk():
    async def scene(stage):
        *holders, absent = stage.cluster.chunkservers
        user = await mounted(stage)
        absent.stop(machine=True)
        await trio.sleep(10)
        await save(user, LOG, HEAD)
        await user.sync_directory(())
        stage.kill("c0")
        for server in (stage.leader(), *holders):
            server.stop(machine=True)
            server.start()
        assert await contents(await stage.mount("c1"), LOG) == HEAD

    play(scene, chunkservers=3, replicas=2)


# --- a disk that returns without a reboot


def test_a_disk_that_is_mounted_again_counts_as_a_power_loss():
    assert after_the_worse_return_first(3, reboots=False) == NEW


def test_with_the_boot_id_alone_the_worse_replica_prevails():
    """The watermark is disabled too, since it reveals some of these losses by chance."""
    with (
        mock.patch.object(recovery, "page_cache_id", lambda disk: disk.boot_id()),
        mock.patch.object(Watermark, "open", lambda _, lowest: lowest),
    ):
        assert after_the_worse_return_first(3, reboots=False) != NEW
