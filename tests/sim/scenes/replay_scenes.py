"""The parts of scenes in which a mount replays its changes after an outage."""

import os

import pytest
import trio
from tidefs.client.client import open_client
from tidefs.client.salvage.store import SalvageStore
from tidefs.client.wholefile.cache_dir import LOST_PREFIX
from tidefs.fs.errors import Code, TideError

from ..harness import compose
from .outage_scenes import LOCK, WHOLE, buffering, save, tree_of

OLD = b"o" * 10
OUT = (b"out",)
BUFFERING_MODES = ["strict", "afs"]
REWRITE = os.O_WRONLY | os.O_TRUNC


class Store(SalvageStore):
    """The real store, which also lists what it receives. Its disk can be slow or full."""

    is_full = False

    def __init__(self, ports):
        super().__init__(ports, lambda: "/")
        self.changes, self.disk = [], ports.disk
        self.may_write = trio.Event()
        self.may_write.set()

    def add(self, tasks, change):
        self.changes.append(change)
        super().add(tasks, change)

    async def _write(self, *arguments):
        await self.may_write.wait()
        if self.is_full:
            raise TideError(Code.NO_SPACE)
        return await super()._write(*arguments)

    def listed(self):
        return [(change.outcome, change.what) for change in self.changes]

    def files(self):
        directory = os.path.dirname(LOST_PREFIX)
        return self.disk.names(directory) if self.disk.exists(directory) else []


@pytest.fixture(autouse=True)
def stores(monkeypatch):
    """The store of each mount, in the order of the mounts."""
    found = []

    def opened(ports, *arguments, **options):
        found.append(Store(ports))
        return open_client(ports, *arguments, **options, salvage=found[-1])

    monkeypatch.setattr(compose, "open_client", opened)
    return found


async def two_mounts(stage, mode="strict", size=10, end=b""):
    return await buffering(stage, mode, size, end), await stage.mount("c1")


async def agreed(stage, *users):
    """The tree, which these mounts and a new one must all see."""
    await users[0].vfs.core.write_back.flush()
    trees = [await tree_of(user) for user in (*users, await stage.mount("c2", "uncached"))]
    assert all(tree == trees[0] for tree in trees), trees
    return trees[0]


def copies(tree):
    return {path: data for path, data in tree.items() if b"conflict" in path[-1]}


async def mode_of(user, path):
    return (await user.look(path)).mode & 0o777


async def take_lock(other):
    await (await other.open(LOCK)).lock(2, WHOLE, wait=True, flock=False)


def fill_disks(stage):
    disk = stage.cluster.chunkservers[0].disk
    disk.capacity_bytes -= disk.space().free_bytes


async def create_anew(user, data):
    await save(user, (b"new",), data)
    return (b"new",)


async def with_directory(stage, mode):
    user, other = await two_mounts(stage)
    await user.mkdir(OUT, mode)
    await save(user, (b"out", b"file"), OLD)
    await user.sync_directory(())
    return user, other
