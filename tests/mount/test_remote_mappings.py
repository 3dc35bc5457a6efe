"""A mapping shows the data and the size that another mount has written."""

import mmap
import os
from mmap import PAGESIZE

import pytest
from tidefs.client.fuse.protocol.negotiation import BACKGROUND_MAX
from tidefs.deploy.fstest.stress.workloads.file_calls import PUNCH_HOLE, read_mapped
from tidefs.fs.linux import fallocate
from tidefs.tests.mount.mapping_suite import (
    CALLS,
    REVALIDATIONS,
    test_a_clean_page_behind_dirty_ones_follows_a_write,
    test_a_mapping_follows_a_write,
    two_paths,
    write,
)

__all__ = ["test_a_clean_page_behind_dirty_ones_follows_a_write", "test_a_mapping_follows_a_write"]

pytestmark = pytest.mark.mount


@pytest.mark.parametrize(("mode", "call"), REVALIDATIONS)
def test_an_added_part_can_be_mapped(standing, tmp_path, mode, call):
    here, there = two_paths(standing, mode, b"old")
    with here.open("r+b") as file:
        write(there, b"new", 3 * PAGESIZE)
        CALLS[call](here, file)
        assert read_mapped(file.fileno(), 3, 3 * PAGESIZE, str(tmp_path)) == b"new"


@pytest.mark.smoke
@pytest.mark.parametrize("call", ["stat", "open"])
def test_an_added_part_can_be_mapped_although_the_kernel_discards_the_size(
    standing, tmp_path, call
):
    """The client drops outdated pages before it answers the GETATTR, and that notification makes
    the kernel discard the reply."""
    here, there = two_paths(standing, "strict", b"old")
    with here.open("r+b") as direct, here.open("rb") as paged:
        write(there, b"new", 3 * PAGESIZE)
        assert os.pread(direct.fileno(), 3, 0) == b"old"
        fallocate(direct.fileno(), PUNCH_HOLE, 0, 1)  # a new data version
        CALLS[call](here, paged)
        assert read_mapped(paged.fileno(), 3, 3 * PAGESIZE, str(tmp_path)) == b"new"


@pytest.mark.smoke
def test_a_new_size_does_not_hide_new_permissions(standing, tmp_path):
    here, there = two_paths(standing, "strict", b"old")
    with here.open("rb") as file:
        for pages, mode in enumerate([0o755, 0o644] * 2, 1):
            write(there, b"new", pages * PAGESIZE)
            there.chmod(mode)
            assert os.access(f"/proc/self/fd/{file.fileno()}", os.X_OK) is (mode == 0o755)
            assert read_mapped(file.fileno(), 3, pages * PAGESIZE, str(tmp_path)) == b"new"


def test_a_recall_ends_although_the_kernel_withholds_write_backs(standing):
    dirty = 4 * BACKGROUND_MAX
    here, there = two_paths(standing, "strict", bytes((dirty + 1) * PAGESIZE))
    with here.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        assert mapping[-1] == 0
        mapping[:-PAGESIZE] = b"d" * dirty * PAGESIZE
        write(there, b"w", len(mapping) - 1)
        expected = b"d" * dirty * PAGESIZE + bytes(PAGESIZE - 1) + b"w"
        assert here.read_bytes() == there.read_bytes() == mapping[:] == expected
