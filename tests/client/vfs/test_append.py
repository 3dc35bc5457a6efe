"""O_APPEND: every write goes to the end, even with several mounts; the cost for one writer."""

import os
from collections import Counter
from functools import partial

import pytest
import trio
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import APPEND_LOCK_HOLD_MS, KIB
from tidefs.fs.messages import locks, meta
from tidefs.tests.client.locks.lock_calls import ME, names, refused

APPEND = os.O_RDWR | os.O_APPEND


async def open_on(*mounts):
    """One file, open for appending on each mount."""
    known, opened = await mounts[0].create(1, b"log", 0o644, APPEND | os.O_CREAT, ME)
    inode = known.attributes.inode
    return inode, [opened] + [await mount.open(inode, APPEND) for mount in mounts[1:]]


async def truncate(mount, inode):
    await mount.setattr(inode, NewAttributes(size=0), None)


async def open_to_truncate(mount, inode):
    opened = await mount.open(inode, os.O_WRONLY | os.O_TRUNC)
    await mount.flush(opened.handle)
    await mount.release(opened.handle)


def record(writer, number, length):
    return (b"<%d.%d" % (writer, number)).ljust(length - 1, b".") + b">"


def records_of(content, length):
    assert len(content) % length == 0
    pieces = [content[start : start + length] for start in range(0, len(content), length)]
    assert all(piece[:1] + piece[-1:] == b"<>" for piece in pieces), "one tore another one"
    return [tuple(map(int, piece[1:-1].rstrip(b".").split(b"."))) for piece in pieces]


@pytest.mark.parametrize("length", [20, 3_000])
@pytest.mark.parametrize(
    "modes",
    [
        ("nfs", "nfs"),
        ("uncached", "uncached"),
        ("nfs", "uncached"),
        ("strict", "strict"),
        ("strict", "nfs"),
        ("uncached", "strict"),
    ],
)
@pytest.mark.parametrize("seed", range(3))
async def test_no_append_of_several_mounts_is_lost(
    autojump_clock, new_cluster, mount_on, modes, length, seed
):
    """Short records stay inline; long ones move the file to a chunk during the test."""
    cluster = new_cluster(seed)
    async with mount_on(cluster, *modes) as mounts:
        inode, handles = await open_on(*mounts)

        async def append(writer):
            mount, handle = mounts[writer % 2], handles[writer % 2].handle
            for number in range(15):
                assert await mount.write(handle, 0, record(writer, number, length)) == length
                await trio.sleep(cluster.weather.random.random() * 0.05)

        async with trio.open_nursery() as nursery:
            for writer in range(4):
                nursery.start_soon(append, writer)
        for mount, opened in zip(mounts, handles, strict=True):
            await mount.flush(opened.handle)
            await mount.release(opened.handle)
        found = records_of(cluster.content(inode), length)
        assert Counter(found) == Counter((w, n) for w in range(4) for n in range(15))
        for writer in range(4):
            mine = [n for w, n in found if w == writer]
            assert mine == sorted(mine), "in the order in which they were written"


async def test_a_single_writer_acquires_the_append_lock_once(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        inode, (opened,) = await open_on(mount)
        assert opened.direct_io, "the kernel does not know where the file ends"
        cluster.calls.clear()
        await mount.write(opened.handle, 0, b"a")
        for end in range(1, 100):
            mount.known_to_answer("write", opened.handle, end, b"a")
        await mount.flush(opened.handle)
        await trio.sleep(1)
        assert [type(call) for call in cluster.calls] == [locks.SetLock, meta.Commit, locks.Unlock]
        assert cluster.content(inode) == b"a" * 100


async def test_a_single_writer_holds_the_append_lock_only_briefly(autojump_clock, cluster, on):
    async with on("nfs", "nfs") as (first, second):
        _, (one, two) = await open_on(first, second)
        await first.write(one.handle, 0, b"a")
        began = trio.current_time()
        await second.write(two.handle, 0, b"b")
        assert trio.current_time() - began < APPEND_LOCK_HOLD_MS / 1000 + 0.2
        assert not first.vfs.appender.has_append_lock(
            first.vfs.open_files.handles.get(one.handle).file
        )


async def test_a_contended_append_lock_is_released_immediately(autojump_clock, cluster, on):
    async with on("nfs", "nfs") as (first, second):
        inode, (one, two) = await open_on(first, second)
        await first.write(one.handle, 0, b"a")
        await second.write(two.handle, 0, b"b")
        assert cluster.content(inode) == b"ab"
        assert not list(cluster.state.tables.locks.held(inode, locks.LockKind.APPEND))


async def test_the_append_lock_briefly_outlives_the_last_close(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        inode, (opened,) = await open_on(mount)
        cluster.weather.slowest_s = 0.001
        for letter in b"abcdefgh":
            await mount.write(opened.handle, 0, bytes([letter]))
            await mount.flush(opened.handle)
            await mount.release(opened.handle)
            opened = await mount.open(inode, APPEND)
        assert names(cluster).count("SetLock") == 1
        await mount.release(opened.handle)
        await trio.sleep(0.1)
        assert not list(cluster.state.tables.locks.held(inode, locks.LockKind.APPEND))
        assert cluster.content(inode) == b"abcdefgh"
        assert mount.vfs.files.peek(inode).openings == 0


async def test_the_append_lock_is_released_even_if_the_servers_disks_were_full(
    autojump_clock, cluster, on
):
    async with on("nfs", "nfs") as (first, second):
        inode, (one, two) = await open_on(first, second)
        full = TideError(Code.NO_SPACE, "")
        cluster.weather.call_failures[locks.Unlock] = [full, full]
        await first.write(one.handle, 0, b"a")
        await second.write(two.handle, 0, b"b")
        assert not cluster.weather.call_failures[locks.Unlock]
        assert cluster.content(inode) == b"ab"
        await trio.sleep(1)
        assert not list(cluster.state.tables.locks.held(inode, locks.LockKind.APPEND))


async def test_the_last_close_of_an_unlinked_file_releases_the_append_lock(
    autojump_clock, cluster, on
):
    async with on("nfs") as mount:
        inode, (opened,) = await open_on(mount)
        await mount.write(opened.handle, 0, b"a")
        await mount.unlink(1, b"log")
        await mount.release(opened.handle)
        assert mount.vfs.files.peek(inode) is None
        await trio.sleep(0.1)


async def test_the_driver_decides_which_writes_append(autojump_clock, cluster, on):
    """fcntl(2) can set and clear O_APPEND, and pages of a mapping have fixed offsets."""
    async with on("nfs", "nfs") as (first, second):
        inode, (one, _) = await open_on(first, second)
        await first.write(one.handle, 0, b"abc")
        await first.write(one.handle, 1, b"X", append=False)
        await first.flush(one.handle)
        assert cluster.content(inode) == b"aXc"
        plain = await second.open(inode, os.O_RDWR)
        assert not plain.direct_io
        await second.write(plain.handle, 0, b"end", append=True)
        await second.flush(plain.handle)
        assert cluster.content(inode) == b"aXcend"
        assert (inode, "now") in second.kernel.told, "its pages are elsewhere than it thinks"
        await second.release(plain.handle)
        await first.write(one.handle, 6, b"!")
        await first.flush(one.handle)
        assert cluster.content(inode) == b"aXcend!"


async def test_a_driver_without_the_append_flag_may_write_pages_back(autojump_clock, cluster, on):
    """A mapped page may be written through the appending handle, and must keep its offset."""
    async with on("nfs") as mount:
        inode, (opened,) = await open_on(mount)
        await mount.write(opened.handle, 0, b"abc")
        mapped = await mount.open(inode, os.O_RDWR)
        await mount.write(opened.handle, 0, b"X")
        await mount.release(mapped.handle)
        await mount.write(opened.handle, 0, b"Y")
        await mount.flush(opened.handle)
        assert cluster.content(inode) == b"XbcY"


async def test_an_append_follows_buffered_local_writes(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        inode, (opened,) = await open_on(mount)
        plain = await mount.open(inode, os.O_WRONLY)
        await mount.write(plain.handle, 5, b"later")
        await mount.write(opened.handle, 0, b"end")
        await mount.flush(plain.handle)
        assert cluster.content(inode) == bytes(5) + b"laterend"


async def test_a_remote_truncation_is_seen_by_the_next_append(autojump_clock, cluster, on):
    async with on("uncached", "nfs") as (first, second):
        inode, (one, _) = await open_on(first, second)
        await first.write(one.handle, 0, b"old")
        await second.open(inode, os.O_RDWR | os.O_TRUNC)
        await first.write(one.handle, 0, b"new")
        assert cluster.content(inode) == b"new"


@pytest.mark.parametrize("start", [b"", b"x" * 20 * KIB])
async def test_appends_of_an_expired_session_move_to_the_new_end(
    autojump_clock, cluster, on, start
):
    async with on("nfs", "nfs") as (first, second):
        inode, (one, two) = await open_on(first, second)
        if start:
            await first.write(one.handle, 0, start)
            await first.fsync(one.handle, False)
        await first.write(one.handle, 0, b"late")
        first.meta.expire_session()
        await second.write(two.handle, 0, b"theirs")
        await first.fsync(one.handle, False)
        await first.write(one.handle, 0, b"again")
        await first.fsync(one.handle, False)
        assert cluster.content(inode) == start + b"theirs" + b"late" + b"again"


@pytest.mark.parametrize("mode", ["nfs", "uncached", "strict", "afs"])
@pytest.mark.parametrize("seed", range(10))
async def test_appends_while_sessions_expire(autojump_clock, new_cluster, mount_on, mode, seed):
    """Every record not reported as lost is present exactly once, and no record is torn."""
    cluster = new_cluster(seed)
    length = 100
    surely, perhaps = set(), set()
    async with mount_on(cluster, mode, mode) as mounts:
        inode, handles = await open_on(*mounts)

        async def append(which):
            mount, handle = mounts[which], handles[which].handle
            for number in range(40):
                mine = which, number
                try:
                    await mount.write(handle, 0, record(*mine, length))
                    await mount.fsync(handle, False)
                except TideError:
                    perhaps.add(mine)
                else:
                    surely.add(mine)

        async def lose():
            for _ in range(15):
                await trio.sleep(cluster.weather.random.random() * 0.1)
                lost = mounts[cluster.weather.random.randrange(2)].meta
                if cluster.weather.random.randrange(2):
                    lost.expire_session()
                else:
                    lost.lose_session()

        async with trio.open_nursery() as nursery:
            for which in range(2):
                nursery.start_soon(append, which)
            nursery.start_soon(lose)
        found = Counter(records_of(cluster.content(inode), length))
        assert surely <= set(found) <= surely | perhaps
        assert set(found.values()) == {1}
        assert len(surely) > 20


async def test_a_failed_commit_releases_the_append_lock(autojump_clock, cluster, on):
    async with on("nfs", "nfs") as (first, second):
        inode, (one, two) = await open_on(first, second)
        cluster.weather.call_failures[meta.Commit] = [TideError(Code.NO_SPACE, "full")]
        await first.write(one.handle, 0, b"lost")
        await second.write(two.handle, 0, b"theirs")
        assert await refused(first.fsync, one.handle, False) is Code.NO_SPACE
        await first.write(one.handle, 0, b"mine")
        await first.fsync(one.handle, False)
        assert cluster.content(inode) == b"theirsmine"


async def test_an_interrupted_append_is_atomic(autojump_clock, cluster, on):
    async with on("uncached", "uncached") as (first, second):
        inode, (one, two) = await open_on(first, second)
        for timeout_ms in range(1, 60, 3):
            with trio.move_on_after(timeout_ms / 1000):
                await first.write(one.handle, 0, record(1, timeout_ms, 50))
            await second.write(two.handle, 0, record(2, timeout_ms, 50))
        found = Counter(records_of(cluster.content(inode), 50))
        assert set(found.values()) == {1}
        assert len([1 for writer, _ in found if writer == 2]) == 20


async def test_the_append_lock_is_fair(autojump_clock, cluster, on):
    """A writer that appends continuously does not starve other writers."""
    async with on("nfs", "nfs") as (first, second):
        _, (one, two) = await open_on(first, second)
        done = {0: 0, 1: 0}

        async def append(which, mount, handle):
            while True:
                await mount.write(handle, 0, b"x")
                done[which] += 1
                await trio.sleep(0.001)

        with trio.move_on_after(10):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(partial(append, 0, first, one.handle))
                nursery.start_soon(partial(append, 1, second, two.handle))
        assert min(done.values()) > 100


@pytest.mark.parametrize("mode", ["strict", "afs"])
@pytest.mark.parametrize("pause_s", [0, 1])
async def test_a_file_that_was_appended_to_and_closed_is_not_open(
    autojump_clock, cluster, on, mode, pause_s
):
    """An append lock that outlives the last close must not count as an open: no close would
    follow."""
    async with on(mode) as mount:
        inode, (opened,) = await open_on(mount)
        await mount.release(opened.handle)
        await mount.getattr(inode, None)
        opened = mount.known_to_answer("open", inode, APPEND)
        await mount.write(opened.handle, 0, b"x")
        await mount.flush(opened.handle)
        await mount.release(opened.handle)
        await trio.sleep(pause_s)
        assert not mount.vfs.open_files.unannounced
        names(cluster)
        await mount.unlink(1, b"log")
        assert "Open" not in names(cluster)
        assert not cluster.state.orphans()


async def test_a_soft_mount_survives_a_timeout_releasing_the_append_lock(
    autojump_clock, cluster, on
):
    async with on("nfs", timeout_ms=1_000) as mount:
        inode, (opened,) = await open_on(mount)
        call = mount.meta.call

        async def hang(request, *arguments, **named):
            if isinstance(request, locks.Unlock):
                await trio.sleep(10)
            return await call(request, *arguments, **named)

        mount.meta.call = hang
        await mount.write(opened.handle, 0, b"x")
        await trio.sleep(5)
        assert await refused(mount.write, opened.handle, 0, b"y") is Code.TIMED_OUT
        mount.meta.call = call
        await trio.sleep(10)
        assert await mount.write(opened.handle, 0, b"z") == 1
        await mount.fsync(opened.handle, False)
        assert cluster.content(inode) == b"xz"


@pytest.mark.parametrize("length", [20, 3_000])
@pytest.mark.parametrize(
    "modes",
    [
        ("nfs", "nfs"),
        ("uncached", "uncached"),
        ("afs", "afs"),
        ("strict", "strict"),
        ("afs", "nfs"),
        ("strict", "uncached"),
        ("nfs", "uncached"),
        ("nfs", "strict"),
        ("uncached", "afs"),
    ],
)
@pytest.mark.parametrize("empty", [truncate, open_to_truncate])
async def test_appends_restart_at_offset_zero_after_a_remote_truncation(
    autojump_clock, cluster, on, modes, length, empty
):
    """As logrotate(8) does with ``copytruncate``."""
    async with on(*modes) as (writer, other):
        writer.vfs.contents.start(writer.vfs.core.nursery)
        inode, (log, _) = await open_on(writer, other)

        async def append():
            for number in range(60):
                await writer.write(log.handle, 0, record(1, number, length))
                await trio.sleep(cluster.weather.random.random() * 0.01)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(append)
            for _ in range(5):
                await trio.sleep(cluster.weather.random.random() * 0.1)
                await empty(other, inode)
        await writer.fsync(log.handle, False)
        found = records_of(cluster.content(inode), length)
        assert found == [(1, number) for number in range(60 - len(found), 60)]
        assert len(found) < 60


@pytest.mark.parametrize("mode", ["nfs", "uncached"])
async def test_a_truncation_outlives_the_session(autojump_clock, cluster, on, mode):
    """The application held no lock that could be lost."""
    async with on(mode) as mount:
        inode, (opened,) = await open_on(mount)
        await mount.write(opened.handle, 0, b"bytes")
        await mount.flush(opened.handle)
        await trio.sleep(1)
        for size in (3, 0):
            mount.meta.expire_session()
            known = await mount.setattr(inode, NewAttributes(size=size), opened.handle)
            assert known.attributes.size == size == len(cluster.content(inode))


@pytest.mark.parametrize("mode", ["strict", "nfs"])
async def test_a_truncated_log_is_copied_without_the_page_cache(autojump_clock, on, mode):
    """Until an append shows that the kernel has the new size, its pages end with zeros."""
    async with on(mode) as mount:
        known, log = await mount.create(1, b"log", 0o644, os.O_WRONLY | os.O_APPEND, ME)
        _, copy = await mount.create(1, b"copy", 0o644, os.O_RDWR, ME)
        await mount.write(log.handle, 30_000, b"line")
        reading = await mount.open(known.attributes.inode, os.O_RDONLY)
        assert reading.direct_io
        assert await mount.copy_file_range(reading.handle, 0, copy.handle, 0, 30_004) == 4
        assert await mount.copy_file_range(reading.handle, 4, copy.handle, 4, 30_000) == 0
        assert bytes(await mount.read(copy.handle, 0, 100)) == b"line"
        await mount.write(log.handle, 4, b"more")
        with pytest.raises(TideError, match="not supported"):
            await mount.copy_file_range(reading.handle, 4, copy.handle, 4, 4)
