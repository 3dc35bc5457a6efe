"""Threads change a directory concurrently with another mount, and no barrier times out.

The kernel is real. The other mount is simulated by a task that repeatedly invalidates the
directory.
"""

import os
import threading
import time
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path

import pytest
import trio
from tidefs.client.fuse import barriers
from tidefs.client.fuse.callers import Callers
from tidefs.client.options import DriverName
from tidefs.client.vfs.interface import Known, LeasedCaches
from tidefs.tests.mount.drivers import Mount, mounted
from tidefs.tests.mount.memory_file_system import MemoryFileSystem, Node

pytestmark = [
    pytest.mark.mount,
    pytest.mark.requires("stacks"),
]

LONG_MS = 100_000
THREADS = 4
TIMEOUT_S = 100


class Promising(MemoryFileSystem):
    """Lets the kernel cache replies whenever the leases permit it."""

    leases: LeasedCaches

    def known(self, node: Node) -> Known:
        directory, attributes = node.parent.inode, node.attributes()
        believes = self.leases.may_cache_attributes(node.inode, attributes.data_version)
        return Known(attributes, LONG_MS * believes, self.leases.name_ttl_ms(directory))


@pytest.fixture
async def mount(tmp_path: Path) -> AsyncIterator[Mount]:
    vfs = Promising()
    async with mounted(tmp_path / "mnt", vfs, DriverName.KERNEL) as mount:
        assert mount.caches.leases is not None
        vfs.leases = mount.caches.leases
        yield mount


def work(path: Path, rounds: int) -> None:
    who = threading.get_native_id()
    for number in range(rounds):
        new, done = path / f"{who}.{number}", path / f"{who}.{number}.done"
        new.touch(exist_ok=False)
        new.rename(done)
        done.stat()
        done.unlink()


async def forget_again_and_again(leases: LeasedCaches, inode: int) -> None:
    while True:
        forgotten = leases.forget([inode])
        if forgotten is not None:
            await forgotten
        await trio.sleep(0.001)


async def beside(mount: Mount, act: Callable[[Path], None]) -> None:
    """Run ``act`` in several threads while the directory is repeatedly invalidated."""
    async with trio.open_nursery() as others:
        assert mount.caches.leases is not None
        others.start_soon(forget_again_and_again, mount.caches.leases, 1)
        async with trio.open_nursery() as workers:
            for _ in range(THREADS):
                workers.start_soon(mount.run, act)
        others.cancel_scope.cancel()


async def test_lock_holders_are_not_mistaken_for_arriving_threads(mount: Mount) -> None:
    mount.caches.leases.barriers._name_ttl_ms = barriers.IMMUTABLE_TTL_MS  # a mistake is a deadlock
    with trio.fail_after(TIMEOUT_S):
        await beside(mount, partial(work, rounds=20))


async def close_barrier(mount: Mount) -> None:
    """Let the kernel cache a name in the root, and then invalidate the root."""
    await mount.run(lambda path: (path / "file").touch())
    await mount.run(lambda path: (path / "file").stat())
    assert mount.caches.leases.forget([1]) is None
    assert mount.caches.leases.barriers.is_closed(1, 0)


async def test_no_call_fails_beside_a_holder_that_cannot_be_inspected(
    mount: Mount, monkeypatch: pytest.MonkeyPatch
) -> None:
    """fsetxattr(2) holds the directory while the kernel requests its attributes. After ESTALE,
    Linux restarts neither that call nor fstat(2)."""
    monkeypatch.setattr(Callers, "may_hold", lambda self, thread: None)
    mount.caches.leases.barriers._name_ttl_ms = barriers.KERNEL_SHORT_ENTRY_TTL_MS
    directory = await mount.run(lambda path: os.open(path, os.O_RDONLY))
    try:
        await close_barrier(mount)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(mount.run, lambda path: os.setxattr(directory, "user.a", b"1"))
            while not mount.caches.leases.barriers.is_expiring(1):  # noqa: ASYNC110
                await trio.sleep(0.001)
            await mount.run(lambda path: os.fstat(directory))
        assert await mount.run(lambda path: os.getxattr(directory, "user.a")) == b"1"
    finally:
        await mount.run(lambda path: os.close(directory))


class Asked(MemoryFileSystem):
    """Records for each getattr whether the calling thread may hold the lock of the inode.

    The kernel caches no attributes, so it sends a request each time.
    """

    def __init__(self) -> None:
        super().__init__()
        self.holders = Callers()
        self.thread = 0
        self.seen: list[bool | None] = []

    def getattr(self, inode: int, handle: int | None) -> Known:
        if self.thread:
            seen, until_s = None, time.monotonic() + TIMEOUT_S / 10
            while seen is None and time.monotonic() < until_s:  # it may not be asleep yet
                seen = self.holders.may_hold(self.thread)
            self.seen.append(seen)
        return super().getattr(inode, handle)


async def test_a_path_walk_holds_no_directory_lock_but_a_change_does(tmp_path: Path) -> None:
    vfs = Asked()
    acts = [
        lambda path: (path / "folder").mkdir(),
        lambda path: (path / "file").touch(exist_ok=False),
        lambda path: (path / "file").rename(path / "moved"),
        lambda path: (path / "moved").unlink(),
        lambda path: (path / "folder").rmdir(),
    ]

    def work(path: Path) -> list[list[bool | None]]:
        vfs.thread = threading.get_native_id()
        found = []
        for act in acts:
            vfs.seen.clear()
            act(path)
            found.append(vfs.seen[:])
        vfs.thread = 0
        return found

    async with mounted(tmp_path / "mnt", vfs, DriverName.KERNEL) as mount:
        for seen in await mount.run(work):
            assert seen[0] is False, "on its way"
            assert True in seen, "and then in the directory"
            assert seen == sorted(seen, key=bool), "from then on it looks at no name"
