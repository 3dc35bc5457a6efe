"""Replicas and caches agree after a writer, a write or the power has failed."""

import errno
import os
from contextlib import ExitStack, suppress
from functools import partial
from itertools import permutations

import pytest
import trio
from tidefs.client.file_io.backend import Backend
from tidefs.client.servers.retry import Retry
from tidefs.fs.errors import TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import GIB, GRANTS_RETURNED_AFTER_MS, JOURNAL_SYNC_MAX_BYTES
from tidefs.fs.messages.snapshots import CreateSnapshot
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.scenes.databases import lose_power
from tidefs.tests.sim.scenes.full_disks import fill
from tidefs.tests.sim.scenes.synced_files import (
    NEW,
    OLD,
    PATH,
    SIZE,
    read_on_new_mount,
    store,
    synced_file,
)

SETTLED_S = 60


def chunk_file(server):
    (path,) = (path for path in server.disk.paths() if path.startswith("chunks/"))
    return path


def replicas(stage):
    servers = stage.cluster.chunkservers
    return {one.disk.content(chunk_file(one))[one.data_start :] for one in servers}


async def killed_while(stage, *call):
    """Kill the client c0 within a call that cannot finish."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(*call)
        await trio.sleep(0.5)
        stage.kill("c0")
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("mode", ["nfs", "strict"])
def test_replicas_agree_after_their_writer_has_failed(mode):
    found = []

    async def scene(stage):
        _, file = await synced_file(stage, mode)
        await store(file, 0, OLD)
        servers = stage.cluster.chunkservers
        with ExitStack() as cuts:
            for sender, receiver in permutations(servers, 2):
                cuts.enter_context(stage.kept_back(sender.host, receiver.host))
            await killed_while(stage, store, file, 0, NEW)
            assert replicas(stage) == {OLD, NEW}
            for server in servers:
                stage.restart(server)
        if mode == "strict":
            stage.restart(stage.leader())
        await trio.sleep(SETTLED_S)
        found.extend(replicas(stage))

    play(scene, chunkservers=2, replicas=2)
    assert len(found) == 1


def test_replicas_agree_after_a_write_to_full_disks():
    found = []

    async def scene(stage, full):
        _, file = await synced_file(stage, "uncached")
        await store(file, 2 * SIZE, OLD)
        await trio.sleep(1)
        fill(stage.cluster.chunkservers[full])
        with suppress(TideError):
            await store(file, 0, 3 * NEW)
        for server in stage.cluster.chunkservers:
            server.disk.capacity_bytes += GIB
        await file.close()
        await trio.sleep(SETTLED_S)
        found.append(len(replicas(stage)))

    for full in range(2):
        play(partial(scene, full=full), chunkservers=2, replicas=2)
    assert found == [1, 1]


def test_replicas_agree_after_a_soft_mount_has_given_up(monkeypatch):
    monkeypatch.setattr(Backend, "retry", lambda backend, written=None: Retry(backend.clock, 3_000))

    async def scene(stage):
        _, file = await synced_file(stage, "uncached")
        servers = stage.cluster.chunkservers
        with ExitStack() as cuts:
            for sender, receiver in permutations(servers, 2):
                cuts.enter_context(stage.kept_back(sender.host, receiver.host))
            with pytest.raises(TideError, match="soft mount"):
                await file.write(0, NEW)
            for server in servers:
                stage.restart(server)
        await trio.sleep(SETTLED_S)
        assert len(replicas(stage)) == 1

    play(scene, chunkservers=2, replicas=2)


def test_a_replica_that_cannot_be_reconciled_is_replaced():
    async def scene(stage):
        _, file = await synced_file(stage, "uncached")
        one, other = (one.host for one in stage.cluster.chunkservers if one._chunk_paths())
        with stage.kept_back(one, other), stage.kept_back(other, one):
            await killed_while(stage, file.write, 0, NEW)
            stage.restart(stage.leader())
            await store(await (await stage.mount("c1", "uncached")).open(PATH), SIZE, OLD)
            assert await read_on_new_mount(stage) == NEW + OLD

    play(scene, chunkservers=3, replicas=2)


def test_mounts_agree_after_a_power_loss():
    found = []

    async def scene(stage):
        _, file = await synced_file(stage, "uncached")
        reader = await stage.mount("c1")
        await file.write(0, NEW)
        assert (await reader.read_all(PATH))[1] == NEW
        lose_power(stage.cluster.chunkservers[0])
        await trio.sleep(SETTLED_S)
        found.extend([await read_on_new_mount(stage), (await reader.read_all(PATH))[1]])

    play(scene)
    assert len(set(found)) == 1


@pytest.mark.parametrize("mode", ["nfs", "strict", "uncached"])
def test_fsync_writes_again_what_a_power_loss_has_invalidated(mode):
    async def scene(stage):
        user, file = await synced_file(stage, mode)
        for data in OLD, NEW:  # the first write after a sync becomes durable too
            await file.write(0, data)
            await trio.sleep(0.1)
            await (await user.open(PATH)).close()
            await user.sync_directory(())
        reader = await stage.mount("c1")
        assert (await reader.read_all(PATH))[1] == NEW
        lose_power(stage.cluster.chunkservers[0])
        await trio.sleep(SETTLED_S)
        assert (await user.read_all(PATH))[1] == (await reader.read_all(PATH))[1] == OLD
        await file.fsync()
        assert (await user.read_all(PATH))[1] == (await reader.read_all(PATH))[1] == NEW

    play(scene)


def test_a_reported_loss_is_not_logged_as_an_error(caplog):
    async def scene(stage):
        _, file = await synced_file(stage, "uncached")
        await file.write(0, NEW)
        await (await (await stage.mount("c1", "uncached")).open(PATH)).write(SIZE, OLD)
        lose_power(stage.cluster.chunkservers[0])
        await trio.sleep(SETTLED_S)
        with pytest.raises(TideError, match="were not synced"):
            await file.fsync()

    play(scene)
    assert "ERROR" not in {record.levelname for record in caplog.records}


async def killed_before_commit(stage, file, offset):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(file.write, offset, NEW)
        await stage.seen("c0>s", "WriteChunk#")
        stage.kill("c0")
        nursery.cancel_scope.cancel()
    await trio.sleep(0.5)


@pytest.mark.parametrize("shares_grant", [False, True])
@pytest.mark.parametrize(
    ("mode", "how"),
    [
        ("strict", "write"),
        ("nfs", "write"),
        ("uncached", "write"),
        ("nfs", "truncate"),
        ("nfs", "fallocate"),
    ],
)
def test_a_hole_has_no_data_of_a_failed_client(mode, how, shares_grant):
    async def scene(stage):
        _, file = await synced_file(stage, "uncached")
        other = await (await stage.mount("c1", mode)).open(PATH)
        await killed_before_commit(stage, file, SIZE)
        assert replicas(stage) == {OLD + NEW}
        if shares_grant:
            await store(other, 0, OLD)
        assert (await other.attributes()).size == SIZE
        if how == "write":
            await store(other, 2 * SIZE, OLD)
        elif how == "truncate":
            await other.truncate(3 * SIZE)
        else:
            await other.make_hole(2 * SIZE, SIZE, extend=True)
        assert set((await read_on_new_mount(stage))[SIZE : 2 * SIZE]) == {0}

    play(scene)


def test_the_expiry_of_a_writer_that_shares_a_grant_invalidates_leased_data():
    async def scene(stage):
        reader = await stage.mount("c1")
        await store(await reader.create(PATH, 0o644), 0, OLD)
        file = await (await stage.mount("c0", "uncached")).open(PATH)
        assert (await reader.read_all(PATH))[1] == OLD
        await killed_before_commit(stage, file, 0)
        await trio.sleep(SETTLED_S)
        assert (await reader.read_all(PATH))[1] == await read_on_new_mount(stage) == NEW

    play(scene)


@pytest.mark.parametrize("mode", ["nfs", "strict"])
def test_an_expiry_leaves_closed_files_alone(mode):
    async def scene(stage):
        _, file = await synced_file(stage, mode)
        before = await file.attributes()
        await file.close()
        await trio.sleep(2 * GRANTS_RETURNED_AFTER_MS / 1000)
        stage.kill("c0")
        await trio.sleep(SETTLED_S)
        assert (await (await stage.mount("c1")).look(PATH)).data_version == before.data_version

    play(scene)


def test_the_chunk_of_a_failed_writer_is_readable_from_one_replica():
    async def scene(stage):
        await synced_file(stage, "nfs")
        stage.kill("c0")
        stage.cluster.chunkservers[0].stop(machine=False)
        await trio.sleep(SETTLED_S)
        assert await read_on_new_mount(stage) == OLD

    play(scene, chunkservers=2, replicas=2)


def test_a_new_grant_begins_with_identical_replicas():
    """The failed writer's session is still alive."""

    async def scene(stage):
        _, file = await synced_file(stage, "uncached", 2 * OLD)
        other = await (await stage.mount("c1", "uncached")).open(PATH)
        servers = stage.cluster.chunkservers
        with ExitStack() as cuts:
            for sender, receiver in permutations(servers, 2):
                cuts.enter_context(stage.kept_back(sender.host, receiver.host))
            await killed_while(stage, file.write, 0, NEW)
            assert await other.read(0, SIZE) == OLD
            for server in servers:
                stage.restart(server)
        await trio.sleep(1)
        assert len(replicas(stage)) == 2
        await store(other, SIZE, NEW)
        await trio.sleep(1)
        assert replicas(stage) == {2 * NEW}

    play(scene, chunkservers=2, replicas=2)


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("size", [SIZE, SIZE // 2])
def test_a_write_to_a_block_that_is_damaged_on_all_replicas_fails(count, size):
    async def scene(stage):
        # The journal would have an intact copy of less data.
        _, file = await synced_file(stage, "uncached", (JOURNAL_SYNC_MAX_BYTES // SIZE + 1) * OLD)
        await file.truncate(size)  # within a block: the grant itself needs that block
        await trio.sleep(SETTLED_S)
        for server in stage.cluster.chunkservers:
            server.disk.open(chunk_file(server)).write(server.data_start, [b"?"])
            stage.restart(server)
        with pytest.raises(TideError) as raised:
            await file.write(10, b"new")
        assert raised.value.errno == errno.EIO

    play(scene, chunkservers=count, replicas=count)


def test_replicas_agree_when_a_snapshot_of_an_unfinished_write_is_read():
    async def scene(stage):
        _, file = await synced_file(stage, "nfs")
        await store(file, 0, OLD)
        other, servers = await stage.mount("c1"), stage.cluster.chunkservers
        with ExitStack() as cuts:
            for sender, receiver in permutations(servers, 2):
                cuts.enter_context(stage.kept_back(sender.host, receiver.host))
            await killed_while(stage, store, file, 0, NEW)
            await other.vfs.core.meta.call(CreateSnapshot(ROOT, b"then"))
        await trio.sleep(0.1)
        assert replicas(stage) == {OLD, NEW}
        preserved = await other.open((b".snapshots", b"then", *PATH), os.O_RDONLY)
        data = await preserved.read(0, SIZE)
        assert replicas(stage) == {data}

    play(scene, chunkservers=2, replicas=2)
