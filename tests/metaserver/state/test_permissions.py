"""ACLs, set-user-ID and similar privileges, unnamed files and whiteouts, in the state."""

import struct

import pytest
from tidefs.fs import acl
from tidefs.fs.acl import ACCESS, DEFAULT, AclEntry, Tag
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code
from tidefs.fs.messages.meta import (
    AtimeUpdate,
    Create,
    CreateUnnamed,
    Link,
    MakeDirectory,
    MakeSymlink,
    NoteReadings,
    RemoveXattr,
    Rename,
    RenameFlags,
    SetAttributes,
    SetXattr,
    Unlink,
)
from tidefs.metaserver.state.entries import Reap

NAMED = (
    AclEntry(Tag.USER_OBJ, 7),
    AclEntry(Tag.USER, 5, 10),
    AclEntry(Tag.GROUP_OBJ, 4),
    AclEntry(Tag.MASK, 5),
    AclEntry(Tag.OTHER, 0),
)
PLAIN = (AclEntry(Tag.USER_OBJ, 6), AclEntry(Tag.GROUP_OBJ, 4), AclEntry(Tag.OTHER, 2))
CAPABILITY = b"security.capability"


def put(cluster, inode, name, value, **more):
    value = acl.encode(value) if isinstance(value, tuple) else value
    return cluster.do(SetXattr(inode, name, value, 0, **more)).attributes


def has(cluster, inode, name):
    """Return the decoded ACL, or None if there is none."""
    if name not in cluster.state.xattr_names(inode):
        return None
    return acl.decode(cluster.state.xattr(inode, name))


def attributes(cluster, inode):
    return cluster.state.attributes(inode)


def directory(cluster, name=b"dir", parent=1, mode=0o777, umask=0):
    return cluster.do(MakeDirectory(parent, name, mode, 1, 2, umask)).attributes.inode


def create(cluster, parent, mode, umask=0, kind=Kind.FILE, name=b"made"):
    request = Create(parent, name, kind, mode, 1, 2, 0, True, False, umask)
    return cluster.do(request).attributes


# --- access lists ----------------------------------------------------------------------------


def test_an_access_list_changes_the_mode(cluster):
    file = cluster.file()
    cluster.do(SetAttributes(file, mode=0o4644))
    after = put(cluster, file, ACCESS, NAMED)
    assert after.mode == 0o4750
    assert after.ctime_ns == cluster.now
    assert after.has_xattrs
    assert has(cluster, file, ACCESS) == NAMED


def test_acl_equivalent_to_a_mode_is_not_stored(cluster):
    file = cluster.file()
    assert not put(cluster, file, ACCESS, PLAIN).has_xattrs
    put(cluster, file, ACCESS, NAMED)
    after = put(cluster, file, ACCESS, PLAIN)
    assert after.mode == 0o642
    assert not after.has_xattrs
    assert has(cluster, file, ACCESS) is None


def test_chmod_keeps_acl_and_mode_consistent(cluster):
    file = cluster.file()
    put(cluster, file, ACCESS, NAMED)
    cluster.do(SetAttributes(file, mode=0o4421))
    assert attributes(cluster, file).mode == 0o4421
    found = has(cluster, file, ACCESS)
    assert acl.mode_bits(found) == 0o421
    assert AclEntry(Tag.GROUP_OBJ, 4) in found, "the mask went, not the group"


def test_setgid_is_cleared_when_a_non_member_sets_an_acl(cluster):
    file = cluster.file()
    cluster.do(SetAttributes(file, mode=0o6755))
    assert put(cluster, file, ACCESS, NAMED).mode == 0o6750
    assert put(cluster, file, ACCESS, NAMED, kill_set_group_id=True).mode == 0o4750


def test_removing_a_list(cluster):
    file = cluster.file()
    put(cluster, file, ACCESS, NAMED)
    after = cluster.do(RemoveXattr(file, ACCESS)).attributes
    assert (after.mode, after.has_xattrs) == (0o750, False)
    before = cluster.state.attributes(file)
    assert cluster.do(RemoveXattr(file, ACCESS)).attributes == before, "none was there"
    put(cluster, file, ACCESS, NAMED)
    assert not put(cluster, file, ACCESS, ()).has_xattrs, "an empty one is none"


def test_acls_are_refused_where_they_do_not_apply(cluster):
    file, subdirectory = cluster.file(), directory(cluster)
    link = cluster.do(MakeSymlink(1, b"link", b"to", 1, 2)).attributes.inode
    value = acl.encode(NAMED)
    assert cluster.refused(SetXattr(file, DEFAULT, value, 0)) == Code.ACCESS_DENIED
    assert cluster.refused(SetXattr(link, ACCESS, value, 0)) == Code.NOT_SUPPORTED
    assert cluster.refused(SetXattr(file, ACCESS, value[:-1], 0)) == Code.INVALID
    assert cluster.refused(SetXattr(subdirectory, DEFAULT, struct.pack("<I", 3), 0)) == Code.INVALID
    mode = attributes(cluster, subdirectory).mode
    assert put(cluster, subdirectory, DEFAULT, NAMED).mode == mode, "it is for others"


@pytest.mark.parametrize("kind", [Kind.FILE, Kind.FIFO, Kind.SOCKET, Kind.CHARACTER_DEVICE])
def test_new_inode_inherits_the_default_acl(cluster, kind):
    subdirectory = directory(cluster)
    put(cluster, subdirectory, DEFAULT, NAMED)
    made = create(cluster, subdirectory, 0o666, 0o077, kind)
    assert made.mode == 0o640, "the list decides, the umask does not"
    assert acl.mode_bits(has(cluster, made.inode, ACCESS)) == 0o640
    assert has(cluster, made.inode, DEFAULT) is None
    assert made.has_xattrs


def test_directory_inherits_access_and_default_acl(cluster):
    subdirectory = directory(cluster)
    put(cluster, subdirectory, DEFAULT, NAMED)
    below = directory(cluster, b"below", subdirectory, 0o777, 0o777)
    assert has(cluster, below, DEFAULT) == NAMED
    assert has(cluster, below, ACCESS) == NAMED
    assert attributes(cluster, below).mode == 0o750


def test_a_symbolic_link_inherits_nothing(cluster):
    subdirectory = directory(cluster)
    put(cluster, subdirectory, DEFAULT, NAMED)
    link = cluster.do(MakeSymlink(subdirectory, b"link", b"to", 1, 2)).attributes
    assert (link.mode, link.has_xattrs) == (0o777, False)


def test_the_umask_counts_where_there_is_no_default(cluster):
    assert create(cluster, 1, 0o4666, 0o027).mode == 0o4640
    assert attributes(cluster, directory(cluster, umask=0o022)).mode == 0o755
    assert cluster.refused(MakeDirectory(1, b"x", 0o700, 0, 0, 0o10000)) == Code.INVALID


def test_attributes_are_counted(cluster):
    file = cluster.file()
    assert not attributes(cluster, file).has_xattrs
    for name in (b"user.a", b"user.b", b"user.a"):
        assert put(cluster, file, name, b"x").has_xattrs
    assert cluster.do(RemoveXattr(file, b"user.a")).attributes.has_xattrs
    assert not cluster.do(RemoveXattr(file, b"user.b")).attributes.has_xattrs


def test_inode_from_before_xattrs_were_counted(cluster):
    file = cluster.file()
    put(cluster, file, b"user.a", b"x")
    tables = cluster.state.tables
    inode = tables.inodes.require(file)
    inode.xattrs = -1
    tables.inodes.put(inode)
    assert attributes(cluster, file).has_xattrs, "perhaps"
    put(cluster, file, b"user.b", b"x")
    assert tables.inodes.require(file).xattrs == 2


@pytest.mark.parametrize(
    ("kind", "name", "code"),
    [
        (Kind.FILE, b"other.x", Code.NOT_SUPPORTED),
        (Kind.FILE, b"system.x", Code.NOT_SUPPORTED),
        (Kind.FILE, b"user", Code.NOT_SUPPORTED),
        (Kind.FILE, b"user.", Code.INVALID),
        (Kind.FIFO, b"user.x", Code.NOT_PERMITTED),
    ],
)
def test_invalid_xattr_names_are_refused(cluster, kind, name, code):
    inode = create(cluster, 1, 0o600, 0, kind).inode
    assert cluster.refused(SetXattr(inode, name, b"x", 0)) == code
    assert cluster.refused(RemoveXattr(inode, name)) == code
    put(cluster, inode, b"trusted.x", b"x")


# --- set-user-id, set-group-id, capabilities -------------------------------------------------


@pytest.mark.parametrize("changes", [{"uid": 7}, {"gid": 7}, {"kill_privileges": True}])
def test_chown_and_kill_privileges_clear_privileges(cluster, changes):
    file = cluster.file()
    cluster.do(SetAttributes(file, mode=0o6755))
    put(cluster, file, CAPABILITY, b"all")
    after = cluster.do(SetAttributes(file, **changes)).attributes
    assert (after.mode, after.has_xattrs) == (0o755, False)
    cluster.do(SetAttributes(file, mode=0o2745))
    assert cluster.do(SetAttributes(file, **changes)).attributes.mode == 0o2745


def test_other_changes_preserve_privileges(cluster):
    file = cluster.file()
    cluster.do(SetAttributes(file, mode=0o6755))
    put(cluster, file, CAPABILITY, b"all")
    after = cluster.do(SetAttributes(file, size=5, mtime_ns=1)).attributes
    assert (after.mode, after.has_xattrs) == (0o6755, True)


def test_mode_set_together_with_the_owner_is_applied(cluster):
    file = cluster.file()
    assert cluster.do(SetAttributes(file, mode=0o4755, uid=7)).attributes.mode == 0o4755


def test_a_directory_keeps_its_group_bit(cluster):
    subdirectory = directory(cluster, mode=0o2775)
    after = cluster.do(SetAttributes(subdirectory, uid=7, gid=8)).attributes
    assert (after.uid, after.gid, after.mode) == (7, 8, 0o2775)
    assert create(cluster, subdirectory, 0o644).gid == 8


# --- files without a name --------------------------------------------------------------------


def unnamed(cluster, parent=1, mode=0o666, umask=0o022, linkable=True):
    request = CreateUnnamed(parent, mode, 1, 2, umask, linkable)
    return cluster.do(request).attributes


def test_a_file_without_a_name(cluster):
    before = attributes(cluster, 1)
    made = unnamed(cluster)
    assert (made.links, made.mode, made.kind) == (0, 0o644, Kind.FILE)
    assert cluster.effects == [], "whoever made it has it open"
    assert attributes(cluster, 1) == before
    assert cluster.state.is_orphan(made.inode)
    cluster.do(Reap([made.inode]))
    assert cluster.refused(SetAttributes(made.inode)) == Code.STALE_HANDLE


def test_unnamed_file_can_be_linked(cluster):
    made = unnamed(cluster)
    linked = cluster.do(Link(made.inode, 1, b"name")).attributes
    assert (linked.links, linked.ctime_ns) == (1, cluster.now)
    assert not cluster.state.is_orphan(made.inode)
    cluster.do(Reap([made.inode]))
    assert cluster.state.lookup(1, b"name").attributes == linked
    cluster.do(Unlink(1, b"name"))
    assert cluster.refused(Link(made.inode, 1, b"again")) == Code.NO_ENTRY


def test_unlinkable_unnamed_file_cannot_be_linked(cluster):
    made = unnamed(cluster, linkable=False)
    assert cluster.refused(Link(made.inode, 1, b"name")) == Code.NO_ENTRY


def test_unnamed_file_inherits_from_its_directory(cluster):
    subdirectory = directory(cluster, mode=0o2777)
    cluster.do(SetAttributes(subdirectory, gid=9))
    put(cluster, subdirectory, DEFAULT, NAMED)
    made = unnamed(cluster, subdirectory, umask=0o777)
    assert (made.gid, made.mode) == (9, 0o640)
    assert has(cluster, made.inode, ACCESS)
    assert cluster.refused(CreateUnnamed(made.inode + 1, 0, 0, 0, 0, True)) == Code.STALE_HANDLE


# --- whiteouts -------------------------------------------------------------------------------


@pytest.mark.parametrize("flags", [RenameFlags.WHITEOUT, RenameFlags.WHITEOUT | 1])
def test_a_whiteout_stays_where_the_file_was(cluster, flags):
    file = cluster.file(b"old")
    reply = cluster.do(Rename(1, b"old", 1, b"new", int(flags)))
    left = cluster.state.lookup(1, b"old").attributes
    assert left == reply.whiteout
    assert (left.kind, left.device, left.mode) == (Kind.CHARACTER_DEVICE, 0, 0)
    assert left.uid == attributes(cluster, file).uid
    assert cluster.state.lookup(1, b"new").attributes.inode == file
    assert attributes(cluster, 1).size == 2


def test_a_whiteout_of_a_directory(cluster):
    directory(cluster, b"old")
    there = directory(cluster, b"there")
    cluster.file(b"other")
    cluster.do(Rename(1, b"old", there, b"new", int(RenameFlags.WHITEOUT)))
    assert attributes(cluster, 1).links == 3
    assert cluster.do(Rename(1, b"other", there, b"other", 0)).whiteout is None
    assert cluster.refused(Rename(1, b"there", 1, b"x", 6)) == Code.INVALID, "with EXCHANGE"


# --- atime updates --------------------------------------------------------------------------------


def test_atime_updates_change_only_the_atime(cluster):
    file = cluster.file()
    before = attributes(cluster, file)
    cluster.do(
        NoteReadings([AtimeUpdate(file, before.change, cluster.now + 5), AtimeUpdate(99, 1, 5)])
    )
    after = attributes(cluster, file)
    assert after.atime_ns > before.atime_ns
    assert after == before.__class__(
        *[
            after.atime_ns if field == "atime_ns" else getattr(before, field)
            for field in before.__struct_fields__
        ]
    )
    cluster.do(NoteReadings([AtimeUpdate(file, before.change, before.atime_ns)]))
    assert attributes(cluster, file) == after, "it never goes back"


def test_atime_update_of_a_changed_inode_is_ignored(cluster):
    file = cluster.file()
    change = attributes(cluster, file).change
    cluster.do(SetAttributes(file, atime_ns=5))
    cluster.do(NoteReadings([AtimeUpdate(file, change, cluster.now)]))
    assert attributes(cluster, file).atime_ns == 5


def test_invalid_atime_updates_are_refused(cluster):
    file = cluster.file()
    assert cluster.refused(NoteReadings([AtimeUpdate(file, 1, 1 << 63)])) == Code.INVALID
    assert cluster.refused(NoteReadings([AtimeUpdate(file, 1, 1)] * 1025)) == Code.INVALID
