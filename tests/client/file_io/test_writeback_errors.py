"""Write-back errors: the loss of an acknowledged change is reported once to each open file."""

import os
from contextlib import suppress

import pytest
import trio
from tidefs.client.file_io.writeback_errors import WritebackErrors
from tidefs.client.salvage.changes import NoSalvage
from tidefs.client.vfs.interface import LockRange
from tidefs.fs.errors import Code, ErrorData, TideError
from tidefs.fs.limits import APPEND_LOCK_HOLD_MS, WRITE_BACK_MS
from tidefs.fs.messages import meta
from tidefs.fs.messages.modlog import Reintegrate
from tidefs.tests.client.file_io.write_back_scenes import ME, ROOT, RW, has_alone, make
from tidefs.tests.client.vfs.new_files import new_file

FULL = TideError(Code.NO_SPACE, "full")
FILE = 5


async def refused(call, *arguments, **named):
    with pytest.raises(TideError) as caught:
        await call(*arguments, **named)
    return caught.value.code


class TestErrors:
    """Unit tests of the table. ``one`` and ``two`` are open at the time of the error; ``later`` is
    not."""

    def make(self):
        return WritebackErrors(lambda inodes: ["one", "two"] if FILE in inodes else [])

    def is_told(self, errors, opened, **named):
        try:
            errors.raise_unreported(FILE, opened, **named)
        except TideError:
            return True
        return False

    def test_an_error_is_reported_once_to_each_open_file(self):
        errors = self.make()
        assert not self.is_told(errors, "one")
        errors.add([FILE], FULL)
        assert [self.is_told(errors, who) for who in ("one", "two", "one", "two")] == [1, 1, 0, 0]
        errors.add([FILE], FULL)
        assert self.is_told(errors, "one"), "that is another one"

    def test_a_later_open_receives_an_unreported_error(self):
        errors = self.make()
        errors.add([FILE], FULL)
        assert not self.is_told(errors, "later")
        assert self.is_told(errors, "later", syncs=True)
        assert not self.is_told(errors, "later still", syncs=True)
        assert self.is_told(errors, "one")

    def test_an_emptied_file_reports_only_to_the_earlier_opens_and_the_unmount(self):
        errors = self.make()
        errors.add([FILE], FULL)
        errors.emptied(FILE)
        assert not self.is_told(errors, "later", syncs=True)
        assert errors.take_unreported() == [((FILE,), FULL)]
        assert self.is_told(errors, "one")

    def test_an_error_reported_in_another_way_is_not_repeated(self):
        errors = self.make()
        errors.add([FILE], FULL)
        errors.reported(FILE, "one", TideError(Code.INVALID, "of something else"))
        errors.reported(FILE, "two", FULL)
        assert [self.is_told(errors, who) for who in ("two", "one")] == [0, 1]

    def test_unreported_errors_are_left_to_the_unmount(self):
        errors = self.make()
        errors.add([FILE, FILE + 1], FULL)
        assert self.is_told(errors, "one")
        assert errors.take_unreported() == []
        errors.not_reported(FILE)
        errors.closed(FILE, "one")
        errors.closed(FILE, "two")
        assert errors.take_unreported() == [((FILE, FILE + 1), FULL)]
        assert errors.take_unreported() == []

    def test_an_error_is_dropped_once_reported_and_all_files_are_closed(self):
        errors = self.make()
        errors.add([FILE], FULL)
        assert self.is_told(errors, "one")
        errors.closed(FILE, "one")
        assert errors.inodes
        errors.closed(FILE, "two")
        assert not errors.inodes


@pytest.mark.parametrize("locked", [False, True])
async def test_close_reports_a_lost_append(autojump_clock, cluster, on, locked):
    """The append is committed when the append lock is released, and the commit finds no space."""
    async with on("nfs") as mount:
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND
        _, opened = await mount.create(ROOT, b"mbox", 0o644, flags, ME)
        if locked:
            whole = LockRange(True, 0, 1 << 62, 7)
            await mount.setlk(opened.handle, 1, whole, wait=False, flock=False)
        cluster.weather.call_failures[meta.Commit] = [FULL]
        await mount.write(opened.handle, 0, b"mail")
        await trio.sleep(4 * APPEND_LOCK_HOLD_MS / 1000)
        assert await refused(mount.flush, opened.handle, 1) is Code.NO_SPACE
        await mount.flush(opened.handle, 1)
        await mount.release(opened.handle)


async def rename_too_late(mount, cluster):
    """Rename a file locally, expire the session, and let another client rename the same file."""
    await has_alone(mount)
    with suppress(TideError):
        await mount.lookup(ROOT, b"letter")
    _, handle = await make(mount, b"draft")
    await mount.release(handle)
    await mount.vfs.core.write_back.flush()
    mount.known_to_answer("rename", ROOT, b"draft", ROOT, b"letter", 0)
    mount.meta.expire_session()
    cluster.leases.clear()
    cluster.apply(meta.Rename(ROOT, b"draft", ROOT, b"theirs", 0))


async def test_fsync_of_a_directory_reports_a_refused_rename(autojump_clock, cluster, on, caplog):
    async with on("strict", write_back=True) as mount:
        await mount.lookup(ROOT, b".")
        before = (await mount.opendir(ROOT)).handle
        await rename_too_late(mount, cluster)
        after = (await mount.opendir(ROOT)).handle
        for handle in (before, after):
            assert await refused(mount.fsyncdir, handle) is Code.STALE_VERSION
            await mount.fsyncdir(handle)
    assert (
        "Rename of 'draft' in directory 1, which was already applied locally, is refused"
        in caplog.text
    )
    caplog.clear()


async def test_a_later_directory_fsync_receives_an_unreported_error(
    autojump_clock, cluster, on, caplog
):
    async with on("strict", write_back=True) as mount:
        await rename_too_late(mount, cluster)
        await trio.sleep(2 * WRITE_BACK_MS / 1000)
        handle = (await mount.opendir(ROOT)).handle
        assert await refused(mount.fsyncdir, handle) is Code.STALE_VERSION
        await mount.fsyncdir(handle)
    caplog.clear()


async def test_the_unmount_reports_unreported_errors(autojump_clock, cluster, on, caplog):
    async with on("strict", write_back=True) as mount:
        await rename_too_late(mount, cluster)
        await trio.sleep(2 * WRITE_BACK_MS / 1000)
        assert await refused(mount.close) is Code.STALE_VERSION
    caplog.clear()


async def test_an_error_is_reported_to_every_open_handle(autojump_clock, cluster, on, caplog):
    async with on("strict", write_back=True) as mount:
        await has_alone(mount)
        inode, one = await make(mount)
        two = (await mount.open(inode, RW)).handle
        cluster.weather.call_failures[Reintegrate] = [TideError(Code.INVALID, "no such log")] * 2
        for handle in (one, two):
            assert await refused(mount.fsync, handle, False) is Code.DEVICE_ERROR
            await mount.fsync(handle, False)
    caplog.clear()


@pytest.mark.parametrize("is_closed", [False, True])
@pytest.mark.parametrize("size", [10, 40_000])
@pytest.mark.parametrize("mode", ["strict", "nfs"])
async def test_a_soft_mount_saves_what_it_cannot_send(
    autojump_clock, cluster, on, caplog, mode, size, is_closed
):
    saved = []
    timeout = TideError(Code.TIMED_OUT, "no answer", data=ErrorData(is_soft_timeout=True))
    salvage = NoSalvage()
    salvage.add = saved.append
    async with on(mode, write_back=True, salvage=salvage) as mount:
        if mode == "strict":
            await has_alone(mount)
        _, handle = await (make(mount, data=b"") if mode == "strict" else new_file(mount))
        await mount.write(handle, 0, b"x" * size)
        for kind in (Reintegrate, meta.Commit):
            cluster.weather.call_failures[kind] = [timeout] * 20
        if is_closed:
            await mount.release(handle)
        assert await refused(mount.close) is Code.TIMED_OUT
        assert [piece for one in saved for piece in one.pieces] == [(0, b"x" * size)]
        cluster.weather.call_failures.clear()
    caplog.clear()
