"""Random changes and snapshots on a state, beside a record of what each snapshot must show.

The record is taken from the live tree when a snapshot is made, so it does not depend on how
snapshots are stored. Chunkservers are a dictionary, which loses a chunk as soon as the state
reports it as dropped or does not know it.
"""

import random
from collections import Counter
from itertools import count

from tidefs.fs.attributes import Kind
from tidefs.fs.codec import pack, unpack
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CHUNK_BYTES
from tidefs.fs.messages import meta
from tidefs.fs.messages.base import to_wire
from tidefs.fs.messages.snapshot_usage import ListSnapshotUsage
from tidefs.fs.messages.snapshots import CreateSnapshot, RemoveSnapshot, SetTrash
from tidefs.fs.messages.trash import Restore
from tidefs.fs.messages.volumes import CreateVolume, Settings
from tidefs.fs.snapshot_inodes import inode_in, is_in_snapshot, split
from tidefs.metaserver.state import keys
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.effects import ChunksDropped
from tidefs.metaserver.state.entries import (
    CopyOnWrite,
    FormatCluster,
    LogEntry,
    Reap,
    ReserveHandles,
    Upgrade,
)
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.read_requests import READS
from tidefs.metaserver.state.records import CLUSTER_VERSION
from tidefs.metaserver.state.snapshot_reads import chunks_of
from tidefs.metaserver.state.snapshots.charges import TOTAL
from tidefs.metaserver.upgrade.opening import after_entry, is_upgrading, next_step, open_state

NAMES = [b"a", b"ab", b"a\1", b"b", b"c", b"d"]
INDEXES = 6


def code_of(call, *arguments):
    """Return the error code of a call, or None if it succeeds."""
    try:
        call(*arguments)
    except TideError as error:
        return error.code
    return None


class Model:
    """With ``is_exact``, only data that a snapshot contains may be held, copied or readable."""

    def __init__(self, seed, version=CLUSTER_VERSION, *, is_exact):
        self.random = random.Random(seed)
        self.is_exact = is_exact
        self.state = open_state(MemoryKeyValue())
        self.log = []
        self.disks = {}
        self.stamps = count(1)
        self.snapshots = {}
        """(snapshot, volume, tree) by number, the oldest first."""
        self.do(Upgrade(version))
        self.do(FormatCluster("model", 1, 0o755, 0, 0))
        self.do(SetTrash(0, 0))
        self.handles = count(self.do(ReserveHandles(1 << 20)).first)
        volume = self.do(CreateVolume("v", 1, b"v", 0o755, 0, 0, Settings())).root
        self.do(SetTrash(volume, 10**6))
        self.volume = volume
        self.directories, self.files = [1, volume], []
        for action in [self.make_directory] * 5 + [self.create] * 6:
            action()

    def do(self, request, payload=b""):
        """Apply a request and return its reply, or None if it is refused."""
        index = len(self.log) + 1
        fields = unpack(pack(to_wire(request)))
        self.log.append(LogEntry(index, 1, index * 10**9, 0, 0, 0, request.METHOD, fields, payload))
        applied = self.state.apply(self.log[-1])
        self.state = after_entry(self.state)
        for effect in applied.effects:
            for handle in effect.handles if isinstance(effect, ChunksDropped) else ():
                self.disks.pop(handle, None)
        self.disks = {one: data for one, data in self.disks.items() if self.state.chunk(one)}
        return None if isinstance(applied.reply, TideError) else applied.reply

    def upgrade(self):
        while is_upgrading(self.state):
            self.do(next_step(self.state))

    def ask(self, request):
        return READS[type(request)](self.state, request)

    def run(self, steps):
        weights = {
            self.create: 3, self.make_directory: 1, self.write: 12, self.truncate: 3,
            self.punch: 1, self.publish: 3, self.link: 3, self.unlink: 3, self.rename: 6,
            self.remove_directory: 1, self.snapshot: 5, self.remove_snapshot: 3, self.background: 5,
            self.restore: 2,
        }  # fmt: skip
        for step in range(steps):
            self.random.choices([*weights], [*weights.values()])[0]()
            if self.snapshots:
                self.verify(self.random.choice([*self.snapshots]))
            if step % 25 == 0:
                self.verify_all()

    # --- choices

    def directory(self):
        return self.random.choice([one for one in self.directories if self.exists(one)])

    def file(self):
        self.files = [one for one in self.files if self.exists(one)]
        is_trashed = self.state.tables.inodes.is_trashed
        while not (usable := [one for one in self.files if not is_trashed(one)]):
            self.create()
        return self.random.choice(usable)

    def exists(self, inode):
        return self.state.tables.inodes.get(inode) is not None

    def free_name(self):
        return self.directory(), self.random.choice(NAMES)

    def used_name(self):
        return self.random.choice([(one, name) for one, name, _ in self.state.tables.names.all()])

    # --- actions

    def create(self):
        if made := self.do(meta.Create(*self.free_name(), Kind.FILE, 0o644, 0, 0, 0, True, False)):
            self.files.append(made.attributes.inode)
            self.write(made.attributes.inode)

    def make_directory(self):
        if made := self.do(meta.MakeDirectory(*self.free_name(), 0o755, 0, 0)):
            self.directories.append(made.attributes.inode)

    def write(self, number=0):
        inode = self.state.tables.inodes.require(number or self.file())
        if not inode.chunks and self.random.random() < 0.6:
            content = b"%d." % next(self.stamps)
            patches = [meta.Patch(0, len(content))]
            self.do(meta.Commit(inode.number, len(content), None, patches, [], 0, True), content)
            return
        for index in self.random.sample(range(INDEXES), self.random.randint(1, 5)):
            self.write_chunk(inode.number, index)

    def write_chunk(self, number, index):
        """Write a chunk as the leader and a client do."""
        stamp = next(self.stamps)
        handle = self.state.tables.chunks.handle_at(number, index)
        if handle and self.is_exact:
            assert self.state.is_in_snapshot(handle) == (handle in self.in_snapshots())
        if handle and self.state.is_in_snapshot(handle):
            handle, source = next(self.handles), handle
            assert self.do(CopyOnWrite(source, handle, stamp, CHUNK_BYTES))
        handle = handle or next(self.handles)
        self.disks[handle] = stamp
        written = [meta.NewChunk(index, handle, stamp + 1)]
        inode = self.state.tables.inodes.require(number)
        base = 0 if inode.chunks else inode.data_version
        size = index * CHUNK_BYTES + 100
        assert self.do(meta.Commit(number, size, None, [], written, base, True))

    def truncate(self):
        size = self.random.choice([0, 0, 2, CHUNK_BYTES, 2 * CHUNK_BYTES + 5])
        self.do(meta.SetAttributes(self.file(), size=size))

    def punch(self):
        first = self.random.randrange(INDEXES) * CHUNK_BYTES
        self.do(meta.Punch(self.file(), first, first + 3 * CHUNK_BYTES, 0))

    def publish(self):
        """Publish from a new file, from an orphan, or with inline data."""
        target = self.file()
        orphans = [one for one in self.files if self.state.is_orphan(one)]
        if orphans and self.random.random() < 0.6:
            source = self.random.choice(orphans)
        elif self.random.random() < 0.5:
            source = self.do(meta.CreateUnnamed(target, 0o644, 0, 0, 0, True)).attributes.inode
            self.files.append(source)
            self.write(source)
        else:
            content = b"%d." % next(self.stamps)
            self.do(meta.Publish(target, 0, len(content), None, 0), content)
            return
        self.do(meta.Publish(target, source, self.state.attributes(source).size, None, 0))

    def link(self):
        self.do(meta.Link(self.file(), *self.free_name()))

    def unlink(self):
        self.do(meta.Unlink(*self.used_name()))

    def remove_directory(self):
        self.do(meta.RemoveDirectory(*self.used_name()))

    def rename(self):
        if self.random.random() < 0.2:
            self.do(meta.Rename(*self.used_name(), *self.used_name(), meta.RenameFlags.EXCHANGE))
        else:
            self.do(meta.Rename(*self.used_name(), *self.free_name(), 0))

    def restore(self):
        """Restore a random file from the trash, which only the second volume has."""
        if not self.state.totals.migrated_index:
            return
        parent, name, number = self.volume, b".trash", 0
        if code_of(self.ask, meta.Lookup(parent, name)) is None:
            number = self.ask(meta.Lookup(parent, name)).message.attributes.inode
        while number and code_of(self.listing, number) is None and self.listing(number):
            parent, (name, number) = number, self.random.choice(self.listing(number))
        if number and code_of(self.listing, number) is not None:
            self.do(Restore(parent, name, *self.free_name(), 0))

    def snapshot(self):
        directory = self.directory()
        if made := self.do(CreateSnapshot(directory, b"%d" % next(self.stamps))):
            volume = self.state.volume_of(directory).root
            self.snapshots[made.number] = made, volume, self.tree(directory, volume)

    def remove_snapshot(self):
        if self.snapshots:
            snapshot, _, _ = self.snapshots.pop(self.random.choice([*self.snapshots]))
            assert self.do(RemoveSnapshot(snapshot.directory, snapshot.name))

    def background(self):
        self.do(Reap([one for one in self.state.orphans() if self.random.random() < 0.4]))

    def settle(self):
        while self.state.has_leftovers() or self.state.has_orphans():
            self.do(Reap(self.state.orphans()))

    # --- invariants

    def tree(self, top, volume):
        """Return (size, entries or inline data, chunks) of everything below a directory, by
        inode."""
        found, waiting = {}, [top]
        while waiting:
            number = waiting.pop()
            attributes = self.ask(meta.GetAttributes(number)).message.attributes
            if attributes.kind is Kind.FILE:
                content = bytes(self.ask(meta.GetContent(number, 0)).payload)
                chunks = chunks_of(self.state, number, 0, INDEXES)
                stored = [(one.index, one.handle, self.disks.get(one.handle)) for one in chunks]
                assert all(stamp for _, _, stamp in stored), "a chunk is lost"
                found[plain(number)] = attributes.size, content, stored
                continue
            is_foreign = not is_in_snapshot(number) and self.state.volume_of(number).root != volume
            entries = [] if is_foreign else self.listing(number)
            for name, inode in entries:
                assert self.ask(meta.Lookup(number, name)).message.attributes.inode == inode
            found[plain(number)] = 0, [(name, plain(inode)) for name, inode in entries], []
            waiting += [inode for _, inode in entries]
        return found

    def listing(self, directory):
        entries, cookie, end = [], 0, False
        while not end:
            page = self.ask(meta.ReadDirectory(directory, cookie, 2)).message
            entries += [(one.name, one.attributes.inode) for one in page.entries]
            cookie, end = page.entries[-1].cookie if page.entries else 0, page.end
        return entries

    def in_snapshots(self):
        trees = (tree for _, _, tree in self.snapshots.values())
        return {
            handle for tree in trees for _, _, chunks in tree.values() for _, handle, _ in chunks
        }

    def verify(self, number):
        snapshot, volume, tree = self.snapshots[number]
        assert self.tree(inode_in(number, snapshot.directory), volume) == tree
        for other in {*self.files, *self.directories} - {*tree} if self.is_exact else ():
            inode = inode_in(number, other)
            assert code_of(self.ask, meta.GetAttributes(inode)) is Code.STALE_HANDLE
            assert code_of(chunks_of, self.state, inode, 0, 1) is Code.STALE_HANDLE

    def verify_all(self):
        for number in self.snapshots:
            self.verify(number)
        if not is_upgrading(self.state):  # fsck knows only upgraded states
            findings = check(self.state)
            assert not findings, findings

    def verify_space(self):
        """Check that, after the background work, exactly the data in snapshots is held."""
        self.settle()
        self.verify_all()
        tables = self.state.tables
        usage = self.ask(ListSnapshotUsage()).message.snapshots
        held = Counter({one.snapshot.number: one.held_bytes for one in usage})
        assert held.total() == tables.history.space.of(TOTAL)
        if not self.is_exact:
            return
        live = {handle for _, _, handle in tables.chunks.map.all()}
        assert {one for one, _ in self.state.tables.chunks.all()} == live | self.in_snapshots()
        assert {*self.disks} == live | self.in_snapshots()
        expected, newest = Counter(), {}
        for number, (_, _, tree) in self.snapshots.items():
            for inode, (size, _, chunks) in tree.items():
                for index, handle, _ in chunks:
                    if tables.chunks.handle_at(inode, index) != handle:
                        newest[inode, handle] = number, min(size - index * CHUNK_BYTES, CHUNK_BYTES)
        for number, length in newest.values():
            expected[number] += length
        for key, epoch, content in tables.history.versions.all():
            if key[:1] == keys.INLINE and content:
                number = tables.history.list.at(epoch).number
                assert self.snapshots[number][2][keys.first_number(key)][1] == content
                expected[number] += len(content)
        assert held == expected

    def finish(self):
        """Remove all snapshots in random order, and check that nothing of them remains."""
        self.verify_space()
        while self.snapshots:
            self.remove_snapshot()
            self.background()
            if len(self.snapshots) % 4 == 0:
                self.verify_space()
        tables = self.state.tables
        own = keys.VERSION_INDEX, keys.CHARGE, keys.CHARGED_BYTES, keys.INDEX_CURSOR
        for prefix in (keys.SNAPSHOT, keys.PRESERVED, keys.PINNED, *own):
            assert not [*tables.kv.scan(prefix)], prefix
        assert {*self.disks} == {handle for _, _, handle in tables.chunks.map.all()}

    def verify_restarts(self):
        """Check that a member that restarts before each entry and serves no reads has the same
        state."""
        kv = MemoryKeyValue()
        for entry in self.log:
            open_state(kv).apply(entry)
        assert open_state(kv).digest() == self.state.digest()


def plain(inode):
    return split(inode)[1] if is_in_snapshot(inode) else inode
