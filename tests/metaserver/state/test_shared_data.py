"""ShareData: files share the chunks of a snapshot, and a chunk lasts as long as its last user."""

import itertools
import random

import pytest
from tidefs.fs.attributes import Kind
from tidefs.fs.codec import pack, unpack
from tidefs.fs.errors import Code
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import (
    CHUNK_BYTES,
    INLINE_MAX_BYTES,
    SHARED_CHUNKS_MAX,
    SHARED_INLINE_MAX_BYTES,
)
from tidefs.fs.messages.meta import (
    Commit,
    Create,
    NewChunk,
    Publish,
    Punch,
    SetAttributes,
    ShareData,
    Unlink,
)
from tidefs.fs.messages.modlog import BatchedChange, BeginLog, Reintegrate
from tidefs.fs.messages.snapshots import CreateSnapshot, RemoveSnapshot, SetTrash
from tidefs.fs.messages.volumes import CreateVolume, RemoveVolume, Settings
from tidefs.fs.snapshot_inodes import DIRECTORY, TRASH_FILES, inode_in
from tidefs.metaserver.state import keys
from tidefs.metaserver.state.check.finding import next_repairs
from tidefs.metaserver.state.check.invariants import check, findings
from tidefs.metaserver.state.effects import ChunksDropped, ChunksReweighed, GrownPastTruncation
from tidefs.metaserver.state.entries import CopyOnWrite, EndPins, PinChunks, Reap, ReserveHandles
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.state.snapshot_reads import chunks_of
from tidefs.metaserver.state.tables import chunks
from tidefs.tests import tiers

ALL = 1 << 27
VERSION, FLOOR = 5, 9
OF_CHUNKS = (keys.CHUNK, keys.ALIAS, keys.REFERENCE, keys.BASE, keys.PINNED, keys.MAP, keys.CHARGE)


class World:
    """Plays the leader, and records which chunks the chunkservers would delete."""

    def __init__(self, cluster):
        self.cluster, self.state = cluster, cluster.state
        self.handles = itertools.count(1)
        self.written, self.deleted = set(), set()
        self.do(ReserveHandles(1 << 20))
        self.do(SetTrash(ROOT, 0))

    def do(self, request, payload=b""):
        reply = self.cluster.do(request, payload)
        for effect in self.cluster.effects:
            for handle in effect.handles if isinstance(effect, ChunksDropped) else ():
                assert handle in self.written - self.deleted
                self.deleted.add(handle)
        return reply

    def file(self, name, indexes=(), size=None, parent=ROOT):
        inode = self.cluster.file(name, parent)
        if indexes:
            self.add(inode, indexes, size or (max(indexes) + 1) * CHUNK_BYTES)
        return inode

    def add(self, inode, indexes, size):
        new = [NewChunk(index, next(self.handles), VERSION) for index in indexes]
        self.written.update(one.handle for one in new)
        found = self.state.attributes(inode)
        base = 0 if found.stored_bytes else found.data_version
        self.do(Commit(inode, size, None, [], new, base, False))

    def write(self, inode, index):
        """Return the chunk that gets the data."""
        found = self.state.chunks(inode, index, 1)
        if not found:
            self.add(inode, [index], (index + 1) * CHUNK_BYTES)
        elif found[0].alias or self.state.is_in_snapshot(found[0].handle):
            self.written.add(copy := next(self.handles))
            self.do(CopyOnWrite(found[0].alias or found[0].handle, copy, VERSION, CHUNK_BYTES))
        return self.data(inode)[index]

    def snapshot(self, name=b"s", directory=ROOT):
        return self.do(CreateSnapshot(directory, name, floor=FLOOR)).number

    def clone(self, name, view, source, parent=ROOT):
        inode = self.file(name, parent=parent)
        self.do(ShareData(inode, inode_in(view, source), 0, 0, ALL))
        return inode

    def data(self, inode):
        return {one.index: one.handle for one in chunks_of(self.state, inode, 0, ALL)}

    def remove(self, name, parent=ROOT):
        self.do(Reap([self.do(Unlink(parent, name)).attributes.inode]))

    def sweep(self):
        while self.state.has_leftovers():
            self.do(Reap([]))

    def check_empty(self):
        self.sweep()
        assert self.deleted == self.written
        assert not [key for table in OF_CHUNKS for key, _ in self.state.tables.kv.scan(table)]


@pytest.fixture
def world(cluster):
    return World(cluster)


@pytest.mark.parametrize("order", list(itertools.permutations(["source", "snapshot", "clone"])))
def test_a_chunk_lasts_until_its_last_user_is_deleted(world, order):
    source = world.file(b"source", [0, 2], 2 * CHUNK_BYTES + 7)
    view = world.snapshot()
    clone = world.clone(b"clone", view, source)
    found = world.state.attributes(clone)
    assert (found.size, found.stored_bytes) == (2 * CHUNK_BYTES + 7, CHUNK_BYTES + 7)
    left = {"source": source, "snapshot": inode_in(view, source), "clone": clone}
    for one in order:
        assert not world.deleted
        assert all(world.data(inode) == {0: 1, 2: 2} for inode in left.values())
        del left[one]
        world.do(RemoveSnapshot(ROOT, b"s")) if one == "snapshot" else world.remove(one.encode())
        world.sweep()
        assert check(world.state) == []
    world.check_empty()


def test_a_clone_of_a_clone_shares_the_same_base(world):
    source = world.file(b"source", [0])
    first = world.clone(b"first", world.snapshot(), source)
    second = world.clone(b"second", world.snapshot(b"t"), first)
    assert world.data(second) == {0: 1}
    assert world.state.files_with(1).inodes == [source, first, second]
    world.do(RemoveSnapshot(ROOT, b"s"))
    world.do(RemoveSnapshot(ROOT, b"t"))
    world.remove(b"source")
    world.sweep()
    assert world.state.files_with(1).inodes == [first, second]
    assert world.state.length_of_chunk(1) == CHUNK_BYTES


def test_a_base_is_never_written_again(world):
    source = world.file(b"source", [0])
    world.clone(b"clone", world.snapshot(), source)
    world.do(RemoveSnapshot(ROOT, b"s"))
    world.remove(b"clone")
    world.sweep()
    assert State(world.state.tables.kv).write_floor == FLOOR
    assert world.write(source, 0) != 1, "a reader of the clone may still have its layout"
    assert world.deleted == {1}


def test_growth_hides_the_bytes_of_the_base_past_the_end(world):
    source = world.file(b"source", [0], 100)
    clone = world.clone(b"clone", world.snapshot(), source)
    world.do(SetAttributes(clone, size=200))
    [chunk] = world.state.chunks(clone, 0, 1)
    assert (chunk.cut, world.cluster.effects) == (100, [GrownPastTruncation(chunk.alias)])
    assert world.state.chunks(source, 0, 1)[0].cut == -1


@pytest.mark.parametrize("at_once", [1, 1_000])
def test_an_alias_neither_leaves_nor_removes_a_tombstone(monkeypatch, world, at_once):
    monkeypatch.setattr(chunks, "CHUNKS_DROPPED_MAX", at_once)
    source, target = world.file(b"source", [0, 1]), world.file(b"target", [0, 1])
    view = world.snapshot()
    for _ in range(2):
        world.do(SetAttributes(target, size=0))
        assert world.state.dropped_handle(target, 0) == 3
        world.do(ShareData(target, inode_in(view, source), 0, 0, 2))
    world.sweep()
    assert world.state.dropped_handle(target, 0) == 3


def test_inline_data_and_holes_are_copied(world):
    source = world.file(b"source")
    world.do(Publish(source, 0, 3 * CHUNK_BYTES, None, 0), b"text")
    clone = world.clone(b"clone", world.snapshot(), source)
    found, content = world.state.content(clone)
    assert (found.size, content) == (3 * CHUNK_BYTES, b"text")


def test_a_range_moves_to_other_indexes(world):
    source, target = world.file(b"source", range(4)), world.file(b"target", [0])
    world.do(ShareData(target, inode_in(world.snapshot(), source), 1, 5, 2, mtime_ns=77))
    found = world.state.attributes(target)
    assert (world.data(target), found.size, found.mtime_ns) == ({0: 5, 5: 2, 6: 3}, 7 << 26, 77)


def test_refusals_change_nothing(world):
    cluster, private = world.cluster, world.cluster.directory(b"private")
    source, hidden = world.file(b"source", [0], 100), world.file(b"hidden", [0], parent=private)
    full, long, small = world.file(b"full", [0]), world.file(b"long"), world.file(b"small")
    many, target = world.file(b"many", range(SHARED_CHUNKS_MAX + 1)), world.file(b"target")
    world.do(SetAttributes(long, size=101))
    world.do(Publish(small, 0, 1, None, 0), b"x")
    view, other = world.snapshot(), world.snapshot(b"t", cluster.directory(b"other"))
    for inode, number, code in [
        (target, source, Code.INVALID),
        (target, inode_in(DIRECTORY, ROOT), Code.INVALID),
        (target, inode_in(TRASH_FILES, source), Code.INVALID),
        (target, inode_in(view, private), Code.INVALID),
        (target, inode_in(other, hidden), Code.STALE_HANDLE),
        (target, inode_in(other + 1, source), Code.STALE_HANDLE),
        (target, inode_in(view, many), Code.TOO_LARGE),
        (private, inode_in(view, source), Code.IS_A_DIRECTORY),
        (full, inode_in(view, source), Code.LAYOUT_CHANGED),
        (full, inode_in(view, small), Code.LAYOUT_CHANGED),
        (long, inode_in(view, source), Code.LAYOUT_CHANGED),
        (small, inode_in(view, source), Code.LAYOUT_CHANGED),
        (small, inode_in(view, small), Code.LAYOUT_CHANGED),
    ]:
        assert cluster.refused(ShareData(inode, number, 0, 0, ALL)) is code
    far = ShareData(target, inode_in(view, source), 0, ALL, 1)
    assert cluster.refused(far) is Code.FILE_TOO_LARGE


def volume(world, name, **settings):
    request = CreateVolume(name, ROOT, name.encode(), 0o755, 0, 0, Settings(**settings))
    world.do(request)
    return world.state.resolve(ROOT, name.encode())


def test_a_quota_counts_shared_data_in_full(world):
    source, small = world.file(b"source", [0, 1]), volume(world, "small", bytes_max=3 << 26)
    view = world.snapshot()
    world.clone(b"first", view, source, small)
    request = ShareData(world.file(b"second", parent=small), inode_in(view, source), 0, 0, ALL)
    assert world.cluster.refused(request) is Code.OVER_QUOTA


def test_a_base_has_the_highest_replica_count_of_its_volumes(world):
    source, safe = world.file(b"source", [0]), volume(world, "safe", copies=5)
    world.do(SetTrash(safe, 0))
    view = world.snapshot()
    world.clone(b"cheap", view, source, volume(world, "cheap", copies=1))
    world.clone(b"clone", view, source, safe)
    assert ChunksReweighed([1]) in world.cluster.effects
    assert world.state.replica_count_for(1, world.state.chunk(1)) == 5
    world.remove(b"clone", safe)
    assert ChunksReweighed([1]) in world.cluster.effects
    assert world.state.replica_count_for(1, world.state.chunk(1)) == 3


def test_a_removed_volume_does_not_count_for_the_replicas_of_a_base(world):
    template, cheap = (volume(world, name, copies=1) for name in ("template", "cheap"))
    source = world.file(b"source", [0], parent=template)
    view = world.do(CreateSnapshot(template, b"one")).number
    world.clone(b"clone", view, source, cheap)
    world.do(RemoveVolume(template, force=True))
    world.remove(b"source", template)
    world.do(RemoveVolume(template, force=True))
    world.do(Reap([source, template]))
    assert not world.state.tables.volumes.exists(template)
    assert world.state.replica_count_for(1, world.state.chunk(1)) == 1


def batched(request, inode=0):
    return BatchedChange(request.METHOD, unpack(pack(request)), 77, inode=inode)


@pytest.mark.parametrize("is_inline", [False, True])
def test_a_batch_shares_a_bounded_amount(world, is_inline):
    source = world.file(b"source", () if is_inline else range(SHARED_CHUNKS_MAX // 2))
    if is_inline:
        world.do(Publish(source, 0, INLINE_MAX_BYTES, None, 0), b"x" * INLINE_MAX_BYTES)
    fitting = SHARED_INLINE_MAX_BYTES // INLINE_MAX_BYTES if is_inline else 2
    shared, log, changes = inode_in(world.snapshot(), source), world.do(BeginLog(0)), []
    for inode in range(log.first, log.first + fitting + 1):
        create = Create(ROOT, b"%d" % inode, Kind.FILE, 0o644, 0, 0, 0, True, False)
        changes += [batched(create, inode), batched(ShareData(inode, shared, 0, 0, ALL))]
    [refused] = world.do(Reintegrate(log.log, 1, changes)).refused
    assert (refused.at, refused.code) == (len(changes) - 1, Code.TOO_LARGE)


def repair(world):
    assert check(world.state)
    while repairs := next_repairs(findings(world.state.tables)):
        for one in repairs:
            world.cluster.apply(one)
    assert check(world.state) == []


@pytest.mark.parametrize("table", [keys.REFERENCE, keys.BASE])
def test_a_dropped_reference_is_restored(world, table):
    source = world.file(b"source", [0])
    clone = world.clone(b"clone", world.snapshot(), source)
    world.do(Punch(source, 0, CHUNK_BYTES, 0))
    world.do(RemoveSnapshot(ROOT, b"s"))
    world.sweep()
    [(key, _)] = world.state.tables.kv.scan(table)
    world.state.tables.kv.delete(key)
    repair(world)
    assert (world.data(clone), world.data(source)) == ({0: 1}, {})
    world.remove(b"clone")
    world.check_empty()


def test_a_doubled_reference_is_deleted_with_its_base(world):
    source = world.file(b"source", [0])
    world.clone(b"clone", world.snapshot(), source)
    world.state.tables.kv.put(keys.tripled(keys.REFERENCE, 1, ROOT, keys.NUMBER_MAX), b"")
    world.do(Punch(source, 0, CHUNK_BYTES, 0))
    world.do(RemoveSnapshot(ROOT, b"s"))
    world.remove(b"clone")
    world.sweep()
    repair(world)
    assert (world.state.chunk(1), world.data(source)) == (None, {})


@pytest.mark.parametrize("seed", tiers.seeds(60, quick=6))
def test_random_histories_match_a_model(monkeypatch, world, seed):  # noqa: C901, PLR0912
    """Long files are detached in pieces, and the sweeps lag behind."""
    draw = random.Random(seed)
    monkeypatch.setattr(chunks, "CHUNKS_DROPPED_MAX", draw.choice([1, 3, 1_000]))
    files, snapshots, frozen, backed_up = {}, {}, set(), set()
    for step in range(150):
        name = b"%d" % step
        inode = draw.choice(sorted(files)) if files else 0
        kind = draw.choice("nnwwwssccccctpddrrRRRbB") if files else "n"
        if kind == "n":
            inode = world.file(name, draw.sample(range(5), 3))
            files[inode] = name, world.data(inode)
        elif kind == "w":
            index = draw.randrange(5)
            files[inode][1][index] = written = world.write(inode, index)
            assert written not in frozen
        elif kind == "s":
            snapshots[name] = world.snapshot(name), {i: dict(one[1]) for i, one in files.items()}
        elif kind == "c" and snapshots:
            view, contents = snapshots[draw.choice(sorted(snapshots))]
            source = draw.choice(sorted(contents))
            if draw.random() < 0.5:
                files[inode := world.file(name)] = name, {}
            world.do(SetAttributes(inode, size=0))
            world.do(ShareData(inode, inode_in(view, source), 0, 0, ALL))
            files[inode] = files[inode][0], dict(contents[source])
            frozen.update(contents[source].values())
        elif kind in "tp":
            first = draw.randrange(5)
            stop = ALL if kind == "t" else first + 2
            world.do(Punch(inode, first * CHUNK_BYTES, stop * CHUNK_BYTES, 0))
            kept = {i: one for i, one in files[inode][1].items() if not first <= i < stop}
            files[inode] = files[inode][0], kept
        elif kind == "d":
            world.remove(files.pop(inode)[0])
        elif kind == "r" and snapshots:
            del snapshots[name := draw.choice(sorted(snapshots))]
            world.do(RemoveSnapshot(ROOT, name))
        elif kind == "R":
            world.do(Reap([]))
        elif kind == "b" and not backed_up:
            world.sweep()
            world.do(PinChunks(step, next(world.handles), FLOOR))
            backed_up = world.written - world.deleted
        elif kind == "B":
            world.do(EndPins(world.cluster.index, 0))
            backed_up = set()
        expected = {one: data for one, (_, data) in files.items()}
        for view, contents in snapshots.values():
            expected |= {inode_in(view, one): data for one, data in contents.items()}
        assert {one: world.data(one) for one in expected} == expected
        needed = backed_up.union(*(data.values() for data in expected.values()))
        assert needed.isdisjoint(world.deleted)
        assert all(map(world.state.chunk, needed)), "garbage collection would delete it"
        assert step % 5 or check(world.state) == []
    world.do(EndPins(world.cluster.index, 0))
    for name in snapshots:
        world.do(RemoveSnapshot(ROOT, name))
    for name, _ in files.values():
        world.remove(name)
    world.check_empty()
