"""The link fails while the write-back log has unsent changes."""

import os
from contextlib import suppress

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.errors import TideError
from tidefs.fs.limits import KIB, WRITE_LEASE_BACKOFF_MS
from tidefs.tests.client.disconnected.cut_link import ME, ROOT, State, on_a_link
from tidefs.tests.client.wholefile.link_scenes import has_alone, writing_back

LARGE = b"0123456789" * 5 * KIB
PROMPT_S = 8


def contents(cluster, directory=ROOT):
    found = {}
    for entry in cluster.state.listing(directory, 0, 1000).entries:
        inode = entry.attributes.inode
        is_directory = bool(entry.attributes.mode and entry.attributes.links > 1)
        if is_directory and entry.attributes.kind.name == "DIRECTORY":
            found[entry.name] = contents(cluster, inode)
        elif entry.attributes.kind.name == "FILE":
            found[entry.name] = cluster.content(inode)
        else:
            found[entry.name] = cluster.state.read_link(inode)
    return found


async def change_everything(mount, large=LARGE):
    """Make one change of each kind, and return the created inodes."""
    old = (await mount.lookup(ROOT, b"old")).attributes.inode
    directory = (await mount.mkdir(ROOT, b"folder", 0o755, ME)).attributes.inode
    small = await mount.write_file(directory, b"small", b"small")
    large = await mount.write_file(directory, b"large", large)
    await mount.symlink(directory, b"arrow", b"small", ME)
    await mount.link(small, ROOT, b"linked")
    await mount.rename(ROOT, b"old", ROOT, b"moved", 0)
    await mount.setattr(old, NewAttributes(mode=0o600), None)
    opened = await mount.open(old, os.O_WRONLY | os.O_TRUNC)
    await mount.write(opened.handle, 0, b"new bytes")
    await mount.flush(opened.handle)
    await mount.release(opened.handle)
    await mount.unlink(ROOT, b"gone")
    empty = await mount.mkdir(ROOT, b"empty", 0o755, ME)
    await mount.rmdir(ROOT, b"empty")
    await mount.write_file(ROOT, b"temporary", b"1")
    await mount.rename(ROOT, b"temporary", directory, b"small2", 0)
    assert empty.attributes.inode != directory
    return directory, small, large


def expected(large=LARGE, **more):
    directory = {b"small": b"small", b"large": large, b"arrow": b"small", b"small2": b"1"}
    directory |= {name.encode(): content for name, content in more.items()}
    return {b"folder": directory, b"linked": b"small", b"moved": b"new bytes"}


async def check_here(mount, directory, small, large, content=LARGE):
    assert (await mount.lookup(ROOT, b"folder")).attributes.inode == directory
    assert (await mount.lookup(directory, b"small")).attributes.inode == small
    assert await mount.read_file(small) == b"small"
    assert await mount.read_file(large) == content
    moved = (await mount.lookup(ROOT, b"moved")).attributes
    assert moved.mode == 0o600
    assert await mount.read_file(moved.inode) == b"new bytes"


async def test_no_change_needs_a_server(autojump_clock, cluster):
    """As in mode afs."""
    async with writing_back(cluster) as mount:
        cluster.calls.clear()
        await change_everything(mount)
        assert mount.vfs.core.write_back.is_any
        assert [type(call).__name__ for call in cluster.calls] == []
        await mount.vfs.core.write_back.flush()
        assert contents(cluster) == expected()


async def test_the_tree_learns_what_was_sent(autojump_clock, cluster):
    async with writing_back(cluster) as mount:
        made = await change_everything(mount)
        await mount.vfs.core.write_back.flush()
        await mount.leave()
        assert len(mount.local.log) == 0
        await check_here(mount, *made)
        await mount.come_back()
        assert contents(cluster) == expected()


@pytest.mark.parametrize("large", [LARGE, b"not large"])
@pytest.mark.parametrize("how", [{"silent": True}, {"deaf": True}])
async def test_all_kinds_of_changes_are_taken_over(autojump_clock, cluster, how, large):
    """A batch is in flight when the link fails, and may or may not arrive. With a large file no
    batch is sent, because the data must reach the chunkservers first."""
    async with writing_back(cluster) as mount:
        made = await change_everything(mount, large)
        mount.wire.go(**how)
        with trio.fail_after(PROMPT_S):
            await mount.reaches(State.DISCONNECTED)
        assert not mount.vfs.core.write_back.is_any
        assert (mount.local.parts.send_progress.sending is None) == (large is LARGE)
        assert (b"folder" in contents(cluster)) == ("deaf" in how and large is not LARGE)
        await check_here(mount, *made, large)
        await mount.write_file(made[0], b"later", b"later")
        await mount.come_back()
        assert contents(cluster) == expected(large, later=b"later")
        assert list(mount.local.conflicts.all()) == []
        await check_here(mount, *made, large)


async def test_a_blocked_sync_completes_locally(autojump_clock, cluster):
    async with writing_back(cluster) as mount:
        mount.wire.go(silent=True)
        inode = await mount.write_file(ROOT, b"file", b"bytes")
        opened = await mount.open(inode, os.O_RDWR)
        directory = await mount.opendir(ROOT)
        synced = []
        sync = mount.local.journal.sync

        async def note():
            synced.append(len(mount.local.log))
            await sync()

        mount.local.journal.sync = note
        with trio.fail_after(PROMPT_S):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(mount.fsync, opened.handle, False)
                nursery.start_soon(mount.fsyncdir, directory.handle)
        assert mount.servers.state is State.DISCONNECTED
        assert len([count for count in synced if count]) >= 2
        await mount.release(opened.handle)
        await mount.releasedir(directory.handle)


async def test_open_files_remain_usable(autojump_clock, cluster):
    """A small and a large file were published and are being written again."""
    async with writing_back(cluster) as mount:
        handles = []
        for name, data in ((b"small", b"12345"), (b"large", LARGE)):
            _, opened = await mount.create(ROOT, name, 0o644, os.O_RDWR, ME)
            await mount.write(opened.handle, 0, data)
            await mount.flush(opened.handle)
            await mount.write(opened.handle, 0, b"abc")
            handles.append(opened.handle)
        await mount.leave()
        for handle in handles:
            assert bytes(await mount.read(handle, 0, 5)) in (b"abc45", b"abc34")
            await mount.write(handle, 3, b"d")
            await mount.flush(handle)
            await mount.release(handle)
        await mount.come_back()
        found = contents(cluster)
        assert found[b"small"] == b"abcd5"
        assert found[b"large"] == b"abcd" + LARGE[4:]
        assert list(mount.local.conflicts.all()) == []


async def test_evicted_bytes_come_from_the_log(autojump_clock, cluster):
    async with writing_back(cluster) as mount:
        inodes = [
            await mount.write_file(ROOT, name, data)
            for name, data in ((b"small", b"12345"), (b"large", LARGE))
        ]
        mount.containers.space.clear()
        assert all(mount.containers.newest(inode) is None for inode in inodes)
        await mount.leave()
        assert await mount.read_file(inodes[0]) == b"12345"
        assert await mount.read_file(inodes[1]) == LARGE
        await mount.come_back()
        assert contents(cluster)[b"large"] == LARGE


async def test_a_weak_link_takes_over_too(autojump_clock, cluster):
    """The servers are reachable, but do not have the latest changes."""
    async with writing_back(cluster) as mount:
        made = await change_everything(mount)
        mount.servers.connectivity.order = None
        mount.chunks.are_down = True
        inode = (await mount.lookup(ROOT, b"moved")).attributes.inode
        opened = await mount.open(inode, os.O_WRONLY)
        await mount.write(opened.handle, 0, LARGE)
        await mount.flush(opened.handle)
        await mount.release(opened.handle)
        await check_names(mount, made)
        mount.chunks.are_down = False
        await mount.come_back()
        assert contents(cluster) == {**expected(), b"moved": LARGE}


async def check_names(mount, made):
    directory, small, _ = made
    assert (await mount.lookup(directory, b"small")).attributes.inode == small
    with suppress(TideError):
        await mount.lookup(ROOT, b"gone")
        raise AssertionError("it was removed")


async def test_new_inodes_keep_their_numbers(autojump_clock, cluster):
    """This also applies after the servers assign other numbers, and across further
    disconnections."""
    async with writing_back(cluster) as mount:
        mount.wire.go(silent=True)
        directory, small, large = await change_everything(mount)
        await mount.reaches(State.DISCONNECTED)
        for number in range(3):
            await mount.come_back()
            await has_alone(mount)
            await mount.write_file(directory, b"more%d" % number, b"more")
            await mount.setattr(small, NewAttributes(mode=0o640 + number), None)
            await mount.leave()
            await check_here(mount, directory, small, large)
        await mount.come_back()
        found = contents(cluster)[b"folder"]
        assert all(found[b"more%d" % number] == b"more" for number in range(3))
        there = cluster.state.lookup(ROOT, b"linked").attributes
        assert there.mode == 0o642
        assert list(mount.local.conflicts.all()) == []


async def test_the_take_over_handles_earlier_remote_changes(autojump_clock, cluster, caplog):
    """This client holds write leases on the directories, but has not listed them since the
    changes."""
    async with on_a_link(cluster) as mount, on_a_link(cluster) as other:
        directory = (await mount.mkdir(ROOT, b"folder", 0o755, ME)).attributes.inode
        for parent, name in ((ROOT, b"again"), (directory, b"in it")):
            await mount.write_file(parent, name, b"old")
        await mount.leave()
        await mount.come_back()
        await other.unlink(ROOT, b"again")
        await other.unlink(directory, b"in it")
        theirs = await other.write_file(ROOT, b"theirs", b"theirs")
        await trio.sleep(WRITE_LEASE_BACKOFF_MS / 1000)
        await has_alone(mount)
        await mount.write_file(ROOT, b"again", b"new")
        await mount.rename(ROOT, b"theirs", ROOT, b"moved", 0)
        await mount.rmdir(ROOT, b"folder")
        assert mount.vfs.core.write_back.is_any
        await mount.leave()
        assert (await mount.lookup(ROOT, b"moved")).attributes.inode == theirs
        with pytest.raises(TideError):
            await mount.lookup(ROOT, b"folder")
        await mount.come_back()
        assert contents(cluster) == {b"again": b"new", b"moved": b"theirs"}
        assert list(mount.local.conflicts.all()) == []
    assert "lost" not in caplog.text


@pytest.mark.parametrize("turns", range(8))
@pytest.mark.parametrize("large", [LARGE, b"not large"], ids=["chunks", "inline"])
async def test_going_offline_at_each_turn_of_a_batch(autojump_clock, cluster, large, turns):
    """After a suspension, the timers of write-back and of the disconnection expire together."""
    async with writing_back(cluster) as mount:
        made = await change_everything(mount, large)
        mount.vfs.core.write_back.hurry()
        for _ in range(turns):
            await trio.lowlevel.checkpoint()
        mount.servers.connectivity.order = Order.DISCONNECT
        mount.servers.connection.decide()
        await check_here(mount, *made, large)
        mount.servers.connectivity.order = Order.NONE
        await mount.come_back()
        assert contents(cluster) == expected(large)


async def test_sent_data_stays_cached_although_a_chmod_is_unsent(cluster, autojump_clock):
    async with writing_back(cluster) as mount:
        write_back = mount.vfs.core.write_back
        inode = await mount.write_file(ROOT, b"new", b"data")
        await write_back.flush()
        await mount.setattr(inode, NewAttributes(mode=0o600), None)
        assert mount.vfs.core.changes.touches(inode)
        mount.servers.connectivity.order = Order.DISCONNECT
        mount.servers.connection.decide()
        opened = await mount.open(inode, os.O_RDONLY)
        assert bytes(await mount.read(opened.handle, 0, 9)) == b"data"
        await mount.release(opened.handle)
