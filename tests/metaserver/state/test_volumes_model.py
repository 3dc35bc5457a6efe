"""Random changes in volumes with quotas.

Usage is always exact. A change is refused only if it would exceed a quota, which the test verifies
by applying the same change without quotas.
"""

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    rule,
    run_state_machine_as_test,
)
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CHUNK_BYTES
from tidefs.fs.messages.meta import (
    Commit,
    Create,
    CreateUnnamed,
    Link,
    MakeDirectory,
    MakeSymlink,
    NewChunk,
    Patch,
    Publish,
    Punch,
    RemoveDirectory,
    Rename,
    SetAttributes,
    Unlink,
)
from tidefs.fs.messages.volumes import (
    CreateVolume,
    MountVolume,
    RemoveVolume,
    Settings,
    SetVolume,
)
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.entries import Reap, ReserveHandles
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.machine import State
from tidefs.tests.depth import deep

VOLUMES = [1, 2, 3]
PLACES = st.integers(0, 99)
"""Which inode: see Machine.some."""
NAMES = st.sampled_from([b"a", b"b", b"c"])
SIZES = st.sampled_from([0, 3, 70, CHUNK_BYTES, CHUNK_BYTES + 7, 2 * CHUNK_BYTES, 3 * CHUNK_BYTES])
BYTES_MAX = st.sampled_from([0, 10, 100, CHUNK_BYTES, CHUNK_BYTES + 100, 3 * CHUNK_BYTES])

NEWCOMERS = st.sampled_from(
    [
        lambda parent, name: Create(parent, name, Kind.FILE, 0o644, 0, 0, 0, True, False),
        lambda parent, name: MakeDirectory(parent, name, 0o755, 0, 0),
        lambda parent, name: MakeSymlink(parent, name, b"target", 0, 0),
        lambda parent, name: CreateUnnamed(parent, 0o644, 0, 0, 0, linkable=True),
    ]
)


class Machine(RuleBasedStateMachine):
    """Volumes 2 and 3 are mounted in the root. Other volumes may be created and removed."""

    new_cluster = None

    def __init__(self):
        super().__init__()
        self.cluster = type(self).new_cluster()
        self.handle = 0

    @initialize(bytes_max=BYTES_MAX, inodes_max=st.integers(0, 8))
    def grow(self, bytes_max, inodes_max):
        """Give each volume a chunked file and a quota."""
        self.cluster.do(ReserveHandles(1000))
        chosen = Settings(bytes_max=bytes_max, inodes_max=inodes_max)
        for name in ("two", "three"):
            self.change(CreateVolume(name, 1, name.encode(), 0o755, 0, 0, Settings()))
        for number, parent in enumerate(VOLUMES):
            self.cluster.do(Create(parent, b"a", Kind.FILE, 0o644, 0, 0, 0, True, False))
            self.chunk(number, 0, 50)
            self.change(SetVolume(parent, chosen))

    def volumes(self, state=None):
        return {one.root: one for one in (state or self.cluster.state).volumes()}

    def change(self, request, payload=b""):
        before = self.volumes()
        pairs = list(self.cluster.state.tables.kv.scan(b""))
        reply = self.cluster.apply(request, payload)
        if isinstance(reply, TideError) and reply.code is Code.OVER_QUOTA:
            self._goes_beyond(pairs, before)
            return
        for number, volume in self.volumes().items():
            was = before.get(number, volume)
            for use, most in (("inodes", "inodes_max"), ("stored_bytes", "bytes_max")):
                grows = getattr(volume, use) > getattr(was, use)
                assert not (grows and 0 < getattr(volume, most) < getattr(volume, use)), request

    def _goes_beyond(self, pairs, before):
        """Check that the refused last entry would exceed a quota if quotas were not enforced."""
        kv = MemoryKeyValue()
        for key, value in pairs:
            kv.put(key, value)
        state, entry = State(kv), self.cluster.log[-1]
        for volume in list(state.tables.volumes.all()):
            volume.bytes_max = volume.inodes_max = 0
            state.tables.volumes.put(volume)
        reply = state.apply(entry).reply
        assert not isinstance(reply, TideError)
        after = self.volumes(state)
        assert any(
            0 < volume.bytes_max < after[number].stored_bytes
            or 0 < volume.inodes_max < after[number].inodes
            for number, volume in before.items()
        ), entry

    def some(self, place, *kinds):
        """Return the number of an inode of one of ``kinds``, in a volume selected by ``place``."""
        inodes = [inode for inode in self.cluster.state.tables.inodes.all() if inode.kind in kinds]
        near = [inode for inode in inodes if inode.volume == VOLUMES[place % 3]]
        chosen = near or inodes or [self.cluster.state.tables.inodes.require(1)]
        return chosen[place // 3 % len(chosen)].number

    def directory(self, place):
        return self.some(place, Kind.DIRECTORY)

    def file(self, place):
        return self.some(place, Kind.FILE)

    @rule(make=NEWCOMERS, parent=PLACES, name=NAMES)
    def make(self, make, parent, name):
        self.change(make(self.directory(parent), name))

    @rule(inode=PLACES, parent=PLACES, name=NAMES)
    def link(self, inode, parent, name):
        self.change(Link(self.file(inode), self.directory(parent), name))

    @rule(remove=st.sampled_from([Unlink, Unlink, RemoveDirectory]), parent=PLACES, name=NAMES)
    def remove(self, remove, parent, name):
        self.change(remove(self.directory(parent), name))
        self.change(Reap(list(self.cluster.state.orphans())))

    @rule(parents=st.tuples(PLACES, PLACES), names=st.tuples(NAMES, NAMES), flags=st.integers(0, 4))
    def rename(self, parents, names, flags):
        old, new = map(self.directory, parents)
        self.change(Rename(old, names[0], new, names[1], flags))

    @rule(inode=PLACES, size=SIZES)
    def truncate(self, inode, size):
        self.change(SetAttributes(self.file(inode), size=size))

    @rule(inode=PLACES, ends=st.tuples(SIZES, SIZES), size=SIZES)
    def punch(self, inode, ends, size):
        self.change(Punch(self.file(inode), min(ends), max(ends), size))

    @rule(inode=PLACES, source=PLACES, size=SIZES, end=st.sampled_from([1, 50, CHUNK_BYTES]))
    def publish(self, inode, source, size, end):
        """Publish from a new staging file that is empty, small or large."""
        target = self.cluster.state.tables.inodes.require(self.file(inode))
        if target.number == 1:
            return
        request = CreateUnnamed(VOLUMES[source % 3], 0o600, 0, 0, 0, linkable=False)
        made = self.cluster.apply(request)
        if isinstance(made, TideError):
            return
        source = made.attributes.inode
        if end == 50:
            self.change(Commit(source, 0, None, [Patch(0, 50)], [], 0, False), bytes(50))
        elif end > 50:
            self._commit_chunk(source, 0, end)
            self._commit_chunk(source, 1, 7)
        self.change(Publish(target.number, source, size, None, 0))
        self.change(Publish(target.number, 0, size, None, 0), bytes(min(size, 70)))

    @rule(volume=st.sampled_from(VOLUMES), bytes_max=BYTES_MAX, inodes_max=st.integers(0, 8))
    def set_quota(self, volume, bytes_max, inodes_max):
        self.change(SetVolume(volume, Settings(bytes_max=bytes_max, inodes_max=inodes_max)))

    @rule(parent=PLACES, name=NAMES)
    def create_volume(self, parent, name):
        parent = self.directory(parent)
        self.change(CreateVolume(name.decode(), parent, name, 0o755, 0, 0, Settings()))

    @rule(volume=PLACES, parent=PLACES, name=NAMES)
    def mount_volume(self, volume, parent, name):
        volumes = list(self.volumes())
        parent = self.directory(parent) if parent < 80 else 0
        self.change(MountVolume(volumes[volume % len(volumes)], parent, name))

    @rule(volume=PLACES, force=st.booleans())
    def remove_volume(self, volume, force):
        others = [number for number in self.volumes() if number not in VOLUMES]
        if others:
            self.change(RemoveVolume(others[volume % len(others)], force))

    @rule(inode=PLACES, offset=st.sampled_from([0, 5, 90]), content=st.binary(min_size=1))
    def patch(self, inode, offset, content):
        written = [Patch(offset, len(content))]
        self.change(Commit(self.file(inode), 0, None, written, [], 0, False), content)

    @rule(inode=PLACES, index=st.integers(0, 2), end=st.sampled_from([1, 50, CHUNK_BYTES]))
    def chunk(self, inode, index, end):
        inode = self.file(inode)
        if inode != 1:
            self._commit_chunk(inode, index, end)

    def _commit_chunk(self, inode, index, end):
        self.handle += 1
        attributes, inline = self.cluster.state.content(inode)
        base = 0 if inline is None else attributes.data_version
        written = [NewChunk(index, self.handle, 1)]
        self.change(Commit(inode, index * CHUNK_BYTES + end, None, [], written, base, False))

    @invariant()
    def consistent(self):
        assert check(self.cluster.state) == []

    def teardown(self):
        self.cluster.check_twin()


def test_volumes(new_cluster):
    Machine.new_cluster = new_cluster
    wanted = settings(max_examples=deep(20), stateful_step_count=40, deadline=None)
    run_state_machine_as_test(Machine, settings=wanted)
