"""Tests of mappings that follow another mount's writes. They run with the features of this kernel
(``test_remote_mappings.py``) and with those of older ones (``test_older_kernels.py``)."""

import fcntl
import mmap
import os
from mmap import PAGESIZE

import pytest


def two_paths(standing, mode, data):
    here, there = (one / "file" for one in standing.pair("--mode", mode))
    there.write_bytes(data)
    assert os.listdir(here.parent) == ["file"]  # in nfs, the directory is cached as empty
    return here, there


def write(path, data, offset):
    with path.open("r+b", buffering=0) as file:
        os.pwrite(file.fileno(), data, offset)


CALLS = {
    "open": lambda path, file: os.close(os.open(path, os.O_RDONLY)),
    "lock": lambda path, file: fcntl.flock(file, fcntl.LOCK_SH),
    "stat": lambda path, file: path.stat(),
    "read": lambda path, file: os.pread(file.fileno(), 1, 0),
    "nothing": lambda path, file: None,
}
REVALIDATIONS = [
    *((mode, call) for mode in ("strict", "uncached", "nfs") for call in ("open", "lock")),
    *((mode, "stat") for mode in ("strict", "uncached")),
]


@pytest.mark.parametrize(
    ("mode", "call"), [*REVALIDATIONS, ("uncached", "read"), ("strict", "nothing")]
)
def test_a_mapping_follows_a_write(standing, mode, call):
    here, there = two_paths(standing, mode, b"old")
    with here.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        assert mapping[:] == b"old"
        write(there, b"new", 0)
        CALLS[call](here, file)
        assert mapping[:] == b"new"


@pytest.mark.parametrize("dirty", [pytest.param(3, marks=pytest.mark.smoke), 40])
def test_a_clean_page_behind_dirty_ones_follows_a_write(standing, dirty):
    """The write-back of the dirty pages needs a lease, and so waits for the other mount's write."""
    here, there = two_paths(standing, "strict", bytes((dirty + 1) * PAGESIZE))
    with here.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        for value in range(1, 6):
            assert mapping[-1] == value - 1
            for page in range(dirty):
                mapping[page * PAGESIZE] = value
            write(there, bytes([value]), len(mapping) - 1)
            assert mapping[-1] == value
            mapping.flush()
            assert there.read_bytes()[::PAGESIZE] == bytes([value] * dirty + [0])
