"""A snapshot never changes, whatever happens to the files, and costs only what changes."""

from hypothesis import strategies as st
from hypothesis.stateful import rule
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code
from tidefs.fs.limits import CHUNK_BYTES
from tidefs.fs.messages import meta
from tidefs.fs.messages.snapshots import (
    CreateSnapshot,
    ListSnapshots,
    RemoveSnapshot,
    Schedule,
    SetSchedule,
)
from tidefs.fs.messages.volumes import CreateVolume, RemoveVolume, Settings
from tidefs.fs.snapshot_inodes import INODE_END, inode_in, is_in_snapshot
from tidefs.metaserver.state import keys
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.effects import ChunksDropped
from tidefs.metaserver.state.entries import CopyOnWrite, Reap, ReserveHandles
from tidefs.metaserver.state.tables import chunks

from .model_machines import BytesMachine, NamesMachine, run
from .snapshot_steps import ask, in_snapshot, listed, refused


def look(state, inode=1):
    """Return everything visible below a directory, with the inode numbers of the live tree."""
    found, waiting = {}, [inode]
    while waiting:
        number = waiting.pop()
        attributes = ask(state, meta.GetAttributes(number)).message.attributes
        own = ask(state, meta.ListXattrs(number)).message.names
        seen = [own, [ask(state, meta.GetXattr(number, name)).message.value for name in own]]
        if attributes.kind is Kind.DIRECTORY:
            listing = ask(state, meta.ReadDirectory(number, 0, 1000)).message
            seen.append([(one.name, plain(one.attributes)) for one in listing.entries])
            waiting += [one.attributes.inode for one in listing.entries]
        elif attributes.kind is Kind.FILE:
            seen.append(bytes(ask(state, meta.GetContent(number, 0)).payload))
            seen.append(ask(state, meta.GetExtents(number, 0)).message.ranges)
        elif attributes.kind is Kind.SYMLINK:
            seen.append(ask(state, meta.ReadLink(number)).message.target)
        found[plain(attributes)[0]] = (plain(attributes), seen)
    return found


def plain(attributes):
    number = attributes.inode % INODE_END
    return (number, *(getattr(attributes, name) for name in attributes.__struct_fields__[1:]))


class WithSnapshots:
    """Adds snapshots of the whole tree to the other rules of a state machine."""

    def __init__(self):
        super().__init__()
        self.seen = {}
        self.count = 0

    @rule()
    def make_snapshot(self):
        self.count += 1
        name = b"%d" % self.count
        self.cluster.do(CreateSnapshot(1, name))
        self.model.nodes[1].data_versions += 1
        self.seen[name] = look(self.cluster.state)

    @rule(which=st.integers(0, 9))
    def remove_snapshot(self, which):
        if self.seen:
            name = [*self.seen][which % len(self.seen)]
            del self.seen[name]
            self.cluster.do(RemoveSnapshot(1, name))
            self.model.nodes[1].data_versions += 1

    @rule()
    def sweep(self):
        """Delete a few records of removed snapshots."""
        self.cluster.do(Reap([]))

    @rule(which=st.integers(0, 9))
    def copy_on_write(self, which):
        there = [chunk for node in self.model.nodes.values() for chunk in node.chunks.values()]
        frozen = [one for one in there if self.cluster.state.is_in_snapshot(one.handle)]
        if frozen:
            chunk = frozen[which % len(frozen)]
            copy = self.cluster.do(ReserveHandles(1)).first
            self.version += 1
            self.cluster.do(CopyOnWrite(chunk.handle, copy, self.version, CHUNK_BYTES))
            chunk.handle, chunk.version = copy, self.version
            chunk.tainted = self.version if chunk.cut >= 0 else 0

    def consistent(self):
        super().consistent()
        for name, seen in self.seen.items():
            assert look(self.cluster.state, in_snapshot(self.cluster.state, name)) == seen

    def teardown(self):
        super().teardown()
        for name in self.seen:
            self.cluster.do(RemoveSnapshot(1, name))
        while self.cluster.state.has_leftovers():
            self.cluster.do(Reap([]))
        assert check(self.cluster.state) == []
        tables = self.cluster.state.tables
        for prefix in (keys.SNAPSHOT, keys.PRESERVED, keys.PINNED, keys.VERSION_INDEX, keys.CHARGE):
            assert not [*tables.kv.scan(prefix)]
        assert all(tables.chunks.is_in_file(*one) for one in tables.chunks.all())


class NamesWithSnapshots(WithSnapshots, NamesMachine):
    pass


def test_names(new_cluster):
    run(NamesWithSnapshots, new_cluster)


class BytesWithSnapshots(WithSnapshots, BytesMachine):
    """Fewer chunks are dropped than without snapshots, because snapshots retain theirs."""

    @rule(inodes=st.lists(st.integers(0, 99), max_size=6))
    def reap(self, inodes):
        inodes = [self.any(place) for place in inodes]
        self.cluster.do(Reap(inodes))
        for number in {*inodes} - {1}:
            if number in self.model.nodes and not self.model.nodes[number].links:
                del self.model.nodes[number]

    @rule(
        inode=st.integers(0, 99),
        source=st.just(0) | st.integers(0, 99),
        size=st.integers(0, 9) | st.just(CHUNK_BYTES + 7),
        content=st.binary(max_size=9),
    )
    def publish(self, inode, source, size, content):
        inode = self.file(inode)
        if source:
            nameless = [number for number, node in self.model.nodes.items() if not node.links]
            source = nameless[-1] if source < 80 else self.file(source)
            content = b""
        request = meta.Publish(inode, source, size, None, 0)
        self.both(request, lambda: self.model.publish(inode, source, size, content), content)


def test_bytes(new_cluster):
    run(BytesWithSnapshots, new_cluster)


def test_the_snapshots_of_a_directory_are_in_a_hidden_one(cluster):
    directory = cluster.directory()
    inside = cluster.file(parent=directory)
    hidden = meta.Lookup(directory, b".snapshots")
    assert refused(ask, cluster.state, hidden) is Code.NO_ENTRY
    for name in (b"first", b"second"):
        cluster.do(CreateSnapshot(directory, name))
    assert cluster.refused(CreateSnapshot(directory, b"first")) is Code.EXISTS
    assert listed(cluster.state, directory) == [b"file"]
    found = ask(cluster.state, hidden).message
    assert found.parent.inode == directory
    above = found.attributes.inode
    assert is_in_snapshot(above)
    assert listed(cluster.state, above) == [b"first", b"second"]
    root = in_snapshot(cluster.state, b"second", directory)
    file = ask(cluster.state, meta.Lookup(root, b"file")).message
    assert (file.attributes.inode, file.parent.inode) == (inode_in(2, inside), root)
    assert ask(cluster.state, meta.Lookup(root, b"..")).message.attributes.inode == above
    assert ask(cluster.state, meta.Lookup(above, b"..")).message.attributes.inode == directory
    assert refused(ask, cluster.state, meta.Lookup(root, b".snapshots")) is Code.NO_ENTRY
    assert ask(cluster.state, ListSnapshots()).message.snapshots[0].name == b"first"
    cluster.do(RemoveSnapshot(directory, b"second"))
    assert listed(cluster.state, above) == [b"first"]
    assert refused(ask, cluster.state, meta.GetAttributes(root)) is Code.STALE_HANDLE
    assert cluster.refused(RemoveSnapshot(directory, b"second")) is Code.NO_ENTRY


def test_real_entry_named_snapshots_takes_precedence(cluster):
    own = cluster.directory(b".snapshots")
    cluster.do(CreateSnapshot(1, b"one"))
    assert ask(cluster.state, meta.Lookup(1, b".snapshots")).message.attributes.inode == own


def test_a_snapshot_cannot_be_changed(cluster):
    inside = cluster.file()
    cluster.do(CreateSnapshot(1, b"one"))
    root, file = in_snapshot(cluster.state, b"one"), inode_in(1, inside)
    for request in (
        meta.Unlink(root, b"file"),
        meta.MakeDirectory(root, b"new", 0o755, 0, 0),
        meta.SetAttributes(file, mode=0o600),
        meta.Link(file, 1, b"link"),
        meta.Rename(root, b"file", 1, b"moved", 0),
        CreateSnapshot(root, b"two"),
    ):
        assert cluster.refused(request) is Code.READ_ONLY, request


def test_snapshot_ends_at_a_volume_boundary(cluster):
    volume = cluster.do(CreateVolume("v", 1, b"v", 0o755, 0, 0, Settings())).root
    cluster.file(parent=volume)
    cluster.do(CreateSnapshot(1, b"one"))
    there = ask(cluster.state, meta.Lookup(in_snapshot(cluster.state, b"one"), b"v")).message
    assert listed(cluster.state, there.attributes.inode) == []
    assert (
        refused(ask, cluster.state, meta.Lookup(there.attributes.inode, b"file")) is Code.NO_ENTRY
    )
    cluster.do(CreateSnapshot(volume, b"one"))
    assert listed(cluster.state, in_snapshot(cluster.state, b"one", volume)) == [b"file"]


def test_retry_creates_no_second_snapshot(cluster):
    first = cluster.do(CreateSnapshot(1, b"one", b"nonce"))
    assert cluster.do(CreateSnapshot(1, b"one", b"nonce")) == first
    assert cluster.refused(CreateSnapshot(1, b"one", b"other")) is Code.EXISTS


def chunked(cluster):
    """A file with a chunk; its inode and the handle."""
    inode, handle = cluster.file(), cluster.do(ReserveHandles(1)).first
    cluster.do(meta.Commit(inode, 9, None, [], [meta.NewChunk(0, handle, 1)], 1, False))
    return inode, handle


def test_a_chunk_is_copied_once_before_it_is_written(cluster):
    _, handle = chunked(cluster)
    assert not cluster.state.is_in_snapshot(handle)
    cluster.do(CreateSnapshot(1, b"one"))
    assert cluster.state.is_in_snapshot(handle)
    copy = cluster.do(ReserveHandles(1)).first
    cluster.do(CopyOnWrite(handle, copy, 2, 9))
    assert cluster.refused(CopyOnWrite(handle, copy + 1, 3, 9)) is Code.LAYOUT_CHANGED
    assert not cluster.state.is_in_snapshot(copy)
    cluster.do(CreateSnapshot(1, b"two"))
    assert cluster.state.is_in_snapshot(copy)
    cluster.do(RemoveSnapshot(1, b"one"))
    cluster.do(Reap([]))
    assert cluster.effects == [ChunksDropped([handle])]
    assert cluster.state.chunk(handle) is None


def test_late_commit_to_a_copied_chunk_is_refused(cluster):
    inode, handle = chunked(cluster)
    cluster.do(CreateSnapshot(1, b"one"))
    copy = cluster.do(ReserveHandles(1)).first
    cluster.do(CopyOnWrite(handle, copy, 2, 9))
    late = meta.Commit(inode, 99, None, [], [meta.NewChunk(0, handle, 1)], 0, False)
    assert cluster.refused(late) is Code.LAYOUT_CHANGED


def test_a_chunk_stays_as_long_as_a_snapshot_has_it(cluster):
    inode, handle = chunked(cluster)
    cluster.do(CreateSnapshot(1, b"one"))
    cluster.do(meta.Unlink(1, b"file"))
    cluster.do(Reap([inode]))
    assert cluster.effects == []
    assert cluster.state.chunk(handle).version == 1
    assert [one for one, _ in cluster.state.tables.chunks.all()] == [handle]
    cluster.do(RemoveSnapshot(1, b"one"))
    cluster.do(Reap([]))
    assert cluster.effects == [ChunksDropped([handle])]


def test_a_chunk_that_only_a_snapshot_has_keeps_its_length(cluster):
    """Moves and drains use the length."""
    inode, handle = chunked(cluster)
    cluster.do(CreateSnapshot(1, b"one"))
    cluster.do(meta.SetAttributes(inode, size=0))
    assert cluster.state.length_of_chunk(handle) == 9
    cluster.do(CreateSnapshot(1, b"two"))
    cluster.do(meta.Unlink(1, b"file"))
    cluster.do(Reap([inode]))
    assert cluster.state.length_of_chunk(handle) == 9


def test_removed_snapshot_is_deleted_incrementally(cluster, monkeypatch):
    monkeypatch.setattr(chunks, "CHUNKS_DROPPED_MAX", 4)
    for number in range(10):
        cluster.file(b"%d" % number)
    for name in (b"one", b"two"):
        cluster.do(CreateSnapshot(1, name))
    seen = look(cluster.state, in_snapshot(cluster.state, b"one"))
    for number in range(10):
        cluster.do(meta.Unlink(1, b"%d" % number))
    cluster.do(RemoveSnapshot(1, b"two"))
    steps = 0
    while cluster.state.has_leftovers():
        cluster.do(Reap([]))
        cluster.file(b"new %d" % steps)  # changes continue
        steps += 1
        assert look(cluster.state, in_snapshot(cluster.state, b"one")) == seen
        assert check(cluster.state) == []
    assert steps > 5


def test_a_directory_with_snapshots_is_not_removed(cluster):
    directory = cluster.directory()
    cluster.directory(b"other")
    cluster.do(CreateSnapshot(directory, b"one"))
    assert cluster.refused(meta.RemoveDirectory(1, b"dir")) is Code.NOT_EMPTY
    assert cluster.refused(meta.Rename(1, b"other", 1, b"dir", 0)) is Code.NOT_EMPTY
    assert cluster.state.is_limited(directory), "clients ask before they change it"
    cluster.do(meta.Rename(1, b"dir", 1, b"moved", 0))
    cluster.do(RemoveSnapshot(directory, b"one"))
    cluster.do(meta.RemoveDirectory(1, b"moved"))


def test_snapshots_are_deleted_with_their_volume(cluster):
    volume = cluster.do(CreateVolume("v", 1, b"v", 0o755, 0, 0, Settings())).root
    cluster.do(CreateSnapshot(volume, b"one"))
    cluster.do(CreateSnapshot(1, b"one"))
    cluster.do(RemoveVolume(volume, force=True))
    assert [one.directory for one in cluster.state.tables.history.snapshots] == [1]


def test_schedules(cluster):
    directory = cluster.directory()
    cluster.do(SetSchedule(directory, 24, 7))
    assert cluster.refused(SetSchedule(directory, 1_000, 0)) is Code.INVALID
    assert cluster.refused(SetSchedule(99, 1, 0)) is Code.STALE_HANDLE
    listed = ask(cluster.state, ListSnapshots(directory)).message
    assert listed.schedules == [Schedule(directory, 24, 7)]
    cluster.do(SetSchedule(directory, 0, 0))
    assert cluster.state.schedules() == []


def test_files_created_and_deleted_between_snapshots_take_no_space(cluster):
    cluster.do(CreateSnapshot(1, b"before"))
    for number in range(20):
        file = cluster.file(b"%d" % number)
        cluster.do(meta.Unlink(1, b"%d" % number))
        cluster.do(Reap([file]))
    assert len([*cluster.state.tables.history.versions.all()]) == 1, "their directory"
