"""What snapshots hold, how it is accounted, and what many snapshots cost."""

import pytest
from tidefs.fs import acl
from tidefs.fs.acl import AclEntry, Tag
from tidefs.fs.errors import Code
from tidefs.fs.limits import CHUNK_BYTES
from tidefs.fs.messages import meta
from tidefs.fs.messages.snapshot_usage import ListSnapshotUsage
from tidefs.fs.messages.snapshots import CreateSnapshot, ListSnapshots, RemoveSnapshot
from tidefs.fs.messages.volumes import CreateVolume, RemoveVolume, Settings
from tidefs.fs.snapshot_inodes import DIRECTORY, EXTENDED_INODE_END, NUMBER_END, TRASH, inode_in
from tidefs.metaserver.sessions.read_write_sets import write_set
from tidefs.metaserver.state import history, keys, snapshot_reads
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.effects import ChunksDropped
from tidefs.metaserver.state.entries import (
    CutTail,
    RaiseNumbers,
    Reap,
    ReserveHandles,
)
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.snapshots.charges import TOTAL
from tidefs.metaserver.state.tables import chunks

from .snapshot_steps import ask, in_snapshot, listed, refused


def chunked(cluster, parent, name=b"file", count=1):
    """A file whose last chunk has 9 bytes; its inode and its handles."""
    inode, first = cluster.file(name, parent), cluster.do(ReserveHandles(count)).first
    new = [meta.NewChunk(index, first + index, 1) for index in range(count)]
    cluster.do(meta.Commit(inode, (count - 1) * CHUNK_BYTES + 9, None, [], new, 1, False))
    return inode, [one.handle for one in new]


def write(cluster, inode, content):
    cluster.do(meta.Publish(inode, 0, len(content), None, 0), content)


def settle(cluster):
    while cluster.state.has_leftovers():
        cluster.do(Reap([]))


def held(cluster):
    usages = ask(cluster.state, ListSnapshotUsage()).message.snapshots
    assert sum(one.held_bytes for one in usages) == cluster.state.tables.history.space.of(TOTAL)
    return {one.snapshot.name: one.held_bytes for one in usages}


def volume_in(cluster):
    return cluster.do(CreateVolume("v", 1, b"v", 0o755, 0, 0, Settings())).root


def without_comparisons(cluster, monkeypatch):
    """Disable the digest for the precheck comparison, which reads the whole state per entry."""
    monkeypatch.setattr(cluster.state, "digest", lambda: 0)
    return cluster


def test_data_outside_a_snapshot_is_written_in_place_and_freed_at_once(cluster):
    inside, beside = cluster.directory(b"inside"), cluster.directory(b"beside")
    inode, handles = chunked(cluster, beside)
    number = cluster.do(CreateSnapshot(inside, b"one")).number
    assert not cluster.state.is_in_snapshot(handles[0])
    assert refused(ask, cluster.state, meta.GetAttributes(inode_in(number, inode))) is (
        Code.STALE_HANDLE
    )
    cluster.do(meta.Unlink(beside, b"file"))
    cluster.do(Reap([inode]))
    assert cluster.effects == [ChunksDropped(handles)]
    assert held(cluster) == {b"one": 0}


def test_space_is_accounted_to_the_newest_snapshot_that_contains_it(cluster):
    inside, beside = cluster.directory(b"inside"), cluster.directory(b"beside")
    inode, _ = chunked(cluster, inside, count=2)
    small = cluster.file(b"small", inside)
    write(cluster, small, b"12345")
    for directory, name in (1, b"root"), (inside, b"inside"), (beside, b"beside"):
        cluster.do(CreateSnapshot(directory, name))
    assert held(cluster) == {b"root": 0, b"inside": 0, b"beside": 0}
    cluster.do(meta.SetAttributes(inode, size=0))
    write(cluster, small, b"new")
    assert held(cluster) == {b"root": 0, b"inside": CHUNK_BYTES + 9 + 5, b"beside": 0}
    cluster.do(RemoveSnapshot(inside, b"inside"))
    settle(cluster)
    assert held(cluster) == {b"root": CHUNK_BYTES + 9 + 5, b"beside": 0}


def test_a_published_chunk_that_a_snapshot_has_is_copied_before_a_write(cluster):
    source, handles = chunked(cluster, 1)
    cluster.do(CreateSnapshot(1, b"one"))
    cluster.do(meta.Unlink(1, b"file"))
    cluster.do(meta.Publish(cluster.file(b"target"), source, 9, None, 0))
    assert cluster.state.is_in_snapshot(handles[0])


def test_detached_chunks_of_a_snapshot_are_no_garbage(monkeypatch, cluster):
    monkeypatch.setattr(chunks, "CHUNKS_DROPPED_MAX", 2)
    inode, handles = chunked(cluster, 1, count=5)
    cluster.do(CreateSnapshot(1, b"one"))
    cluster.do(meta.SetAttributes(inode, size=0))
    assert cluster.state.has_leftovers()
    assert all(map(cluster.state.chunk, handles))


def test_late_truncation_of_a_chunk_of_a_deleted_file_does_nothing(cluster):
    inode, handles = chunked(cluster, 1)
    cluster.do(CreateSnapshot(1, b"one"))
    cluster.do(meta.Unlink(1, b"file"))
    cluster.do(Reap([inode]))
    cluster.do(CutTail(handles[0]))


def test_a_snapshot_from_before_the_migration_holds_its_own_volume(new_cluster):
    cluster = new_cluster(version=2)
    inside, volume = cluster.directory(), volume_in(cluster)
    early, _ = chunked(cluster, inside, b"early")
    beside, _ = chunked(cluster, 1)
    foreign, handles = chunked(cluster, volume)
    cluster.do(CreateSnapshot(inside, b"old"))
    cluster.do(meta.SetAttributes(early, size=0))
    cluster.upgrade()
    settle(cluster)
    assert held(cluster) == {b"old": 9}
    cluster.do(meta.SetAttributes(beside, size=0))
    cluster.do(meta.SetAttributes(foreign, size=0))
    assert cluster.effects == [ChunksDropped(handles)]
    assert held(cluster) == {b"old": 18}
    assert check(cluster.state) == []


@pytest.mark.parametrize("prefix", [keys.VERSION_INDEX, keys.CHARGE, keys.CHARGED_BYTES])
@pytest.mark.parametrize("is_missing", [True, False])
def test_the_check_finds_wrong_records(new_cluster, prefix, is_missing):
    cluster = new_cluster()
    inode, _ = chunked(cluster, 1)
    cluster.do(CreateSnapshot(1, b"one"))
    cluster.do(meta.SetAttributes(inode, size=0))
    kv = cluster.state.tables.kv
    key, value = next(kv.scan(prefix))
    if is_missing:
        kv.delete(key)
    else:
        kv.put(key[:-1] + b"\xff", value)
    assert check(cluster.state)


def test_usage_comes_in_pages(cluster, monkeypatch):
    monkeypatch.setattr(snapshot_reads, "READDIR_ENTRIES_MAX", 2)
    directory = cluster.directory()
    for number in range(6):
        cluster.do(CreateSnapshot(directory if number % 2 else 1, b"%d" % number))

    def pages(directory):
        after, end = 0, False
        while not end:
            page = ask(cluster.state, ListSnapshotUsage(after, directory)).message
            after, end = page.next, page.end
            yield b"".join(one.snapshot.name for one in page.snapshots)

    assert [*pages(0)] == [b"01", b"23", b"45"]
    assert [*pages(directory)] == [b"13", b"5"]
    assert [*pages(-1)] == [b""]


def test_a_list_that_fits_into_no_frame_is_refused(cluster, monkeypatch):
    monkeypatch.setattr(snapshot_reads, "_LIST_BYTES_MAX", 100)
    cluster.do(CreateSnapshot(1, b"n" * 100))
    assert refused(ask, cluster.state, ListSnapshots()) is Code.NO_BUFFER_ROOM


def test_extended_numbers_are_used_only_when_the_first_ones_are_taken(new_cluster, monkeypatch):
    cluster = without_comparisons(new_cluster(), monkeypatch)
    inode = cluster.file()
    write(cluster, inode, b"old")
    numbers = [cluster.do(CreateSnapshot(1, b"%d" % one)).number for one in range(1, TRASH + 2)]
    assert numbers == [*range(1, TRASH), NUMBER_END, NUMBER_END + 1]
    write(cluster, inode, b"new")
    found = ask(cluster.state, meta.Lookup(in_snapshot(cluster.state, b"%d" % TRASH), b"file"))
    assert ask(cluster.state, meta.GetContent(found.message.attributes.inode, 0)).payload == b"old"
    cluster.do(RemoveSnapshot(1, b"5"))
    assert cluster.do(CreateSnapshot(1, b"later")).number == NUMBER_END + 2, "5 is not reused yet"
    cluster.do(RaiseNumbers(EXTENDED_INODE_END + 1, 0))
    assert cluster.do(CreateSnapshot(1, b"5")).number == 5
    assert "inode numbers" in cluster.apply(CreateSnapshot(1, b"more")).detail
    cluster.do(RemoveSnapshot(1, b"7"))
    assert cluster.do(CreateSnapshot(1, b"more")).number == 7


def test_many_snapshots_are_deleted_with_their_volume_in_steps(monkeypatch, cluster):
    monkeypatch.setattr(history, "SNAPSHOTS_MAX", 2)
    volume = volume_in(cluster)
    for number in range(7):
        cluster.do(CreateSnapshot(volume, b"%d" % number))
    cluster.do(RemoveVolume(volume, force=True))
    assert len(cluster.state.tables.history.snapshots) == 5
    settle(cluster)
    assert not cluster.state.tables.history.epochs
    assert not [*cluster.state.tables.kv.scan(keys.ENDING_SNAPSHOTS)]


def test_the_records_read_do_not_grow_with_the_snapshots(new_cluster, monkeypatch):
    reads = []
    get, scan = MemoryKeyValue.get, MemoryKeyValue.scan

    def counted_scan(kv, prefix, after=b""):
        reads.append(prefix)
        for pair in scan(kv, prefix, after):
            reads.append(pair)
            yield pair

    monkeypatch.setattr(MemoryKeyValue, "get", lambda kv, key: reads.append(key) or get(kv, key))
    monkeypatch.setattr(MemoryKeyValue, "scan", counted_scan)

    def reads_with(count):
        cluster = without_comparisons(new_cluster(), monkeypatch)
        inside = cluster.directory()
        small, (beside, _) = cluster.file(b"small", inside), chunked(cluster, 1)
        for number in range(count):
            write(cluster, small, b"%d" % number)
            cluster.do(CreateSnapshot(inside, b"%d" % number))
            cluster.file(b"%d" % number, inside)
        reads.clear()
        assert listed(cluster.state, in_snapshot(cluster.state, b"0", inside)) == [b"small"]
        assert ask(cluster.state, meta.GetContent(inode_in(1, small), 0)).payload == b"0"
        write(cluster, small, b"new")
        cluster.do(meta.SetAttributes(beside, size=0))
        cluster.do(CreateSnapshot(inside, b"more"))
        cluster.do(RemoveSnapshot(inside, b"5"))
        settle(cluster)
        return len(reads)

    assert reads_with(200) <= reads_with(20)


def test_the_hidden_directory_has_the_acl_of_its_parent_without_write_permission(cluster):
    def entries(write):
        return acl.encode(
            (
                AclEntry(Tag.USER_OBJ, 5 | write),
                AclEntry(Tag.USER, 0, 1001),
                AclEntry(Tag.USER, 5 | write, 1002),
                AclEntry(Tag.GROUP_OBJ, 5),
                AclEntry(Tag.MASK, 5 | write),
                AclEntry(Tag.OTHER, 5),
            )
        )

    directory = cluster.directory()
    cluster.do(CreateSnapshot(directory, b"one"))
    hidden = inode_in(DIRECTORY, directory)
    assert refused(ask, cluster.state, meta.GetXattr(hidden, acl.ACCESS)) is Code.NO_ATTRIBUTE
    change = meta.SetXattr(directory, acl.ACCESS, entries(2), 0)
    assert hidden in write_set(cluster.state, change)
    assert hidden in write_set(cluster.state, meta.SetAttributes(directory, mode=0o700))
    cluster.do(change)
    assert ask(cluster.state, meta.GetAttributes(hidden)).message.attributes.has_xattrs
    assert ask(cluster.state, meta.ListXattrs(hidden)).message.names == [acl.ACCESS]
    assert ask(cluster.state, meta.GetXattr(hidden, acl.ACCESS)).message.value == entries(0)
    assert refused(ask, cluster.state, meta.GetXattr(hidden, acl.DEFAULT)) is Code.NO_ATTRIBUTE


def test_the_number_of_snapshots_is_limited(new_cluster, monkeypatch):
    monkeypatch.setattr(history, "INDEXED_SNAPSHOTS_MAX", 2)
    cluster = new_cluster()
    cluster.do(CreateSnapshot(1, b"one"))
    cluster.do(CreateSnapshot(1, b"two"))
    assert cluster.refused(CreateSnapshot(1, b"three")) is Code.NO_SPACE
