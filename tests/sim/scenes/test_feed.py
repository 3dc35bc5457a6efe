"""The change feed between clients and servers: closes in each mode, their cost, and failovers."""

import os

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.feed.reader import open_feed
from tidefs.client.modes import MODES
from tidefs.client.modlog import write_back
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import INLINE_MAX_BYTES, WRITE_BACK_MS
from tidefs.fs.messages import volumes
from tidefs.fs.messages.feed import EventKind
from tidefs.metaserver.service import feeds
from tidefs.tests.metaserver.feed_replay import Replay

from ..harness.stage import Stage, play

LARGE = bytes(range(256)) * (INLINE_MAX_BYTES // 128)
SETTLED_S = 3


@pytest.fixture(autouse=True)
def _small_disks(monkeypatch):
    monkeypatch.setattr(write_back, "WRITE_BACK_FREE_MIN_BYTES", 0)


async def watching(user, directory=ROOT):
    return await open_feed(user.vfs.core.meta, directory, recursive=True)


async def lines(reader):
    """The events once everything has arrived, except modifications, whose number varies."""
    await trio.sleep(SETTLED_S)
    events = [one for one in await reader.poll() if one.kind is not EventKind.MODIFY]
    return [f"{one.kind.label} {one.path.decode()}" for one in events]


async def put(user, path, data=b"data"):
    file = await user.create(path, 0o644)
    await file.write(0, data)
    await file.close()


@pytest.mark.parametrize("mode", MODES)
def test_close_write_follows_the_last_close_and_the_data(mode):
    async def scene(stage: Stage) -> None:
        here, there = await stage.mount("here", mode), await stage.mount("there", "uncached")
        reader = await watching(there)
        file = await here.create((b"file",), 0o644)
        await file.write(0, LARGE)
        await file.fsync()
        await (await here.open((b"file",), os.O_WRONLY)).close()
        await (await here.open((b"file",), os.O_RDONLY)).close()
        assert await lines(reader) == ["create file"]

        await file.write(len(LARGE), LARGE)
        await file.close()
        while (await anext(reader)).kind is not EventKind.CLOSE_WRITE:
            pass
        assert not here.vfs.unwritten_bytes
        read = await there.open((b"file",), os.O_RDONLY)
        assert await read.read(0, 3 * len(LARGE)) == 2 * LARGE
        await read.close()
        assert await reader.poll() == []

        file = await here.open((b"file",), os.O_WRONLY | os.O_APPEND)
        await file.write(0, b"more")
        await file.close()
        assert await lines(reader) == ["close-write file"]

    play(scene)


@pytest.mark.parametrize("mode", MODES)
def test_a_close_precedes_the_rename_that_followed_it(mode):
    async def scene(stage: Stage) -> None:
        here, there = await stage.mount("here", mode), await stage.mount("there")
        await here.mkdir((b"d",), 0o755)
        reader, expected = await watching(there, (await here.look((b"d",))).inode), []
        for number in range(12):
            await put(here, (b"d", b"tmp"), LARGE if number % 4 == 3 else b"small")
            await here.rename((b"d", b"tmp"), (b"d", b"%d" % number), 0)
            await trio.sleep(0.02)
            expected += ["create tmp", "close-write tmp", f"move {number}"]
        assert await lines(reader) == expected

    play(scene)


def test_a_logged_close_is_dropped_when_the_file_is_written_again():
    async def scene(stage: Stage) -> None:
        here, there = await stage.mount("here"), await stage.mount("there")
        await put(here, (b"file",), LARGE)
        await trio.sleep(SETTLED_S)
        reader = await watching(there)
        began = trio.current_time()
        for is_last in (False, True):
            file = await here.open((b"file",))
            await file.write(0, b"new")
            if not is_last:
                await file.close()
                assert here.vfs.core.write_back.close_count == 1
        await reader.read()
        assert trio.current_time() - began < WRITE_BACK_MS / 2_000, "in simulated time"
        assert await lines(reader) == []
        await file.close()
        assert await lines(reader) == ["close-write file"]

    play(scene)


@pytest.mark.parametrize("mode", ["strict", "afs", "nfs"])
def test_closes_cost_no_request_in_a_volume_without_a_feed(mode):
    async def scene(stage: Stage) -> None:
        here, there = await stage.mount("here", mode), await stage.mount("there")
        request = volumes.CreateVolume("v", ROOT, b"v", 0o777, 0, 0, volumes.Settings())
        watched = (await there.vfs.core.meta.call(request)).root
        requests = here.vfs.core.meta.counters.round_trips
        await put(here, (b"before",))
        reader = await watching(there, watched)
        for number in range(5):
            await put(here, (b"%d" % number,))
            await trio.sleep(SETTLED_S)
        assert requests["ReportCloses"] == 0
        await put(here, (b"v", b"file"))
        assert await lines(reader) == ["create file", "close-write file"]

    play(scene)


@pytest.mark.parametrize("watched_first", [True, False])
def test_offline_work_is_reported_after_its_reintegration(watched_first):
    async def scene(stage: Stage) -> None:
        here, there = await stage.mount("here", "coda"), await stage.mount("there")
        await here.entries(())
        reader = await watching(there) if watched_first else None
        await trio.sleep(SETTLED_S)
        parts = stage.cluster.mounts["here"].disconnection
        parts.order(Order.DISCONNECT)
        await put(here, (b"closed",))
        file = await here.create((b"open",), 0o644)
        await file.write(0, b"data")
        await file.fsync()
        reader = reader or await watching(there)
        parts.order(Order.NONE)
        while parts.servers.emulates:  # noqa: ASYNC110
            await trio.sleep(1)
        assert sorted(await lines(reader)) == ["close-write closed", "create closed", "create open"]
        await file.close()
        assert await lines(reader) == ["close-write open"]

    play(scene)


@pytest.mark.parametrize("mode", ["strict", "nfs"])
def test_a_reader_gets_each_event_once_across_failovers(mode):
    async def scene(stage: Stage) -> None:
        here, there = await stage.mount("here", mode), await stage.mount("there")
        reader, events, count = await watching(there), [], 30

        async def read() -> None:
            async for event in reader:
                events.append(event)

        stage.nursery.start_soon(read)
        for number in range(count):
            await put(here, (b"%d" % number,))
            if number % 10 == 5:
                stage.restart(stage.leader())
        await trio.sleep(4 * SETTLED_S)
        assert [*Replay().apply_all(events).inodes] == [b"%d" % one for one in range(count)]
        closed = [int(one.path) for one in events if one.kind is EventKind.CLOSE_WRITE]
        assert sorted(closed) == list(range(count))

    play(scene, members=3)


def test_the_leader_retains_a_watched_feed_and_stops_an_unwatched_one(monkeypatch):
    monkeypatch.setattr(feeds, "TICK_S", 1)
    monkeypatch.setattr(feeds, "RENEWAL_NS", 10**9)
    monkeypatch.setattr(feeds, "FEED_RETENTION_MS", 8_000)

    async def scene(stage: Stage) -> None:
        here, there = await stage.mount("here"), await stage.mount("there")
        reader, idle = await watching(there), await watching(there)
        await here.mkdir((b"old",), 0o755)
        await reader.read()
        with trio.move_on_after(15):
            await reader.read()
        with pytest.raises(TideError) as raised:
            await idle.read()
        assert raised.value.code is Code.CURSOR_EXPIRED
        assert here.vfs.core.meta.feeds.volumes == {ROOT}
        await trio.sleep(15)
        assert not here.vfs.core.meta.feeds.volumes

    play(scene)


@pytest.mark.parametrize(
    ("writers", "is_late"), [("", False), ("here", False), ("there", True), ("there here", True)]
)
def test_the_first_watcher_learns_whether_it_may_have_missed_changes(writers, is_late):
    async def scene(stage: Stage) -> None:
        users = {name: await stage.mount(name, "uncached") for name in ("here", "there")}
        meta = users["here"].vfs.core.meta
        await put(users["there"], (b"earlier",))
        await trio.sleep(SETTLED_S)
        for name in writers.split():
            await put(users[name], (name.encode(),))
        for _ in range(2):
            assert (await open_feed(meta, ROOT, ago_ms=2_000)).is_late == is_late
            await put(users["there"], (b"recorded-%d" % _,))
        await trio.sleep(SETTLED_S)
        assert not (await open_feed(meta, ROOT, ago_ms=2_000)).is_late

    play(scene)
