"""What the kernel may cache in mode ``strict``, and when its caches are invalidated."""

import os

import pytest
from tidefs.client.vfs.interface import Caller, NewAttributes
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import KERNEL_ENTRY_TTL_MS, KERNEL_LEASE_MARGIN_MS, SESSION_LEASE_MS

from .fake_kernel import Leased

ME = Caller(1000, 1000, 1, 0o022)
ROOT = 1


@pytest.fixture
async def mount(autojump_clock, cluster, on):
    async with on("strict") as mount:
        mount.kernel.leases = Leased(cluster.calls)
        mount.vfs.kernel = mount.kernel
        yield mount


def lease_ms(mount):
    return (mount.meta.lease_until_ns - mount.vfs.clock.monotonic_ns()) // 10**6


async def test_the_driver_learns_of_a_lost_change(mount):
    mount.vfs.core.metadata.mispredicted([ROOT], TideError(Code.EXISTS, "refused"))
    assert mount.kernel.leases.losses == [(ROOT, Code.DEVICE_ERROR)]
    with pytest.raises(TideError, match="refused"):
        await mount.sync_directory(ROOT)
    await mount.sync_directory(ROOT)


async def test_kernel_timeouts_end_within_the_session_lease(mount):
    made = await mount.mkdir(ROOT, b"folder", 0o755, ME)
    inode = made.attributes.inode
    known = await mount.lookup(ROOT, b"folder")
    assert known.entry_ttl_ms == KERNEL_ENTRY_TTL_MS
    mount.meta.lease_until_ns = mount.vfs.clock.monotonic_ns() + SESSION_LEASE_MS * 10**6
    known = await mount.getattr(inode, None)
    left_ms = lease_ms(mount) - KERNEL_LEASE_MARGIN_MS
    assert 0 < known.attributes_ttl_ms <= left_ms < SESSION_LEASE_MS
    mount.kernel.leases.closed.add(inode)
    assert (await mount.getattr(inode, None)).attributes_ttl_ms == 0
    mount.vfs.recalled([inode, ROOT])
    assert mount.cluster.calls[-1] == ("forget", inode, ROOT)


async def test_kernel_caches_are_invalidated_before_a_change_is_sent(mount):
    inode = (await mount.mkdir(ROOT, b"folder", 0o755, ME)).attributes.inode
    calls = mount.cluster.calls
    calls.clear()
    await mount.setattr(inode, NewAttributes(mode=0o700), None)
    assert calls[0] == ("changing", inode)
    calls.clear()
    await mount.rename(ROOT, b"folder", ROOT, b"moved", 0)
    assert calls[0] == ("changing", ROOT, ROOT, inode)


async def test_kernel_caches_are_invalidated_when_the_connection_is_lost(mount):
    mount.vfs.leases_to_reclaim()
    assert mount.cluster.calls[-1] == "forget all"


async def test_the_kernel_caches_pages_read_through_read_only_handles(mount):
    known, writing = await mount.create(ROOT, b"file", 0o644, os.O_RDWR | os.O_CREAT, ME)
    inode = known.attributes.inode
    await mount.write(writing.handle, 0, b"first")
    reading = await mount.open(inode, os.O_RDONLY)
    assert writing.direct_io
    assert (reading.direct_io, reading.keep_cache) == (False, False)
    assert bytes(await mount.read(reading.handle, 0, 100)) == b"first"
    assert (await mount.open(inode, os.O_RDONLY)).keep_cache
    assert (await mount.open(inode, os.O_RDONLY | os.O_DIRECT)).direct_io
    await mount.write(writing.handle, 0, b"again")
    assert ("forget bytes", inode) in mount.cluster.calls
    assert not (await mount.open(inode, os.O_RDONLY)).keep_cache


async def test_a_page_of_zeros_beyond_the_end_of_a_file_is_tracked(mount):
    known, writing = await mount.create(ROOT, b"file", 0o644, os.O_RDWR | os.O_CREAT, ME)
    await mount.write(writing.handle, 0, b"first")
    await mount.fsync(writing.handle, False)
    reading = await mount.open(known.attributes.inode, os.O_RDONLY)
    assert bytes(await mount.read(reading.handle, 8192, 100)) == b""
    assert known.attributes.inode in mount.kernel.leases.bytes


async def test_pages_that_a_mapping_may_have_read_are_invalidated(mount):
    known, both = await mount.create(ROOT, b"file", 0o644, os.O_RDWR | os.O_CREAT, ME)
    inode = known.attributes.inode
    await mount.write(both.handle, 0, b"first")
    await mount.read(both.handle, 0, 100)
    assert mount.kernel.leases.bytes == {}
    assert not (await mount.open(inode, os.O_RDONLY)).keep_cache
