"""Tracking of what the kernel may have cached."""

import tracemalloc

import pytest
from msgspec.structs import replace
from tidefs.client.fuse.kernel_cache import KernelCache, KernelInode
from tidefs.client.vfs.interface import Known
from tidefs.fs.attributes import Attributes, Kind

from .idle import idle_mode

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
    assert cached.inodes[ROOT].names == {b"a": 7}
    assert not cached.inodes[2].names
    assert (cached.inodes[7].lookups, cached.inodes[7].attributes) == (2, True)
    assert cached.links_of(7) == [(ROOT, b"a")]
    assert cached.inodes[8] == KernelInode(lookups=1, attributes=True)


def test_entries_of_a_forgotten_directory_are_dropped() -> None:
    cached = KernelCache()
    cached.looked_up(ROOT, b"folder", known(7))
    cached.looked_up(7, b"file", known(8))
    assert cached.forgotten(8, 1)
    assert cached.forgotten(7, 1)
    assert list(cached.inodes) == [ROOT]


def test_a_directory_retains_no_name_of_a_forgotten_or_removed_inode() -> None:
    cached = KernelCache()
    cached.listed(ROOT, [7, 7, 8, 9], {b"file": 7, b"link": 7, b"removed": 8, b"stays": 9})
    assert cached.forgotten(7, 2)
    assert cached.removed([(ROOT, b"removed")], is_exchange=False) == []
    assert cached.inodes[ROOT].names == {b"stays": 9}


@pytest.mark.parametrize("is_exchange", [False, True], ids=["rename", "exchange"])
def test_a_name_outlives_the_inode_that_it_had_before_a_rename(is_exchange: bool) -> None:
    cached = KernelCache()
    cached.listed(ROOT, [7, 8], {b"old": 7, b"new": 8})
    assert cached.removed([(ROOT, b"old"), (ROOT, b"new")], is_exchange=is_exchange) == []
    assert cached.links_of(8) == ([(ROOT, b"old")] if is_exchange else [])
    assert cached.forgotten(8, 1)
    assert cached.inodes[ROOT].names == {b"new": 7}
    assert cached.links_of(7) == [(ROOT, b"new")]


def test_a_cached_inode_takes_at_most_400_bytes() -> None:
    """Just after the tables have grown, when they are emptiest."""
    directories, files_each = 55, 100
    served = idle_mode(None, leases=True)
    tracemalloc.start()
    try:
        for directory in range(1, directories + 1):
            first = directory * 1_000_000
            inodes = [first, *range(first + 1, first + files_each + 1)]
            served.owners.sent(known(inode).attributes for inode in inodes)
            served.coherence.cached.listed(ROOT, [first], {b"directory-%d" % directory: first})
            names = {b"file-%d" % inode: inode for inode in inodes[1:]}
            served.coherence.cached.listed(first, names.values(), names)
        used_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert used_bytes / (directories * (files_each + 1)) <= 400
