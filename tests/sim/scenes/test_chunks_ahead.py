"""A series of new synced files reserves its chunks ahead, and leaves no reservation behind."""

import pytest
import trio
from tidefs.client.modlog import write_back
from tidefs.client.modlog.chunks_ahead import AHEAD_MAX, UNUSED_MS
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import KIB
from tidefs.fs.messages.snapshots import CreateSnapshot
from tidefs.fs.messages.volumes import CreateVolume, Settings
from tidefs.metaserver.chunks.reservations import Reservations

from ..harness.stage import play

pytestmark = pytest.mark.smoke

TOP = (b"top",)
SERIES = 7
"""After so many files, some reservations are unused."""


@pytest.fixture(autouse=True)
def small_disks(monkeypatch):
    monkeypatch.setattr(write_back, "WRITE_BACK_FREE_MIN_BYTES", 0)


@pytest.fixture
def tables(monkeypatch):
    """The reservations of each leader so far."""
    found, create = [], Reservations.__init__

    def note(table, dropped):
        found.append(table)
        create(table, dropped)

    monkeypatch.setattr(Reservations, "__init__", note)
    return found


def content_of(name):
    return name.ljust(8) * (4 * KIB)


async def write_synced(user, names, directory=TOP):
    for name in names:
        file = await user.create((*directory, name), 0o644)
        await file.write(0, content_of(name))
        await file.fsync()
        await file.close()


def numbered(count, prefix=b"f"):
    return [b"%s%d" % (prefix, number) for number in range(count)]


async def warm_mount(stage):
    """A mount that buffers new files in TOP, and has no series."""
    user = await stage.mount("c0")
    await user.mkdir(TOP, 0o755)
    await write_synced(user, numbered(4, b"warm"))
    await pause()
    return user


async def pause():
    await trio.sleep(UNUSED_MS / 1000 + 0.1)


async def assert_stored(stage, names, directory=TOP):
    reader = await stage.mount("reader")
    for name in names:
        assert (await reader.read_all((*directory, name)))[1] == content_of(name)


def test_a_series_needs_few_requests_for_layouts(tables):
    async def scene(stage):
        user = await warm_mount(stage)
        sent = user.vfs.counters.round_trips
        sent.clear()
        await write_synced(user, numbered(40))
        assert (sent["GetLayout"], sent["Compound"], sent["Reintegrate"]) == (2, 5, 40)
        assert 0 < len(tables[-1]) <= AHEAD_MAX
        await pause()
        assert len(tables[-1]) == 0
        await assert_stored(stage, numbered(40))

    play(scene)


def test_other_inodes_end_a_series(tables):
    async def scene(stage):
        user = await warm_mount(stage)
        await write_synced(user, numbered(SERIES))
        assert len(tables[-1]) > 2
        await user.mkdir((*TOP, b"directory"), 0o755)
        await write_synced(user, [b"last"])
        assert len(tables[-1]) == 0
        await assert_stored(stage, [b"last"])

    play(scene)


def test_a_chunk_is_not_used_in_another_volume(tables):
    """It would have the replicas of the first volume."""

    async def scene(stage):
        other = (b"two", b"directory")
        volume = CreateVolume("two", ROOT, other[0], 0o777, 0, 0, Settings(copies=2))
        await (await stage.mount("admin", "uncached")).vfs.core.meta.call(volume)
        user = await warm_mount(stage)
        await user.mkdir(other, 0o755)
        await write_synced(user, numbered(4, b"warm"), other)
        await pause()
        await write_synced(user, numbered(SERIES))
        assert len(tables[-1]) > 2
        servers = stage.cluster.chunkservers
        before = sum(len(one.chunks()) for one in servers)
        creates = user.vfs.counters.round_trips["Create"]
        await write_synced(user, [b"last"], other)
        assert user.vfs.counters.round_trips["Create"] == creates, "it has the next inode number"
        assert sum(len(one.chunks()) for one in servers) == before + 2

    play(scene, chunkservers=2, replicas=1)


FAULTS = {
    "reconnection": lambda stage: stage.break_connections("c0", stage.leader().host),
    "failover": lambda stage: stage.restart(stage.leader()),
    "restarted chunkserver": lambda stage: stage.restart(stage.cluster.chunkservers[0]),
    "dead chunkserver": lambda stage: stage.cluster.chunkservers[0].stop(machine=False),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_a_series_continues_after_a_fault(tables, fault):
    async def scene(stage):
        user = await warm_mount(stage)
        await write_synced(user, numbered(SERIES))
        assert len(tables[-1]) > 2
        FAULTS[fault](stage)
        await write_synced(user, numbered(SERIES, b"later"))
        await pause()
        assert len(tables[-1]) == 0
        stage.kill("c0")
        await assert_stored(stage, numbered(SERIES) + numbered(SERIES, b"later"))

    play(scene, chunkservers=3, replicas=2)


def test_a_series_continues_after_a_snapshot(tables):
    """A snapshot ends all grants."""

    async def scene(stage):
        admin, user = await stage.mount("admin", "uncached"), await warm_mount(stage)
        await write_synced(user, numbered(SERIES))
        assert len(tables[-1]) > 2
        await admin.vfs.core.meta.call(CreateSnapshot(ROOT, b"first", bytes(16)))
        await write_synced(user, numbered(SERIES, b"later"))
        await pause()
        assert len(tables[-1]) == 0
        stage.kill("c0")
        await assert_stored(stage, numbered(SERIES) + numbered(SERIES, b"later"))

    play(scene)
