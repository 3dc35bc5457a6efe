"""A shared chunk meets a second event: a power loss, a move, a failover, another kind of mount."""

import os

import pytest
import trio
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import KIB
from tidefs.fs.messages.chunkservers import DrainChunkservers
from tidefs.fs.messages.snapshots import CreateSnapshot
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.scenes.clones import (
    CLONE,
    DATA,
    SOURCE,
    chunk_files,
    cloned,
    content,
    replica_count,
    store,
)

PAGED = ["strict", "nfs", "uncached"]
HALF = len(DATA) // 2


@pytest.mark.parametrize("has_failover", [False, True])
def test_a_synced_clone_of_unsynced_data_survives_a_power_loss(has_failover):
    data = DATA * 8

    async def scene(stage):
        user = await stage.mount("c0", "nfs")
        await trio.sleep(10)  # all chunkservers register
        file = await user.create(SOURCE, 0o644)
        await file.write(0, data)
        await file.close()
        await user.vfs.core.meta.call(CreateSnapshot(ROOT, b"s"))
        if has_failover:
            stage.restart(stage.leader())
        source = await user.open((b".snapshots", b"s", *SOURCE), os.O_RDONLY)
        target = await user.create(CLONE, 0o644)
        await target.copy_from(source, 0, 0, data)
        await target.fsync()
        [server] = stage.cluster.chunkservers
        server.stop(machine=True)
        server.start()
        assert (await (await stage.mount("c1")).read_all(CLONE))[1] == data

    play(scene)


@pytest.mark.parametrize("mode", PAGED)
@pytest.mark.parametrize("written", [SOURCE, CLONE])
def test_an_append_to_a_truncated_file_shows_no_old_data(mode, written):
    async def scene(stage):
        user = await cloned(stage, mode)
        file = await user.open(written, os.O_RDWR | os.O_APPEND)
        assert await file.read(0, len(DATA)) == DATA  # the layout names the base
        await file.truncate(HALF)
        for at in range(3):
            await file.write(HALF + at, b"b")
            await file.fdatasync()
        await file.truncate(len(DATA))
        wanted = (DATA[:HALF] + b"bbb").ljust(len(DATA), b"\0")
        assert await file.read(0, len(DATA)) == wanted
        await file.close()
        assert await content(stage, written) == wanted
        assert await content(stage, CLONE if written == SOURCE else SOURCE, "c8") == DATA

    play(scene)


@pytest.mark.parametrize("mode", [*PAGED, "afs", "coda"])
def test_a_mount_with_a_cached_clone_changes_only_the_clone(mode):
    async def scene(stage):
        first, other = await cloned(stage), await stage.mount("c1", mode)
        for user in first, other:
            assert (await user.read_all(SOURCE))[1] == (await user.read_all(CLONE))[1] == DATA
        await store(other, CLONE, KIB, b"b")
        assert await replica_count(stage) == 2
        assert (await first.read_all(CLONE))[1] == DATA[:KIB] + b"b" + DATA[KIB + 1 :]
        assert (await other.read_all(SOURCE))[1] == await content(stage, SOURCE) == DATA
        for path in SOURCE, CLONE:
            await first.unlink(path)
        assert await replica_count(stage) == 0

    play(scene)


def test_a_write_that_waits_for_a_second_replica_copies_nothing_meanwhile():
    async def scene(stage):
        user, server = await cloned(stage), stage.cluster.chunkservers[0]
        server.stop(machine=False)
        await trio.sleep(1)  # the leader notices
        async with trio.open_nursery() as nursery:
            nursery.start_soon(store, user, CLONE, 0, b"b")
            with trio.move_on_after(2):
                await stage.seen("CloneChunk")
                pytest.fail("each retry copies the chunk, and deletes the copy")
            server.start()
        assert await content(stage, CLONE) == b"b" + DATA[1:]

    play(scene, chunkservers=2, replicas=2)


async def _truncate(stage, other):
    file = await other.open(CLONE)
    await file.truncate(HALF)
    await file.truncate(len(DATA))
    await file.close()
    return DATA[:HALF] + bytes(HALF)


async def _write_source(stage, other):
    await store(other, SOURCE, 0, DATA)


async def _snapshot(stage, other):
    await other.vfs.core.meta.call(CreateSnapshot(ROOT, b"t"))


async def _drain(stage, other):
    holder = next(one for one in stage.cluster.chunkservers if chunk_files(one))
    await other.vfs.core.meta.call(DrainChunkservers([holder.place.server]))


async def _fail_over(stage, other):
    stage.restart(stage.leader())


@pytest.mark.parametrize("event", [_truncate, _write_source, _snapshot, _drain, _fail_over])
def test_an_event_during_the_copy_of_an_alias(event):
    async def scene(stage):
        await cloned(stage)
        user, other = await stage.mount("c1", "nfs"), await stage.mount("c2", "nfs")
        holder = next(one for one in stage.cluster.chunkservers if chunk_files(one))
        results = []

        async def meanwhile():
            results.append(await event(stage, other))

        async with trio.open_nursery() as nursery:
            with stage.kept_back(stage.leader().host, holder.host):
                nursery.start_soon(store, user, CLONE, 0, b"b")
                await stage.seen(f">{holder.host} held", "CloneChunk")
                nursery.start_soon(meanwhile)
                await trio.sleep(0.5)
        assert await content(stage, CLONE) == b"b" + (results[0] or DATA)[1:]
        assert await content(stage, SOURCE, "c8") == DATA
        for path in SOURCE, CLONE:
            await user.unlink(path)
        kept = await replica_count(stage)
        assert kept > 0 if event is _snapshot else kept == 0

    play(scene, chunkservers=3, replicas=2)
