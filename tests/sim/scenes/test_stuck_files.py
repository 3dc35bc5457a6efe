"""A file whose data the chunkservers do not accept stops nothing else."""

import os

import pytest
import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import (
    BARRIER_MS,
    BARRIER_TIMEOUT_MS,
    DIRTY_MAX_BYTES,
    KIB,
    MIB,
    PARKED_LEASE_MS,
    PARKED_NAMED_AFTER_MS,
)
from tidefs.fs.messages.meta import RenameFlags
from tidefs.fs.messages.snapshots import CreateSnapshot
from tidefs.fs.messages.volumes import Settings, SetVolume
from tidefs.metaserver.service.snapshots import SnapshotCreator
from tidefs.tests.tiers import full

from ..harness.stage import play
from ..harness.user import User
from ..workloads.housekeeper import new_volume
from ..workloads.stuck_file import OUTAGES, STUCK_WRITES, work_beside_stuck_file
from .full_disks import fill
from .outage_scenes import APPEND, A, buffering, contents, error_of, save, tree_of, write
from .replay_scenes import copies
from .scene_steps import administer, tables, until
from .session_events import new_leader, reconnection

ONE, TWO = (b"one",), (b"two",)
FILE, BESIDE = (*TWO, b"file"), (*TWO, b"beside")
DATA = b"d" * 64 * KIB
PROMPT_S = 1.0


@pytest.mark.parametrize("write", STUCK_WRITES)
@pytest.mark.parametrize("outage", [OUTAGES[0], *map(full, OUTAGES[1:])])
@pytest.mark.parametrize("mode", ["strict", full("afs"), full("nfs"), full("uncached")])
def test_all_other_calls_finish(mode, outage, write):
    play(lambda stage: work_beside_stuck_file(stage, 0, mode, write, outage))


async def two_volumes(stage, mode="strict"):
    """Two mounts. Volume ``two`` needs both chunkservers for a write, and ``one`` either."""
    for name, replicas in ("one", 1), ("two", 2):
        await administer(stage, new_volume(name, replicas))
    await trio.sleep(5)  # all chunkservers register
    writer, other = await stage.mount("c0", mode), await stage.mount("c1")
    for path in FILE, BESIDE:
        await save(writer, path, DATA)
    await writer.sync_directory(TWO)
    await other.entries(())
    return writer, other


async def stuck_append(stage):
    """Also returns the stopped server. The file can still be read, without the append."""
    writer, other = await two_volumes(stage)
    server = stage.cluster.chunkservers[1]
    server.stop(machine=False)
    await write(writer, FILE, b"more", APPEND)
    await until(lambda: writer.vfs.core.changes.parked)
    await other.entries(TWO)
    return writer, other, server


async def save_promptly(user, path, data=DATA):
    with trio.fail_after(PROMPT_S):
        await save(user, path, data)
        await user.sync_directory(path[:-1])


def snapshot(user, inode, name=b"s"):
    return user.vfs.core.meta.call(CreateSnapshot(inode, name, nonce=name))


def test_a_snapshot_of_a_stuck_file_holds_nothing_and_has_the_write():
    async def scene(stage):
        writer, other, server = await stuck_append(stage)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(snapshot, other, (await other.look(TWO)).inode)
            for number in range(20):
                await trio.sleep(2)
                for at, user in enumerate((writer, other)):
                    await save_promptly(user, (*ONE, b"%d.%d" % (number, at)))
                    await save_promptly(user, (*TWO, b"%d.%d" % (number, at)), b"small")
            server.start()
        in_snapshot = User(other.vfs, (*TWO, b".snapshots", b"s"), only_reads=True)
        assert await contents(in_snapshot, FILE[-1:]) == DATA + b"more"

    play(scene, chunkservers=2)


@pytest.mark.parametrize("fault", [None, reconnection, new_leader])
def test_no_other_mount_reads_a_stuck_file_without_its_last_write(fault):
    async def scene(stage):
        _, other, server = await stuck_append(stage)
        if fault is not None:
            async with fault(stage):
                await trio.sleep(5)
        with trio.move_on_after(PARKED_LEASE_MS / 1000 + 30) as wait:
            await contents(other, FILE)
        assert wait.cancelled_caught
        with trio.fail_after(PROMPT_S):
            await other.entries(TWO)
            assert await contents(other, BESIDE) == DATA
        server.start()
        assert await contents(other, FILE) == DATA + b"more"

    play(scene, chunkservers=2)


def test_a_lower_replica_count_frees_a_stuck_file():
    async def scene(stage):
        _, other, _ = await stuck_append(stage)
        await administer(stage, SetVolume((await other.look(TWO)).inode, Settings(copies=1)))
        assert await contents(other, FILE) == DATA + b"more"

    play(scene, chunkservers=2)


@pytest.mark.parametrize("outage_s", [20, 60])
@pytest.mark.parametrize("way", ["rename", "backup", "removal", "link"])
@pytest.mark.parametrize("mode", ["strict", "afs"])
def test_a_save_waits_for_its_stuck_data_and_is_never_taken_back(mode, way, outage_s):
    is_refused = outage_s > PARKED_NAMED_AFTER_MS / 1000

    async def scene(stage):
        writer = await buffering(stage, mode)
        before, new, server = await contents(writer, A), (b"new",), stage.cluster.chunkservers[1]
        server.stop(machine=False)
        with trio.fail_after(PROMPT_S):
            await save(writer, new, DATA)
            if way != "rename":
                await (writer.unlink(A) if way == "removal" else writer.rename(A, (b"backup",), 0))

        async def end_outage():
            await trio.sleep(outage_s)
            server.start()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(end_outage)
            naming = writer.link(new, A) if way == "link" else writer.rename(new, A, 0)
            error = await (error_of(naming) if is_refused else naming)
        await writer.sync_directory(())
        tree = await tree_of(await stage.mount("c1"))
        if is_refused:
            assert (error, tree[new]) == (Code.NO_REPLICA, DATA)
            assert tree.get(A) == (before if way == "rename" else None)
        else:
            assert tree[A] == DATA
        assert not copies(tree)

    play(scene, chunkservers=2, replicas=2)


def test_a_rename_that_precedes_stuck_data_is_applied():
    async def scene(stage):
        writer, server = await buffering(stage, "strict"), stage.cluster.chunkservers[1]
        server.stop(machine=False)
        with trio.fail_after(PROMPT_S):
            file = await writer.create((b"new",), 0o644)
            await writer.rename((b"new",), A, 0)
            await file.write(0, DATA)
            await file.close()
        await trio.sleep(60)
        server.start()
        await writer.sync_directory(())
        assert await contents(await stage.mount("c1"), A) == DATA

    play(scene, chunkservers=2, replicas=2)


@pytest.mark.parametrize("call", ["rename", "exchange", "link"])
def test_a_stuck_file_gets_no_other_name_until_it_is_stored(call):
    async def scene(stage):
        writer, other, server = await stuck_append(stage)
        name = (*TWO, b"link") if call == "link" else BESIDE
        attempt = {
            "rename": lambda: writer.rename(FILE, name, 0),
            "exchange": lambda: writer.rename(name, FILE, RenameFlags.EXCHANGE),
            "link": lambda: writer.link(FILE, name),
        }[call]
        with trio.fail_after(PARKED_NAMED_AFTER_MS / 1000 + PROMPT_S):
            assert await error_of(attempt()) is Code.NO_REPLICA
        with trio.fail_after(PROMPT_S):
            assert await contents(other, BESIDE) == DATA
        server.start()
        await until(lambda: not writer.vfs.core.changes.parked)
        await attempt()
        assert await contents(other, name) == DATA + b"more"

    play(scene, chunkservers=2)


@pytest.mark.parametrize(
    ("call", "is_own"), [("rename", False), ("unlink", True), ("unlink", False)]
)
def test_a_stuck_file_can_be_renamed_and_removed(call, is_own):
    async def scene(stage):
        writer, other, server = await stuck_append(stage)
        user = writer if is_own else other
        new = (*TWO, b"new") if call == "rename" else BESIDE
        await (user.unlink(FILE) if call == "unlink" else user.rename(FILE, new, 0))
        await snapshot(other, ROOT)
        server.start()
        await writer.vfs.close()  # it reports no loss
        assert await contents(other, new) == DATA + b"more" * (call == "rename")

    play(scene, chunkservers=2)


@pytest.mark.parametrize(
    "arguments", [(FILE, BESIDE, 0), (BESIDE, FILE, RenameFlags.EXCHANGE)], ids=["over", "exchange"]
)
def test_another_mount_replaces_no_file_by_a_stuck_one(arguments):
    async def scene(stage):
        writer, other, server = await stuck_append(stage)
        good = (await other.look(BESIDE)).inode
        async with trio.open_nursery() as nursery:
            nursery.start_soon(other.rename, *arguments)
            await trio.sleep(10)
            directory = (await writer.look(TWO)).inode
            assert tables(stage).names.resolve(directory, BESIDE[-1]) == good
            server.start()
        assert await contents(other, BESIDE) == DATA + b"more"

    play(scene, chunkservers=2)


def test_a_snapshot_lets_go_while_a_mount_does_not_answer(monkeypatch):
    """The mount has a long session lease, or answers each recall with BUSY."""
    errors = []
    create = SnapshotCreator.create

    async def noting(*arguments, **named):
        try:
            return await create(*arguments, **named)
        except TideError as error:
            errors.append(error)
            raise

    monkeypatch.setattr(SnapshotCreator, "create", noting)

    async def scene(stage):
        writer, other = await two_volumes(stage)
        users = other, await stage.mount("c2")
        busy = (*TWO, b"busy")
        await other.mkdir(busy, 0o755)
        await save(other, (*busy, b"file"), b"")
        await write(writer, FILE, b"more", APPEND)
        answers = trio.Event()
        writer.vfs.core.recalls._send_changes = answers.wait
        async with trio.open_nursery() as nursery:
            nursery.start_soon(snapshot, other, (await other.look(TWO)).inode)
            await trio.sleep(0.1)
            await save_promptly(other, (*ONE, b"during the barrier"))
            await trio.sleep(BARRIER_MS / 1000)
            for number in range(BARRIER_TIMEOUT_MS // 2000):
                with trio.fail_after(PROMPT_S):  # each write needs the lease of the other mount
                    await write(users[number % 2], (*busy, b"file"), b"x")
                await trio.sleep(2)
            assert not tables(stage).history.list.live
            assert "has not sent its changes of /two/" in errors[0].detail
            answers.set()

    play(scene, chunkservers=2)


@pytest.mark.parametrize("mode", ["nfs", full("strict")])
def test_a_stuck_file_leaves_the_others_space_for_dirty_data(mode):
    async def fill_cache(file):
        for at in range(0, 2 * DIRTY_MAX_BYTES, MIB):
            await file.write(at, bytes([1]) * MIB)

    async def scene(stage):
        writer, _ = await two_volumes(stage, mode)
        file = await writer.open(FILE, os.O_WRONLY)
        stage.cluster.chunkservers[1].stop(machine=False)
        stage.nursery.start_soon(fill_cache, file)
        await trio.sleep(30)
        assert writer.vfs.unwritten_bytes <= DIRTY_MAX_BYTES
        with trio.fail_after(15):
            await save(writer, (*ONE, b"file"), b"x" * 4 * MIB)
            await writer.sync_directory(ONE)
        assert writer.vfs.unwritten_bytes <= DIRTY_MAX_BYTES

    play(scene, chunkservers=2)


@pytest.mark.parametrize("full_server", [0, 1])
@pytest.mark.parametrize("earlier_files", [0, 1])
def test_a_new_file_gets_no_space_if_one_of_its_two_servers_is_full(full_server, earlier_files):
    """The chunk is reserved on both servers, and either can be its primary."""

    async def save_synced(user, name):
        file = await user.create((*TWO, name), 0o644)
        await file.write(0, DATA)
        await file.fsync()

    async def refused(user):
        with trio.fail_after(15):
            assert await error_of(save_synced(user, b"new")) is Code.NO_SPACE

    async def scene(stage):
        writer, _ = await two_volumes(stage)
        for number in range(earlier_files):
            await save_synced(writer, b"%d" % number)
        async with trio.open_nursery() as nursery:
            with stage.kept_back("c0", "s1"), stage.kept_back("c0", "s2"):
                nursery.start_soon(refused, writer)
                await stage.seen("c0>m1", "GetLayout#")
                fill(stage.cluster.chunkservers[full_server])
                await trio.sleep(1.5)  # the leader learns of it

    play(scene, chunkservers=2)
