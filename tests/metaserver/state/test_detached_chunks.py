"""Any number of chunks is detached from a file in one step, and then deleted incrementally."""

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CHUNK_BYTES, FILE_MAX_BYTES
from tidefs.fs.messages.meta import (
    Commit,
    CreateUnnamed,
    NewChunk,
    Publish,
    Punch,
    SetAttributes,
    Unlink,
)
from tidefs.metaserver.sessions.leases import Leases
from tidefs.metaserver.sessions.open_files import OpenFiles
from tidefs.metaserver.sessions.orphan_reaper import OrphanReaper
from tidefs.metaserver.state import keys
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.entries import (
    DoubtChunks,
    GrantChunk,
    PropagateSizes,
    Reap,
    ReserveHandles,
)
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.tables import chunks
from tidefs.tests.depth import deep

from ..sessions.reaping import FakeDriver, dropped, fill

AT_ONCE = 5
LONG = 20 * AT_ONCE
WRITES_MAX = 8 * AT_ONCE
"""The limit for one entry: a few records per deleted chunk, and some for the file."""


@pytest.fixture(autouse=True)
def few_at_once(monkeypatch):
    monkeypatch.setattr(chunks, "CHUNKS_DROPPED_MAX", AT_ONCE)


@pytest.fixture
def long(cluster):
    fill(cluster, inode := cluster.file(), LONG)
    return inode


@pytest.fixture
def writes(monkeypatch):
    """Record every key that is written or deleted."""
    found = []

    def watch(name):
        method = getattr(MemoryKeyValue, name)

        def watched(self, key, *value):
            found.append(key)
            return method(self, key, *value)

        monkeypatch.setattr(MemoryKeyValue, name, watched)

    watch("put")
    watch("delete")
    return found


def indexes(cluster, inode):
    return [chunk.index for chunk in cluster.state.chunks(inode, 0, 10 * LONG)]


def sweep(cluster):
    """Reap until no detached chunk is left, and return the deleted handles."""
    found = []
    while cluster.state.tables.chunks.has_detached():
        cluster.do(Reap([]))
        assert check(cluster.state) == []
        found += dropped(cluster)
    return found


SHORTENED = {
    "emptied": (lambda inode: SetAttributes(inode, size=0), []),
    "halved": (lambda inode: SetAttributes(inode, size=LONG // 2 * CHUNK_BYTES), range(LONG // 2)),
    "with a hole": (
        lambda inode: Punch(inode, CHUNK_BYTES, (LONG - 2) * CHUNK_BYTES, 0),
        [0, LONG - 2, LONG - 1],
    ),
    "all a hole": (lambda inode: Punch(inode, 0, FILE_MAX_BYTES, 0), []),
    "replaced": (lambda inode: Publish(inode, 0, 0, None, 0), []),
    "gone": (lambda inode: Unlink(1, b"file"), None),
}


@pytest.mark.parametrize(("change", "left"), SHORTENED.values(), ids=SHORTENED.keys())
def test_cost_of_an_entry_does_not_grow_with_the_file_length(cluster, long, writes, change, left):
    handles = [chunk.handle for chunk in cluster.state.chunks(long, 0, LONG)]
    writes.clear()
    cluster.do(change(long))
    assert len(writes) <= WRITES_MAX
    if left is None:
        cluster.do(Reap([long]))
        left = []
    else:
        assert indexes(cluster, long) == list(left)
        assert cluster.state.attributes(long).stored_bytes == len(left) * CHUNK_BYTES
    gone = dropped(cluster)
    while cluster.state.tables.chunks.has_detached():
        writes.clear()
        cluster.do(Reap([]))
        assert len(writes) <= WRITES_MAX
        assert check(cluster.state) == []
        gone += dropped(cluster)
    assert gone == [handle for index, handle in enumerate(handles) if index not in left]


def test_a_published_file_replaces_a_long_one(cluster, long):
    source = cluster.do(CreateUnnamed(1, 0o600, 0, 0, 0, False)).attributes.inode
    handles = fill(cluster, source, 3)
    cluster.do(Publish(long, source, 3 * CHUNK_BYTES, None, 0))
    assert [chunk.handle for chunk in cluster.state.chunks(long, 0, LONG)] == handles
    assert len(sweep(cluster)) == LONG
    assert [chunk.handle for chunk in cluster.state.chunks(long, 0, LONG)] == handles


def test_several_holes_at_a_time(cluster, long):
    """The last hole overlaps the others and the chunks written into them since."""
    left = set(range(LONG))
    for first, stop in ((50, 70), (10, 30), (80, 90), (20, 60)):
        cluster.do(Punch(long, first * CHUNK_BYTES, stop * CHUNK_BYTES, 0))
        left -= set(range(first, stop))
        assert indexes(cluster, long) == sorted(left)
        assert check(cluster.state) == []
        handle = cluster.do(ReserveHandles(1)).first
        cluster.do(Commit(long, 0, None, [], [NewChunk(first + 5, handle, 1)], 0, False))
        left.add(first + 5)
    sweep(cluster)
    assert indexes(cluster, long) == sorted(left)


@pytest.mark.parametrize("swept", [False, True])
def test_truncated_chunks_cannot_be_found_or_committed_again(cluster, long, swept):
    late = cluster.state.chunks(long, 7, 1)[0]
    cluster.do(SetAttributes(long, size=0))
    if swept:
        sweep(cluster)
    assert cluster.state.chunk(late.handle) is None
    assert late.handle not in dict(cluster.state.tables.chunks.all())
    assert cluster.state.dropped_handle(long, 7) == late.handle
    assert cluster.refused(GrantChunk(late.handle, 9, -1)) is Code.NO_CHUNK
    cluster.do(DoubtChunks([late.handle]))
    base = cluster.state.attributes(long).data_version
    written = [NewChunk(7, late.handle, late.version)]
    assert (
        cluster.refused(Commit(long, 8 * CHUNK_BYTES, None, [], written, base, False))
        is Code.LAYOUT_CHANGED
    )


def test_a_file_grows_again_before_it_is_swept(cluster, long):
    cluster.do(SetAttributes(long, size=3 * CHUNK_BYTES))
    first = cluster.do(ReserveHandles(1)).first
    cluster.do(Commit(long, 8 * CHUNK_BYTES, None, [], [NewChunk(7, first, 1)], 0, False))
    assert indexes(cluster, long) == [0, 1, 2, 7]
    assert len(sweep(cluster)) == LONG - 3
    assert indexes(cluster, long) == [0, 1, 2, 7]
    assert cluster.state.chunks(long, 7, 1)[0].handle == first


@pytest.mark.parametrize("swept", [False, True])
@pytest.mark.parametrize("at_once", [AT_ONCE, 2 * LONG])
def test_deleted_files_leave_no_records(cluster, long, swept, at_once, monkeypatch):
    cluster.do(SetAttributes(long, size=CHUNK_BYTES))
    if swept:
        sweep(cluster)
    monkeypatch.setattr(chunks, "CHUNKS_DROPPED_MAX", at_once)
    cluster.do(Unlink(1, b"file"))
    cluster.do(Reap([long]))
    assert check(cluster.state) == []
    sweep(cluster)
    cluster.do(PropagateSizes())
    left = {key[:1] for key, _ in cluster.state.tables.kv.scan(b"")}
    assert left == {keys.TOTALS, keys.INODE, keys.OWNER_USAGE}, "those of the root directory"


@pytest.mark.parametrize(
    "damage",
    {
        "nobody deletes it": lambda kv, inode: kv.delete(keys.paired(keys.DETACHED, inode, 0)),
        "it is a part again": lambda kv, inode: kv.delete(keys.numbered(keys.SPANS, inode)),
        "the file is gone": lambda kv, inode: kv.put(
            keys.numbered(keys.SPANS, 99), b"\x91\x92\0\1"
        ),
    }.items(),
    ids=lambda damage: damage[0],
)
def test_the_check_finds_damage(new_cluster, damage):
    cluster = new_cluster()
    fill(cluster, inode := cluster.file(), LONG)
    cluster.do(SetAttributes(inode, size=0))
    assert check(cluster.state) == []
    damage[1](cluster.state.tables.kv, inode)
    assert check(cluster.state)


async def test_leader_deletes_detached_chunks(cluster, long, nursery, autojump_clock):
    """This includes chunks left by an earlier leader."""
    cluster.do(SetAttributes(long, size=0))
    reaper = OrphanReaper(cluster.state, FakeDriver(cluster), OpenFiles(), Leases(), lambda: 0)
    nursery.start_soon(reaper.run)
    await trio.sleep(2)
    assert not cluster.state.tables.chunks.has_detached()
    before = cluster.index
    await trio.sleep(10)
    assert cluster.index == before, "nothing is left to do"


# --- equivalence with deletion in one step --------------------------------------------------------

PLACES = st.integers(0, 12)
SIZES = st.builds(lambda chunks, more: chunks * CHUNK_BYTES + more, PLACES, st.sampled_from([0, 9]))
FILES = st.sampled_from([0, 0, 0, 1])
STEPS = st.one_of(
    st.tuples(st.just("punch"), FILES, SIZES, SIZES),
    st.tuples(st.just("write"), FILES, PLACES, PLACES),
    st.tuples(st.just("write late"), FILES, PLACES, PLACES),
    st.tuples(st.just("resize"), FILES, SIZES, st.none()),
    st.tuples(st.just("publish"), FILES, PLACES, SIZES),
    st.tuples(st.just("replace"), FILES, st.none(), st.none()),
    st.tuples(st.just("sweep"), st.just(0), st.none(), st.none()),
)


class Twins:
    """Two states: one deletes chunks at once, as the first release does, the other in batches."""

    def __init__(self, new_cluster):
        self.both = new_cluster(0), new_cluster()
        self.next_handle = 1
        self.do(ReserveHandles(10_000))
        self.files = [self.make(b"0"), self.make(b"1")]
        self.write(self.files[0], 0, 12)

    def apply(self, request):
        """Apply a request to both states, compare the error codes, and return the first reply."""
        replies = [cluster.apply(request) for cluster in self.both]
        codes = [reply.code if isinstance(reply, TideError) else None for reply in replies]
        assert codes[0] == codes[1], (request, replies)
        return replies[0]

    def do(self, request):
        reply = self.apply(request)
        assert not isinstance(reply, TideError), reply
        return reply

    def make(self, name):
        first, second = (cluster.file(name) for cluster in self.both)
        assert first == second
        return first

    def write(self, inode, first, stop, handle=None):
        """Fill the holes from ``first`` to ``stop - 1`` with chunks, numbered from ``handle``."""
        there = {chunk.index for chunk in self.both[0].state.chunks(inode, 0, 100)}
        free = [index for index in range(first, stop) if index not in there]
        if handle is None:
            handle = self.next_handle
            self.next_handle += len(free)
        written = [NewChunk(index, handle + at, 1) for at, index in enumerate(free)]
        base = 0 if there else self.both[0].state.attributes(inode).data_version
        return self.apply(Commit(inode, stop * CHUNK_BYTES, None, [], written, base, False))

    def step(self, what, which, one, other):
        inode = self.files[which]
        if what == "write":
            self.write(inode, one, one + other)
        elif what == "write late":
            self.write_late(inode, one, one + other)
        elif what == "resize":
            self.do(SetAttributes(inode, size=one))
        elif what == "punch":
            self.do(Punch(inode, min(one, other), max(one, other), 0))
        elif what == "publish":
            source = self.do(CreateUnnamed(1, 0o600, 0, 0, 0, False)).attributes.inode
            self.write(source, 0, one)
            self.do(Publish(inode, source, other, None, 0))
            self.do(Reap([source]))
        elif what == "replace":
            name = b"%d" % which
            self.do(Unlink(1, name))
            self.do(Reap([inode]))
            self.files[which] = self.make(name)
        else:
            self.do(Reap([]))

    def write_late(self, inode, first, stop):
        """Commit dropped chunks, as a writer that is unaware of the drop does."""
        for index in range(first, stop):
            if handle := self.both[0].state.dropped_handle(inode, index):
                self.write(inode, index, index + 1, handle)

    def look(self, cluster):
        state = cluster.state
        known = {inode: state.chunks(inode, 0, 100) for inode in self.files}
        sizes = [(found.size, found.stored_bytes) for found in map(state.attributes, self.files)]
        records = [state.chunk(handle) for handle in range(1, self.next_handle)]
        totals = state.totals.chunks, state.totals.stored_bytes, state.totals.inodes
        return known, sizes, records, dict(state.tables.chunks.all()), totals


def test_incremental_deletion_is_indistinguishable_from_immediate_deletion(
    new_cluster, monkeypatch
):
    monkeypatch.setattr(chunks, "CHUNKS_DROPPED_MAX", 1)

    @settings(max_examples=deep(60), deadline=None)
    @given(steps=st.lists(STEPS, min_size=4, max_size=16))
    def run(steps):
        twins = Twins(new_cluster)
        for step in steps:
            twins.step(*step)
            assert twins.look(twins.both[0]) == twins.look(twins.both[1])
            assert check(twins.both[1].state) == []

    run()
