"""Writes to an inline file that continue each other are one record of the write-back log."""

import os

import pytest
import trio
from tidefs.client.locks.processes import Process
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.limits import INLINE_MAX_BYTES
from tidefs.fs.messages.meta import Commit
from tidefs.fs.messages.modlog import Reintegrate
from tidefs.tests.client.file_io.write_back_scenes import compare, make, on_alone

__all__ = ["on_alone"]


async def sent_writes(mount, cluster):
    """Send the log, and return the offset and length of each of its inline writes."""
    await mount.vfs.core.write_back.flush()
    batches = [call for call in cluster.calls if isinstance(call, Reintegrate)]
    cluster.calls.clear()
    requests = [change.request for batch in batches for change in batch.changes]
    patches = [patch for one in requests if isinstance(one, Commit) for patch in one.patches]
    return [(patch.offset, patch.length) for patch in patches]


async def write(mount, handle, offset, data):
    await trio.sleep(0.001)  # each write has its own time
    await mount.write(handle, offset, data)


@pytest.mark.parametrize(
    ("writes", "records"),
    [
        ([(0, 2), (2, 3), (5, 4)], [(0, 9)]),
        ([(0, 9), (2, 1), (3, 1)], [(0, 9), (2, 2)]),
        ([(0, 2), (3, 2), (5, 1)], [(0, 2), (3, 3)]),
        ([(0, 2), (1, 2)], [(0, 2), (1, 2)]),
        ([(0, 1), (1, INLINE_MAX_BYTES - 1)], [(0, INLINE_MAX_BYTES)]),
        ([(0, 1), (1, 1), (2, INLINE_MAX_BYTES)], [(0, 2)]),
    ],
)
async def test_only_a_continuation_is_merged(autojump_clock, cluster, on_alone, writes, records):
    async with on_alone() as mount:
        inode, handle = await make(mount, data=b"")
        expected = bytearray(max(map(sum, writes)))
        for number, (offset, length) in enumerate(writes, 1):
            expected[offset : offset + length] = data = bytes([number]) * length
            await write(mount, handle, offset, data)
        assert bytes(await mount.read(handle, 0, len(expected))) == expected
        assert await sent_writes(mount, cluster) == records
        assert cluster.content(inode) == expected
        assert mount.vfs.attributes.has_write_lease(inode)
        compare(cluster, mount)


async def test_a_write_overtakes_no_other_change(autojump_clock, cluster, on_alone):
    async with on_alone() as mount:
        (inode, first), (_, second) = await make(mount, b"a", b""), await make(mount, b"b", b"")
        for offset, handle in enumerate((first, second, first)):
            await write(mount, handle, offset, b"x")
        await mount.setattr(inode, NewAttributes(mode=0o600), None)
        await write(mount, first, 3, b"x")
        assert await sent_writes(mount, cluster) == [(0, 1), (1, 1), (2, 1), (3, 1)]


async def test_a_record_that_is_being_sent_stays_as_it_is(autojump_clock, cluster, on_alone):
    async with on_alone() as mount:
        inode, handle = await make(mount, data=b"first")
        mount.vfs.core.write_back.start_flush()
        while not any(isinstance(call, Reintegrate) for call in cluster.calls):
            await trio.lowlevel.checkpoint()
        mount.known_to_answer("write", handle, 5, b" second")
        await mount.vfs.core.write_back.flush()
        assert cluster.content(inode) == b"first second"


async def test_an_append_has_its_own_record(autojump_clock, cluster, on_alone):
    """After an outage, only appends move to the new end of the file."""
    async with on_alone() as mount:
        inode, handle = await make(mount, data=b"a")
        appender = (await mount.open(inode, os.O_WRONLY | os.O_APPEND)).handle
        for offset, one in enumerate((appender, handle, appender), 1):
            await write(mount, one, offset, b"x")
        assert await sent_writes(mount, cluster) == [(0, 1), (1, 1), (2, 1), (3, 1)]


async def test_writes_under_other_locks_have_their_own_records(autojump_clock, cluster, on_alone):
    """A lost lock voids whole records."""
    async with on_alone() as mount:
        inode, handle = await make(mount, data=b"a")
        processes, owner = mount.vfs.core.locking_processes, Process(7)
        processes.bind(inode, owner)
        await write(mount, handle, 1, b"x")
        await write(mount, handle, 2, b"x")
        processes.unbind(inode, owner)
        await write(mount, handle, 3, b"x")
        assert await sent_writes(mount, cluster) == [(0, 1), (1, 2), (3, 1)]
