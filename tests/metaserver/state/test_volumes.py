"""Volumes in the state: where they are mounted, what they use, and quotas."""

import pytest
from tidefs.fs.attributes import Kind
from tidefs.fs.codec import pack, unpack
from tidefs.fs.errors import Code
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import CHUNK_BYTES
from tidefs.fs.messages.meta import (
    Commit,
    Create,
    CreateUnnamed,
    Link,
    MakeSymlink,
    NewChunk,
    Patch,
    Punch,
    RemoveDirectory,
    Rename,
    RenameFlags,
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
from tidefs.metaserver.state import keys
from tidefs.metaserver.state.effects import Orphaned
from tidefs.metaserver.state.entries import Reap, ReserveHandles
from tidefs.metaserver.state.machine import State


def volume(cluster, name="work", parent=ROOT, entry=None, **settings):
    """Create a volume and return the inode number of its root."""
    entry = name.encode() if entry is None else entry
    return cluster.do(CreateVolume(name, parent, entry, 0o750, 1, 2, Settings(**settings))).root


def used(cluster, number):
    found = next(one for one in cluster.state.volumes() if one.root == number)
    return found.inodes, found.stored_bytes


def patch(inode, content, offset=0):
    return Commit(inode, 0, None, [Patch(offset, len(content))], [], 0, False), content


def chunked(cluster, inode, index, size, handle=None):
    """A Commit of a new chunk."""
    attributes = cluster.state.attributes(inode)
    is_first = cluster.state.content(inode)[1] is not None
    base = attributes.data_version if is_first else 0
    return Commit(inode, size, None, [], [NewChunk(index, handle or index + 1, 1)], base, False)


def test_volume_is_mounted_in_the_tree_and_counts_its_own_usage(cluster):
    outside = cluster.file(b"outside")
    work = volume(cluster, bytes_max=100)
    inside = cluster.file(b"inside", work)
    below = cluster.file(b"below", cluster.directory(b"dir", work))
    cluster.do(*patch(inside, b"four"))
    cluster.do(*patch(outside, b"sixsix"))
    assert (used(cluster, ROOT), used(cluster, work)) == ((2, 6), (4, 4))
    found = cluster.state.lookup(ROOT, b"work")
    assert found.attributes.inode == work
    assert (found.attributes.mode, found.attributes.uid, found.parent.links) == (0o750, 1, 3)
    assert cluster.state.lookup(work, b"..").attributes.inode == ROOT
    cluster.do(Unlink(work, b"inside"))
    assert used(cluster, work) == (4, 4), "somebody may have it open"
    cluster.do(Reap([inside]))
    assert used(cluster, work) == (3, 0)
    assert cluster.state.volume_of(below).name == "work"


def test_names_stay_within_their_volume(cluster):
    work, outside = volume(cluster), cluster.file(b"outside")
    inside = cluster.file(b"inside", work)
    for flags in (0, RenameFlags.NOREPLACE, RenameFlags.WHITEOUT):
        moved = Rename(ROOT, b"outside", work, b"x", flags)
        assert cluster.refused(moved) is Code.CROSS_DEVICE
    exchanged = Rename(ROOT, b"outside", work, b"inside", RenameFlags.EXCHANGE)
    assert cluster.refused(exchanged) is Code.CROSS_DEVICE
    assert cluster.refused(Link(outside, work, b"x")) is Code.CROSS_DEVICE
    assert cluster.refused(Link(inside, ROOT, b"x")) is Code.CROSS_DEVICE
    unnamed = cluster.do(CreateUnnamed(work, 0o600, 0, 0, 0, linkable=True)).attributes.inode
    assert cluster.refused(Link(unnamed, ROOT, b"x")) is Code.CROSS_DEVICE
    cluster.do(Link(unnamed, work, b"x"))


def test_mount_point_cannot_move_but_its_parent_can(cluster):
    above, other = cluster.directory(b"above"), cluster.directory(b"other")
    work = volume(cluster, parent=above)
    assert cluster.refused(RemoveDirectory(above, b"work")) is Code.IN_USE
    assert cluster.refused(Unlink(above, b"work")) is Code.IS_A_DIRECTORY
    assert cluster.refused(Rename(above, b"work", other, b"x", 0)) is Code.IN_USE
    assert cluster.refused(Rename(ROOT, b"other", above, b"work", 0)) is Code.IN_USE
    assert cluster.refused(RemoveDirectory(ROOT, b"above")) is Code.NOT_EMPTY
    cluster.do(Rename(ROOT, b"above", other, b"moved", 0))
    assert cluster.state.lookup(work, b"..").attributes.inode == above
    inside = cluster.directory(b"inside", work)
    assert cluster.refused(Rename(work, b"inside", inside, b"x", 0)) is Code.INVALID


def test_a_volume_is_mounted_elsewhere_or_nowhere(cluster):
    above = cluster.directory(b"above")
    work = volume(cluster)
    inside = cluster.directory(b"inside", work)
    assert cluster.refused(MountVolume(work, inside, b"x")) is Code.INVALID
    inner = volume(cluster, "inner", inside)
    assert cluster.refused(MountVolume(work, inner, b"x")) is Code.INVALID
    assert cluster.refused(MountVolume(work, ROOT, b"above")) is Code.EXISTS
    assert cluster.refused(MountVolume(ROOT, work, b"x")) is Code.INVALID
    assert cluster.refused(MountVolume(inside, ROOT, b"x")) is Code.NO_ENTRY
    assert cluster.do(MountVolume(work, above, b"here")).parent == above
    assert cluster.do(MountVolume(work, above, b"there")).parent == above
    assert [entry.name for entry in cluster.state.listing(above, 0, 9).entries] == [b"there"]
    assert cluster.do(MountVolume(work, 0, b"")).parent == 0
    assert cluster.state.lookup(work, b"..").attributes.inode == work
    assert cluster.refused(MountVolume(work, inner, b"x")) is Code.INVALID
    cluster.file(b"still", work)
    cluster.do(Rename(work, b"still", inside, b"moved", 0))
    cluster.do(RemoveDirectory(ROOT, b"above"))
    assert cluster.do(MountVolume(work, ROOT, b"again")).parent == ROOT


def test_an_empty_volume_is_removed(cluster):
    work = volume(cluster)
    file = cluster.file(b"file", work)
    assert cluster.refused(RemoveVolume(work)) is Code.NOT_EMPTY
    assert cluster.refused(RemoveVolume(ROOT)) is Code.INVALID
    cluster.do(Unlink(work, b"file"))
    cluster.do(RemoveVolume(work))
    assert cluster.effects == [Orphaned(work)]
    assert cluster.state.resolve(ROOT, b"work") == 0
    assert cluster.refused(Create(work, b"x", Kind.FILE, 0, 0, 0, 0, True, False)) is Code.NO_ENTRY
    assert cluster.refused(SetVolume(work, Settings(copies=2))) is Code.NO_ENTRY
    again = volume(cluster)
    cluster.do(*patch(file, b"open still"))
    cluster.do(Reap([work]))
    assert [one.root for one in cluster.state.volumes()] == [ROOT, work, again]
    cluster.do(Reap([file]))
    assert [one.root for one in cluster.state.volumes()] == [ROOT, again]


def test_a_full_volume_is_removed_in_steps(cluster):
    work = volume(cluster)
    cluster.file(b"file", work)
    cluster.do(RemoveVolume(work, force=True))
    assert [(one.removed, one.parent) for one in cluster.state.volumes()][1:] == [(True, 0)]
    assert cluster.refused(Create(work, b"x", Kind.FILE, 0, 0, 0, 0, True, False)) is Code.NO_ENTRY
    cluster.do(Unlink(work, b"file"))
    cluster.do(RemoveVolume(work, force=True))
    assert cluster.effects == [Orphaned(work)]
    cluster.do(RemoveVolume(work, force=True))
    assert cluster.effects == []
    cluster.do(Reap([work, work + 1]))
    assert len(cluster.state.volumes()) == 1


def test_a_quota_of_inodes(cluster):
    work = volume(cluster, inodes_max=3)
    cluster.file(b"a", work)
    other = cluster.file(b"b", work)
    for request in (
        Create(work, b"x", Kind.FILE, 0, 0, 0, 0, True, False),
        MakeSymlink(work, b"x", b"to", 0, 0),
        CreateUnnamed(work, 0o600, 0, 0, 0, linkable=True),
        Rename(work, b"a", work, b"x", RenameFlags.WHITEOUT),
    ):
        assert cluster.refused(request) is Code.OVER_QUOTA
    cluster.do(Create(work, b"a", Kind.FILE, 0, 0, 0, 0, False, False))
    cluster.do(Link(other, work, b"c"))
    cluster.do(SetVolume(work, Settings(inodes_max=4)))
    cluster.file(b"d", work)


def test_a_quota_of_bytes_is_exact(cluster):
    cluster.do(ReserveHandles(100))
    work = volume(cluster, bytes_max=10)
    file = cluster.file(b"file", work)
    assert cluster.refused(*patch(file, b"x" * 11)) is Code.OVER_QUOTA
    cluster.do(*patch(file, b"x" * 10))
    cluster.do(*patch(file, b"y" * 10))
    assert cluster.refused(MakeSymlink(work, b"x", b"t", 0, 0)) is Code.OVER_QUOTA
    cluster.do(SetAttributes(file, size=1 << 40))
    assert used(cluster, work) == (2, 10), "a hole takes no room"


def test_chunks_count_as_far_as_the_file_reaches(cluster):
    cluster.do(ReserveHandles(100))
    work = volume(cluster, bytes_max=CHUNK_BYTES + 5)
    file = cluster.file(b"file", work)
    cluster.do(chunked(cluster, file, 0, CHUNK_BYTES))
    assert cluster.refused(chunked(cluster, file, 1, CHUNK_BYTES + 6)) is Code.OVER_QUOTA
    cluster.do(chunked(cluster, file, 1, CHUNK_BYTES + 5))
    for size in (CHUNK_BYTES + 6, 3 * CHUNK_BYTES):
        assert cluster.refused(SetAttributes(file, size=size)) is Code.OVER_QUOTA
        assert cluster.refused(Punch(file, 0, 0, size)) is Code.OVER_QUOTA
    assert used(cluster, work) == (2, CHUNK_BYTES + 5)
    cluster.do(Punch(file, 0, CHUNK_BYTES, 2 * CHUNK_BYTES))
    assert used(cluster, work) == (2, CHUNK_BYTES), "the hole makes room for what it extends"


def test_a_quota_below_what_is_used_stops_growth_only(cluster):
    work = volume(cluster)
    file = cluster.file(b"file", work)
    cluster.do(*patch(file, b"x" * 100))
    cluster.do(SetVolume(work, Settings(bytes_max=50, inodes_max=1)))
    assert cluster.refused(*patch(file, b"x", 100)) is Code.OVER_QUOTA
    cluster.do(*patch(file, b"y" * 100))
    cluster.do(SetAttributes(file, size=60))
    cluster.do(Rename(work, b"file", work, b"other", 0))
    assert used(cluster, work) == (2, 60)


def test_the_volume_with_the_root_has_a_quota_too(cluster):
    volume(cluster)
    cluster.do(SetVolume(ROOT, Settings(inodes_max=2, copies=1)))
    cluster.file(b"a")
    assert cluster.refused(Create(1, b"b", Kind.FILE, 0, 0, 0, 0, True, False)) is Code.OVER_QUOTA
    assert used(cluster, ROOT) == (2, 0)
    assert cluster.state.volumes()[0].copies == 1


@pytest.mark.parametrize(
    "settings", [Settings(copies=10), Settings(bytes_max=-1), Settings(mode="a b")]
)
def test_invalid_settings_are_refused(cluster, settings):
    assert cluster.refused(SetVolume(ROOT, settings)) is Code.INVALID


@pytest.mark.parametrize("name", ["", "a/b", "-a", ".", "x" * 65, "a b"])
def test_invalid_names_are_refused(cluster, name):
    request = CreateVolume(name, 0, b"", 0o755, 0, 0, Settings())
    assert cluster.refused(request) is Code.INVALID


def test_two_volumes_of_one_name(cluster):
    volume(cluster)
    for name in ("work", "root"):
        request = CreateVolume(name, 0, b"", 0o755, 0, 0, Settings())
        assert cluster.refused(request) is Code.EXISTS


def test_a_state_from_before_there_were_volumes(cluster):
    """The records lack the fields that were added for volumes."""
    kv = cluster.state.tables.kv
    file = cluster.file(b"file")
    cluster.do(ReserveHandles(10))
    cluster.do(chunked(cluster, file, 0, 7))
    for key, value in list(kv.scan(b"")):
        fields = {keys.INODE: 18, keys.CHUNK: 5, keys.TOTALS: 13}.get(key[:1])
        if fields is not None:
            kv.put(key, pack(unpack(value)[:fields]))
    cluster.state = State(kv)
    assert used(cluster, ROOT) == (2, 7)
    assert cluster.state.volume_of(file).name == "root"
    cluster.log.clear()
    cluster.check_twin = lambda: None
    work = volume(cluster)
    assert (used(cluster, ROOT), used(cluster, work)) == ((2, 7), (1, 0))
