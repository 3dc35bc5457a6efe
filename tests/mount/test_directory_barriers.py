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
from tidefs.client.fuse import callers, invalidation
from tidefs.client.fuse.callers import DirectoryHolders
from tidefs.client.options import DriverName
from tidefs.client.vfs.interface import Known, LeasedCaches
from tidefs.tests.mount.drivers import Mount, mounted, needs_fuse
from tidefs.tests.mount.memory_file_system import MemoryFileSystem, Node


def shows_stacks() -> bool:
    """Return whether this process can read the kernel stacks of waiting threads."""
    try:
        return bool(Path("/proc/self/stack").read_text())
    except OSError:
        return False


pytestmark = [
    *(pytest.mark.mount, needs_fuse),
    pytest.mark.skipif(not shows_stacks(), reason="where threads wait in the kernel is not shown"),
]

LONG_MS = 100_000
THREADS = 4
TIMEOUT_S = 100
DOOR_TIMEOUT_MS = 5_000
"""Long enough that a thread that merely lacks CPU time does not cause a timeout."""


class Promising(MemoryFileSystem):
    """Lets the kernel cache replies whenever the leases permit it."""

    leases: LeasedCaches

    def known(self, node: Node) -> Known:
        directory, attributes = node.parent.inode, node.attributes()
        believes = self.leases.may_cache_attributes(node.inode, attributes.data_version)
        named = self.leases.may_cache_names(directory)
        return Known(attributes, LONG_MS * believes, LONG_MS * named)


@pytest.fixture
def in_vain(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """A list with one entry for each barrier timeout."""
    usual_ms = invalidation.KERNEL_BARRIER_TIMEOUT_MS
    monkeypatch.setattr(invalidation, "KERNEL_BARRIER_TIMEOUT_MS", DOOR_TIMEOUT_MS)
    waits: list[int] = []
    wait = invalidation._Barrier.wait

    async def waited(door: invalidation._Barrier, doubted: trio.Event) -> None:
        await wait(door, doubted)
        if not doubted.is_set():
            waits.append(1)
        if len(waits) >= THREADS:  # the test has failed and should end soon
            monkeypatch.setattr(invalidation, "KERNEL_BARRIER_TIMEOUT_MS", usual_ms)

    monkeypatch.setattr(invalidation._Barrier, "wait", waited)
    return waits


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


async def test_lock_holders_are_not_mistaken_for_arriving_threads(
    mount: Mount, in_vain: list[int]
) -> None:
    with trio.fail_after(TIMEOUT_S):
        await beside(mount, partial(work, rounds=20))
    assert len(in_vain) < THREADS, "at first it is not known how this kernel shows who comes"


async def close_barrier(mount: Mount) -> None:
    """Let the kernel cache a name in the root, and then invalidate the root."""
    await mount.run(lambda path: (path / "file").touch())
    await mount.run(lambda path: (path / "file").stat())
    assert mount.caches.leases.forget([1]) is None
    assert mount.caches.leases.is_closed(1, 0)


@pytest.mark.parametrize("delay", ["before the thread starts", "in the thread"])
@pytest.mark.parametrize("is_inspected", [True, False])
async def test_fstat_succeeds_however_late_the_names_are_expired(
    mount: Mount, monkeypatch: pytest.MonkeyPatch, delay: str, is_inspected: bool
) -> None:
    """Linux does not restart fstat(2) after ESTALE, and opendir(3) calls it."""
    monkeypatch.setattr(invalidation, "KERNEL_BARRIER_TIMEOUTS_MAX", 3)
    in_thread = delay == "in the thread"
    timeouts, timeouts_max = 0, 2 if in_thread and not is_inspected else 5
    resume = threading.Event()
    wait, send_from_thread = invalidation._Barrier.wait, mount.caches.send_from_thread

    async def counted(barrier: invalidation._Barrier, expired: trio.Event) -> None:
        nonlocal timeouts
        if timeouts == timeouts_max:
            resume.set()
            await expired.wait()
        await wait(barrier, expired)
        timeouts += 1

    def held_back(notifications):
        for notification in notifications:
            resume.wait(TIMEOUT_S)
            yield notification

    async def late(notifications) -> None:
        if not in_thread:
            await trio.to_thread.run_sync(resume.wait, TIMEOUT_S)
        await send_from_thread(held_back(notifications))

    directory = await mount.run(lambda path: os.open(path, os.O_RDONLY))
    try:
        await close_barrier(mount)
        monkeypatch.setattr(invalidation._Barrier, "wait", counted)
        monkeypatch.setattr(mount.caches, "send_from_thread", late)
        monkeypatch.setattr(DirectoryHolders, "may_hold", lambda self, thread: None)
        if not is_inspected:
            monkeypatch.setattr(callers, "_syscall", lambda thread: [])
        await mount.run(lambda path: os.fstat(directory))
        assert timeouts >= 2
    finally:
        resume.set()
        await mount.run(lambda path: os.close(directory))


async def test_an_unrecognised_lock_holder_is_restarted_because_the_notification_blocks(
    mount: Mount, monkeypatch: pytest.MonkeyPatch
) -> None:
    """setxattr(2) holds the directory while the kernel requests its attributes."""
    monkeypatch.setattr(DirectoryHolders, "may_hold", lambda self, thread: None)
    blocked: list[bool] = []

    def waits_for_lock(sender: int) -> bool:
        blocked.append(callers.waits_for_lock(sender))
        return blocked[-1]

    monkeypatch.setattr(invalidation, "waits_for_lock", waits_for_lock)
    await close_barrier(mount)
    await mount.run(lambda path: os.setxattr(path, "user.a", b"1"))
    assert blocked[-1:] == [True]


class Asked(MemoryFileSystem):
    """Records for each getattr whether the calling thread may hold the lock of the inode.

    The kernel caches no attributes, so it sends a request each time.
    """

    def __init__(self) -> None:
        super().__init__()
        self.holders = DirectoryHolders()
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
