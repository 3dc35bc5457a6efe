"""A weak mount adopts a colleague's version between a program's read and its save."""

import os

import pytest
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.attributes import Kind
from tidefs.fs.messages.meta import Create, Publish, Rename, Unlink
from tidefs.tests.client.conftest import FakeMeta
from tidefs.tests.client.disconnected.cut_link import ROOT, Order, State, on_a_link
from trio.testing import wait_all_tasks_blocked


async def colleague_writes(other, inode, revalidate):
    await other.exchange(Publish(inode, 0, 6, None, 0), [b"theirs"])


async def colleague_creates(other, name):
    made = await other.call(Create(ROOT, name, Kind.FILE, 0o644, 0, 0, 0, True, False))
    await other.exchange(Publish(made.attributes.inode, 0, 6, None, 0), [b"theirs"])


async def colleague_renames(other, inode, revalidate):
    await colleague_creates(other, b"theirs")
    await other.call(Rename(ROOT, b"theirs", ROOT, b"file", 0))


async def colleague_removes_first(other, inode, revalidate):
    await other.call(Unlink(ROOT, b"file"))
    await revalidate()
    await colleague_creates(other, b"file")


async def save_by_rename(mount, inode):
    await mount.write_file(ROOT, b"new", b"ours")
    await mount.rename(ROOT, b"new", ROOT, b"file", 0)


async def save_after_chmod(mount, inode):
    await mount.setattr(inode, NewAttributes(mode=0o664), None)
    await save_by_rename(mount, inode)


async def save_with_backup(mount, inode):
    await mount.rename(ROOT, b"file", ROOT, b"file~", 0)
    await mount.write_file(ROOT, b"file", b"ours")
    await mount.unlink(ROOT, b"file~")


async def save_after_removal(mount, inode):
    await mount.unlink(ROOT, b"file")
    await mount.write_file(ROOT, b"file", b"ours")


async def write(mount, inode, flags, text):
    handle = (await mount.open(inode, os.O_WRONLY | flags)).handle
    await mount.write(handle, 0, text)
    await mount.flush(handle)
    await mount.release(handle)


async def save_in_place(mount, inode):
    await write(mount, inode, os.O_TRUNC, b"ours")


async def move(mount, inode):
    await mount.rename(ROOT, b"file", ROOT, b"moved", 0)


async def append(mount, inode):
    await write(mount, inode, os.O_APPEND, b" and ours")


COLLEAGUES = [colleague_writes, colleague_renames, colleague_removes_first]
SAVES = [save_by_rename, save_after_chmod, save_with_backup, save_after_removal, save_in_place]


async def outcome(cluster, colleague, change, *, reads_again=False):
    """The contents of all files afterwards, and the number of conflicts."""
    async with on_a_link(cluster) as mount:
        inode = await mount.write_file(ROOT, b"file", b"before")
        mount.servers.connectivity.order = Order.WEAK
        await mount.reaches(State.WEAK)
        assert await mount.read_file(inode) == b"before"

        async def revalidate():
            mount.servers.revalidation.recalled([ROOT, inode])
            await mount.servers.revalidation.refresh([ROOT, inode])
            await wait_all_tasks_blocked()  # the caches of the vfs are invalidated by a task

        await colleague(FakeMeta(cluster), inode, revalidate)
        await revalidate()
        now = (await mount.lookup(ROOT, b"file")).attributes
        assert mount.local.tree.inode(now.inode).size == len(b"theirs"), "it was adopted"
        if reads_again:
            assert await mount.read_file(now.inode) == b"theirs"
        await change(mount, now.inode)
        mount.servers.connectivity.order = Order.NONE
        await mount.reaches(State.CONNECTED)
        conflicts = len(list(mount.local.conflicts.all()))
    listing = cluster.state.tables.names.listing(ROOT, 0)
    return sorted(cluster.content(one.inode) for one in listing), conflicts


@pytest.mark.parametrize("colleague", COLLEAGUES)
@pytest.mark.parametrize("save", SAVES)
async def test_a_save_preserves_an_unread_version(autojump_clock, cluster, colleague, save):
    assert await outcome(cluster, colleague, save) == ([b"ours", b"theirs"], 1)


@pytest.mark.parametrize("colleague", COLLEAGUES)
@pytest.mark.parametrize("save", SAVES)
async def test_a_save_replaces_a_version_that_was_read(autojump_clock, cluster, colleague, save):
    assert await outcome(cluster, colleague, save, reads_again=True) == ([b"ours"], 0)


@pytest.mark.parametrize("colleague", COLLEAGUES)
@pytest.mark.parametrize(("change", "content"), [(move, b"theirs"), (append, b"theirs and ours")])
async def test_a_change_that_loses_nothing_does_not_conflict(
    autojump_clock, cluster, colleague, change, content
):
    assert await outcome(cluster, colleague, change) == ([content], 0)
