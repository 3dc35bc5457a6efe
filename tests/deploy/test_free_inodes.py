"""A file system that states no number of free inodes has no limit, for each reader."""

import os

import pytest
from tidefs.deploy.admin.restores.mount_files import MountFiles
from tidefs.deploy.fstest.testbed.spare_space import spare_space
from tidefs.fs.limits import GIB
from tidefs.fs.ports.cache_files import Part
from tidefs.fs.ports.cache_files_real import RealCacheFiles
from tidefs.fs.ports.disk_real import RealDisk


@pytest.mark.parametrize(
    ("total", "free", "is_limit"),
    [(0, 0, False), (500, -1, False), (500, 2**64 - 1, False), (500, 0, True)],
)
async def test_an_unknown_count_is_no_limit(tmp_path, monkeypatch, total, free, is_limit):
    space = os.statvfs_result((4096, 4096, GIB, GIB, GIB, total, free, free, 0, 255))
    for name in "statvfs", "fstatvfs":
        monkeypatch.setattr(os, name, lambda _: space)
    assert bool(spare_space(tmp_path, 1).lack("bench", 1, 1_000, "remedy")) == is_limit
    assert (MountFiles().free_space(tmp_path).inodes is not None) == is_limit
    assert RealDisk(str(tmp_path)).lacks_inodes() == is_limit
    stored = await RealCacheFiles(str(tmp_path), GIB).write(Part("c", 1, 0), 0, b"data")
    assert stored.is_done != is_limit
