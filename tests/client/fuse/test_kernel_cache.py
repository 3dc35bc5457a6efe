"""Tracking of what the kernel may have cached."""

from msgspec.structs import replace
from tidefs.client.fuse.kernel_cache import KernelCache, KernelInode
from tidefs.client.vfs.interface import Known
from tidefs.fs.attributes import Attributes, Kind

ROOT = 1


def known(inode: int) -> Known:
    attributes = Attributes(inode, Kind.FILE, 0o644, 1, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1)
    return Known(attributes, 5_000, 9_000)


def test_an_inode_is_tracked_until_all_its_lookups_are_forgotten() -> None:
    cached = KernelCache()
    assert cached.looked_up(ROOT, b"file", known(7)) == known(7)
    assert cached.has_name(ROOT, b"file")
    cached.looked_up(ROOT, b"other", replace(known(7), entry_ttl_ms=0))
    assert not cached.has_name(ROOT, b"other")
    assert not cached.forgotten(7, 1)
    assert cached.may_have(7)
    assert cached.forgotten(7, 1)
    assert not cached.may_have(7)
    assert 7 not in cached.inodes


def test_a_listing_counts_as_one_lookup_of_each_inode() -> None:
    cached = KernelCache()
    cached.listed(ROOT, [7, 8], {b"a": 7})
    cached.listed(2, [7], {})
    assert cached.inodes[ROOT].names == {b"a"}
    assert not cached.inodes[2].names
    assert cached.inodes[7] == KernelInode(lookups=2, attributes=True, links={(ROOT, b"a")})
    assert cached.inodes[8] == KernelInode(lookups=1, attributes=True)


def test_entries_of_a_forgotten_directory_are_dropped() -> None:
    cached = KernelCache()
    cached.looked_up(ROOT, b"folder", known(7))
    cached.looked_up(7, b"file", known(8))
    assert cached.forgotten(8, 1)
    assert cached.forgotten(7, 1)
    assert list(cached.inodes) == [ROOT]
