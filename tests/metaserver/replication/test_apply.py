"""Entries are applied in short time slices."""

import trio
from tidefs.fs.codec import pack
from tidefs.metaserver.raft.contract import Record
from tidefs.metaserver.replication.apply import SLICE_NS, Applier
from tidefs.metaserver.replication.log_tail import LogTail
from tidefs.metaserver.state.entries import Entry, FormatCluster, Reap
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.storage.store_memory import MemoryStore

from ..fake_disk import FakeDisk


class SlowMachine:
    """A clock that advances by half a slice each time it is read."""

    def __init__(self):
        self.now_ns = 0

    def monotonic_ns(self):
        self.now_ns += SLICE_NS // 2
        return self.now_ns


def record(index, request):
    fields = [getattr(request, name) for name in request.__struct_fields__]
    return Record(1, index, pack(Entry(index, 1, index, 0, 0, 0, request.METHOD, fields, b"")))


async def test_slow_entries_are_applied_in_several_slices():
    store, tail = MemoryStore(FakeDisk(), MemoryKeyValue()), LogTail()
    answered = []
    applier = Applier(
        store,
        State(store.kv),
        None,
        tail,
        SlowMachine(),
        answer=lambda index, reply: answered.append(index),
        follow=lambda term, effects: None,
    )
    tail.put([record(1, FormatCluster("cluster", 1, 0o755, 0, 0))])
    tail.put([record(index, Reap([])) for index in range(2, 8)])
    applier.committed(7)
    slices = []
    while applier.is_behind:
        await applier.apply_slice()
        slices.append(applier.applied_index)
        await trio.lowlevel.checkpoint()
    assert slices == [2, 4, 6, 7]
    assert answered == list(range(1, 8))
    assert applier.applied_count == 7
