"""Recovery after a crash of the process or of the machine: what is trusted, replayed, and
refused."""

import logging
import mmap

import lmdb
import pytest
import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.meta import SetXattr
from tidefs.metaserver.replication import apply
from tidefs.metaserver.storage.checkpoint import Checkpoints
from tidefs.metaserver.storage.kv_lmdb import LmdbCopy
from tidefs.metaserver.storage.store_lmdb import LmdbStores
from tidefs.metaserver.storage.store_memory import MemoryStores
from tidefs.tests.sim.harness.crash_disk import CrashFile

from ..gated_disk import GatedDisk
from ..live import until
from .restartable import CLUSTER, BootDisk, Server, in_memory, stop_all

__all__ = ["stop_all"]

BEGINNING = 3
"""The records of every new log: the leader's no-op, the configuration, and the cluster id."""


def on_disk(directory, boot="first", mount="first") -> Server:
    disk = BootDisk(str(directory))
    disk.boot, disk.mount = boot, mount
    return Server(disk, LmdbStores(disk, str(directory), CLUSTER))


# --- in memory: every crash loses the working copy ---------------------------------------------


async def test_everything_is_replayed_from_the_log(nursery):
    server = await in_memory(GatedDisk()).start(nursery)
    await server.fill("d", 30)
    again = await in_memory(server.disk.after_crash()).start(nursery)
    assert again.replayed == server.state.totals.applied_index
    assert again.contents() == server.contents()


async def test_recovery_uses_a_checkpoint_and_the_log_after_it(nursery):
    server = await in_memory(GatedDisk()).start(nursery)
    await server.fill("a", 30)
    await server.upkeep.make_checkpoint()
    await server.fill("b", 10)
    again = await in_memory(server.disk.after_crash()).start(nursery)
    assert again.replayed == 10
    assert again.contents() == server.contents()


async def test_a_crash_in_the_middle_of_a_checkpoint_changes_nothing(nursery):
    server = await in_memory(GatedDisk()).start(nursery)
    await server.fill("a", 30)
    disk = server.disk
    crashed = []
    disk.on_sync = lambda path: crashed.append(disk.after_crash())
    await server.upkeep.make_checkpoint()
    assert len(crashed) >= 2
    for found in crashed:
        again = await in_memory(found).start(nursery)
        assert again.contents() == server.contents()


async def test_two_checkpoints_and_the_log_since_the_older_are_retained(nursery):
    server = await in_memory(GatedDisk()).start(nursery)
    indexes = []
    for prefix in "abcd":
        await server.fill(prefix, 100)
        await server.upkeep.make_checkpoint()
        indexes.append(server.state.totals.applied_index)
    await trio.testing.wait_all_tasks_blocked()
    assert server.disk.names("checkpoints") == [f"{index:020d}" for index in indexes[-2:]]
    assert 1 < server.recovered.oplog.first_index <= indexes[-2] + 1


async def test_the_log_is_retained_for_a_snapshot_receiver_for_a_limited_time(nursery):
    server = await in_memory(GatedDisk()).start(nursery)
    server.upkeep._every_entries = 100
    others_need_from = 40
    server.upkeep._others_need_from = lambda: others_need_from
    for prefix in "abcde":
        await server.fill(prefix, 100)
        await server.upkeep.make_checkpoint()
    await trio.testing.wait_all_tasks_blocked()
    assert 1 <= server.driver.oplog.first_index <= others_need_from
    for prefix in "fghijklmno":
        await server.fill(prefix, 100)
        await server.upkeep.make_checkpoint()
    await trio.testing.wait_all_tasks_blocked()
    applied_index = server.state.totals.applied_index
    assert others_need_from < server.driver.oplog.first_index <= applied_index - 1000


@pytest.mark.parametrize("file", ["state", "manifest"])
async def test_a_damaged_checkpoint_falls_back_to_the_older_one(nursery, file, caplog):
    server = await in_memory(GatedDisk()).start(nursery)
    for prefix in "abc":
        await server.fill(prefix, 100)
        await server.upkeep.make_checkpoint()
    disk = server.disk.after_crash()
    newest = disk.names("checkpoints")[-1]
    disk.flip_bit(f"checkpoints/{newest}/{file}", 30)
    with caplog.at_level(logging.WARNING):
        again = await in_memory(disk).start(nursery)
    assert newest in caplog.text
    assert again.replayed == 100
    assert again.contents() == server.contents()


async def test_a_truncated_log_without_a_good_checkpoint_is_refused(nursery):
    server = await in_memory(GatedDisk()).start(nursery)
    for prefix in "abcd":
        await server.fill(prefix, 100)
        await server.upkeep.make_checkpoint()
    await trio.testing.wait_all_tasks_blocked()
    disk = server.disk.after_crash()
    disk.remove("checkpoints")
    with pytest.raises(TideError, match="no good checkpoint") as caught:
        await in_memory(disk).start(nursery)
    assert caught.value.code is Code.CORRUPT


async def test_a_log_that_lost_its_end_is_refused(nursery):
    server = await in_memory(GatedDisk()).start(nursery)
    await server.fill("a", 30)
    await server.upkeep.make_checkpoint()
    disk = server.disk.after_crash()
    for name in disk.names("log"):
        disk.remove(f"log/{name}")
    with pytest.raises(TideError, match="records that were acknowledged are missing") as caught:
        await in_memory(disk).start(nursery)
    assert caught.value.code is Code.CORRUPT


async def test_a_checkpoint_that_finds_no_space_leaves_everything_as_it_was(nursery):
    server = await in_memory(GatedDisk()).start(nursery)
    await server.fill("a", 30)
    server.disk.capacity_bytes = server.disk.used_bytes
    with pytest.raises(TideError) as caught:
        await server.upkeep.make_checkpoint()
    assert caught.value.code is Code.NO_SPACE
    assert await Checkpoints(server.disk, CLUSTER).found() == []
    server.disk.capacity_bytes *= 10
    await server.upkeep.make_checkpoint()
    assert len(await Checkpoints(server.disk, CLUSTER).found()) == 1


async def crowded(nursery) -> Server:
    """A server with two checkpoints, and no space for a third."""
    server = await in_memory(GatedDisk()).start(nursery)
    for prefix in "ab":
        await server.fill(prefix, 300)
        await server.upkeep.make_checkpoint()
    await server.fill("c", 100)
    disk = server.disk
    copy_bytes = server.driver.store.copy_bytes()
    disk.capacity_bytes = int((disk.used_bytes + copy_bytes * 0.9) / 0.95)  # less the reserve
    return server


async def test_the_older_checkpoint_is_removed_if_a_third_does_not_fit(nursery):
    server = await crowded(nursery)
    disk = server.disk
    _older, newer = disk.names("checkpoints")
    seen, copy_to = [], server.driver.store.copy_to

    async def watched(path):
        seen.append(disk.names("checkpoints"))
        await copy_to(path)

    server.driver.store.copy_to = watched
    await server.upkeep.make_checkpoint()
    assert seen == [[newer, "new"]]
    assert len(disk.names("checkpoints")) == 2
    assert server.upkeep.is_low_on_space
    again = await in_memory(disk.after_crash()).start(nursery)
    assert again.replayed == 0
    assert again.contents() == server.contents()


async def test_of_two_checkpoints_the_good_one_stays(nursery, caplog, monkeypatch):
    server = await crowded(nursery)
    disk = server.disk
    older, newer = disk.names("checkpoints")

    def drop_cached(file):
        """Simulate data on the device that differs from the page cache."""
        if file._path == f"checkpoints/{newer}/state":
            disk.flip_bit(file._path, 30)

    monkeypatch.setattr(CrashFile, "drop_cached", drop_cached)
    await server.upkeep.make_checkpoint()
    assert older in disk.names("checkpoints")
    assert newer not in disk.names("checkpoints")
    assert f"{newer} cannot be used" in caplog.text


async def test_a_checkpoint_that_does_not_fit_is_not_begun(nursery):
    server = await crowded(nursery)
    disk = server.disk
    _older, newer = disk.names("checkpoints")
    opened, open_file = [], disk.open
    disk.open = lambda path, **options: opened.append(path) or open_file(path, **options)
    disk.reserved_bytes = disk.capacity_bytes - disk.used_bytes
    for _ in range(2):
        with pytest.raises(TideError, match=r"free \d+ MiB on it") as caught:
            await server.upkeep.make_checkpoint()
        assert caught.value.code is Code.NO_SPACE
    assert disk.names("checkpoints") == [newer]
    assert not [path for path in opened if "new" in path]
    again = await in_memory(disk.after_crash()).start(nursery)
    assert again.contents() == server.contents()


async def test_redundant_data_is_removed_before_mutations_are_refused(nursery):
    server = await in_memory(GatedDisk()).start(nursery)
    server.upkeep._every_entries = 1_000_000
    for prefix in "ab":
        await server.fill(prefix, 300)
        await server.upkeep.make_checkpoint()
    await server.fill("c", 300)
    disk = server.disk
    _older, newer = disk.names("checkpoints")
    first_index = server.driver.oplog.first_index
    disk.capacity_bytes = int(disk.used_bytes / 0.92)  # below 5 % changes are refused
    nursery.start_soon(server.upkeep.run)
    await until(lambda: disk.names("checkpoints") == [newer])
    await until(lambda: server.driver.oplog.first_index > first_index)
    assert server.upkeep.is_low_on_space

    disk.reserved_bytes = int(disk.capacity_bytes * 0.96) - disk.used_bytes
    await until(lambda: server.upkeep.problem)
    assert disk.names("checkpoints") == [newer], "a new one does not fit"
    again = await in_memory(disk.after_crash()).start(nursery)
    assert again.contents() == server.contents()


async def test_a_checkpoint_replaces_the_log_when_the_disk_is_nearly_full(nursery):
    server = await in_memory(GatedDisk()).start(nursery)
    for _ in range(4):
        for number in range(60):
            await server.driver.perform(SetXattr(1, b"user.a", bytes([number]) * 2_000, 0))
    disk, before = server.disk, server.driver.oplog.first_index
    disk.capacity_bytes = int(disk.used_bytes / 0.96)
    assert server.driver.store.copy_bytes() < disk.space().free_bytes / 2
    nursery.start_soon(server.upkeep.run)
    await until(lambda: server.driver.oplog.first_index > before)
    await until(lambda: disk.space().free_bytes > disk.capacity_bytes / 10)  # file after file


async def test_a_checkpoint_is_made_when_the_log_is_long_enough(nursery):
    server = Server(disk := GatedDisk(), MemoryStores(disk), every=50)
    await server.start(nursery)
    nursery.start_soon(server.upkeep.run)
    for number in range(4):
        await server.fill(f"{number}-", 300)
        await trio.testing.wait_all_tasks_blocked()
    assert len(disk.names("checkpoints")) == 2
    assert server.upkeep.checkpoint_index > server.state.totals.applied_index - 50


# --- LMDB: the working copy is valid until the machine reboots ---------------------------------


async def test_the_working_copy_survives_the_process(nursery, tmp_path, monkeypatch):
    monkeypatch.setattr(apply, "COMMIT_IDLE_MS", 10**9)
    server = await on_disk(tmp_path).start(nursery)
    await server.fill("a", 30)
    server.driver.commit()
    await server.driver.store.sync()
    await server.fill("b", 5)
    server.stop()
    again = await on_disk(tmp_path).start(nursery)
    assert again.replayed == 5
    assert len(again.names()) == 35


@pytest.mark.parametrize(
    ("before", "after"),
    [({}, {"boot": "second"}), ({}, {"mount": "second"}), ({"mount": ""}, {"mount": ""})],
    ids=["reboot", "mounted again", "unknown mount"],
)
async def test_if_pages_may_have_been_dropped_the_log_is_replayed(nursery, tmp_path, before, after):
    server = await on_disk(tmp_path, **before).start(nursery)
    await server.fill("a", 30)
    digest = server.contents()
    await server.stop_cleanly()
    again = await on_disk(tmp_path, **after).start(nursery)
    assert again.replayed == 30 + BEGINNING
    assert again.contents() == digest


async def test_after_a_restart_of_the_machine_the_checkpoint_is_used(nursery, tmp_path):
    server = await on_disk(tmp_path).start(nursery)
    await server.fill("a", 30)
    await server.upkeep.make_checkpoint()
    await server.fill("b", 5)
    digest = server.contents()
    await server.stop_cleanly()
    # After a crash of the machine, the working copy can contain anything.
    database = tmp_path / "working" / "database" / "data.mdb"
    database.write_bytes(bytes(database.stat().st_size))
    again = await on_disk(tmp_path, boot="second").start(nursery)
    assert again.replayed == 5
    assert again.contents() == digest


async def test_a_checkpoint_is_written_while_the_server_runs(nursery, tmp_path):
    server = await on_disk(tmp_path).start(nursery)
    await server.fill("a", 200)
    async with trio.open_nursery() as both:
        both.start_soon(server.upkeep.make_checkpoint)
        both.start_soon(server.fill, "b", 200)
    digest = server.contents()
    server.stop()
    again = await on_disk(tmp_path, boot="second").start(nursery)
    assert again.contents() == digest
    assert 0 < again.replayed <= 200


async def test_a_working_copy_that_cannot_be_opened_is_rebuilt(nursery, tmp_path, caplog):
    server = await on_disk(tmp_path).start(nursery)
    await server.fill("a", 30)
    await server.stop_cleanly()
    (tmp_path / "working" / "database" / "data.mdb").write_bytes(b"nonsense" * 2000)
    again = await on_disk(tmp_path).start(nursery)
    assert len(again.names()) == 30
    assert "working copy" in caplog.text


async def test_a_working_copy_with_torn_pages_is_rebuilt(nursery, tmp_path, caplog):
    server = await on_disk(tmp_path).start(nursery)
    await server.fill("a", 30)
    await server.stop_cleanly()
    database = tmp_path / "working" / "database" / "data.mdb"
    pages = database.read_bytes()
    database.write_bytes(pages[: 2 * mmap.PAGESIZE].ljust(len(pages), b"\0"))  # only the roots
    again = await on_disk(tmp_path).start(nursery)
    assert len(again.names()) == 30
    assert "working copy is rebuilt" in caplog.text


async def test_a_working_copy_ahead_of_the_log_is_refused(nursery, tmp_path):
    server = await on_disk(tmp_path).start(nursery)
    await server.fill("a", 30)
    await server.stop_cleanly()
    for path in (*(tmp_path / "log").iterdir(), *tmp_path.glob("last-segment-*")):
        path.unlink()
    with pytest.raises(TideError, match="missing from the log"):
        await on_disk(tmp_path).start(nursery)
    for _ in range(2):  # a second start is refused too
        with pytest.raises(TideError, match="the state has applied the log up to") as caught:
            await on_disk(tmp_path).start(nursery)
        assert caught.value.code is Code.CORRUPT


class FailingDisk:
    """An LMDB environment whose sync reports an earlier write-back failure."""

    def __init__(self, env):
        self._env = env

    def __getattr__(self, name):
        return getattr(self._env, name)

    def sync(self, force):
        assert force, "nothing is synced without it"
        raise lmdb.DiskError("mdb_env_sync: Input/output error")


async def test_a_working_copy_with_a_failed_sync_is_not_reused(nursery, tmp_path):
    server = await on_disk(tmp_path).start(nursery)
    await server.fill("a", 30)
    await server.upkeep.make_checkpoint()
    await server.fill("b", 5)
    kept = Checkpoints(server.disk, CLUSTER)
    before = await kept.found()
    kv = server.driver.store.kv
    kv._env, env = FailingDisk(kv._env), kv._env
    server.upkeep._every_entries = 1
    with pytest.raises(TideError, match="the working copy has failed") as caught:
        await server.upkeep.run()
    assert caught.value.code is Code.CORRUPT
    assert await kept.found() == before, "it is in no checkpoint"
    kv._env = env
    contents = server.contents()
    server.driver.commit()
    server.stop()
    again = await on_disk(tmp_path).start(nursery)
    assert again.replayed == 5
    assert again.contents() == contents


async def test_a_process_that_dies_while_it_reads_all_of_the_working_copy(nursery, tmp_path):
    """The cause may be SIGBUS, so the next process must not read the working copy again."""
    server = await on_disk(tmp_path).start(nursery)
    await server.fill("a", 30)
    server.driver.commit()
    found = []

    def write_to(copy, descriptor):
        found.append(trio.from_thread.run(server.recovered.stores.open_trusted))
        return write(copy, descriptor)

    write = LmdbCopy.write_to
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(LmdbCopy, "write_to", write_to)
        await server.upkeep.make_checkpoint()
    assert found == [None]
    server.stop()
    again = await on_disk(tmp_path).start(nursery)
    assert again.replayed == 0, "it went well"


async def test_the_working_copy_is_not_reused_after_a_crash_during_start_up(tmp_path, nursery):
    server = await on_disk(tmp_path).start(nursery)
    await server.fill("a", 30)
    await server.stop_cleanly()
    stores = LmdbStores(BootDisk(str(tmp_path)), str(tmp_path), CLUSTER)
    store = await stores.open_trusted()
    assert await stores.open_trusted() is None
    store.commit()
    store.close()
    store = await stores.open_trusted()
    assert store is not None
    store.close()
    assert await stores.open_trusted() is None, "a start has failed with it"
