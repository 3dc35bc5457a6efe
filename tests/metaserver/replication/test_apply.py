"""Entries are applied in short time slices."""

import pytest
import trio
import trio.testing
from tidefs.fs.codec import pack
from tidefs.metaserver.raft.contract import Record
from tidefs.metaserver.replication.apply import LANDMARK_NS, SLICE_NS, Applier
from tidefs.metaserver.replication.log_suffix import LogSuffix
from tidefs.metaserver.state.entries import FormatCluster, LogEntry, Reap
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.storage.log import Log
from tidefs.metaserver.storage.store_memory import MemoryStore

from ..gated_disk import GatedDisk
from ..storage.restartable import empty_lmdb_store


class SlowMachine:
    """A clock that advances by half a slice each time it is read."""

    def __init__(self):
        self.now_ns = 0

    def monotonic_ns(self):
        self.now_ns += SLICE_NS // 2
        return self.now_ns


def record(index, request):
    fields = [getattr(request, name) for name in request.__struct_fields__]
    time_ns = index * LANDMARK_NS // 5
    return Record(1, index, pack(LogEntry(index, 1, time_ns, 0, 0, 0, request.METHOD, fields, b"")))


async def test_slow_entries_are_applied_in_several_slices():
    store, suffix = MemoryStore(GatedDisk(), MemoryKeyValue()), LogSuffix()
    answered = []
    applier = Applier(
        store,
        State(store.kv),
        None,
        suffix,
        SlowMachine(),
        answer=lambda index, reply: answered.append(index),
        follow=lambda term, effects: None,
    )
    suffix.put([record(1, FormatCluster("cluster", 1, 0o755, 0, 0))])
    suffix.put([record(index, Reap([])) for index in range(2, 8)])
    applier.committed(7)
    slices = []
    while applier.is_behind:
        await applier.apply_slice()
        slices.append(applier.applied_index)
        await trio.lowlevel.checkpoint()
    assert slices == [2, 4, 6, 7]
    assert answered == list(range(1, 8))
    assert applier.applied_count == 7


async def applier_after_restart(count):
    """An applier with ``count`` committed records on disk, and the indexes that it reads."""
    disk = GatedDisk()
    oplog = await Log.open(disk, "cluster")
    await oplog.append([record(1, FormatCluster("cluster", 1, 0o755, 0, 0))])
    await oplog.append([record(index, Reap([])) for index in range(2, count + 1)])
    read, indexes = oplog.read, []

    async def counting_read(first, last):
        records = await read(first, last)
        indexes.extend(found.index for found in records)
        return records

    oplog.read = counting_read
    store = MemoryStore(disk, MemoryKeyValue())
    ignore = [lambda *_: None] * 2
    applier = Applier(store, State(store.kv), oplog, LogSuffix(), SlowMachine(), *ignore)
    applier.committed(count)
    return applier, indexes


async def test_a_slow_machine_reads_each_record_once():
    applier, indexes = await applier_after_restart(705)
    while applier.is_behind:
        await applier.apply_slice()
    assert len(indexes) == applier.applied_count == 705


async def test_a_replaced_state_gets_no_record_that_was_read_for_the_old_state():
    applier, _ = await applier_after_restart(9)
    ahead, _ = await applier_after_restart(6)
    await applier.apply_slice()
    while ahead.is_behind:
        await ahead.apply_slice()
    applier.replace(ahead.store, ahead.state)
    await applier.apply_slice()
    assert applier.applied_index == 8


@pytest.mark.parametrize(("asked_at", "expected"), [(1, 5), (2, 5), (4, 5), (5, 7)])
async def test_members_at_different_entries_commit_at_the_same_landmark(
    autojump_clock, tmp_path, asked_at, expected
):
    store, suffix = await empty_lmdb_store(tmp_path), LogSuffix()
    applier = Applier(store, State(store.kv), None, suffix, SlowMachine(), *[lambda *_: None] * 2)
    suffix.put([record(1, FormatCluster("cluster", 1, 0o755, 0, 0))])
    suffix.put([record(index, Reap([])) for index in range(2, 8)])

    async def apply_up_to(index):
        applier.committed(index)
        while applier.is_behind:
            await applier.apply_slice()

    await apply_up_to(asked_at)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(applier.commit_at_landmark)
        await trio.testing.wait_all_tasks_blocked()
        await apply_up_to(7)
    found = await store.digest()
    store.close()
    assert found.applied_index == expected
