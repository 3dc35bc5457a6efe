"""A call sees the size of a file that another mount has changed, although the kernel discards the
reply to its GETATTR.

The kernel is real. The other mount is simulated by changing the file system directly.
"""

import os
from collections.abc import AsyncIterator
from mmap import PAGESIZE
from pathlib import Path

import pytest
from tidefs.client.options import DriverName
from tidefs.client.vfs.interface import Known
from tidefs.tests.mount.drivers import Mount, mounted, needs_fuse
from tidefs.tests.mount.memory_file_system import MemoryFileSystem

pytestmark = [pytest.mark.mount, needs_fuse]

OLD = b"o" * (PAGESIZE + 100)


class Overtaken(MemoryFileSystem):
    """Invalidates the attributes during every GETATTR, as a concurrent recall does."""

    mount: Mount | None = None

    def getattr(self, inode: int, handle: int | None) -> Known:
        if self.mount is not None:
            self.mount.caches.invalidate_inode(inode, attributes_only=True)
        return super().getattr(inode, handle)


class Scene:
    """A file that is open for reading."""

    def __init__(self, vfs: Overtaken, mount: Mount, descriptor: int, inode: int) -> None:
        self.vfs, self.mount, self.descriptor, self.inode = vfs, mount, descriptor, inode

    async def changed_elsewhere(self, data: bytes) -> None:
        self.vfs.nodes[self.inode].data = bytearray(data)
        await self.mount.caches.invalidate_inode_and_wait(self.inode)
        self.vfs.mount = self.mount

    async def read(self) -> bytes:
        return await self.mount.run(lambda _: os.pread(self.descriptor, 1 << 20, 0))

    async def end(self) -> int:
        return await self.mount.run(lambda _: os.lseek(self.descriptor, 0, os.SEEK_END))


@pytest.fixture
async def scene(tmp_path: Path) -> AsyncIterator[Scene]:
    vfs = Overtaken()
    vfs.direct_io = False
    async with mounted(tmp_path / "mnt", vfs, DriverName.KERNEL) as mount:
        assert mount.caches.leases is not None
        await mount.run(lambda path: (path / "file").write_bytes(OLD))
        descriptor = await mount.run(lambda path: os.open(path / "file", os.O_RDONLY))
        try:
            scene = Scene(vfs, mount, descriptor, max(vfs.nodes))
            assert await scene.read() == OLD
            yield scene
        finally:
            await mount.run(lambda _: os.close(descriptor))


@pytest.mark.parametrize("size", [len(OLD) + 1, 2 * PAGESIZE, 2 * PAGESIZE + 1, 100_000])
async def test_read_returns_the_added_data(scene: Scene, size: int, caplog) -> None:
    await scene.changed_elsewhere(OLD.ljust(size, b"n"))
    assert await scene.read() == OLD.ljust(size, b"n")
    assert "rejected" not in caplog.text


async def test_seek_finds_the_new_end(scene: Scene) -> None:
    await scene.changed_elsewhere(OLD + b"new")
    assert await scene.end() == len(OLD) + 3


async def test_read_ends_at_a_smaller_size(scene: Scene) -> None:
    await scene.changed_elsewhere(OLD[:10])
    assert await scene.read() == OLD[:10]


async def test_only_the_first_reply_with_a_size_is_not_cached(scene: Scene) -> None:
    scene.vfs.trust_ms = 100_000
    await scene.changed_elsewhere(OLD[:10])
    scene.vfs.mount = None
    scene.vfs.calls.clear()
    assert [await scene.end() for _ in range(5)] == [10] * 5
    assert scene.vfs.calls.count(f"getattr {scene.inode}") == 2
