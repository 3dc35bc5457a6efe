"""The real kernel forgets old inodes, so a walk of any tree takes limited memory."""

import os
from pathlib import Path

import pytest
from tidefs.client.fuse import owners, pruning
from tidefs.client.fuse.protocol.negotiation import MINOR_PRUNE
from tidefs.client.options import DriverName
from tidefs.client.vfs.interface import Caller
from tidefs.fs.attributes import Kind
from tidefs.tests.mount.drivers import mounted
from tidefs.tests.mount.memory_file_system import MemoryFileSystem

pytestmark = pytest.mark.mount

LIMIT, STEP, FILES = 200, 50, 3_000


@pytest.mark.parametrize("directories", [1, 100], ids=["flat", "nested"])
async def test_a_walk_leaves_few_inodes_and_names(tmp_path, monkeypatch, directories):
    monkeypatch.setattr(pruning, "KERNEL_INODES_MAX", LIMIT)
    monkeypatch.setattr(owners, "KERNEL_INODES_STEP", STEP)
    file_system, me = MemoryFileSystem(5_000), Caller(os.geteuid(), os.getegid(), 0, 0)
    paths = []
    for number in range(FILES):
        if number % (FILES // directories) == 0:
            directory = file_system.new(Kind.DIRECTORY, 0o755, me)
            file_system.put(1, b"%d" % directory.inode, directory)
        file_system.put(directory.inode, b"%d" % number, file_system.new(Kind.FILE, 0o644, me))
        paths.append(f"{directory.inode}/{number}")

    def walk(top: Path) -> None:
        with open(top / paths[0], "rb") as in_use:
            assert len({(top / path).stat().st_ino for path in paths}) == FILES
            assert not file_system.forgotten[os.fstat(in_use.fileno()).st_ino]

    async with mounted(tmp_path / "mnt", file_system, DriverName.KERNEL) as mount:
        await mount.run(walk)
        if mount.driver.negotiated.minor < MINOR_PRUNE:
            pytest.skip("FUSE_NOTIFY_PRUNE needs Linux 6.18")
        served = mount.driver.own_mode
        records = served.coherence.cached.inodes
        # A batch is sent by a thread, so the walk can be several steps ahead of it.
        assert LIMIT // 2 < len(records) < FILES // 3
        assert len(served.owners.inodes) <= len(records)
        assert sum(len(record.names or ()) for record in records.values()) <= len(records)
