"""The chunks of the newest metadata backup stay unchanged, until the pin ends."""

import pytest
import trio
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import CHUNK_BYTES, KIB, MIB
from tidefs.fs.messages.meta import GetStatus
from tidefs.fs.messages.recovery import ReadBackup, RecordBackup, ReleaseBackup
from tidefs.fs.messages.snapshots import CreateSnapshot, RemoveSnapshot, SetTrash
from tidefs.metaserver.service.backups import ABANDONED_S
from tidefs.metaserver.service.trash_purger import TrashPurger
from tidefs.tests.sim.harness.inside import check_state
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.scenes.full_disks import fill
from tidefs.tests.sim.scenes.synced_files import NEW, OLD, PATH, SIZE, store, synced_file

SWEPT_S = 30
LAST = b"c" * SIZE


async def back_up(user, run=1):
    await user.vfs.core.meta.call(ReadBackup(run, 0))
    await user.vfs.core.meta.call(RecordBackup(run))


async def stored(stage):
    """The first byte of each chunk on the first chunkserver."""
    await trio.sleep(SWEPT_S)
    check_state(stage.cluster)
    server = stage.cluster.chunkservers[0]
    paths = (path for path in server.disk.paths() if path.startswith("chunks/"))
    return bytes(sorted(server.disk.content(path)[server.data_start] for path in paths))


async def status(user):
    found = await user.vfs.core.meta.call(GetStatus())
    return found.backup_bytes, "".join(a.cause for a in found.alerts if a.name == "BACKUP_UNPINNED")


@pytest.mark.parametrize("mode", ["strict", "nfs"])
def test_only_a_complete_backup_or_a_release_ends_the_pin(mode):
    async def scene(stage):
        user, file = await synced_file(stage, mode)
        await back_up(user)
        stage.restart(stage.leader())
        await store(file, 0, NEW)
        assert (await stored(stage), await status(user)) == (b"ab", (SIZE, ""))
        await user.vfs.core.meta.call(ReadBackup(2, 0))
        await store(file, 0, LAST)
        assert await stored(stage) == b"abc"
        await user.vfs.core.meta.call(RecordBackup(2))
        assert await stored(stage) == b"bc"
        await user.vfs.core.meta.call(ReleaseBackup())
        assert (await stored(stage), await status(user)) == (b"c", (0, ""))

    play(scene, members=3)


def test_failed_attempts_pass_their_chunks_to_the_complete_backup():
    async def scene(stage):
        user, file = await synced_file(stage, "strict")
        await back_up(user)
        for run in range(2, 20):
            await user.vfs.core.meta.call(ReadBackup(run, 0))
            await store(file, 0, NEW)
        assert await stored(stage) == b"a" + 8 * b"b"

    play(scene)


@pytest.mark.parametrize("holder", ["snapshot", "trash", "detached"])
def test_the_pin_outlasts_other_holders(holder, monkeypatch):
    monkeypatch.setattr("tidefs.metaserver.state.tables.chunks.CHUNKS_DROPPED_MAX", 1)

    async def scene(stage):
        user, file = await synced_file(stage, "strict")
        call = user.vfs.core.meta.call
        await store(file, CHUNK_BYTES, NEW)
        await call(SetTrash(ROOT, 5))
        if holder == "snapshot":
            await call(CreateSnapshot(ROOT, b"then"))
            await file.truncate(0)
        await back_up(user)
        if holder == "snapshot":
            await call(RemoveSnapshot(ROOT, b"then"))
        elif holder == "detached":
            await file.truncate(0)
        await file.close()
        await user.unlink(PATH)
        await trio.sleep(80)
        assert await stored(stage) == b"ab"
        await call(ReleaseBackup())
        assert await stored(stage) == b""

    play(scene)


@pytest.mark.parametrize("has_held_chunks", [False, True])
def test_the_pin_is_given_up_before_a_write_fails(has_held_chunks):
    async def scene(stage):
        user, file = await synced_file(stage, "strict", OLD * 64)
        await back_up(user)
        if has_held_chunks:
            await store(file, 0, NEW)
        await trio.sleep(SWEPT_S)
        server = stage.cluster.chunkservers[0]
        fill(server)
        if not has_held_chunks:
            server.disk.capacity_bytes += MIB
        server.disk.capacity_bytes += server.disk.space().reserve_bytes + 64 * KIB
        await store(file, 0, LAST * (32 if has_held_chunks else 1))
        assert await stored(stage) == b"c"
        assert "lack of space" in (await status(user))[1]

    play(scene)


def test_the_pin_expires(monkeypatch):
    def short(*arguments):
        return TrashPurger(*arguments[:-1], 45_000)

    monkeypatch.setattr("tidefs.metaserver.service.leader.TrashPurger", short)

    async def scene(stage):
        user, file = await synced_file(stage, "strict")
        await back_up(user)
        await store(file, 0, NEW)
        assert await stored(stage) == b"ab"
        await trio.sleep(90)
        assert await stored(stage) == b"b"
        assert "has expired" in (await status(user))[1]

    play(scene)


def test_a_backup_continues_without_a_pin_if_a_writer_does_not_answer():
    async def scene(stage):
        _, file = await synced_file(stage, "strict")
        other = await stage.mount("c1")
        await file.write(0, NEW)
        with stage.kept_back("c0", stage.leader().host):
            assert (await other.vfs.core.meta.call(ReadBackup(1, 0, 1_000))).pairs
        await other.vfs.core.meta.call(RecordBackup(1))
        assert "is missing" in (await status(other))[1]
        await back_up(other, 2)
        assert await status(other) == (0, "")

    play(scene)


def test_a_write_that_waits_for_a_second_replica_copies_no_pinned_chunk():
    async def scene(stage):
        (user, file), server = await synced_file(stage, "strict"), stage.cluster.chunkservers[0]
        await back_up(user)
        server.stop(machine=False)
        await trio.sleep(1)  # the leader notices
        async with trio.open_nursery() as nursery:
            nursery.start_soon(store, file, 0, NEW)
            with trio.move_on_after(2):
                await stage.seen("CloneChunk")
                pytest.fail("each retry copies the chunk, and deletes the copy")
            server.start()
        assert await stored(stage) == b"ab"

    play(scene, chunkservers=2, replicas=2)


@pytest.mark.parametrize("ending", ["last piece", "closed connection", "silence"])
def test_a_backup_blocks_another_only_until_it_ends(ending):
    async def scene(stage):
        first, second = [(await stage.mount(host)).vfs.core.meta for host in ("c0", "c1")]
        assert (await first.call(ReadBackup(1, 0))).pairs
        began_s = trio.current_time()
        with trio.move_on_after(1) as waiting:
            await second.call(ReadBackup(2, 0))
        assert waiting.cancelled_caught
        if ending == "last piece":
            assert not (await first.call(ReadBackup(1, 1))).pairs
        elif ending == "closed connection":
            stage.break_connections("c0", stage.leader().host)
        assert (await second.call(ReadBackup(2, 0))).pairs
        assert (trio.current_time() - began_s) // ABANDONED_S == (ending == "silence")

    play(scene)
