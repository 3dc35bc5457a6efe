"""Tracking of what the kernel may have cached."""

from tidefs.client.fuse.kernel_cache import KernelCache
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
    cached.looked_up(ROOT, b"other", known(7)._replace(entry_ttl_ms=0))
    assert not cached.has_name(ROOT, b"other")
    cached.forgotten([(7, 1)])
    assert cached.may_have(7)
    cached.forgotten([(7, 1)])
    assert not cached.may_have(7)
    assert not cached.has_attributes(7)


def test_attributes_of_a_new_inode_are_not_cached() -> None:
    cached = KernelCache()
    assert cached.created(ROOT, b"new", known(7)) == known(7)._replace(attributes_ttl_ms=0)
    assert cached.has_name(ROOT, b"new")
    assert not cached.drop_attributes(7)
    cached.add_attributes(7)
    assert cached.with_attributes() == [7]
    assert cached.drop_attributes(7)
    assert not cached.drop_attributes(7)


def test_a_listing_counts_as_one_lookup_of_each_inode() -> None:
    cached = KernelCache()
    cached.listed(ROOT, [7, 8], [b"a"])
    cached.listed(2, [7], [])
    assert cached.with_names() == [ROOT]
    assert cached.drop_names(ROOT) == {b"a"}
    assert cached.drop_names(ROOT) == set()
    cached.forgotten([(7, 2), (8, 1)])
    assert not cached.may_have(7)
    assert cached.with_attributes() == []


def test_entries_of_a_forgotten_directory_are_dropped() -> None:
    cached = KernelCache()
    cached.looked_up(ROOT, b"folder", known(7))
    cached.looked_up(7, b"file", known(8))
    cached.forgotten([(8, 1), (7, 1)])
    assert cached.with_names() == [ROOT]
