"""In mode nfs, calls that request no attributes copy a file that another mount has rewritten."""

import os
from pathlib import Path

import pytest
from tidefs.fs import linux
from tidefs.fs.limits import MIB

pytestmark = [pytest.mark.mount, pytest.mark.ci]

COPIES = {
    "copy_file_range": lambda source, target: linux.copy_file_range(source, target, 64 * MIB),
    "sendfile": lambda source, target: os.sendfile(target, source, None, 64 * MIB),
}


def copy_of(path: Path, call: str) -> bytes:
    """The ``open`` of Python would call fstat(2), and so update the kernel's size."""
    with open(path.with_name("copy"), "w+b") as target:
        source = os.open(path, os.O_RDONLY)
        try:
            while COPIES[call](source, target.fileno()):
                pass
        finally:
            os.close(source)
        return os.pread(target.fileno(), 64 * MIB, 0)


@pytest.mark.parametrize("call", COPIES)
@pytest.mark.parametrize(
    ("old_size", "size"), [(1_000, 500), (1_000, 0), (8 * MIB, 140_000), (500, 100_000)]
)
def test_a_copy_after_an_open_has_the_new_length(standing, call, old_size, size):
    """At 140,000 bytes, read-ahead requests the last byte and a range beyond it concurrently."""
    here, there = (directory / "file" for directory in standing.pair("--mode", "nfs"))
    here.touch()
    there.write_bytes(b"o" * old_size)
    assert len(here.read_bytes()) == here.stat().st_size == old_size
    there.write_bytes(b"n" * size)
    copied = copy_of(here, call)
    assert (len(copied), copied.count(b"n")) == (size, size)
