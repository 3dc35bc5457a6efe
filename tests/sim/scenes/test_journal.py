"""What a call has acknowledged survives the death of its mount (docs/design/journal.md)."""

import os
from copy import deepcopy

import pytest
import trio
from tidefs.client.journal import writer
from tidefs.client.journal.directory import JOURNALS
from tidefs.client.modlog import log
from tidefs.client.salvage.changes import Outcome
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.errors import Code
from tidefs.fs.limits import GIB, JOURNAL_STREAM_BYTES, KIB, MIB
from tidefs.fs.messages.modlog import BeginLog, ResumeJournal

from ..harness import compose
from ..harness.stage import play
from .outage_scenes import (
    APPEND,
    LOCK,
    WHOLE,
    A,
    B,
    buffering,
    contents,
    cut_off,
    error_of,
    line,
    outage,
    save,
    tree_of,
    write,
)
from .replay_scenes import Store, copies, fill_disks, mode_of, stores
from .scene_steps import until

__all__ = ["stores"]

MODES = ["strict", "afs", "coda"]
NEW = {(b"d",): None, (b"d", b"small"): b"s" * 100, (b"d", b"large"): b"l" * MIB}


def disk_of(stage):
    return stage._hosts["c0"].disk


def segments(disk):
    names = disk.names(JOURNALS) if disk.exists(JOURNALS) else []
    return [f"{JOURNALS}/{name}" for name in names if not name.endswith("lock")]


async def sync_disk(disk):
    """sync(2)."""
    for path in disk.paths():
        await disk.open(path).sync()
    for directory in ("", *disk.directories()):
        await disk.sync_directory(directory)


async def work(user):
    await user.mkdir((b"d",), 0o755)
    await save(user, (b"d", b"temporary"), NEW[b"d", b"small"])
    await user.rename((b"d", b"temporary"), (b"d", b"small"), 0)
    await save(user, (b"d", b"large"), NEW[b"d", b"large"])
    await user.unlink(B)


async def kill(stage, user):
    assert user.vfs.core.changes.count
    stage.kill("c0")
    await trio.sleep(0.01)


async def remount(stage, mode="strict", **options):
    user = await stage.mount("c0", mode, keeps_disk=True, **options)
    await trio.sleep(20)
    assert not segments(disk_of(stage))
    return user


async def has_work(stage):
    tree = await tree_of(await stage.mount("c1", "uncached"))
    return NEW.items() <= tree.items() and B not in tree and not copies(tree)


@pytest.mark.parametrize("mode", MODES)
def test_the_next_mount_sends_the_changes_of_a_killed_one(mode, stores):
    async def scene(stage):
        user = await buffering(stage, mode)
        with cut_off(stage):
            await work(user)
            await kill(stage, user)
        await remount(stage, mode)
        assert await has_work(stage)
        assert not stores[1].changes

    play(scene)


def test_an_offline_mount_shows_the_changes_of_a_killed_one():
    async def scene(stage):
        user = await buffering(stage, "coda")
        with cut_off(stage):
            await work(user)
            stage.kill("c0")
            user = await stage.mount("c0", "coda", keeps_disk=True)
            assert await contents(user, (b"d", b"large")) == NEW[b"d", b"large"]
        await trio.sleep(40)
        assert await has_work(stage)

    play(scene)


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("is_sent", [False, True])
@pytest.mark.parametrize("seed", "abc")
def test_synced_changes_survive_a_power_loss_and_are_applied_once(mode, is_sent, seed, stores):
    """After the sync, the journal on the disk may know nothing of later batches."""

    async def scene(stage):
        user = await buffering(stage, mode)
        await work(user)
        await sync_disk(disk_of(stage))
        if is_sent:
            synced = deepcopy(disk_of(stage))
            for name in (b"x", b"y"):
                await user.mkdir((name,), 0o755)
                await user.vfs.core.write_back.flush()
            stage.kill("c0")
            stage._left["c0"] = synced
        else:
            stage.kill("c0")
        await remount(stage, mode, power_loss=seed)
        assert await has_work(stage)
        assert not stores[1].changes

    play(scene)


@pytest.mark.parametrize("size", [10, 40 * KIB])
@pytest.mark.parametrize("fate", ["unsent", "unanswered", "synced"])
def test_a_logger_s_lines_are_appended_once_beside_another_writer(fate, size, stores):
    async def scene(stage):
        user = await buffering(stage, size=size, end=b"\n")
        file = await user.open(A, APPEND)
        lines = [line(b"%d" % number, 20) for number in range(8)]
        for one in lines:
            await file.write(0, one)
            if fate == "synced" and one is not lines[-1]:
                await file.fsync()
        if fate == "unanswered":
            with cut_off(stage, only_replies=True):
                user.vfs.core.write_back.hurry()
                await trio.sleep(0.2)
                await kill(stage, user)
        else:
            await kill(stage, user)
        other = await stage.mount("c1")
        await write(other, A, b"other\n", APPEND)
        await remount(stage)
        found = (await contents(other, A))[size:].splitlines(keepends=True)
        assert sorted(found) == sorted([*lines, b"other\n"])
        assert not stores[2].changes

    play(scene)


def test_a_stream_is_journaled_when_it_is_closed_or_a_name_changes():
    async def scene(stage):
        user = await buffering(stage, size=40 * KIB)
        data = bytes(range(256)) * 4 * KIB
        files = {path: await user.open(path, os.O_WRONLY) for path in (A, B, LOCK)}

        async def stream(path):
            for at in range(0, len(data), 64 * KIB):
                await files[path].write(at, data[at : at + 64 * KIB])

        await files[A].write(0, b"x")
        with cut_off(stage):
            await stream(A)
            await user.mkdir((b"done",), 0o755)
            await stream(B)
            await stream(LOCK)
            await files[B].close()
            await kill(stage, user)
        user = await remount(stage)
        assert await contents(user, A) == await contents(user, B) == data
        assert await contents(user, LOCK) == data[:JOURNAL_STREAM_BYTES]

    play(scene)


@pytest.mark.parametrize("rival", ["none", "locks", "writes"])
def test_changes_under_a_lock_never_mix_with_those_of_its_next_holder(rival, stores):
    async def scene(stage):
        user = await buffering(stage)
        lock = await user.open(LOCK)
        await lock.lock(1, WHOLE, wait=True, flock=False)
        processes = user.vfs.core.locking_processes
        (process,) = processes.by_pid.values()
        for path in (A, B):
            await write(user, path, b"first")
        await user.sync_directory(())
        for path in (A, B):
            processes.bind((await user.look(path)).inode, process)
            await write(user, path, b"ours!")
        await kill(stage, user)
        other = await stage.mount("c1")
        if rival == "locks":
            await (await other.open(LOCK)).lock(2, WHOLE, wait=True, flock=False)
        if rival == "writes":
            await write(other, A, b"their")
        await remount(stage)
        assert (await contents(other, B))[:5] == (b"ours!" if rival == "none" else b"first")
        assert len(stores[2].changes) == (0 if rival == "none" else 2)

    play(scene)


def test_a_replayed_file_stays_as_private_as_its_directory_was():
    async def scene(stage):
        user = await buffering(stage)
        await user.mkdir((b"home",), 0o700)
        await user.mkdir((b"home", b"notes"), 0o755)
        await user.sync_directory(())
        await save(user, (b"home", b"notes", b"secret"), b"secret")
        await kill(stage, user)
        other = await stage.mount("c1")
        await other.rename((b"home", b"notes"), (b"public",), 0)
        await remount(stage)
        assert await mode_of(other, (b"public", b"secret")) == 0o600

    play(scene)


def test_a_file_that_both_have_rewritten_has_a_conflict_copy(stores):
    async def scene(stage):
        user = await buffering(stage)
        await write(user, A, b"ours, and longer")
        await kill(stage, user)
        other = await stage.mount("c1")
        await write(other, A, b"theirs")
        await remount(stage)
        assert list(copies(await tree_of(other)).values()) == [b"ours, and longer"]
        assert stores[2].listed() == [(Outcome.COPIED, "conflict copy")]

    play(scene)


@pytest.mark.parametrize("word", ["ResumeJournal", "Reintegrate", "GetContent", "BeginLog"])
def test_a_mount_can_be_killed_while_it_sends_a_journal(word, stores):
    async def scene(stage):
        user = await buffering(stage)
        await work(user)
        await kill(stage, user)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: stage.mount("c0", keeps_disk=True))
            await stage.seen("c0>", word)
            stage.kill("c0")
            nursery.cancel_scope.cancel()
        await remount(stage)
        assert await has_work(stage)
        assert not any(store.changes for store in stores)

    play(scene)


def test_changes_survive_in_several_segments(monkeypatch):
    monkeypatch.setattr(writer, "SEGMENT_BYTES", 300)

    async def scene(stage):
        user = await buffering(stage)
        with cut_off(stage):
            await work(user)
            assert len(segments(disk_of(stage))) > 3
            await kill(stage, user)
        await remount(stage)
        assert await has_work(stage)

    play(scene)


def test_a_mount_without_space_for_its_journal_buffers_nothing():
    async def scene(stage):
        user = await buffering(stage)
        await trio.sleep(2)
        disk = disk_of(stage)
        assert not segments(disk), "sent changes are erased"
        free_bytes = disk.space().free_bytes
        disk.capacity_bytes -= free_bytes - 100 * KIB
        await work(user)
        assert not user.vfs.core.changes.count
        assert "space" in user.vfs.core.journal.trouble
        disk.capacity_bytes += free_bytes
        await trio.sleep(2)
        await save(user, (b"d", b"later"), b"buffered")
        assert user.vfs.core.changes.count
        assert not user.vfs.core.journal.trouble

    play(scene)


def test_the_changes_behind_damage_are_saved_and_not_applied(stores):
    async def scene(stage):
        user = await buffering(stage)
        for name in (b"first", b"second", b"third"):
            await save(user, (name,), name.upper())
        (path,) = segments(disk_of(stage))
        file = disk_of(stage).open(path)
        file.write((await file.read(0, file.size())).index(b"SECOND"), [b"?"])
        await kill(stage, user)
        tree = await tree_of(await remount(stage))
        assert (tree[b"first",], tree[b"second",]) == (b"FIRST", b"")
        assert (b"third",) not in tree
        assert [change.what for change in stores[1].changes] == ["create", "write", "earlier mount"]
        assert stores[1].changes[1].pieces == [(0, b"THIRD")]

    play(scene)


def test_a_journal_that_the_servers_do_not_know_is_saved_and_not_applied(stores):
    async def scene(stage):
        user = await buffering(stage)
        await save(user, (b"new",), b"data")
        log_id = user.vfs.core.write_back.log_id
        await kill(stage, user)
        other = await stage.mount("c1")
        await other.vfs.core.meta.call(BeginLog(log_id))
        assert (b"new",) not in await tree_of(await remount(stage))
        assert stores[2].listed() == [(Outcome.LOST, "create"), (Outcome.LOST, "write")]

    play(scene)


def test_appends_that_an_earlier_commit_has_taken_are_not_repeated(monkeypatch):
    monkeypatch.setattr(log, "REINTEGRATED_AT_ONCE_MAX", 2)

    async def scene(stage):
        user = await buffering(stage, size=40 * KIB, end=b"\n")
        await write(user, A, b"first\n", APPEND)
        await user.change(A, NewAttributes(mode=0o640))
        await write(user, A, b"second\n", APPEND)
        user.vfs.core.write_back.hurry()
        await stage.seen("c0>", "Reintegrate")
        await kill(stage, user)
        other = await stage.mount("c1")
        await write(other, A, b"other\n", APPEND)
        await remount(stage)
        assert (await contents(other, A))[40 * KIB :] == b"first\nsecond\nother\n"

    play(scene)


def test_a_delayed_batch_of_a_killed_mount_is_not_applied_beside_its_journal(stores):
    async def scene(stage):
        user = await buffering(stage, end=b"\n")
        await write(user, A, b"line\n", APPEND)
        (record,) = user.vfs.core.changes
        delayed = user.vfs.core.write_back._sender.request(
            [record.made(record.request, is_exclusive=True)]
        )
        await kill(stage, user)
        other = await stage.mount("c1")
        meta = other.vfs.core.meta
        await meta.call(ResumeJournal(user.vfs.core.journal.id))
        assert not (await meta.call(delayed, [record.payload])).versions
        await remount(stage)
        assert (await contents(other, A))[10:] == b"line\n"

    play(scene)


@pytest.mark.parametrize("loses_power", [False, True])
@pytest.mark.parametrize("grows", [False, True], ids=["in place", "under a tail"])
def test_the_journal_puts_no_older_data_over_synced_data(grows, loses_power):
    async def scene(stage):
        user = await buffering(stage, size=MIB)
        file = await user.open(A, os.O_WRONLY)
        at = 0
        for number in range(10):
            at = MIB + 3 * number if grows else 0
            await file.write(at, b"xxx")
            await file.fdatasync()
        at += 3 * grows
        await file.write(at, b"old")
        await sync_disk(disk_of(stage))
        synced = deepcopy(disk_of(stage))
        for _ in range(3):  # the file becomes a stream
            await file.write(at + 3, bytes(100 * KIB))
        await file.write(at, b"new")
        await file.fdatasync()
        await kill(stage, user)
        if loses_power:
            stage._left["c0"] = synced
        user = await remount(stage, power_loss="seed" * loses_power)
        assert (await contents(user, A))[at:][:3] == b"new"

    play(scene)


def test_the_last_overwrite_of_a_closed_database_survives_a_power_loss_after_a_sync():
    async def scene(stage):
        user = await buffering(stage, size=MIB)
        file = await user.open(A, os.O_WRONLY)
        for _ in range(10):
            await file.write(0, b"old")
            await file.fdatasync()
        await file.write(0, b"new")
        await file.close()
        await sync_disk(disk_of(stage))
        stage.kill("c0")
        assert (await contents(await remount(stage, power_loss="seed"), A))[:3] == b"new"

    play(scene)


PRECIOUS = b"p" * 300 * KIB


async def lose_unsaved(stage, stores, mode="strict"):
    """A new file is lost with its directory while the record cannot be written. A removal follows
    it in the log. Later changes are applied."""
    user, other = await buffering(stage, mode), await stage.mount("c1")
    await user.entries((b"1",))
    await save(user, (b"1", b"lease"), b"")
    await user.unlink((b"1", b"lease"))
    await user.sync_directory(())
    stores[0].is_full = True
    async with outage(stage):
        await save(user, (b"1", b"report"), PRECIOUS)
        await user.unlink(B)
        await other.rmdir((b"1",))
    await user.vfs.core.write_back.flush()
    assert stores[0].failure
    await save(user, (b"later",), b"applied")
    await trio.sleep(3)
    return user, other


def saved_data(store):
    return b"".join(data for change in store.changes for _, data in change.pieces)


@pytest.fixture
def clients(stores, monkeypatch):
    """The clients, in the order of the mounts."""
    found, opened = [], compose.open_client

    async def noting(*arguments, **options):
        found.append(await opened(*arguments, **options))
        return found[-1]

    monkeypatch.setattr(compose, "open_client", noting)
    return found


@pytest.mark.parametrize("mode", ["strict", "afs"])
@pytest.mark.parametrize("end", ["unmount", "kill", "power loss"])
def test_the_next_mount_saves_what_a_full_disk_has_refused(mode, end, stores, clients):
    async def scene(stage):
        _, other = await lose_unsaved(stage, stores, mode)
        if end == "unmount":
            assert await error_of(clients[0].close()) is Code.DEVICE_ERROR
        else:
            stage.kill("c0")
        await remount(stage, mode, power_loss="seed" * (end == "power loss"))
        assert saved_data(stores[2]) == PRECIOUS
        assert stores[2].listed()[-1] == (Outcome.LOST, "unlink")
        tree = await tree_of(other)
        assert (B in tree, tree[b"later",]) == (True, b"applied")

    play(scene)


def test_unsaved_changes_outlast_a_mount_whose_disk_is_still_full(stores, monkeypatch):
    async def scene(stage):
        await lose_unsaved(stage, stores)
        stage.kill("c0")
        with monkeypatch.context() as patch:
            patch.setattr(Store, "is_full", True)
            await stage.mount("c0", keeps_disk=True)
            assert stores[2].failure
            stage.kill("c0")
        await remount(stage)
        assert saved_data(stores[3]) == PRECIOUS

    play(scene)


@pytest.mark.parametrize("is_unmounted", [False, True])
def test_the_journal_gives_up_lost_changes_once_they_are_saved(is_unmounted, stores, clients):
    async def scene(stage):
        user, _ = await lose_unsaved(stage, stores)
        stores[0].is_full = False
        if is_unmounted:
            await error_of(clients[0].close())
        else:
            stores[0].save_again(stage.nursery)
            await stores[0].wait_saved()
            await save(user, (b"buffered",), b"again")
            assert user.vfs.core.changes.count
            await user.vfs.core.write_back.flush()
            stage.kill("c0")
        assert not stores[0].failure
        await remount(stage)
        assert not stores[2].changes

    play(scene)


@pytest.mark.parametrize(
    ("mode", "path", "is_stored"),
    [*((mode, (b"new",), False) for mode in MODES), ("strict", A, False), ("strict", A, True)],
)
def test_the_journal_has_parked_data_that_a_full_disk_has_refused(mode, path, is_stored, stores):
    async def scene(stage):
        user = await buffering(stage, mode, size=40 * KIB)
        fill_disks(stage)
        await trio.sleep(1)  # a chunkserver caches its free space
        stores[0].is_full = True
        await (write(user, A, PRECIOUS, APPEND) if path == A else save(user, path, PRECIOUS))
        await user.unlink(B)
        await user.vfs.core.write_back.flush()
        assert user.vfs.core.changes.parked
        if is_stored:
            stage.cluster.chunkservers[0].disk.capacity_bytes += 2 * GIB
            await until(lambda: not user.vfs.core.changes.parked)
        stage.kill("c0")
        await remount(stage, mode)
        assert saved_data(stores[1]) == (b"" if is_stored else PRECIOUS)

    play(scene)
