"""File behaviour that programs see during disconnection and after reconnection."""

import os

import pytest
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.attributes import CAPABILITY, Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import KIB
from tidefs.fs.messages.meta import RenameFlags
from tidefs.tests.client.conftest import TrioClock
from tidefs.tests.client.disconnected.cut_link import ME, ROOT, on_a_link

LARGE = b"0123456789abcdef" * 4 * KIB


async def refused(awaitable):
    with pytest.raises(TideError) as caught:
        await awaitable
    return caught.value.code


async def test_an_offline_write_reaches_the_servers_after_reconnection(autojump_clock, cluster):
    async with on_a_link(cluster) as mount:
        inode = await mount.write_file(ROOT, b"file", b"home")
        await mount.leave()
        assert await mount.read_file(inode) == b"home"
        await mount.write_file(ROOT, b"file", b"road")
        assert await mount.read_file(inode) == b"road"
        assert cluster.content(inode) == b"home"
        await mount.come_back()
        assert await mount.read_file(inode) == b"road"
        assert cluster.content(inode) == b"road"


async def test_locally_set_extended_attributes_are_readable_offline(autojump_clock, cluster):
    async with on_a_link(cluster) as mount:
        inodes = [await mount.write_file(ROOT, b"old", b"")]
        await mount.leave()
        inodes.append(await mount.write_file(ROOT, b"new", b""))
        for inode in inodes:
            for name in (b"user.one", b"user.two"):
                await mount.setxattr(inode, name, b"value", 0)
            assert await mount.getxattr(inode, b"user.one") == b"value"
            assert await refused(mount.getxattr(inode, CAPABILITY)) is Code.NO_ATTRIBUTE


@pytest.mark.parametrize("size", [0, 5, 100_000])
async def test_truncate_of_a_file_that_is_not_open(autojump_clock, cluster, size):
    async with on_a_link(cluster) as mount:
        inode = await mount.write_file(ROOT, b"file", LARGE)
        await mount.leave()
        known = await mount.setattr(inode, NewAttributes(size=size, mode=0o600), None)
        assert (known.attributes.size, known.attributes.mode) == (size, 0o600)
        expected = LARGE[:size].ljust(size, b"\0")
        assert await mount.read_file(inode) == expected
        await mount.come_back()
        assert cluster.content(inode) == expected


async def test_an_uncached_file_can_be_truncated_to_zero(autojump_clock, cluster):
    async with on_a_link(cluster) as mount:
        inode = await mount.write_file(ROOT, b"file", LARGE)
        mount.containers.space.clear()
        await mount.leave()
        assert await refused(mount.open(inode, 0)) is Code.NOT_CACHED
        assert await refused(mount.setattr(inode, NewAttributes(size=5), None)) is Code.NOT_CACHED
        await mount.setattr(inode, NewAttributes(size=0), None)
        assert await mount.read_file(inode) == b""
        await mount.come_back()
        assert cluster.content(inode) == b""


async def test_an_unnamed_file_gets_a_name(autojump_clock, cluster):
    async with on_a_link(cluster) as mount:
        await mount.write_file(ROOT, b"other", b"")
        await mount.leave()
        known, opened = await mount.tmpfile(ROOT, 0o644, os.O_RDWR, ME)
        inode = known.attributes.inode
        await mount.write(opened.handle, 0, b"complete")
        await mount.link(inode, ROOT, b"named")
        await mount.flush(opened.handle)
        await mount.release(opened.handle)
        assert await mount.read_file(inode) == b"complete"
        await mount.come_back()
        there = cluster.state.lookup(ROOT, b"named").attributes.inode
        assert cluster.content(there) == b"complete"


async def test_an_unnamed_file_that_is_never_linked_is_deleted(autojump_clock, cluster):
    async with on_a_link(cluster) as mount:
        await mount.leave()
        _, opened = await mount.tmpfile(ROOT, 0o644, os.O_RDWR, ME)
        await mount.write(opened.handle, 0, b"scratch")
        assert bytes(await mount.read(opened.handle, 0, 100)) == b"scratch"
        await mount.flush(opened.handle)
        await mount.release(opened.handle)
        await mount.come_back()
        assert cluster.state.attributes(ROOT).size == 0


async def test_ranges(autojump_clock, cluster):
    """fallocate(2), lseek(2) and copy_file_range(2)."""
    async with on_a_link(cluster) as mount:
        await mount.leave()
        known, opened = await mount.create(ROOT, b"file", 0o644, os.O_RDWR, ME)
        handle = opened.handle
        await mount.write(handle, 0, b"begin")
        assert await refused(mount.fallocate(handle, 0, 0, 100 * KIB)) is Code.NOT_SUPPORTED
        await mount.setattr(known.attributes.inode, NewAttributes(size=100 * KIB), handle)
        assert (await mount.getattr(known.attributes.inode, handle)).attributes.size == 100 * KIB
        assert await mount.lseek(handle, 0, os.SEEK_HOLE) == 5
        await mount.write(handle, 50 * KIB, b"middle")
        assert await mount.lseek(handle, 10, os.SEEK_DATA) == 50 * KIB
        assert await refused(mount.copy_file_range(handle, 0, handle, 200, 5)) is Code.NOT_SUPPORTED
        await mount.flush(handle)
        await mount.release(handle)
        await mount.come_back()
        there = cluster.state.lookup(ROOT, b"file").attributes.inode
        expected = b"begin".ljust(50 * KIB, b"\0") + b"middle"
        assert cluster.content(there) == expected.ljust(100 * KIB, b"\0")


async def test_names(autojump_clock, cluster):
    """Hard links, special files, and both unusual kinds of rename(2)."""
    async with on_a_link(cluster) as mount:
        one = await mount.write_file(ROOT, b"one", b"1")
        two = await mount.write_file(ROOT, b"two", b"2")
        await mount.leave()
        known = await mount.link(one, ROOT, b"also")
        assert known.attributes.links == 2
        await mount.mknod(ROOT, b"fifo", Kind.FIFO, 0o600, 0, ME)
        await mount.mknod(ROOT, b"zero", Kind.CHARACTER_DEVICE, 0o666, 0x105, ME)
        await mount.symlink(ROOT, b"arrow", b"one", ME)
        await mount.rename(ROOT, b"one", ROOT, b"two", RenameFlags.EXCHANGE)
        assert (await mount.lookup(ROOT, b"one")).attributes.inode == two
        await mount.rename(ROOT, b"also", ROOT, b"moved", RenameFlags.WHITEOUT)
        before = {}
        for name in (b"one", b"two", b"also", b"fifo", b"zero", b"moved", b"arrow"):
            found = (await mount.lookup(ROOT, name)).attributes
            before[name] = found.kind, found.mode, found.device, found.links, found.size
        await mount.come_back()
        for name, expected in before.items():
            there = cluster.state.lookup(ROOT, name).attributes
            assert (there.kind, there.mode, there.device, there.links, there.size) == expected
        assert cluster.state.lookup(ROOT, b"one").attributes.inode == two
        assert cluster.content(one) == b"1"


async def test_fsync_makes_changes_durable(autojump_clock, cluster):
    async with on_a_link(cluster) as mount:
        inode = await mount.write_file(ROOT, b"file", b"old")
        await mount.leave()
        opened = await mount.open(inode, os.O_RDWR)
        await mount.write(opened.handle, 0, b"new")
        before = len(mount.local.log)
        await mount.fsync(opened.handle, False)
        assert len(mount.local.log) == before + 1
        await mount.mkdir(ROOT, b"directory", 0o755, ME)
        directory = (await mount.opendir(ROOT)).handle
        synced = []
        sync = mount.local.journal.sync

        async def noted():
            synced.append(1)
            await sync()

        mount.local.journal.sync = noted
        await mount.fsyncdir(directory)
        assert synced
        await mount.releasedir(directory)
        await mount.release(opened.handle)


async def test_a_clock_that_is_set_back(autojump_clock, cluster, monkeypatch):
    """The clock goes back 20 years and is then corrected. Versions decide order, not times."""
    async with on_a_link(cluster) as mount:
        inode = await mount.write_file(ROOT, b"file", b"home")
        await mount.leave()
        right = TrioClock.wall_ns
        with monkeypatch.context() as patch:
            patch.setattr(
                TrioClock, "wall_ns", lambda clock: right(clock) - 20 * 365 * 86_400 * 10**9
            )
            await mount.write_file(ROOT, b"file", b"road")
            known = (await mount.setattr(inode, NewAttributes(mode=0o600), None)).attributes
            assert (known.mode, known.size) == (0o600, 4)
            assert await mount.read_file(inode) == b"road"
            await mount.write_file(ROOT, b"new", b"new")
        await mount.come_back()
        assert cluster.content(inode) == await mount.read_file(inode) == b"road"
        assert cluster.state.attributes(inode).mode == 0o600
        assert list(mount.local.conflicts.all()) == []
