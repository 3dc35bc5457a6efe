"""The requests and syncs that databases, medium files and hot chunks cost."""

import re
from collections import Counter

import pytest
import trio
from tidefs.client.vfs.interface import LockRange
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import KIB
from tidefs.fs.messages.snapshots import CreateSnapshot
from tidefs.tests.sim.harness.stage import Script, play
from tidefs.tests.sim.scenes.synced_files import OLD, PATH, store, synced_file


@pytest.fixture
def sent(monkeypatch):
    """The delivered requests by name, and by name and receiver."""
    found, note = Counter(), Script.note

    def counting(self, kind, text):
        if match := re.match(r"\w+>(\w+) \w+ \d+ \w+ ([A-Z]\w+)", text):
            found.update([match[2], (match[2], match[1])])
        note(self, kind, text)

    monkeypatch.setattr(Script, "note", counting)
    return found


@pytest.mark.parametrize(("event", "most"), [("pause", 9), ("snapshot", 50), ("failover", 50)])
def test_locks_stay_cached_beside_a_lock_that_is_never_released(sent, event, most):
    async def scene(stage):
        user, file = await synced_file(stage, "strict")
        for is_exclusive in (True, False):  # as SQLite marks its connection in mode WAL
            await file.lock(1, LockRange(is_exclusive, 128, 129, 1), wait=False, flock=False)
        if event == "snapshot":
            await user.vfs.core.meta.call(CreateSnapshot(ROOT, b"then"))
        elif event == "failover":
            stage.restart(stage.leader())
        await trio.sleep(3)
        sent.clear()
        for byte in 100 * (120, 123):
            await file.lock(1, LockRange(True, byte, byte + 1, 1), wait=False, flock=False)
            await file.unlock(1, byte, byte + 1, flock=False)
        assert 0 < sent["SetLock"] + sent["Unlock"] <= most
        other = await (await stage.mount("c1")).open(PATH)
        await other.lock(2, LockRange(True, 120, 128, 2), wait=False, flock=False)
        assert await other.in_the_way(2, LockRange(True, 128, 129, 2))

    play(scene, members=3)


def test_a_cached_downgrade_survives_a_failover():
    async def scene(stage):
        _, file = await synced_file(stage, "strict")
        for is_exclusive in (True, False):
            await file.lock(1, LockRange(is_exclusive, 0, 1, 1), wait=False, flock=False)
        stage.restart(stage.leader())
        await trio.sleep(3)
        other = await (await stage.mount("c1")).open(PATH)
        await other.lock(2, LockRange(False, 0, 1, 2), wait=False, flock=False)

    play(scene, members=3)


@pytest.mark.parametrize("replicas", [2, 3, 4])
def test_all_replicas_serve_a_hot_chunk(sent, replicas):
    async def scene(stage):
        await synced_file(stage, "strict")
        for number in range(1, 49):
            assert (await (await stage.mount(f"c{number}")).read_all(PATH))[1] == OLD
        shares = [sent["ReadChunk", one.host] for one in stage.cluster.chunkservers]
        assert min(shares) >= sum(shares) / replicas / 2 > 0

    play(scene, chunkservers=replicas, replicas=replicas)


def test_medium_files_share_layout_requests_and_sync_each_name_once(sent, monkeypatch):
    async def scene(stage):
        user = await stage.mount("c0")
        await trio.sleep(10)
        await user.entries(())  # the kernel would look up each new name
        disk, synced = stage.cluster.chunkservers[0].disk, []
        sync = disk.sync_directory
        monkeypatch.setattr(disk, "sync_directory", lambda path: synced.append(path) or sync(path))
        for number in range(200):
            file = await user.create((b"%d" % number,), 0o644)
            await file.write(0, bytes([number]) * 100 * KIB)
            await file.close()
        await trio.sleep(30)
        assert 0 < sent["GetLayout"] + sent["Compound"] <= 20
        assert 0 < sum(path.startswith("chunks") for path in synced) <= 200

    play(scene)


def test_a_spare_follower_gets_batches_and_takes_over_from_a_stalled_one(sent):
    async def scene(stage):
        _, file = await synced_file(stage, "strict")
        sent.clear()
        for number in range(200):
            await store(file, number, b"x")  # the fsync of an append needs no entry
        assert 200 <= sent["Append"] < 300
        leader = stage.leader()
        for follower in (one for one in stage.cluster.metaservers if one is not leader):
            with stage.kept_back(follower.host, leader.host):
                for _ in range(20):
                    with trio.fail_after(0.3):
                        await store(file, 0, b"x")

    play(scene, members=3)
