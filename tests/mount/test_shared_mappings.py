"""A file that one process writes by write(2) and another one through a shared mapping."""

import mmap
import os
import subprocess
import sys
import textwrap

import pytest
from tidefs.client.fuse import kernel_driver
from tidefs.client.fuse.protocol.opcodes import InitFlag
from tidefs.client.options import DriverName
from tidefs.tests.mount.drivers import mounted
from tidefs.tests.mount.memory_file_system import MemoryFileSystem

pytestmark = pytest.mark.mount

PAGE = mmap.PAGESIZE
PAGES = 4
"""The number of pages that each write(2) covers."""
THERE = slice(2_000, 2_008)
"""The part of each page that is written through the mapping."""

MAPPER = textwrap.dedent("""
    import mmap, sys
    path, told, page, pages = *sys.argv[1:3], *map(int, sys.argv[3:])
    with open(path, "r+b") as file, open(told, "r+b") as turn:
        mapping, turn = mmap.mmap(file.fileno(), 0), mmap.mmap(turn.fileno(), 8)
        while (at := int.from_bytes(turn[:], "little") * pages * page) < len(mapping):
            for start in range(at, at + pages * page, page):
                mapping[start + 2_000 : start + 2_008] = b"mapping!"
""")


@pytest.mark.parametrize(
    ("options", "writes"),
    [
        (("--mode", "strict"), 200),
        (("-o", "writeback=off"), 40),
        (("--mode", "uncached"), 40),
        (("--mode", "afs"), 200),
        (("--mode", "nfs"), 100),
    ],
    ids=lambda value: value[-1] if isinstance(value, tuple) else "",
)
def test_no_write_of_either_process_is_lost(standing, tmp_path, options, writes):
    directory, there = standing.pair()
    here = standing.cluster.mount(options[-1], *options) / directory.name
    path, turn = here / "file", tmp_path / "turn"
    path.write_bytes(bytes(writes * PAGES * PAGE))
    turn.write_bytes(bytes(8))
    arguments = map(str, (path, turn, PAGE, PAGES))
    mapper = subprocess.Popen([sys.executable, "-c", MAPPER, *arguments])
    written = b"w" * PAGES * PAGE
    unseen = []
    with open(path, "r+b", 0) as file, open(turn, "r+b", 0) as told:
        mapping = mmap.mmap(file.fileno(), 0)
        try:
            for number in range(writes):
                os.pwrite(told.fileno(), number.to_bytes(8, "little"), 0)
                start = number * len(written)
                os.pwrite(file.fileno(), written, start)
                if without_mapped(mapping[start : start + len(written)]) != without_mapped(written):
                    unseen.append(number)
        finally:
            os.pwrite(told.fileno(), writes.to_bytes(8, "little"), 0)
            assert mapper.wait() == 0
        assert not unseen, "the mapping shows what write(2) wrote"
        mapping[THERE] = b"the last"
        assert os.pread(file.fileno(), 8, THERE.start) == b"the last", "read(2) shows the mapping"
        mapping.close()
    for mount in (here, there):
        content = (mount / "file").read_bytes()
        assert without_mapped(content) == without_mapped(written) * writes
    assert content[THERE] == b"the last"


def without_mapped(content):
    """Return the contents without the ranges that are written through the mapping."""
    pages = (content[start : start + PAGE] for start in range(0, len(content), PAGE))
    return b"".join(page[: THERE.start] + page[THERE.stop :] for page in pages)


ON_AN_OLDER_KERNEL = textwrap.dedent("""
    import errno, mmap, os, sys
    with open(sys.argv[1], "w+b", 0) as file:
        file.write(b"written" + bytes(4096))
        with mmap.mmap(file.fileno(), 4096) as mapping:
            mapping[2:4] = b"IT"
            print(os.pread(file.fileno(), 7, 0).decode(), end=" ")
            os.pwrite(file.fileno(), b"again", 7)
            print(mapping[:12].decode(), end=" ")
        with open(sys.argv[1], "r+b", 0) as other:
            print(other.read(12).decode(), end=" ")
    with open(sys.argv[1], "a+b", 0) as appended:
        try:
            mmap.mmap(appended.fileno(), 4096)
        except OSError as error:
            print(errno.errorcode[error.errno])
""")


async def test_an_older_kernel_maps_files_that_are_open_for_direct_io(tmp_path, monkeypatch):
    """The kernel's INIT lacks DIRECT_IO_ALLOW_MMAP, so files without O_APPEND use the page
    cache."""

    def negotiate(major, minor, readahead, flags, flags2, **more):
        flags2 &= ~(InitFlag.DIRECT_IO_ALLOW_MMAP >> 32)
        return kernel_driver_agree(major, minor, readahead, flags, flags2, **more)

    kernel_driver_agree = kernel_driver.negotiate
    monkeypatch.setattr(kernel_driver, "negotiate", negotiate)
    file_system = MemoryFileSystem()
    file_system.direct_io = True

    def work(directory):
        arguments = [sys.executable, "-c", ON_AN_OLDER_KERNEL, directory / "file"]
        return subprocess.run(arguments, stdout=subprocess.PIPE, text=True, check=True).stdout

    async with mounted(tmp_path / "mnt", file_system, DriverName.KERNEL) as mount:
        assert await mount.run(work) == "wrITten wrITtenagain wrITtenagain ENODEV\n"
