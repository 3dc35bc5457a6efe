"""A log with every kind of entry that affects the state."""

from tidefs.fs import acl
from tidefs.fs.acl import AclEntry, Tag
from tidefs.fs.attributes import Kind
from tidefs.fs.limits import CHUNK_BYTES
from tidefs.fs.messages.meta import (
    AtimeUpdate,
    Commit,
    Create,
    CreateUnnamed,
    Link,
    MakeDirectory,
    NewChunk,
    NoteReadings,
    Patch,
    Rename,
    RenameFlags,
    SetAttributes,
    SetXattr,
    Unlink,
)
from tidefs.metaserver.state.entries import (
    EndProtection,
    EndSession,
    GrantChunk,
    GrantOutOfOrder,
    InheritSession,
    Reap,
    ReserveHandles,
    RevokeLocks,
    SilenceSession,
)

from ..lockers import Process

NAMED = (
    AclEntry(Tag.USER_OBJ, 7),
    AclEntry(Tag.USER, 5, 10),
    AclEntry(Tag.GROUP_OBJ, 4),
    AclEntry(Tag.MASK, 5),
    AclEntry(Tag.OTHER, 0),
)


def busy_log(cluster):
    """Build a log with every kind of entry that affects the state, including failures."""
    session = cluster.session()
    cluster.do(ReserveHandles(50))
    for number in range(20):
        create = Create(1, b"f%d" % number, Kind.FILE, 0o644, 0, 0, 0, True, True)
        inode = cluster.apply(create, session=session, slot=number % 4, sequence=number + 1)
        inode = inode.attributes.inode
        cluster.do(Commit(inode, 4, None, [Patch(0, 4)], [], 0, False), b"data")
        base = cluster.state.attributes(inode).data_version
        written = [NewChunk(0, 2 * number + 1, 1), NewChunk(1, 2 * number + 2, 1)]
        cluster.do(Commit(inode, 2 * CHUNK_BYTES, None, [], written, base, False))
        cluster.do(SetAttributes(inode, size=(number % 3) * 100))
        cluster.do(SetXattr(inode, b"user." + b"x" * 250, b"y", 0))
    cluster.do(GrantChunk(3, 9, 100))
    cluster.do(MakeDirectory(1, b"dir", 0o755, 0, 0))
    cluster.do(Rename(1, b"f1", 1, b"dir2", 0))
    cluster.do(Link(4, 1, b"n" * 255))
    directory = cluster.do(MakeDirectory(1, b"shared", 0o2777, 0, 0, 0o022)).attributes.inode
    cluster.do(SetXattr(directory, acl.DEFAULT, acl.encode(NAMED), 0))
    for linkable in (False, True):
        unnamed = cluster.do(CreateUnnamed(directory, 0o666, 0, 0, 0o022, linkable)).attributes
    cluster.do(Link(unnamed.inode, directory, b"named"))
    cluster.do(SetAttributes(unnamed.inode, mode=0o4600))
    cluster.do(SetAttributes(unnamed.inode, kill_privileges=True))
    cluster.do(Rename(directory, b"named", 1, b"renamed", int(RenameFlags.WHITEOUT)))
    cluster.do(NoteReadings([AtimeUpdate(unnamed.inode, unnamed.change, cluster.now)]))
    cluster.refused(Unlink(1, b"dir"))
    for name in (b"f3", b"f4", b"f5"):
        cluster.do(Unlink(1, name))
    cluster.do(Reap(cluster.state.orphans()[:2]))
    one, two = (Process(cluster, cluster.session(nonce * 16), 9) for nonce in (b"m", b"o"))
    for start in range(0, 40, 4):
        one.lock(7, start % 8 == 0, start, start + 3)
        two.lock(7, start % 3 == 0, start + 2, start + 6, wait=True)
    one.unlock(7, 0, 10)
    cluster.do(EndSession(one.session, True))
    two.flock(8, True)
    two.flock(9, True)
    cluster.do(SilenceSession(two.session, [7, 8]))
    cluster.do(RevokeLocks(8, [two.session]))
    assert Process(cluster, session, 9).flock(9, True) == "held"
    cluster.do(InheritSession(cluster.session(b"p" * 16), two.session))
    cluster.do(SilenceSession(session, [9]))
    writer, reader = (Process(cluster, cluster.session(nonce * 16), 9) for nonce in (b"q", b"r"))
    writer.flock(8, True)
    cluster.do(SilenceSession(writer.session, [8], protects=True))
    reader.flock(8, False, wait=True)
    cluster.do(EndProtection(writer.session))
    other, late = (Process(cluster, reader.session, owner) for owner in (10, 11))
    other.flock(8, True, wait=True)
    cluster.do(GrantOutOfOrder([(late.flock(8, False, wait=True), 8)]))
    reader.lock(8, True)
    cluster.do(SilenceSession(reader.session, [8], protects=True))
    return cluster.log
