"""A call sees the size of a file that another mount has changed, although the kernel discards the
reply to its GETATTR, or ignores that the reply to a READ is short.

The kernel is real. The other mount is simulated by changing the file system directly.
"""

import os
from collections.abc import AsyncIterator, Callable
from mmap import PAGESIZE, PROT_READ, mmap
from pathlib import Path
from tempfile import TemporaryFile

import pytest
from tidefs.client.fuse.notifications import KernelNotifier
from tidefs.client.options import DriverName
from tidefs.client.vfs.interface import Known
from tidefs.tests.mount.drivers import Mount, mounted
from tidefs.tests.mount.memory_file_system import MemoryFileSystem

pytestmark = pytest.mark.mount

OLD = b"o" * (PAGESIZE + 100)
LARGE_BYTES = 1 << 22


class Overtaken(MemoryFileSystem):
    """Invalidates the attributes during every GETATTR, as a concurrent recall does."""

    mount: Mount | None = None
    during_next_read: Callable[[], None] | None = None

    def read(self, handle: int, offset: int, length: int) -> memoryview:
        change, self.during_next_read = self.during_next_read, None
        if change is not None:
            change()
        return super().read(handle, offset, length)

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

    async def truncate_during_next_read(self, old_size: int, size: int) -> None:
        def truncate() -> None:
            self.mount.caches.invalidate_inode(self.inode, attributes_only=True)
            del self.vfs.nodes[self.inode].data[size:]

        await self.changed_elsewhere(b"n" * old_size)
        self.vfs.mount, self.vfs.during_next_read = None, truncate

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


def by_read(source: int, target: int, _: int) -> None:
    os.write(target, os.read(source, LARGE_BYTES))


def by_sendfile(source: int, target: int, _: int) -> None:
    os.sendfile(target, source, 0, os.fstat(source).st_size)


def by_mapping(source: int, target: int, size: int) -> None:
    """The pages are touched in write(2), without the GIL. EFAULT stands for SIGBUS there."""
    with mmap(source, 0, prot=PROT_READ) as mapped:
        os.write(target, memoryview(mapped)[:size])


@pytest.mark.xfail(
    not KernelNotifier.has_single_pages,
    reason="read-ahead cannot be told from the READ of one large folio",
    strict=False,  # a size within the last page of a READ needs no protection
)
@pytest.mark.parametrize("size", [1, PAGESIZE, len(OLD), 700_000])
@pytest.mark.parametrize("copy", [by_read, by_sendfile, by_mapping])
async def test_overtaken_read_ahead_gives_neither_zeros_nor_an_error(
    scene: Scene, copy: Callable[[int, int, int], None], size: int
) -> None:
    await scene.truncate_during_next_read(LARGE_BYTES, size)
    with TemporaryFile() as target:
        await scene.mount.run(lambda _: copy(scene.descriptor, target.fileno(), size))
        found = os.pread(target.fileno(), LARGE_BYTES, 0)
    assert (len(found), found.count(b"n")) == (size, size)


@pytest.mark.xfail(
    strict=True,
    raises=pytest.RaisesGroup(AssertionError),
    reason="an error of a READ of one page would reach the caller (docs/spec/posix.md)",
)
async def test_an_overtaken_read_of_one_page_gives_no_zeros(scene: Scene) -> None:
    await scene.truncate_during_next_read(100, 0)
    assert await scene.read() == b""


async def test_only_the_first_reply_with_a_size_is_not_cached(scene: Scene) -> None:
    scene.vfs.trust_ms = 100_000
    await scene.changed_elsewhere(OLD[:10])
    scene.vfs.mount = None
    scene.vfs.calls.clear()
    assert [await scene.end() for _ in range(5)] == [10] * 5
    assert scene.vfs.calls.count(f"getattr {scene.inode}") == 2
