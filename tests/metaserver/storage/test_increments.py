"""Checkpoint increments shorten the log replay, and never endanger the state."""

import logging

import pytest
import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.meta import RemoveDirectory, SetXattr
from tidefs.metaserver.replication import checkpointer
from tidefs.metaserver.storage import increment, kv_lmdb, log_values
from tidefs.metaserver.storage.store_lmdb import LmdbStores
from tidefs.metaserver.storage.store_memory import MemoryStores

from ..gated_disk import GatedDisk
from .restartable import CLUSTER, BootDisk, Server, in_memory, stop_all  # noqa: F401

LARGE_VALUE = bytes(range(256)) * 4


async def advanced(server: Server) -> None:
    """Write an increment if possible, otherwise a full checkpoint."""
    if not await server.upkeep._add_changes():
        await server.upkeep.make_checkpoint()


async def with_changes(nursery, server: Server) -> Server:
    """A server with a checkpoint, two increments, and further log entries."""
    await server.start(nursery)
    await server.fill("a", 30)
    await advanced(server)
    await server.fill("b", 20)
    await server.driver.perform(RemoveDirectory(1, b"a7"))
    await advanced(server)
    await server.fill("c", 10)
    await server.driver.perform(RemoveDirectory(1, b"b7"))
    await advanced(server)
    await server.fill("d", 5)
    return server


def parts(disk) -> list[str]:
    """The files of the checkpoints and their increments."""
    return [
        f"{directory}/{name}"
        for directory in disk.names("checkpoints")
        for name in disk.names(f"checkpoints/{directory}")
        if name != "manifest"
    ]


async def test_entries_in_an_increment_are_not_replayed(nursery):
    server = await with_changes(nursery, in_memory(GatedDisk()))
    assert len(parts(server.disk)) == 3
    again = await in_memory(server.disk.after_crash()).start(nursery)
    assert again.replayed == 5
    assert again.contents() == server.contents()
    assert "a7" not in again.names()
    assert server.upkeep.checkpoint_index == server.state.totals.applied_index - 5


async def test_increments_continue_after_a_reboot(nursery):
    server = await with_changes(nursery, in_memory(GatedDisk()))
    again = await in_memory(server.disk.after_crash()).start(nursery)
    await again.fill("e", 10)
    await advanced(again)
    assert len(parts(again.disk)) == 4
    last = await in_memory(again.disk.after_crash()).start(nursery)
    assert last.replayed == 0
    assert last.contents() == again.contents()


async def test_only_the_newest_checkpoint_retains_increments(nursery, caplog):
    server = await with_changes(nursery, in_memory(GatedDisk()))
    await server.upkeep.make_checkpoint()
    await server.fill("e", 5)
    await advanced(server)
    older, changes, newer = parts(server.disk)
    assert older.endswith("/state")
    assert changes.startswith(newer.replace("state", "changes-"))
    disk = server.disk.after_crash()
    disk.flip_bit(f"checkpoints/{newer}", 0)
    again = await in_memory(disk).start(nursery)
    assert newer in caplog.text
    assert again.contents() == server.contents()


async def test_increments_on_a_real_disk(nursery, tmp_path, monkeypatch):
    monkeypatch.setattr(kv_lmdb, "BYTES_FOR_A_KEY", 1)  # the state is tiny
    disk = BootDisk(str(tmp_path))
    server = await with_changes(nursery, Server(disk, LmdbStores(disk, str(tmp_path), CLUSTER)))
    assert len(parts(disk)) == 3
    expected = server.contents()
    server.stop()
    disk = BootDisk(str(tmp_path))
    disk.boot = "second"
    again = await Server(disk, LmdbStores(disk, str(tmp_path), CLUSTER)).start(nursery)
    assert again.replayed == 5
    assert again.contents() == expected


async def test_no_increment_is_written_from_a_reused_working_copy(nursery, tmp_path, monkeypatch):
    """Only the earlier process knew which of its keys had changed."""
    monkeypatch.setattr(kv_lmdb, "BYTES_FOR_A_KEY", 1)
    disk = BootDisk(str(tmp_path))
    server = await with_changes(nursery, Server(disk, LmdbStores(disk, str(tmp_path), CLUSTER)))
    await server.stop_cleanly()
    again = await Server(disk, LmdbStores(disk, str(tmp_path), CLUSTER)).start(nursery)
    assert again.replayed == 0
    assert not await again.upkeep._add_changes()
    assert len(parts(disk)) == 3


@pytest.mark.parametrize("which", [1, 2])
async def test_a_damaged_increment_only_lengthens_the_replay(nursery, which, caplog):
    server = await with_changes(nursery, in_memory(GatedDisk()))
    damaged = parts(server.disk)[which - 1]  # "changes-" sorts before "state"
    size = len(server.disk.content(f"checkpoints/{damaged}"))
    for at in range(0, size, 37):
        disk = server.disk.after_crash()
        disk.flip_bit(f"checkpoints/{damaged}", at)
        caplog.clear()
        with caplog.at_level(logging.WARNING):
            again = await in_memory(disk).start(nursery)
        assert damaged in caplog.text
        assert again.contents() == server.contents()
        assert again.replayed > 5


async def test_a_crash_during_an_increment_loses_nothing(nursery):
    server = await in_memory(GatedDisk()).start(nursery)
    await server.fill("a", 30)
    await advanced(server)
    await server.fill("b", 20)
    disk, crashed = server.disk, []
    disk.on_sync = lambda path: crashed.append(disk.after_crash())
    await advanced(server)
    assert crashed
    for found in crashed:
        again = await in_memory(found).start(nursery)
        assert again.contents() == server.contents()


async def test_an_increment_is_not_written_without_space(nursery, monkeypatch):
    monkeypatch.setattr(checkpointer, "COPY_BYTES_FOR_LOG", 0)  # a long log makes no full copy due
    server = await in_memory(GatedDisk()).start(nursery)
    await server.fill("a", 30)
    await advanced(server)
    await server.fill("b", 200)
    server.disk.capacity_bytes = server.disk.used_bytes
    assert not await server.upkeep._add_changes(), "it knows before it begins"
    space = server.upkeep._checkpoints.space()._replace(free_bytes=1 << 40)
    monkeypatch.setattr(server.upkeep._checkpoints, "space", lambda: space)
    with pytest.raises(TideError) as caught:
        await server.upkeep._add_changes()
    assert caught.value.code is Code.NO_SPACE
    assert len(parts(server.disk)) == 1
    server.disk.capacity_bytes *= 10
    assert not await server.upkeep._add_changes(), "what has changed since is not known"
    await server.upkeep.make_checkpoint()
    again = await in_memory(server.disk.after_crash()).start(nursery)
    assert again.contents() == server.contents()


async def test_mutations_continue_while_an_increment_is_written(nursery):
    server = await in_memory(GatedDisk()).start(nursery)
    await server.fill("a", 300)
    await advanced(server)
    await server.fill("b", 300)
    async with trio.open_nursery() as both:
        both.start_soon(advanced, server)
        both.start_soon(server.fill, "c", 50)
    await advanced(server)
    again = await in_memory(server.disk.after_crash()).start(nursery)
    assert again.replayed == 0
    assert again.contents() == server.contents()


async def test_the_whole_state_is_copied_when_the_log_is_long(nursery, monkeypatch):
    """The total cost of checkpoints thus grows with the changes, not with the size of the state."""
    disk = GatedDisk()
    server = await Server(disk, MemoryStores(disk), every=100).start(nursery)
    copies, copy_to = [], server.driver.store.copy_to

    async def counted(path):
        copies.append(server.driver.store.copy_bytes())
        await copy_to(path)

    monkeypatch.setattr(server.driver.store, "copy_to", counted)
    nursery.start_soon(server.upkeep.run)
    written, index = 0, server.state.totals.applied_index
    for number in range(30):
        await server.fill(f"{number}-", 100)
        await trio.testing.wait_all_tasks_blocked()
        written += (server.state.totals.applied_index - index) * 100
        index = server.state.totals.applied_index
    log_bytes = 30 * 100 * 140
    assert 3 <= len(copies) <= 12
    assert sum(copies) <= checkpointer.COPY_BYTES_FOR_LOG * log_bytes + copies[0]


async def with_large_value(nursery) -> Server:
    server = await in_memory(GatedDisk()).start(nursery)
    await server.fill("a", 30)
    await advanced(server)
    await server.driver.perform(SetXattr(1, b"user.a", LARGE_VALUE, 0))
    return server


async def test_an_increment_whose_value_the_log_lacks_is_ignored(nursery, monkeypatch, caplog):
    server = await with_large_value(nursery)
    monkeypatch.setattr(log_values, "checksum", lambda value: 0)
    await advanced(server)
    monkeypatch.undo()
    again = await in_memory(server.disk.after_crash()).start(nursery)
    assert "lacks the expected value" in caplog.text
    assert again.contents() == server.contents()


async def test_no_increment_refers_to_a_damaged_log(nursery):
    server = await with_large_value(nursery)
    disk = server.disk
    (path,) = (path for path in disk.paths() if LARGE_VALUE in disk.content(path))
    disk.flip_bit(path, disk.content(path).index(LARGE_VALUE))
    assert not await server.upkeep._add_changes()
    assert len(parts(server.disk)) == 1


async def test_an_increment_of_format_1_is_used(nursery):
    server = await with_large_value(nursery)
    await advanced(server)
    totals, since = server.state.totals, int(server.disk.names("checkpoints")[0])
    header = increment.Header(1, CLUSTER, since, totals.applied_index, totals.applied_term)
    file, offset = server.disk.open(f"checkpoints/{parts(server.disk)[0]}"), 0
    for body in (header, list(server.state.tables.kv.scan(b"")), []):
        offset = increment._write_frame(file, offset, body)
    await file.sync()
    again = await in_memory(server.disk.after_crash()).start(nursery)
    assert again.replayed == 0
    assert again.contents() == server.contents()
