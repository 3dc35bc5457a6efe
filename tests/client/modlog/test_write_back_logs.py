"""The write-back log: recovery when the metaservers discard it, and the files that it retains."""

import os
from contextlib import suppress

import pytest
import trio
import trio.testing
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import WRITE_LEASE_BACKOFF_MS
from tidefs.fs.messages import meta
from tidefs.fs.messages.modlog import Reintegrate
from tidefs.tests.client.file_io.write_back_scenes import (
    LARGE,
    ME,
    ROOT,
    RW,
    calls,
    compare,
    has_alone,
    make,
    make_large,
    on_alone,
)
from tidefs.tests.sim.harness.crash_disk import CrashDisk
from tidefs.tests.sim.harness.ports import SimulatedRandomness

__all__ = ["on_alone"]


def forget_logs(cluster):
    """Drop all logs, as the metaservers do with logs that were unused for a day."""
    logs = cluster.state.tables.write_back_logs
    for log in list(logs.all()):
        logs.drop(log.number)


async def test_a_log_that_was_not_used_for_a_day_is_renewed(
    autojump_clock, cluster, on_alone, caplog
):
    async with on_alone() as mount:
        inode, handle = await make_large(mount, cluster, LARGE)
        await trio.sleep(25 * 3_600)
        forget_logs(cluster)
        calls(cluster)
        await mount.write(handle, 5, b"kept")
        for number in range(10):
            await make(mount, b"%d" % number)
            await trio.sleep(0.1)
        assert calls(cluster).count("BeginLog") == 1
        with suppress(TideError):
            await mount.lookup(ROOT, b"last")
        calls(cluster)
        await make(mount, b"last")
        assert calls(cluster) == [], "it is in use again"
        await mount.vfs.core.write_back.flush()
        assert cluster.content(inode) == LARGE[:5] + b"kept" + LARGE[9:]
        assert len(cluster.state.listing(ROOT, 0, 100).entries) == 12
    assert not caplog.records


async def test_changes_in_a_discarded_log_are_sent_in_a_new_log(
    autojump_clock, cluster, on_alone, caplog
):
    """This happens if the machine is suspended for days just after files were written."""
    async with on_alone() as mount:
        old, of_old = await make_large(mount, cluster, LARGE)
        await mount.write(of_old, 5, b"kept")
        with suppress(TideError):
            await mount.lookup(ROOT, b"folder")
        directory = (await mount.mkdir(ROOT, b"folder", 0o755, ME)).attributes.inode
        small, of_small = await make(mount, b"small", b"small", parent=directory)
        _, of_large = await make(mount, b"large", LARGE, parent=directory)
        await mount.rename(directory, b"small", directory, b"moved", 0)
        forget_logs(cluster)
        await mount.fsync(of_large, False)
        assert cluster.content(old) == LARGE[:5] + b"kept" + LARGE[9:]
        directory = (await mount.lookup(ROOT, b"folder")).attributes.inode
        moved = (await mount.lookup(directory, b"moved")).attributes.inode
        large = (await mount.lookup(directory, b"large")).attributes.inode
        assert cluster.content(moved) == b"small"
        assert cluster.content(large) == LARGE
        assert moved != small
        for handle in (of_small, of_large):  # open handles remain usable
            await mount.write(handle, 0, b"later")
            await mount.fsync(handle, False)
            assert bytes(await mount.read(handle, 0, 5)) == b"later"
            await mount.release(handle)
        assert cluster.content(moved) == b"later"
        assert cluster.content(large) == b"later" + LARGE[5:]
        await trio.sleep(WRITE_LEASE_BACKOFF_MS / 1000)
        await has_alone(mount)
        await make(mount, b"another")
        await mount.vfs.core.write_back.flush()
        compare(cluster, mount)
    assert "refused" not in caplog.text
    caplog.clear()


async def test_whole_files_in_a_discarded_log_are_sent_too(
    autojump_clock, cluster, on_alone, caplog
):
    async with on_alone("afs") as mount:
        handles = []
        for name, data in ((b"small", b"small"), (b"large", LARGE)):
            with suppress(TideError):
                await mount.lookup(ROOT, name)
            _, opened = await mount.create(ROOT, name, 0o644, RW | os.O_CREAT, ME)
            await mount.write(opened.handle, 0, data)
            await mount.flush(opened.handle)
            handles.append(opened.handle)
        assert mount.vfs.core.write_back.is_any
        forget_logs(cluster)
        await mount.vfs.core.write_back.flush()
        small, large = (
            cluster.state.lookup(ROOT, name).attributes.inode for name in (b"small", b"large")
        )
        assert cluster.content(small) == b"small"
        assert cluster.content(large) == LARGE
        # open handles remain usable
        for handle, inode in zip(handles, (small, large), strict=True):
            await mount.write(handle, 0, b"later")
            await mount.flush(handle)
            await mount.release(handle)
            await mount.vfs.core.write_back.flush()
            assert cluster.content(inode)[:5] == b"later"
            opened = await mount.open(inode, RW)
            assert bytes(await mount.read(opened.handle, 0, 5)) == b"later"
            await mount.release(opened.handle)
    caplog.clear()


async def test_synced_data_of_a_renumbered_file_survives_a_crash(
    autojump_clock, cluster, on, caplog
):
    disk = CrashDisk(SimulatedRandomness("disk"))
    async with on("afs", disk=disk, write_back=True) as mount:
        await has_alone(mount)
        with suppress(TideError):
            await mount.lookup(ROOT, b"large")
        _, opened = await mount.create(ROOT, b"large", 0o644, RW | os.O_CREAT, ME)
        await mount.write(opened.handle, 0, LARGE)
        await mount.flush(opened.handle)
        await mount.write(opened.handle, 0, b"synced")
        forget_logs(cluster)
        await mount.fsync(opened.handle, False)
        disk.crash(SimulatedRandomness("crash"))
        mount.containers.index.all_changed = list  # a crashed mount publishes nothing
    async with on("afs", disk=disk) as mount, trio.open_nursery() as nursery:
        nursery.start_soon(mount.vfs.run)
        await trio.sleep(60)
        nursery.cancel_scope.cancel()
    inode = cluster.state.lookup(ROOT, b"large").attributes.inode
    assert cluster.content(inode) == b"synced" + LARGE[6:]
    assert not disk.exists("aside")
    caplog.clear()


async def test_a_log_is_discarded_after_its_session_has_expired(
    autojump_clock, cluster, on_alone, caplog
):
    """Changes that other clients made in the meantime are preserved."""
    async with on_alone("strict", "uncached") as (mount, _):
        kept, of_kept = await make_large(mount, cluster, LARGE)
        theirs, of_theirs = await make(mount, b"theirs", b"old")
        await mount.fsync(of_theirs, False)
        await mount.write(of_kept, 5, b"kept")
        await mount.write(of_theirs, 0, b"mine")
        await make(mount, b"new", LARGE)
        mount.meta.expire_session()
        cluster.leases.clear()
        cluster.apply(meta.Commit(theirs, 6, None, [meta.Patch(0, 6)], [], 0, False), b"theirs")
        forget_logs(cluster)
        await mount.fsync(of_kept, False)
        assert cluster.content(kept) == LARGE[:5] + b"kept" + LARGE[9:]
        assert cluster.content(cluster.state.lookup(ROOT, b"new").attributes.inode) == LARGE
        with pytest.raises(TideError) as caught:
            await mount.fsync(of_theirs, False)
        assert caught.value.code is Code.DEVICE_ERROR
        assert cluster.content(theirs) == b"theirs"
        entries = cluster.state.listing(ROOT, 0, 10).entries
        (copy,) = (one for one in entries if b"conflict" in one.name)
        assert cluster.content(copy.attributes.inode) == b"mine"
    caplog.clear()


async def test_permanently_refused_changes_are_logged(autojump_clock, cluster, on_alone, caplog):
    async with on_alone() as mount:
        _, handle = await make(mount, b"precious")
        refused = TideError(Code.INVALID, "there is no such log")
        cluster.weather.call_failures[Reintegrate] = [refused] * 2
        with pytest.raises(TideError) as caught:
            await mount.fsync(handle, False)
        assert caught.value.code is Code.DEVICE_ERROR
        assert "there is no such log" in caught.value.detail
    assert "lost: Create of 'precious' in directory 1" in caplog.text
    caplog.clear()


async def test_a_file_in_the_log_is_retained_though_its_changes_are_lost(
    autojump_clock, cluster, on_alone, caplog
):
    """The changes are lost as with a lost lock, and the file is then closed."""
    async with on_alone() as mount:
        inode, handle = await make_large(mount, cluster, LARGE)
        await mount.write(handle, len(LARGE), b"kept")
        lost = TideError(Code.DEVICE_ERROR, "a lock is lost")
        mount.vfs.writer.lose(mount.vfs.files.peek(inode), lost, reported=True)
        await trio.testing.wait_all_tasks_blocked()
        await mount.release(handle)
        mount.vfs.files.forget(inode)
        await mount.vfs.core.write_back.flush()
        assert cluster.content(inode) == LARGE
        mount.vfs.files.forget(inode)
        assert mount.vfs.files.peek(inode) is None
    caplog.clear()


async def test_a_file_is_retained_until_the_whole_log_is_sent(autojump_clock, cluster, on_alone):
    """A batch includes data written after the batch was assembled. The next batch then has no data
    for the file, which by then is closed and unlinked."""
    async with on_alone() as mount:
        inode, handle = await make_large(mount, cluster, LARGE)
        mount.known_to_answer("write", handle, 5, b"first")
        stage = mount.vfs.core.write_back._transmission._users.stage

        async def stage_late(*arguments, **named):
            mount.vfs.core.write_back._transmission._users.stage = stage
            mount.known_to_answer("write", handle, 5, b"later")
            return await stage(*arguments, **named)

        mount.vfs.core.write_back._transmission._users.stage = stage_late
        await mount.vfs.core.write_back.flush()
        assert cluster.content(inode) == LARGE[:5] + b"later" + LARGE[10:]
        mount.known_to_answer("release", handle)
        mount.known_to_answer("unlink", ROOT, b"file")
        await mount.vfs.core.write_back.flush()
        assert not mount.vfs.core.write_back.is_any
