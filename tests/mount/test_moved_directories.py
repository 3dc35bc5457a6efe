"""A directory that another mount has moved is found while a rename holds the kernel's rename lock.

The kernel is real. The other mount is simulated by changing the file system directly.
"""

import os
from pathlib import Path

import pytest
import trio
from tidefs.client.fuse.handlers import names
from tidefs.client.fuse.moved_directories import MovedDirectories
from tidefs.client.options import DriverName
from tidefs.fs.ids import ROOT
from tidefs.tests.mount.drivers import mounted
from tidefs.tests.mount.memory_file_system import MemoryFileSystem

pytestmark = pytest.mark.mount

TIMEOUT_S = 60


class SlowRenames(MemoryFileSystem):
    """Answers a rename when it is told to."""

    def __init__(self) -> None:
        super().__init__()
        self.is_renaming, self.may_rename = trio.Event(), trio.Event()

    async def rename(self, *arguments) -> None:
        self.is_renaming.set()
        await self.may_rename.wait()
        super().rename(*arguments)

    def move_elsewhere(self, old: bytes, new: bytes, name: bytes) -> None:
        parents = self.child(ROOT, old).inode, self.child(ROOT, new).inode
        super().rename(parents[0], name, parents[1], name, 0)


def prepare(path: Path) -> None:
    for name in ("source", "target", "new"):
        (path / name).mkdir()
    (path / "old" / "moved").mkdir(parents=True)
    (path / "source" / "file").touch()


@pytest.mark.parametrize("lists_first", [False, True])
async def test_a_lookup_waits_for_an_unrelated_rename(tmp_path, monkeypatch, lists_first) -> None:
    monkeypatch.setattr(names, "KERNEL_MOVE_TIMEOUT_MS", TIMEOUT_S * 1_000)
    vfs, wait = SlowRenames(), MovedDirectories.wait

    async def end_rename_and_wait(*arguments) -> None:
        vfs.may_rename.set()
        await wait(*arguments)

    monkeypatch.setattr(MovedDirectories, "wait", end_rename_and_wait)
    async with mounted(tmp_path / "mnt", vfs, DriverName.KERNEL) as mount:
        await mount.run(prepare)
        held = await mount.run(lambda path: os.open(path / "old" / "moved", os.O_PATH))
        vfs.move_elsewhere(b"old", b"new", b"moved")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(mount.run, lambda at: os.rename(at / "source/file", at / "target/f"))
            try:
                await vfs.is_renaming.wait()
                if lists_first:
                    assert await mount.run(lambda path: os.listdir(path / "new")) == ["moved"]
                found = await mount.run(lambda path: (path / "new" / "moved").stat())
                assert found.st_ino == (await mount.run(lambda _: os.fstat(held))).st_ino
            finally:
                vfs.may_rename.set()
                os.close(held)
