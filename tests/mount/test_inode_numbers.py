"""Both drivers report inode numbers below 2^53, and serve the inodes that have larger ones."""

import os

import pytest
from tidefs.client.coda.tree.records import FIRST_LOCAL_INODE
from tidefs.client.fuse.st_ino import VIEW_SIZE
from tidefs.fs.snapshot_inodes import EXTENDED_END, TRASH_FILES, inode_in
from tidefs.tests.mount.drivers import mounted
from tidefs.tests.mount.memory_file_system import MemoryFileSystem

pytestmark = pytest.mark.mount

FIRST_NUMBERS = {
    "snapshot": inode_in(1, 5),
    "extended": inode_in(EXTENDED_END - 1, 5),
    "trash": inode_in(TRASH_FILES, 5),
    "folded": inode_in(1, VIEW_SIZE),
    "offline": FIRST_LOCAL_INODE,
}


@pytest.mark.parametrize("first", FIRST_NUMBERS.values(), ids=FIRST_NUMBERS)
async def test_large_numbers_are_mapped(tmp_path, driver_name, first):
    file_system = MemoryFileSystem()
    file_system.counter = first

    def work(top):
        (top / "a" / "b").mkdir(parents=True)
        (top / "a" / "one").write_text("1")
        (top / "a" / "b" / "two").write_text("2")
        (top / "a" / "b" / "two").rename(top / "a" / "two")
        (top / "a" / "two").chmod(0o600)
        os.link(top / "a" / "one", top / "a" / "linked")
        listed = {entry.name: entry.inode() for entry in os.scandir(top / "a")}
        assert listed == {name: (top / "a" / name).stat().st_ino for name in listed}
        assert max(listed.values()) < 2**53
        assert listed["one"] == listed["linked"]
        assert len({float(number) for number in listed.values()}) == 3
        assert [(top / "a" / name).read_text() for name in ("linked", "two")] == ["1", "2"]

    async with mounted(tmp_path / "mnt", file_system, driver_name) as mount:
        await mount.run(work)
