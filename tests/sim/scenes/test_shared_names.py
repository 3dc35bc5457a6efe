"""Names that several mounts use: replaced names, and the files that a lock protects."""

import errno
import os
from contextlib import asynccontextmanager, suppress

import pytest
import trio
from tidefs.client.fuse.protocol import notify
from tidefs.client.fuse.protocol.opcodes import Opcode
from tidefs.client.vfs.interface import LockRange
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import LOOKUP_PIN_MS, SESSION_LEASE_MS
from tidefs.fs.messages.meta import Open
from tidefs.tests.sim.harness.fuse_threads import FIRST_PID, Notifications, processes
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.tiers import full

from .name_calls import MODES, create, exists, fails_with
from .outage_scenes import stay_alone

DATABASE, JOURNAL = (b"db",), (b"db-journal",)


async def locked_database(user):
    file = await user.open(DATABASE)
    await file.lock(1, LockRange(exclusive=True, start=0, end=100, pid=1), wait=True, flock=False)
    return file


# --- replaced names


@pytest.mark.parametrize("mode", [*MODES, "coda"])
@pytest.mark.parametrize("fails_over", [False, True])
def test_a_name_that_always_exists_can_be_opened(mode, fails_over):
    """After ESTALE, Linux repeats the lookup and the open once."""

    async def scene(stage):
        writer = await stage.mount("c0", "uncached")
        reader, _ = processes(await stage.mount("c1", mode))

        async def replaced_by(data):
            inode = await reader.lookup(b"db")
            await create(writer, (b"new",), data)
            await writer.rename((b"new",), DATABASE, 0)
            await trio.sleep(0.5)
            return inode

        await create(writer, DATABASE)
        with fails_with(errno.ESTALE):
            await reader.open_inode(await replaced_by(b"second"), os.O_RDONLY)
        inode = await replaced_by(b"third")
        if fails_over:
            stage.restart(stage.leader())
        file = await reader.open_inode(inode, os.O_RDONLY)
        await trio.sleep(5)
        assert await reader.read(file, 100) == b"second"
        await reader.close(file)
        await trio.sleep(1)
        await assert_released(writer, inode)

    play(scene)


async def assert_released(user, inode):
    with pytest.raises(TideError) as raised:
        await user.vfs.core.meta.call(Open(inode, 0))
    assert raised.value.code is Code.STALE_HANDLE


@pytest.mark.parametrize("mode", [*MODES, "coda"])
def test_a_replaced_symbolic_link_is_retained_for_a_limited_time(mode):
    async def scene(stage):
        writer = await stage.mount("c0", "uncached")
        reader, _ = processes(await stage.mount("c1", mode))

        async def replaced_by(target):
            inode = await reader.lookup(b"link")
            await writer.symlink((b"new",), target)
            await writer.rename((b"new",), (b"link",), 0)
            await trio.sleep(0.5)
            return inode

        await writer.symlink((b"link",), b"first")
        with fails_with(errno.ESTALE):
            await reader.call(Opcode.READLINK, await replaced_by(b"second"))
        inode = await replaced_by(b"third")
        assert (await reader.call(Opcode.READLINK, inode)).endswith(b"second")
        await trio.sleep(LOOKUP_PIN_MS / 1000 + 1)
        await assert_released(writer, inode)

    play(scene)


def test_a_pinned_file_that_is_opened_under_its_lease_is_released():
    async def scene(stage):
        writer = await stage.mount("c0", "uncached")
        reader, _ = processes(await stage.mount("c1"))
        await create(writer, DATABASE)
        with fails_with(errno.ESTALE):
            await reader.open_inode(999_999, os.O_RDONLY)
        file = await reader.open(b"db")
        await trio.sleep(1)
        await reader.close(file)
        await writer.unlink(DATABASE)
        await trio.sleep(1)
        await assert_released(writer, file[0])

    play(scene)


# --- the next holder of a lock


def test_the_next_holder_of_a_lock_finds_the_journal():
    found = []

    async def scene(stage):
        first = await stage.mount("c0", "nfs")
        await create(first, DATABASE)
        await trio.sleep(30)
        second = await stage.mount("c1", "nfs")
        await second.read_all(DATABASE)
        assert not await exists(second, JOURNAL)
        file = await locked_database(first)
        await create(first, JOURNAL)
        await file.close()
        await locked_database(second)
        found.append(await exists(second, JOURNAL))

    play(scene)
    assert found == [True]


@pytest.mark.parametrize("can_expire", [True, False])
def test_a_grant_expires_what_the_kernel_was_sent_since_the_last_grant(can_expire):
    async def scene(stage):
        other, caches = await stage.mount("c0", "uncached"), Notifications(can_expire=can_expire)
        await create(other, DATABASE)
        await create(other, JOURNAL)
        holder, _ = processes(await stage.mount("c1", "nfs"), caches=caches)
        database, journal = await holder.open(b"db"), await holder.lookup(b"db-journal")
        await other.unlink(JOURNAL)
        for _ in range(2):
            await holder.lock(database)
            await holder.unlock(database)
        names = [notify.expire_name(ROOT, name) for name in DATABASE + JOURNAL]
        if not can_expire:
            names = [notify.invalidate_name(ROOT, b"db-journal")]
        attributes = map(notify.invalidate_attributes, (database[0], journal))
        assert sorted(caches.sent) == sorted([*names, *attributes])

    play(scene)


def test_a_grant_expires_a_reply_that_was_in_flight():
    async def scene(stage):
        other, caches = await stage.mount("c0"), Notifications()
        await create(await stage.mount("c2", "uncached"), DATABASE)
        holder, bystander = processes(await stage.mount("c1", "nfs"), caches=caches)
        database = await holder.open(b"db")
        await other.look(())
        with stage.kept_back("c0", "m1"):  # the change waits for a recall
            stage.nursery.start_soon(bystander.mkdir, b"late")
            await trio.sleep(1)
            await holder.lock(database)
        assert notify.expire_name(ROOT, b"late") in caches.sent

    play(scene)


def test_names_are_revalidated_after_a_suspension():
    async def scene(stage):
        first, second = await stage.mount("c0", "nfs"), await stage.mount("c1", "nfs")
        await create(first, DATABASE)
        await trio.sleep(70)
        assert not await exists(second, JOURNAL)
        await create(first, JOURNAL)
        await trio.sleep(2)
        assert not await exists(second, JOURNAL)
        stage.clock_of("c1").asleep_s += 3_600
        await trio.sleep(1)
        assert await exists(second, JOURNAL)

    play(scene)


def test_an_unlock_commits_the_writes_to_other_files():
    async def scene(stage):
        holder, _, database, second = await holding(stage, "nfs")
        await holder.write(await holder.open(b"db-journal"), b"last")
        await holder.close(database)
        assert (await second.read_all(JOURNAL))[1] == b"last"

    play(scene)


def test_a_journal_is_removed_while_its_failed_writer_publishes_it(caplog):
    async def scene(stage):
        user = await stage.mount("c0", "afs")
        for path in ((b"a",), (b"b",), (b"c",), JOURNAL):  # the last is under a write lease
            await user.entries(())
            await create(user, path)
            await trio.sleep(1)
        holder, successor = processes(user)
        journal = await holder.open(b"db-journal")
        await holder.write(journal, b"last" * 10_000)
        stage.nursery.start_soon(holder.close, journal)
        await stage.seen("c0>m1", "Publish#")
        await stage.seen("c0>m1", "Unlock#")
        await successor.unlink(b"db-journal")
        await trio.sleep(5)

    play(scene)
    assert "not as predicted" not in caplog.text


# --- the former holder of a lock


async def holding(stage, mode, data=b"data", pid=FIRST_PID):
    """A holder, another process of its mount, the locked file, and a user of another mount."""
    first, second = stay_alone(await stage.mount("c0", mode)), await stage.mount("c1")
    for path in (DATABASE, JOURNAL, (b"old",), (b"other",)):
        await create(first, path, data)
    await trio.sleep(1)
    holder, bystander = processes(first, (pid, FIRST_PID + 1))
    database = await holder.open(b"db")
    await holder.lock(database)
    return holder, bystander, database, second


@asynccontextmanager
async def superseded(stage, second, data=b"next"):
    """The body runs when the holder has just been cut off, and may start tasks. The next holder
    then writes the journal, which must survive the return of the first."""
    async with trio.open_nursery() as nursery:
        with stage.kept_back("c0", "m1"), stage.kept_back("m1", "c0"):
            yield nursery
            await trio.sleep(2 * SESSION_LEASE_MS / 1000)
            await locked_database(second)
            journal = await second.open(JOURNAL)
            await journal.write(0, data)
            await journal.fsync()
            await trio.sleep(5)
    await trio.sleep(30)
    assert (await (await stage.mount("c2")).read_all(JOURNAL))[1] == data


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("pid", [FIRST_PID, 0])
def test_a_former_holder_of_a_lock_cannot_remove_the_next_journal(mode, pid):
    async def scene(stage):
        holder, bystander, database, second = await holding(stage, mode, pid=pid)
        async with superseded(stage, second):
            pass
        with fails_with(errno.EIO):
            await holder.unlink(b"db-journal")
        assert await exists(second, JOURNAL)
        await bystander.unlink(b"other")
        with fails_with(errno.EIO):
            await holder.close(database)
        await holder.unlink(b"old")

    play(scene)


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("delay_s", [full(0), 8, full(27)])
@pytest.mark.parametrize("change", ["unlink", "rename", "truncate", "write", "write chunk"])
def test_a_change_under_a_lock_is_not_applied_in_a_later_session(mode, delay_s, change):
    """The change is buffered, or is sent before the client has noticed the expiry."""
    repeats = 10_000 if change == "write chunk" else 1

    async def scene(stage):
        holder, _, _, second = await holding(stage, mode, b"data" * repeats)
        journal = await holder.open(b"db-journal")
        await holder.write(journal, b"mine")
        await holder.fsync(journal)

        async def attempt():
            await trio.sleep(delay_s)
            if change == "unlink":
                await holder.unlink(b"db-journal")
            elif change == "rename":
                await holder.rename(b"old", b"db-journal")
            elif change == "truncate":
                await holder.close(await holder.open_inode(journal[0], os.O_RDWR | os.O_TRUNC))
            else:
                await holder.write(journal, b"late")
            await holder.fsync(journal)
            await holder.close(journal)

        async def refused():
            with fails_with(errno.EIO):
                await attempt()

        async with superseded(stage, second, b"next" * repeats) as nursery:
            nursery.start_soon(refused)

    play(scene)


@pytest.mark.parametrize("mode", ["strict", "nfs", "uncached"])
def test_a_former_holder_cannot_use_its_write_grant(mode):
    """The next holder has the lock before the chunkserver learns of the expiry."""

    async def scene(stage):
        holder, _, _, second = await holding(stage, mode)
        journal = await holder.open(b"db-journal")
        await holder.write(journal, b"mine" * 10_000)
        await holder.fsync(journal)

        async def late():
            with suppress(OSError):
                await holder.write(journal, b"late")
                await holder.fsync(journal)

        with stage.kept_back("c0", "m1"):
            await trio.sleep(SESSION_LEASE_MS / 1000 - 1.5)
            with stage.kept_back("m1", "s1"):
                await locked_database(second)
                stage.nursery.start_soon(late)
                await trio.sleep(0.1)
        assert (await second.read_all(JOURNAL))[1][:4] == b"mine"

    play(scene)


@pytest.mark.parametrize("mode", ["strict", "afs", "nfs"])
def test_only_the_buffered_changes_of_the_holder_are_dropped_and_reported(mode):
    async def scene(stage):
        holder, bystander, _, second = await holding(stage, mode)
        own, other = await holder.open(b"old"), await bystander.open(b"other")
        await holder.write(own, b"data")
        await bystander.write(other, b"data")
        await bystander.fsync(other)
        async with superseded(stage, second):
            await bystander.write(other, b"kept")  # no overwrite would follow the lost change
            await holder.write(own, b"lost")
        with fails_with(errno.EIO):
            await holder.close(own)
        await bystander.close(other)
        assert (await second.read_all((b"old",)))[1] == b"data"
        assert (await second.read_all((b"other",)))[1] == b"kept"
        assert await bystander.read(await bystander.open(b"old"), 9) == b"data"

    play(scene)


def test_a_logged_change_stays_bound_after_a_release_that_was_not_reported():
    async def scene(stage):
        holder, bystander, database, second = await holding(stage, "strict")
        await holder.unlock(database)
        await holder.write(database, b"leased")
        for name in (b"a", b"b", b"c"):  # these acquire write leases
            await bystander.mkdir(name)
            await trio.sleep(2)
        with fails_with(errno.ENOENT):
            await bystander.lookup(b"kept")
        await holder.lock(database)
        began_s = trio.current_time()
        async with superseded(stage, second):
            await holder.rename(b"old", b"db-journal")
            await holder.unlock(database)
            await bystander.mkdir(b"kept")
            assert trio.current_time() == began_s, "all calls were local"
        assert await exists(second, (b"kept",))
        assert await holder.lookup(b"old")

    play(scene)


def test_a_mount_without_locks_tracks_nothing():
    async def scene(stage):
        user = await stage.mount("c0")
        await create(user, DATABASE)
        await create(user, JOURNAL)
        holder, _ = processes(user)
        database, table = await holder.open(b"db"), user.vfs.locking_processes
        await holder.lock(database)
        await holder.write(await holder.open(b"db-journal"), b"mine")
        with suppress(FileNotFoundError):
            await holder.unlink(b"missing")
        assert (len(table.by_pid), len(table.bound)) == (1, 1)
        await holder.unlock(database)
        assert (table.by_pid, table.bound) == ({}, {})

    play(scene)


def test_a_reported_loss_does_not_fail_the_next_process():
    async def scene(stage):
        holder, successor, database, second = await holding(stage, "strict", b"data" * 10_000)
        files = [database, await holder.open(b"db-journal")]
        for file in files:
            await holder.write(file, b"mine")
            await holder.fsync(file)
        with stage.kept_back("c0", "m1"):
            for file in files:
                await holder.write(file, b"lost")
            await trio.sleep(2 * SESSION_LEASE_MS / 1000)
            await (await locked_database(second)).close()
        await stage.seen("c0>m1", "ReclaimSession#")
        await stage.seen("m1>c0", "reply#")
        for file in files:
            with fails_with(errno.EIO):
                await holder.close(file)
        await trio.sleep(5)
        for name in (b"db", b"db-journal"):
            await successor.write(await successor.open(name), b"next")

    play(scene)


def test_another_process_can_rename_a_file_that_the_holder_has_written():
    async def scene(stage):
        holder, bystander, _, second = await holding(stage, "strict")
        for names in [(b"other", b"new"), (b"new", b"other")] * 2:  # acquires the write lease
            await bystander.rename(*names)
            await trio.sleep(0.1)
        file = await holder.open(b"old")
        await holder.write(file, b"mine")
        await holder.fsync(file)
        with stage.kept_back("c0", "m1"):
            await bystander.rename(b"old", b"new")
            await trio.sleep(2 * SESSION_LEASE_MS / 1000)
            await locked_database(second)
        await trio.sleep(10)
        assert (await second.read_all((b"new",)))[1] == b"mine"

    play(scene)
