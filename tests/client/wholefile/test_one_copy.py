"""All opens of a file on a mount share one container, and its data is never discarded."""

import os
from unittest.mock import patch

import pytest
import trio
import trio.testing
from msgspec.structs import replace
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import KIB
from tidefs.fs.messages import meta
from tidefs.tests.client.wholefile.file_calls import (
    close,
    new_file,
    open_file,
    put,
    put_again,
    read,
    read_file,
)

APPEND = os.O_WRONLY | os.O_APPEND
FULL = TideError(Code.OVER_QUOTA, "the quota")


async def test_an_appender_needs_no_copy_until_a_reader_has_one(autojump_clock, cluster, on):
    old = b"." * 100 * KIB
    async with on("afs", "afs") as (mount, other):
        inode = await put(other, old)
        log = await open_file(mount, flags=APPEND)
        await mount.write(log, 0, b"1")
        assert mount.containers.space.bytes == 0
        reader = await open_file(mount, flags=os.O_RDONLY)
        await mount.write(log, 0, b"2")
        assert await read(mount, reader, len(old)) == b"12"
        theirs = await open_file(other, flags=APPEND)
        await other.write(theirs, 0, b"3")
        await close(other, theirs)
        await close(mount, log)
        assert cluster.content(inode)[len(old) :] in (b"123", b"132")


@pytest.mark.parametrize("change", ["append", "truncate", "rewrite"])
@pytest.mark.parametrize("delay_s", [-0.01, -0.001, 0, 0.001, 0.01])
async def test_an_open_sees_a_concurrent_change(autojump_clock, on, change, delay_s):
    old = b"." * 100 * KIB
    async with on("afs", "afs") as (mount, other):
        inode = await put(other, old)
        log = await open_file(mount, flags=APPEND)
        call, expected = {
            "append": (lambda: mount.write(log, 0, b"1"), old + b"1"),
            "truncate": (lambda: mount.setattr(inode, NewAttributes(size=2), None), b".."),
            "rewrite": (lambda: put_again(mount, b"new"), b"new"),
        }[change]

        async def later():
            await trio.sleep(max(delay_s, 0))
            await call()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(later)
            await trio.sleep(max(-delay_s, 0))
            reader = await open_file(mount)
        assert await read(mount, reader) == expected


async def test_an_invalidation_creates_no_second_copy(autojump_clock, cluster, on):
    async with on("afs") as mount:
        inode = await put(mount, b"old")
        reader = await open_file(mount)
        now = (await mount.getattr(inode, None)).attributes
        raised = replace(now, change=now.change + 1, data_version=now.data_version + 1)
        mount.vfs.core.metadata.absorb(raised)
        writer = await open_file(mount, flags=os.O_WRONLY | os.O_TRUNC)
        await mount.write(writer, 0, b"new")
        assert await read(mount, reader) == b"new"


async def test_a_fetch_fails_rather_than_mix_versions(autojump_clock, on):
    async with on("uncached", "afs") as (writer, reader):
        _, handle = await new_file(writer, b"x" * 100 * KIB)
        fetch = reader.vfs.reader.fetch

        async def fetch_slowly(*arguments):
            await trio.sleep(5)
            return await fetch(*arguments)

        async def change():
            while True:
                await writer.write(handle, 0, b"y")
                await trio.sleep(1)

        reader.vfs.reader.fetch = fetch_slowly
        async with trio.open_nursery() as nursery:
            nursery.start_soon(change)
            with pytest.raises(TideError, match="keeps changing"):
                await open_file(reader)
            nursery.cancel_scope.cancel()


async def test_unreported_writes_wait_for_space(autojump_clock, cluster, on):
    async with on("afs") as mount:
        inode, handle = await new_file(mount, b"output")
        cluster.weather.call_failures[meta.Publish] = [FULL] * 3
        await mount.release(handle)
        assert mount.containers.newest(inode).kept
        assert await read_file(mount) == b"output"
        await trio.sleep(10)
        assert cluster.content(inode) == b"output"


async def test_writes_whose_close_has_failed_are_quarantined(autojump_clock, cluster, on):
    async with on("afs") as mount:
        inode, handle = await new_file(mount, b"output")
        cluster.weather.call_failures[meta.Publish] = [FULL] * 2
        with pytest.raises(TideError, match="the quota"):
            await mount.flush(handle)
        await mount.release(handle)
        assert mount.containers.files.quarantined_paths() == [f"aside/inode-{inode}.1"]


async def test_an_append_without_a_copy_reports_its_own_refusal(autojump_clock, cluster, on):
    async with on("afs") as mount:
        await put(mount, b"old")
        log = await open_file(mount, flags=APPEND)
        cluster.weather.call_failures[meta.Commit] = [FULL]
        with pytest.raises(TideError, match="the quota"):
            await mount.write(log, 0, b"new")


async def test_the_ctime_is_steady_during_a_publication(autojump_clock, on, monkeypatch):
    async with on("afs") as mount:
        inode, release, seen = await put(mount, b"old"), mount.vfs.appender._release, []

        async def look():
            seen.append((await mount.getattr(inode, None)).attributes.ctime_ns)

        async def look_and_release(file):
            await look()
            await release(file)

        await trio.sleep(1)
        handle = await open_file(mount, flags=os.O_RDWR)
        await mount.write(handle, 0, b"new")
        await look()
        monkeypatch.setattr(mount.vfs.appender, "_release", look_and_release)
        await close(mount, handle)
        await look()
        assert seen == seen[:1] * 3


@pytest.mark.parametrize("flags", [os.O_RDWR | os.O_APPEND, os.O_RDWR])
async def test_fsync_covers_a_publication_in_progress(autojump_clock, cluster, on, flags):
    data = b"x" * 100 * KIB
    async with on("afs") as mount:
        inode = await put(mount, b"")
        writer, other = [await open_file(mount, flags=flags) for _ in range(2)]
        await mount.write(writer, 0, data)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(close, mount, writer)
            await trio.testing.wait_all_tasks_blocked()
            assert mount.containers.newest(inode).write_lock.locked()
            await mount.fsync(other, False)
        cluster.crash_machine()
        assert cluster.content(inode) == data


async def test_a_close_without_space_leaves_the_file_unchanged(autojump_clock, cluster, on):
    async with on("afs") as mount:
        inode, handle = await put(mount, b"old"), await open_file(mount, flags=os.O_RDWR)
        await mount.write(handle, 0, b"new")
        transfers = mount.vfs.contents._copies.transfers
        with patch.object(transfers, "publish", side_effect=FULL), pytest.raises(TideError):
            await mount.flush(handle)
        await mount.release(handle)
        assert cluster.content(inode) == b"old"
        assert mount.containers.files.quarantined_paths()
