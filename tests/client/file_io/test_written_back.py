"""Write-back: the servers reach the client's state, and no client sees a partial result."""

import os
from contextlib import nullcontext, suppress

import pytest
import trio
import trio.testing
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace
from tidefs.client.file_io.dirty_ranges import WRITE_RANGES_MAX
from tidefs.client.merge.conflict_names import is_conflict_name
from tidefs.client.vfs import takeover
from tidefs.client.vfs.interface import LockRange, NewAttributes
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import (
    INLINE_MAX_BYTES,
    KIB,
    WRITE_BACK_MS,
    WRITE_BEHIND_AGE_MS,
    WRITE_LEASE_BACKOFF_MS,
)
from tidefs.fs.messages import meta
from tidefs.fs.messages.modlog import Reintegrate
from tidefs.tests.client.file_io.write_back_scenes import (
    ME,
    ROOT,
    RW,
    calls,
    compare,
    has_alone,
    make,
    on_alone,
)
from tidefs.tests.depth import deep

from .write_back_scenes import LARGE, make_large

__all__ = ["has_alone", "on_alone"]


async def test_changes_under_a_write_lease_send_no_requests(autojump_clock, cluster, on_alone):
    async with on_alone() as mount:
        for name in (b"a", b"b", b"folder"):
            with suppress(TideError):
                await mount.lookup(ROOT, name)
        calls(cluster)
        inode, handle = await make(mount, b"a")
        directory = mount.known_to_answer("mkdir", ROOT, b"folder", 0o755, ME).attributes.inode
        mount.known_to_answer("symlink", directory, b"link", b"target", ME)
        mount.known_to_answer("setattr", inode, NewAttributes(mode=0o600), None)
        mount.known_to_answer("link", inode, directory, b"second")
        mount.known_to_answer("rename", ROOT, b"a", ROOT, b"b", 0)
        mount.known_to_answer("unlink", directory, b"link")
        assert bytes(mount.known_to_answer("read", handle, 0, 100)) == b"bytes"
        assert calls(cluster) == []
        await mount.fsync(handle, False)
        assert calls(cluster) == ["Reintegrate"]
        assert cluster.content(inode) == b"bytes"
        assert cluster.state.lookup(ROOT, b"b").attributes.mode == 0o600
        compare(cluster, mount)


async def test_space_requests_work_on_inodes_that_are_not_written_back_yet(
    autojump_clock, cluster, on_alone
):
    """A linker preallocates its output file, and df(1) may query a new directory."""
    async with on_alone() as mount:
        _, handle = await make(mount, data=b"")
        await mount.fallocate(handle, 0, 0, 10_000)
        directory = (await mount.mkdir(ROOT, b"folder", 0o755, ME)).attributes.inode
        assert (await mount.statfs(directory)).total_bytes
        assert cluster.state.lookup(ROOT, b"file").attributes.size == 10_000


async def test_a_new_file_that_needs_a_chunk_sends_no_requests(autojump_clock, cluster, on_alone):
    async with on_alone() as mount:
        data = bytes(range(256)) * 100
        inode, handle = await make(mount, data=data[:5_000])
        calls(cluster)
        for start in range(5_000, len(data), 5_000):
            mount.known_to_answer("write", handle, start, data[start : start + 5_000])
        assert bytes(mount.known_to_answer("read", handle, 0, len(data))) == data
        known = mount.known_to_answer("getattr", inode, None)
        assert known.attributes.size == len(data)
        mount.known_to_answer("setattr", inode, NewAttributes(mtime_ns=5), None)
        mount.known_to_answer("flush", handle)
        mount.known_to_answer("release", handle)
        assert calls(cluster) == []
        await mount.vfs.core.write_back.flush()
        assert calls(cluster) == ["GetLayout", "GetSpace", "Reintegrate"]
        assert cluster.content(inode) == data
        assert cluster.state.attributes(inode).mtime_ns == 5
        compare(cluster, mount)
        assert not mount.vfs.files.peek(inode).has_deferred
        opened = await mount.open(inode, RW)
        assert bytes(await mount.read(opened.handle, 0, len(data))) == data


async def test_write_leases_on_directory_entries_are_acquired_in_bulk(autojump_clock, cluster, on):
    """As on a fresh mount: of many consecutive removals, only the first few send a request each."""
    async with on("strict", "strict", write_back=True) as (maker, mount):
        for number in range(40):
            await maker.mknod(ROOT, b"%d" % number, Kind.FILE, 0o644, 0, ME)
        await maker.vfs.core.write_back.flush()
        cluster.leases.clear()  # as if the creating client had unmounted
        for number in range(40):
            await mount.lookup(ROOT, b"%d" % number)
        found = calls(cluster)
        assert found.count("Lookup") < 10
        assert found.count("ReadDirectory") == 1
        for number in range(40):
            await mount.unlink(ROOT, b"%d" % number)
            await trio.sleep(0.01)
        found = calls(cluster)
        assert found.count("Unlink") < 10
        assert found.count("ClaimFree") == 1


async def remove_tree(mount, directories):
    for directory in directories:
        found = (await mount.lookup(ROOT, directory)).attributes.inode
        handle = (await mount.opendir(found)).handle
        names = [entry.name for entry, _ in await mount.readdir(handle, 0)]
        await mount.releasedir(handle)
        for name in names:
            await mount.unlink(found, name)
        await mount.rmdir(ROOT, directory)
        await trio.sleep(0.01)


async def test_a_tree_of_small_directories_is_removed_with_write_back(autojump_clock, cluster, on):
    directories = [b"%d" % number for number in range(20)]
    async with on("strict", "strict", write_back=True) as (one, other):
        for directory in directories:
            made = (await one.mkdir(ROOT, directory, 0o755, ME)).attributes.inode
            for name in (b"a", b"b"):
                await one.mknod(made, name, Kind.FILE, 0o644, 0, ME)
        await one.vfs.core.write_back.flush()
        cluster.leases.clear()  # as if the creating client had unmounted
        calls(cluster)
        await remove_tree(other, directories[:10])
        assert calls(cluster).count("Unlink") < 5, "nobody else uses them"
        await other.vfs.core.write_back.flush()
        assert cluster.state.attributes(ROOT).size == 10


async def test_small_files_read_in_sequence_are_fetched_together(autojump_clock, cluster, on):
    async with on("strict", "strict", write_back=True) as (maker, mount):
        for number in range(100):
            await maker.mknod(ROOT, b"%d" % number, Kind.FILE, 0o644, 0, ME)
            inode = (await maker.lookup(ROOT, b"%d" % number)).attributes.inode
            handle = (await maker.open(inode, RW)).handle
            await maker.write(handle, 0, b"%d bytes" % number)
            await maker.release(handle)
        await maker.vfs.core.write_back.flush()
        cluster.leases.clear()  # as if the creating client had unmounted
        calls(cluster)
        for number in range(100):
            inode = (await mount.lookup(ROOT, b"%d" % number)).attributes.inode
            handle = (await mount.open(inode, os.O_RDONLY)).handle
            assert bytes(await mount.read(handle, 0, 99)) == b"%d bytes" % number
            await mount.release(handle)
            await trio.sleep(0.01)
        found = calls(cluster)
        assert found.count("GetContents") < 10
        assert found.count("GetContent") + found.count("Open") == 0


async def test_a_tree_scan_fetches_each_directory_with_its_first_file(autojump_clock, cluster, on):
    """As ``grep -r`` does. The kernel knows all names from the listings, and looks up none."""
    async with on("nfs", "strict") as (maker, mount):
        directories = []
        for directory in range(10):
            name = b"%d" % directory
            directories.append((await maker.mkdir(ROOT, name, 0o755, ME)).attributes.inode)
            for number in range(3):
                made, opened = await maker.create(
                    directories[-1], b"%d" % number, 0o644, RW | os.O_CREAT, ME
                )
                await maker.write(opened.handle, 0, b"%d bytes" % made.attributes.inode)
                await maker.release(opened.handle)
        calls(cluster)
        for directory in directories:
            handle = (await mount.opendir(directory)).handle
            for _, known in await mount.readdir(handle, 0):
                inode = known.attributes.inode
                opened = await mount.open(inode, os.O_RDONLY)
                assert bytes(await mount.read(opened.handle, 0, 99)) == b"%d bytes" % inode
                await mount.release(opened.handle)
        found = calls(cluster)
        assert found.count("GetContents") <= len(directories) + 2
        assert found.count("GetContent") == 0


async def test_a_file_with_chunks_is_changed_with_write_back(autojump_clock, cluster, on_alone):
    async with on_alone("strict", "strict") as (mount, other):
        inode, handle = await make_large(mount, cluster, LARGE)
        for start in (100, 20_000, len(LARGE)):
            assert mount.known_to_answer("write", handle, start, b"new") == 3
        expected = LARGE[:100] + b"new" + LARGE[103:20_000] + b"new" + LARGE[20_003:] + b"new"
        assert bytes(mount.known_to_answer("read", handle, 0, 30_000)) == expected
        assert mount.known_to_answer("getattr", inode, None).attributes.size == len(expected)
        mount.known_to_answer("flush", handle)
        assert "Commit" not in calls(cluster)
        opened = await other.open(inode, os.O_RDONLY)
        assert bytes(await other.read(opened.handle, 0, 30_000)) == expected
        assert cluster.content(inode) == expected
        compare(cluster, mount)


async def test_a_file_may_be_written_to_between_other_changes(autojump_clock, cluster, on_alone):
    """Each change has its own position in the log, and the first carries all the data."""
    for is_new in (True, False):
        async with on_alone() as mount:
            if is_new:
                inode, handle = await make(mount, b"new", LARGE[:10_000])
            else:
                inode, handle = await make_large(mount, cluster, LARGE)
            for number in range(3):
                mount.known_to_answer("write", handle, 10_000 * number, b"%d" % number * 10_000)
                mount.known_to_answer("setattr", inode, NewAttributes(mode=0o600 + number), None)
            await mount.vfs.core.write_back.flush()
            expected = b"0" * 10_000 + b"1" * 10_000 + b"2" * 10_000
            assert cluster.content(inode) == expected
            compare(cluster, mount)
            calls(cluster)
            assert bytes(mount.known_to_answer("read", handle, 0, 30_000)) == expected
            assert calls(cluster) == []


async def test_a_file_is_extended_into_a_new_chunk_and_then_written_before_it(
    autojump_clock, cluster, on_alone, small, caplog
):
    with small():
        async with on_alone() as mount:
            inode, handle = await make_large(mount, cluster, LARGE)
            chunk = 256 * KIB
            await mount.write(handle, chunk + 5, b"behind")
            await mount.fsync(handle, False)
            assert await mount.write(handle, 2 * len(LARGE), b"before") == 6
            await mount.write(handle, 0, b"first")
            await mount.fsync(handle, False)
            content = cluster.content(inode)
            assert content[chunk + 5 :] == b"behind"
            assert content[2 * len(LARGE) :].startswith(b"before")
            assert content[:9] == b"first" + LARGE[5:9]
    assert "refused" not in caplog.text


async def test_a_sync_is_piggybacked_on_a_single_write_request(autojump_clock, cluster, on_alone):
    async with on_alone() as mount:
        _, handle = await make_large(mount, cluster, LARGE)
        await mount.fsync(handle, False)
        cluster.syncs.clear()
        mount.known_to_answer("write", handle, 5, b"one")
        await mount.fsync(handle, False)
        mount.known_to_answer("write", handle, 5, b"one")
        mount.known_to_answer("write", handle, 20_000, b"two")
        await mount.fsync(handle, False)
        assert cluster.syncs == []
        for number in range(WRITE_RANGES_MAX + 1):
            mount.known_to_answer("write", handle, 2 * number, b"x")
        await mount.fsync(handle, False)
        assert len(cluster.syncs) == 1
        (chunk,) = [one for one in cluster.chunks.values() if len(one.data) == len(LARGE)]
        assert chunk.synced == chunk.data


async def test_a_file_can_be_reopened_and_read_after_its_lock_was_lost(
    autojump_clock, cluster, on_alone, caplog
):
    """Data buffered under the lock is lost, and only the lock holder receives the error."""
    async with on_alone("strict", "strict") as (mount, other):
        inode, handle = await make_large(mount, cluster, LARGE)
        lock = LockRange(True, 0, 1 << 62, 7)
        await mount.setlk(handle, 1, lock, wait=False, flock=False)
        await mount.write(handle, 0, b"locked")
        mount.meta.expire_session()
        cluster.leases.clear()
        theirs = await other.open(inode, RW)
        await other.write(theirs.handle, 0, b"theirs")
        await other.fsync(theirs.handle, False)
        with pytest.raises(TideError) as caught:
            await mount.fsync(handle, False)
        assert caught.value.code is Code.DEVICE_ERROR
        before = trio.current_time()
        opened = await mount.open(inode, os.O_RDONLY)
        assert bytes(await mount.read(opened.handle, 0, 6)) == b"theirs"
        await mount.flush(opened.handle)
        assert trio.current_time() - before < 1
    caplog.clear()


@pytest.mark.parametrize("is_owner", [True, False])
async def test_only_the_owner_of_a_lock_defers_writes_to_an_inline_file(
    autojump_clock, cluster, on_alone, is_owner
):
    """The write is lost with the lock. Another process has no owner, so its write is sent."""
    async with on_alone("strict", "strict") as (mount, other):
        inode, handle = await make(mount, data=b"before")
        await mount.setlk(handle, 1, LockRange(True, 0, 1 << 62, 7), wait=False, flock=False)
        await mount.fsync(handle, False)
        processes = mount.vfs.core.locking_processes
        if is_owner:
            processes.begin_call(processes.by_pid[7], inode, print)
        calls(cluster)
        await mount.write(handle, 0, b"locked")
        if is_owner:
            processes.end_call(processes.by_pid[7], print)
        assert calls(cluster) == ([] if is_owner else ["Commit"])
        mount.meta.expire_session()
        cluster.leases.clear()
        await trio.sleep(10)
        theirs = await other.open(inode, RW)
        found = await other.read(theirs.handle, 0, 6)
        assert bytes(found) == (b"before" if is_owner else b"locked")
        with pytest.raises(TideError) if is_owner else nullcontext():
            await mount.flush(handle)
        await mount.release(handle)


async def test_a_lone_appender_waits_for_a_batch_and_takes_no_lock(
    autojump_clock, cluster, on_alone
):
    async with on_alone() as mount:
        inode, _ = await make_large(mount, cluster, LARGE)
        handle = (await mount.open(inode, os.O_WRONLY | os.O_APPEND)).handle
        async with trio.open_nursery() as nursery:
            for number in range(20):
                await mount.write(handle, len(LARGE) + number, b"x")
                nursery.start_soon(mount.vfs.core.write_back.flush)
                for _ in range(number):  # each append meets another step of the batch
                    await trio.lowlevel.checkpoint()
        await mount.fsync(handle, False)
        assert set(calls(cluster)).isdisjoint({"SetLock", "Commit"})
        assert cluster.state.tables.inodes.get(inode).size == len(LARGE) + 20


async def test_late_data_waits_for_a_contested_write_lease(
    autojump_clock, cluster, on_alone, caplog
):
    async with on_alone() as mount:
        inode, handle = await make_large(mount, cluster, LARGE)
        await mount.write(handle, 5, b"kept")
        mount.meta.lose_session()
        mount.meta.contested = 20
        await mount.fsync(handle, False)
        assert (mount.meta.contested, cluster.content(inode)[5:9]) == (0, b"kept")
    caplog.clear()


async def test_refused_data_does_not_block_later_changes(autojump_clock, cluster, on_alone, caplog):
    """An example is the data of a deleted file."""
    async with on_alone() as mount:
        _, handle = await make_large(mount, cluster, LARGE)
        mount.known_to_answer("write", handle, 0, b"for nobody")
        cluster.apply(meta.Unlink(ROOT, b"file"))
        cluster.opens.clear()
        cluster.reap()
        with pytest.raises(TideError) as caught:
            await mount.fsync(handle, False)
        assert caught.value.code is Code.STALE_HANDLE
        await make(mount, b"other")
        await mount.vfs.core.write_back.flush()
        assert cluster.state.lookup(ROOT, b"other")
    caplog.clear()


async def close_deleted_with_deferred_data(mount, cluster):
    """The close reaches the servers before the write-back log, so they refuse the Commit."""
    inode, handle = await make_large(mount, cluster, LARGE)
    await mount.unlink(ROOT, b"file")
    await mount.write(handle, 0, b"for nobody")
    await mount.vfs.core.write_back.flush()
    mount.known_to_answer("write", handle, 0, b"for nobody")
    await mount.vfs.core.writer.push_all(mount.vfs.files.peek(inode))  # as in the background
    await mount.release(handle)
    cluster.opens.clear()
    cluster.reap()
    await mount.vfs.core.write_back.flush()
    assert mount.vfs.files.peek(inode).modified


async def test_refused_data_of_a_closed_and_deleted_file_leaves_the_cache(
    autojump_clock, cluster, on_alone
):
    async with on_alone() as mount:
        await close_deleted_with_deferred_data(mount, cluster)
        with trio.move_on_after(3 * WRITE_BEHIND_AGE_MS / 1000):
            await mount.vfs.core.writer.flush_forever()
        assert mount.vfs.files.account.bytes == mount.vfs.files.blocks.pinned_bytes == 0


async def test_refused_data_of_a_closed_and_deleted_file_does_not_prevent_a_takeover(
    autojump_clock, cluster, on_alone
):
    async with on_alone() as mount:
        await close_deleted_with_deferred_data(mount, cluster)
        await takeover.drain(mount.vfs.core)
        assert takeover.obstacle(mount.vfs.core) == ""


async def test_refused_data_of_a_closed_and_deleted_file_is_no_error_at_unmount(
    autojump_clock, cluster, on_alone
):
    async with on_alone() as mount:
        await close_deleted_with_deferred_data(mount, cluster)
        await mount.vfs.close()
        assert not mount.vfs.files.modified()


async def test_commits_of_appends_are_deferred(autojump_clock, cluster, on_alone):
    async with on_alone() as mount:
        inode, _ = await make_large(mount, cluster, LARGE)
        handle = (await mount.open(inode, os.O_WRONLY | os.O_APPEND)).handle
        await mount.write(handle, len(LARGE), b"first")
        calls(cluster)
        for number in range(20):
            end = len(LARGE) + len(b"first") + 4 * number
            assert mount.known_to_answer("write", handle, end, b"line") == 4
        assert "Commit" not in calls(cluster)
        await mount.fsync(handle, False)
        assert cluster.content(inode) == LARGE + b"first" + b"line" * 20


async def test_buffered_data_outlives_the_session(autojump_clock, cluster, on_alone, caplog):
    async with on_alone() as mount:
        inode, handle = await make_large(mount, cluster, LARGE)
        await mount.write(handle, 5, b"kept")
        mount.meta.lose_session()
        await mount.fsync(handle, False)
        assert cluster.content(inode) == LARGE[:5] + b"kept" + LARGE[9:]
    assert "refused" not in caplog.text


async def test_buffered_data_does_not_overwrite_later_writes(
    autojump_clock, cluster, on_alone, caplog
):
    async with on_alone("strict", "uncached") as (mount, other):
        inode, handle = await make_large(mount, cluster, LARGE)
        theirs = await other.open(inode, RW)
        await mount.write(handle, 5, b"kept")
        mount.meta.expire_session()
        cluster.leases.clear()
        await other.write(theirs.handle, 0, b"their bytes")
        with pytest.raises(TideError) as caught:
            await mount.fsync(handle, False)
        assert caught.value.code is Code.STALE_VERSION
        await mount.fsync(handle, False)  # the error has been reported
        assert cluster.content(inode) == b"their bytes" + LARGE[11:]
        assert bytes(await mount.read(handle, 0, 11)) == b"their bytes"
        assert await mount.write(handle, 0, b"mine") == 4
        await mount.fsync(handle, False)
        assert cluster.content(inode) == b"miner bytes" + LARGE[11:]
    assert "refused" in caplog.text
    caplog.clear()


async def test_a_batch_whose_reply_was_lost_with_the_session_is_not_sent_twice(
    autojump_clock, cluster, on_alone, monkeypatch, caplog
):
    async with on_alone("strict", "uncached") as (mount, other):
        inode, handle = await make_large(mount, cluster, LARGE)
        theirs = await other.open(inode, RW)
        call, lost = mount.meta.call, []

        async def losing(request, payload=(), *, session=None):
            reply = await call(request, payload, session=session)
            if isinstance(request, Reintegrate) and not lost:
                lost.append(request)
                mount.meta.expire_session()
                cluster.leases.clear()
                await other.write(theirs.handle, 5, b"theirs")
                raise TideError(Code.SESSION_EXPIRED, "its answer is lost")
            return reply

        await mount.write(handle, 5, b"kept")
        monkeypatch.setattr(mount.meta, "call", losing)
        await mount.fsync(handle, False)
        assert lost
        assert cluster.content(inode) == LARGE[:5] + b"theirs" + LARGE[11:]
        assert bytes(await mount.read(handle, 0, 11)) == LARGE[:5] + b"theirs"
    assert "refused" not in caplog.text


async def test_a_partly_evicted_new_file_can_grow(autojump_clock, cluster, on_alone):
    """The eviction simulates memory pressure."""
    async with on_alone() as mount:
        inode, handle = await make(mount, data=LARGE[:5_000])
        mount.vfs.files.peek(inode).drop_clean()
        await mount.write(handle, 5_000, LARGE[5_000:])
        assert bytes(await mount.read(handle, 0, 99_999)) == LARGE
        await mount.fsync(handle, False)
        assert cluster.content(inode) == LARGE


async def test_changes_are_written_back_soon(autojump_clock, cluster, on_alone):
    async with on_alone() as mount:
        inode, _ = await make(mount)
        calls(cluster)
        await trio.sleep(2 * WRITE_BACK_MS / 1000)
        assert calls(cluster) == ["Reintegrate"]
        assert cluster.content(inode) == b"bytes"


async def test_changes_made_while_a_batch_is_in_flight_are_written_back_soon(
    autojump_clock, cluster, on_alone
):
    async with on_alone() as mount:
        await trio.sleep(2 * WRITE_BACK_MS / 1000)
        inode, handle = await make(mount)
        calls(cluster)
        while "Reintegrate" not in calls(cluster):  # noqa: ASYNC110
            await trio.sleep(0.0001)
        assert mount.vfs.core.changes.is_new(inode), "the batch is on its way"
        mount.known_to_answer("setattr", inode, NewAttributes(mode=0o600), handle)
        await trio.sleep(2 * WRITE_BACK_MS / 1000)
        assert cluster.state.tables.inodes.require(inode).mode == 0o600


async def test_a_reader_sees_all_earlier_changes(autojump_clock, cluster, on_alone):
    """An effect is never visible before its cause, because the log is always sent from its
    start."""
    async with on_alone("strict", "strict") as (maker, other):
        with suppress(TideError):
            await maker.lookup(ROOT, b"folder")
        directory = maker.known_to_answer("mkdir", ROOT, b"folder", 0o755, ME).attributes.inode
        inode, _ = await make(maker, b"cause")
        await make(maker, b"effect", parent=directory)
        await other.lookup(directory, b"effect")
        assert cluster.content(inode) == b"bytes"
        assert (await other.getattr(inode, None)).attributes.size == 5


async def test_a_reader_waits_until_the_servers_accept_the_write_back(
    autojump_clock, cluster, on_alone
):
    """The metaservers' disk is temporarily full."""
    async with on_alone("strict", "strict") as (maker, other):
        await make(maker)
        full = TideError(Code.NO_SPACE, "the disk with the metadata is full")
        cluster.weather.call_failures[Reintegrate] = [full] * 3
        assert (await other.lookup(ROOT, b"file")).attributes.size == 5


async def test_a_recalled_directory_gets_a_write_lease_at_its_next_change(
    autojump_clock, cluster, on_alone
):
    async with on_alone("strict", "strict") as (maker, other):
        await other.getattr(ROOT, None)
        calls(cluster)
        for number in range(5):
            await maker.mknod(ROOT, b"%d" % number, Kind.FILE, 0o644, 0, ME)
        sent = calls(cluster)
        assert (sent[0], sent.count("Claim")) == ("Claim", 1)


async def test_a_lost_session_loses_no_changes(autojump_clock, cluster, on_alone):
    async with on_alone() as mount:
        inode, _ = await make(mount)
        mount.meta.lose_session()
        await mount.vfs.core.write_back.flush()
        assert cluster.content(inode) == b"bytes"


async def test_the_leader_knows_every_session_with_unsent_changes(
    autojump_clock, cluster, on_alone
):
    """Otherwise a new leader would answer other clients before it received those changes."""
    async with on_alone() as mount:
        mount.meta.lose_session()
        await trio.sleep(WRITE_LEASE_BACKOFF_MS / 1000)
        await has_alone(mount)
        await make(mount)
        assert mount.vfs.core.write_back.is_any
        assert mount.meta.session in cluster.state.sessions_with_logs()


async def test_concurrent_remote_changes_are_preserved(autojump_clock, cluster, on_alone, caplog):
    async with on_alone("strict", "uncached") as (mount, _):
        inode, handle = await make(mount, data=b"old")
        await mount.fsync(handle, False)
        await mount.write(handle, 1, b"mine")
        mount.meta.expire_session()
        cluster.leases.clear()
        cluster.apply(meta.Commit(inode, 6, None, [meta.Patch(0, 6)], [], 0, False), b"theirs")
        with pytest.raises(TideError) as caught:
            await mount.fsync(handle, False)
        assert caught.value.code is Code.STALE_VERSION
        assert cluster.content(inode) == b"theirs"
        opened = await mount.open(inode, RW)
        assert bytes(await mount.read(opened.handle, 0, 100)) == b"theirs"
    assert "refused" in caplog.text
    caplog.clear()


async def test_a_whole_version_is_kept_beside_a_remote_change(autojump_clock, cluster, on_alone):
    async with on_alone("strict", "uncached") as (mount, _):
        inode, handle = await make(mount, data=b"old")
        await mount.fsync(handle, False)
        await mount.write(handle, 0, b"mine")
        mount.meta.expire_session()
        cluster.leases.clear()
        cluster.apply(meta.Commit(inode, 6, None, [meta.Patch(0, 6)], [], 0, False), b"theirs")
        with pytest.raises(TideError, match="are in a copy"):
            await mount.fsync(handle, False)
        entries = cluster.state.listing(ROOT, 0, 10).entries
        found = {
            is_conflict_name(one.name): cluster.content(one.attributes.inode) for one in entries
        }
        assert found == {False: b"theirs", True: b"mine"}


async def test_a_log_begins_once(autojump_clock, cluster, on_alone, caplog):
    """This also applies if the log has entries before inode numbers are reserved."""
    async with on_alone() as mount:
        await mount.mknod(ROOT, b"first", Kind.FILE, 0o644, 0, ME)
        await trio.sleep(3 * WRITE_BACK_MS / 1000)
        for number in range(40):
            with suppress(TideError):
                await mount.lookup(ROOT, b"%d" % number)
        mount.vfs.core.write_back._sender.abandon()
        mount.known_to_answer("unlink", ROOT, b"first")
        for number in range(40):
            await mount.mknod(ROOT, b"%d" % number, Kind.FILE, 0o644, 0, ME)
            await trio.sleep(0.001)
        await mount.vfs.core.write_back.flush()
        assert len(cluster.state.listing(ROOT, 0, 100).entries) == 40
    assert "refused" not in caplog.text


async def test_reserved_inode_numbers_are_replenished(
    autojump_clock, cluster, on_alone, monkeypatch
):
    async with on_alone() as mount:
        write_back = mount.vfs.core.write_back
        write_back._sender.next_inode = write_back._sender._end_inode - 2
        inodes = []
        for number in range(6):
            name = b"%d" % number
            known = await mount.mknod(ROOT, name, Kind.FILE, 0o644, 0, ME)
            inodes.append(known.attributes.inode)
            await trio.sleep(0.1)
        assert len(set(inodes)) == 6
        await write_back.flush()
        assert [cluster.state.lookup(ROOT, b"%d" % n).attributes.inode for n in range(6)] == inodes


# --- random operations, compared with the servers' state

NAMES = st.sampled_from([b"a", b"b", b"c"])
PLACES = st.integers(0, 3)
STEPS = st.one_of(
    st.tuples(st.just("make"), PLACES, NAMES, st.integers(0, 9 * KIB)),
    st.tuples(st.just("make"), PLACES, NAMES, st.integers(0, 100)),
    st.tuples(st.just("mkdir"), PLACES, NAMES, st.sampled_from([0o755, 0o2755])),
    st.tuples(st.just("symlink"), PLACES, NAMES),
    st.tuples(st.just("link"), PLACES, NAMES, PLACES, NAMES),
    st.tuples(st.just("unlink"), PLACES, NAMES),
    st.tuples(st.just("rmdir"), PLACES, NAMES),
    st.tuples(st.just("rename"), PLACES, NAMES, PLACES, NAMES, st.sampled_from([0, 0, 0, 1, 2])),
    st.tuples(st.just("set"), PLACES, NAMES, st.sampled_from([0o600, 0o4755, 0o2755])),
    st.tuples(st.just("own"), PLACES, NAMES),
    st.tuples(st.just("touch"), PLACES, NAMES),
    st.tuples(st.just("cut"), PLACES, NAMES, st.integers(0, 50)),
    st.tuples(
        st.just("write"), PLACES, NAMES, st.integers(0, INLINE_MAX_BYTES), st.integers(1, 300)
    ),
    st.tuples(
        st.just("write"), PLACES, NAMES, st.integers(0, 2 * INLINE_MAX_BYTES), st.integers(1, 300)
    ),
    st.tuples(st.just("append"), PLACES, NAMES, st.integers(1, 3_000)),
    st.tuples(st.just("look"), PLACES),
    st.tuples(st.just("flush")),
    st.tuples(st.just("lose")),
    st.tuples(st.just("sleep"), st.sampled_from([0.01, 1, 10])),
)


class Tree:
    """One mount that makes changes, and one that reads occasionally."""

    def __init__(self, cluster, mount, other):
        self.cluster, self.mount, self.other = cluster, mount, other
        self.directories = [ROOT]
        self.may_replay = False

    def directory(self, place):
        return self.directories[place % len(self.directories)]

    async def found(self, place, name):
        return (await self.mount.lookup(self.directory(place), name)).attributes

    async def make(self, place, name, size):
        flags = RW | os.O_CREAT | os.O_EXCL
        _, opened = await self.mount.create(self.directory(place), name, 0o666, flags, ME)
        data = b"%d|" % size * (size // 2 + 1)
        data = data[:size]
        for start in range(0, size, 5_000):
            await self.mount.write(opened.handle, start, data[start : start + 5_000])
        assert bytes(await self.mount.read(opened.handle, 0, size + 1)) == data
        await self.mount.flush(opened.handle)
        await self.mount.release(opened.handle)

    async def mkdir(self, place, name, mode):
        known = await self.mount.mkdir(self.directory(place), name, 0o755, ME)
        self.directories.append(known.attributes.inode)
        await self.mount.setattr(known.attributes.inode, NewAttributes(mode=mode), None)

    async def symlink(self, place, name):
        await self.mount.symlink(self.directory(place), name, b"to", ME)

    async def link(self, place, name, new_place, new_name):
        attributes = await self.found(place, name)
        if attributes.kind is not Kind.DIRECTORY:
            await self.mount.link(attributes.inode, self.directory(new_place), new_name)

    async def unlink(self, place, name):
        await self.found(place, name)
        await self.mount.unlink(self.directory(place), name)

    async def rmdir(self, place, name):
        await self.found(place, name)
        await self.mount.rmdir(self.directory(place), name)

    async def rename(self, place, name, new_place, new_name, flags):
        await self.found(place, name)
        with suppress(TideError):
            await self.found(new_place, new_name)
        await self.mount.rename(
            self.directory(place), name, self.directory(new_place), new_name, flags
        )

    async def set(self, place, name, mode):
        inode = (await self.found(place, name)).inode
        await self.mount.setattr(inode, NewAttributes(mode=mode), None)

    async def own(self, place, name):
        inode = (await self.found(place, name)).inode
        await self.mount.setattr(inode, NewAttributes(uid=7, gid=8), None)

    async def touch(self, place, name):
        inode = (await self.found(place, name)).inode
        await self.mount.setattr(inode, NewAttributes(atime_now=True, mtime_ns=5), None)

    async def cut(self, place, name, size):
        attributes = await self.found(place, name)
        if attributes.kind is Kind.FILE:
            await self.mount.setattr(attributes.inode, NewAttributes(size=size), None)

    async def write(self, place, name, offset, length):
        attributes = await self.found(place, name)
        if attributes.kind is Kind.FILE:
            opened = await self.mount.open(attributes.inode, RW)
            await self.mount.write(opened.handle, offset, b"y" * length)
            await self.mount.release(opened.handle)

    async def append(self, place, name, length):
        attributes = await self.found(place, name)
        if attributes.kind is Kind.FILE:
            opened = await self.mount.open(attributes.inode, RW | os.O_APPEND)
            for data in (b"a", b"b" * length):
                await self.mount.write(opened.handle, 0, data)
            before = attributes.size
            read = bytes(await self.mount.read(opened.handle, before, length + 2))
            assert read == b"a" + b"b" * length
            await self.mount.release(opened.handle)

    async def look(self, place):
        """Assert that both mounts list the directory identically. That holds after an expiry only
        once the changes are replayed: see "What other clients see" in docs/spec/outages.md."""
        if self.may_replay:
            await self.flush()
        listings = []
        for mount in (self.other, self.mount):
            opened = await mount.opendir(self.directory(place))
            listed = await mount.readdir(opened.handle, 0)
            mount.vfs.releasedir(opened.handle)
            seen = [(entry.name, replace(known.attributes, atime_ns=0)) for entry, known in listed]
            listings.append(seen)
        assert listings[0] == listings[1]

    async def flush(self):
        await self.mount.vfs.core.write_back.flush()
        self.may_replay = False
        compare(self.cluster, self.mount)

    async def lose(self):
        """Lose the session. No other client has changed anything, so there must be no effect."""
        self.mount.meta.lose_session()
        self.may_replay = True

    async def sleep(self, seconds):
        await trio.sleep(seconds)


@settings(
    max_examples=deep(90),
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(st.lists(STEPS, max_size=25), st.integers(0, 1000))
@example([("make", 0, b"a", 1), ("set", 0, b"b", 0o600), ("lose",), ("look", 0)], 0)
def test_the_servers_converge_to_the_state_of_the_client(
    new_cluster, mount_on, caplog, script, seed
):
    async def main():
        cluster = new_cluster(seed)
        async with mount_on(cluster, "strict", "strict", write_back=True) as (mount, other):
            await has_alone(mount)
            tree = Tree(cluster, mount, other)
            for name, *arguments in script:
                with suppress(TideError):
                    await getattr(tree, name)(*arguments)
            await tree.flush()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    assert not [record for record in caplog.records if record.levelname in ("WARNING", "ERROR")]
