"""The range of a sync, from the files in /proc of the calling thread."""

import os

import pytest
from tidefs.client.fuse.sync_extents import UNKNOWN, WHOLE, Extent, extent_of

MSYNC, FDATASYNC, PWRITE = {"aarch64": (227, 83, 68)}.get(os.uname().machine, (26, 75, 18))
MAPS = """1000-3000 rw-s 00004000 00:2b 7     /mnt/a file
3000-4000 rw-s 00000000 00:2b 8     /mnt/other
4000-6000 rw-s 00000000 00:2b 7     /mnt/a file
6000-7000 rw-p 00000000 00:2b 9     /mnt/private
"""


@pytest.mark.parametrize(
    ("st_ino", "call", "written", "expected"),
    [
        (7, MSYNC, None, Extent(((0x5000, 0x6000), (0, 1)))),
        (7, FDATASYNC, (1, 2), WHOLE),
        (7, PWRITE, (1, 2), Extent(((1, 2),))),
        (7, None, None, UNKNOWN),
        (9, None, None, WHOLE),
    ],
)
def test_the_extent_follows_from_the_call(st_ino, call, written, expected, tmp_path):
    """Without ``call``, the system call is hidden."""
    (tmp_path / "maps").write_text(MAPS)
    if call is not None:
        (tmp_path / "syscall").write_text(f"{call} 0x2000 0x2001 0x4 0x0 0x0 0x0 0x7ffd 0x7f00\n")
    assert extent_of(tmp_path, st_ino, written) == expected
