"""A test fixture: a store on a crashing disk, which can be stopped, killed or crashed."""

import random
from contextlib import asynccontextmanager

import pytest
import trio
from tidefs.chunkserver.disks.stores import Stores
from tidefs.chunkserver.storage.store import Settings, Store, make_directories, run_inline
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import KIB, MIB
from tidefs.tests.sim.harness.crash_disk import CrashDisk
from tidefs.tests.sim.harness.ports import SimulatedClock, SimulatedRandomness

SETTINGS = Settings(server=77, segment_bytes=5 * MIB)
BLOCK = 64 * KIB


async def nothing_soon():
    """For a journal without a store."""


class OnlyStore(Store):
    """A store that also stands for the ``Stores`` of a server with one disk."""

    version, recent_version, lost = Stores.version, Stores.recent_version, Stores.lost
    served_version = Stores.served_version

    def reports(self):
        return Stores.reports(self, self.table.index)

    def stage(self, handle, version, space_bytes=0):
        return super().stage(handle, version, space_bytes, lambda: None)


class Bench:
    """A disk on which successive stores run."""

    def __init__(self, seed: int = 0, **options) -> None:
        self.disk = CrashDisk(SimulatedRandomness(f"disk {seed}"), **options)
        self.faults = SimulatedRandomness(f"faults {seed}")
        self.random = random.Random(seed)
        self.damage = []
        self.corrected = []
        self.settings = SETTINGS
        self.run_blocking = run_inline

    async def format(self) -> None:
        await make_directories(self.disk, self.settings)

    @asynccontextmanager
    async def store(self, end: str = "stop"):
        """Run a recovered store. ``end`` selects how it terminates: stop, kill or crash."""
        async with trio.open_nursery() as nursery:
            store = OnlyStore(
                self.disk,
                SimulatedClock(),
                self.settings,
                self.damage.append,
                self.corrected.append,
                self.run_blocking,
            )
            await nursery.start(store.run)
            yield store
            if end == "stop":
                store.stop()
            else:
                nursery.cancel_scope.cancel()
        if end == "kill":
            self.disk.kill()
        elif end == "crash":
            self.disk.crash(self.faults)


def write(store: Store, handle: int, offset: int, data: bytes, version: int = 1, **options) -> int:
    """Write data whose blocks are all in the page cache."""
    count, needed = store.write_nowait(handle, version, [(offset, memoryview(data))], **options)
    assert count == 1
    return needed


async def sync_with_end(store: Store, handle: int, end, version: int = 1) -> None:
    """Sync like a WriteChunk: without a task if possible."""
    needed = store.sync_nowait(handle, version, end)
    await (
        store.sync(handle, version, end) if needed is None else store.journal.wait_synced(needed)
    )


async def content(store: Store, handle: int, offset: int = 0, length: int = 4 * MIB) -> bytes:
    return bytes(await store.read(handle, offset, length))


def refused(call) -> Code:
    with pytest.raises(TideError) as caught:
        call()
    return caught.value.code


async def refused_later(awaitable) -> Code:
    with pytest.raises(TideError) as caught:
        await awaitable
    return caught.value.code
