"""Consecutive changes of one inode's attributes are one record of the write-back log."""

from itertools import product

import trio
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.messages.modlog import Reintegrate
from tidefs.tests.client.file_io.write_back_scenes import compare, make, on_alone

__all__ = ["on_alone"]

CHANGES = (
    NewAttributes(mode=0o6755),
    NewAttributes(uid=7),
    NewAttributes(gid=8),
    NewAttributes(),
    NewAttributes(atime_ns=3, mtime_ns=4),
    NewAttributes(atime_now=True, mtime_now=True),
    NewAttributes(mtime_now=True),
    NewAttributes(size=2),
)


async def sent(mount, cluster):
    """Send the log, and return the kinds of its changes."""
    await mount.vfs.core.write_back.flush()
    batches = [call for call in cluster.calls if isinstance(call, Reintegrate)]
    cluster.calls.clear()
    return [type(change.request).__name__ for batch in batches for change in batch.changes]


async def test_the_three_changes_of_an_untar_are_one_record(autojump_clock, cluster, on_alone):
    async with on_alone() as mount:
        inode, _ = await make(mount)
        for new in (NewAttributes(mtime_ns=5), NewAttributes(uid=7), NewAttributes(mode=0o4711)):
            await mount.setattr(inode, new, None)
        assert await sent(mount, cluster) == ["Create", "Commit", "SetAttributes"]
        stored = cluster.state.attributes(inode)
        assert (stored.mtime_ns, stored.uid, stored.mode) == (5, 7, 0o4711)


async def test_a_change_does_not_overtake_another_inode(autojump_clock, cluster, on_alone):
    async with on_alone() as mount:
        (first, _), (second, _) = await make(mount, b"first"), await make(mount, b"second")
        await sent(mount, cluster)
        for inode in (first, second, first):
            await mount.setattr(inode, NewAttributes(mode=0o600), None)
        assert await sent(mount, cluster) == ["SetAttributes"] * 3


async def test_a_record_that_is_being_sent_stays_as_it_is(autojump_clock, cluster, on_alone):
    async with on_alone() as mount:
        inode, _ = await make(mount)
        await mount.setattr(inode, NewAttributes(uid=7), None)
        mount.vfs.core.write_back.start_flush()
        while not any(isinstance(call, Reintegrate) for call in cluster.calls):
            await trio.lowlevel.checkpoint()
        mount.known_to_answer("setattr", inode, NewAttributes(mode=0o600), None)
        await mount.vfs.core.write_back.flush()
        assert cluster.state.attributes(inode).mode == 0o600


async def test_the_servers_reach_the_predicted_attributes(autojump_clock, cluster, on_alone):
    async with on_alone() as mount:
        inode, _ = await make(mount)
        for changes in product(CHANGES, repeat=2):
            await mount.setattr(inode, NewAttributes(mode=0o6711, size=5), None)
            for new in changes:
                await trio.sleep(0.001)
                await mount.setattr(inode, new, None)
            await mount.vfs.core.write_back.flush()
            assert mount.vfs.attributes.has_write_lease(inode)
            compare(cluster, mount)
