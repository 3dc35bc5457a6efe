"""The file-system check finds each kind of damage that it claims to look for."""

import pytest
from tidefs.fs import acl
from tidefs.fs.acl import AclEntry, Tag
from tidefs.fs.attributes import Kind
from tidefs.fs.codec import pack
from tidefs.fs.limits import CHUNK_BYTES, LOG_INODES
from tidefs.fs.messages.meta import (
    Commit,
    Create,
    MakeDirectory,
    MakeSymlink,
    NewChunk,
    Patch,
    SetAttributes,
    SetXattr,
    Unlink,
)
from tidefs.fs.messages.volumes import CreateVolume, Settings
from tidefs.metaserver.sessions.read_write_sets import write_set
from tidefs.metaserver.state import keys
from tidefs.metaserver.state.check.finding import next_repairs
from tidefs.metaserver.state.check.invariants import check, findings
from tidefs.metaserver.state.entries import ReserveHandles
from tidefs.metaserver.state.records import ChunkRecord
from tidefs.metaserver.state.tables.dentries import Dentry
from tidefs.metaserver.state.tables.write_back_logs import WriteBackLogRecord

DIRECTORY, BELOW, SMALL, BIG, GONE, LINK, VOLUME = range(2, 9)


@pytest.fixture
def house(new_cluster):
    """A state with one object of each kind. It is not checked afterwards, so tests may damage
    it."""
    made = new_cluster()
    made.do(MakeDirectory(1, b"dir", 0o755, 0, 0))
    made.do(MakeDirectory(DIRECTORY, b"below", 0o755, 0, 0))
    for name in (b"small", b"big", b"gone"):
        made.do(Create(1, name, Kind.FILE, 0o644, 0, 0, 0, True, False))
    made.do(MakeSymlink(1, b"link", b"target", 0, 0))
    made.do(CreateVolume("work", 1, b"work", 0o755, 0, 0, Settings()))
    made.do(Commit(SMALL, 5, None, [Patch(0, 5)], [], 0, False), b"small")
    made.do(ReserveHandles(10))
    base = made.state.attributes(BIG).data_version
    written = [NewChunk(0, 1, 3), NewChunk(1, 2, 3), NewChunk(2, 3, 3)]
    made.do(Commit(BIG, 3 * CHUNK_BYTES, None, [], written, base, False))
    made.do(SetAttributes(BIG, size=2 * CHUNK_BYTES - 5))
    made.do(Unlink(1, b"gone"))
    made.do(SetXattr(SMALL, b"user.a", b"x", 0))
    made.session()
    assert check(made.state) == []
    return made


PLAIN = acl.encode((AclEntry(Tag.USER_OBJ, 6), AclEntry(Tag.GROUP_OBJ, 4), AclEntry(Tag.OTHER, 4)))
MASKED = acl.encode(
    (
        AclEntry(Tag.USER_OBJ, 6),
        AclEntry(Tag.GROUP_OBJ, 4),
        AclEntry(Tag.MASK, 7),
        AclEntry(Tag.OTHER, 4),
    )
)


def put_xattr(tables, number, name, value):
    """Store an xattr directly, bypassing the code that keeps ACLs and mode consistent."""
    inode = tables.inodes.require(number)
    tables.xattrs.put(inode, name, value)
    tables.inodes.put(inode)


def numbered(prefix, number):
    return keys.numbered(prefix, number)


def inode_with(**changes):
    """Damage one field of an inode's record."""

    def damage(tables, number):
        inode = tables.inodes.require(number)
        for field, value in changes.items():
            setattr(inode, field, value)
        tables.inodes.put(inode)

    return damage


def volume_with(**changes):
    """Damage one field of the volume's record."""

    def damage(tables):
        volume = tables.volumes.get(VOLUME)
        for field, value in changes.items():
            setattr(volume, field, value)
        tables.volumes.put(volume)

    return damage


DAMAGES = {
    "name of a missing inode": lambda t: t.kv.delete(numbered(keys.INODE, SMALL)),
    "name in a missing directory": lambda t: t.kv.delete(numbered(keys.INODE, DIRECTORY)),
    "name without a line": lambda t: t.kv.delete(keys.paired(keys.LISTING, 1, 3)),
    "line without a name": lambda t: t.kv.delete(keys.named(keys.DENTRY, 1, b"small")),
    "line of another inode": lambda t: t.kv.put(
        keys.paired(keys.LISTING, 1, 3), pack((SMALL, b"dir"))
    ),
    "wrong kind": lambda t: t.kv.put(
        keys.named(keys.DENTRY, 1, b"small"), pack(Dentry(SMALL, 4, 4))
    ),
    "cookie never given": lambda t: inode_with(next_cookie=3)(t, 1),
    "links of a file": lambda t: inode_with(links=2)(t, SMALL),
    "links of a directory": lambda t: inode_with(links=4)(t, DIRECTORY),
    "size of a directory": lambda t: inode_with(size=7)(t, DIRECTORY),
    "negative size": lambda t: inode_with(size=-1)(t, SMALL),
    "parent": lambda t: inode_with(parent=1)(t, BELOW),
    "inode number": lambda t: setattr(t.totals, "next_inode", LINK),
    "orphan with links": lambda t: t.kv.put(numbered(keys.ORPHAN, SMALL), b""),
    "no links, no orphan": lambda t: t.kv.delete(numbered(keys.ORPHAN, GONE)),
    "orphan that is gone": lambda t: t.kv.put(numbered(keys.ORPHAN, 99), b""),
    "name of an orphan": lambda t: inode_with(links=0)(t, SMALL),
    "name in an orphan": lambda t: inode_with(links=0)(t, DIRECTORY),
    "inline of a missing inode": lambda t: t.kv.put(numbered(keys.INLINE, 99), b"x"),
    "inline of a directory": lambda t: t.kv.put(numbered(keys.INLINE, 1), b"x"),
    "inline of a file with chunks": lambda t: t.kv.put(numbered(keys.INLINE, BIG), b"x"),
    "inline behind the size": lambda t: inode_with(size=4)(t, SMALL),
    "target and size": lambda t: inode_with(size=4)(t, LINK),
    "stored bytes": lambda t: inode_with(stored_bytes=4)(t, SMALL),
    "chunks counted": lambda t: inode_with(chunks=1)(t, BIG),
    "stored bytes of chunks": lambda t: inode_with(stored_bytes=4)(t, BIG),
    "chunk behind the size": lambda t: inode_with(size=CHUNK_BYTES)(t, BIG),
    "bytes of a directory": lambda t: inode_with(stored_bytes=4)(t, DIRECTORY),
    "chunk without record": lambda t: t.kv.delete(numbered(keys.CHUNK, 1)),
    "record without chunk": lambda t: t.kv.delete(keys.paired(keys.MAP, BIG, 0)),
    "chunk of another": lambda t: t.chunks.put(1, ChunkRecord(SMALL, 0, 3, -1, 0)),
    "chunk of a missing inode": lambda t: t.kv.put(keys.paired(keys.MAP, 99, 0), pack(1)),
    "impossible cut": lambda t: t.chunks.put(1, ChunkRecord(BIG, 0, 3, CHUNK_BYTES, 0)),
    "impossible version": lambda t: t.chunks.put(1, ChunkRecord(BIG, 0, 3, -1, 4)),
    "chunk never reserved": lambda t: setattr(t.totals, "next_handle", 2),
    "dropped chunk of a missing inode": lambda t: t.kv.put(
        keys.paired(keys.DROPPED, 99, 0), pack(5)
    ),
    "dropped chunk that is there": lambda t: t.kv.put(keys.paired(keys.DROPPED, BIG, 0), pack(1)),
    "xattr of a missing inode": lambda t: t.kv.put(keys.named(keys.XATTR, 99, b"a"), b""),
    "xattrs counted": lambda t: inode_with(xattrs=2)(t, SMALL),
    "an access list that is none": lambda t: put_xattr(t, SMALL, acl.ACCESS, b"x"),
    "an access list that says nothing": lambda t: put_xattr(t, SMALL, acl.ACCESS, PLAIN),
    "an access list and another mode": lambda t: put_xattr(t, SMALL, acl.ACCESS, MASKED),
    "an access list of a link": lambda t: put_xattr(t, LINK, acl.ACCESS, MASKED),
    "a default list of a file": lambda t: put_xattr(t, SMALL, acl.DEFAULT, PLAIN),
    "an empty default list": lambda t: put_xattr(t, DIRECTORY, acl.DEFAULT, PLAIN[:4]),
    "nonce": lambda t: t.kv.delete(keys.NONCE + b"n" * 16),
    "slot": lambda t: t.sessions.remember(99, 0, 1, 1, None),
    "inodes of two logs": lambda t: t.write_back_logs.put(WriteBackLogRecord(1, 1, 5, 6, 0)),
    "inodes of a log that were never given": lambda t: t.write_back_logs.put(
        WriteBackLogRecord(1, 1, LOG_INODES, 2 * LOG_INODES, 0)
    ),
    "inodes counted": lambda t: setattr(t.totals, "inodes", 3),
    "bytes counted": lambda t: setattr(t.totals, "stored_bytes", 3),
    "all chunks counted": lambda t: setattr(t.totals, "chunks", 3),
    "inode of a missing volume": lambda t: inode_with(volume=99)(t, SMALL),
    "inode of another volume": lambda t: inode_with(volume=VOLUME)(t, SMALL),
    "chunk of another volume": lambda t: t.chunks.put(1, ChunkRecord(BIG, 0, 3, -1, 0, VOLUME)),
    "volume without a root": lambda t: t.kv.delete(numbered(keys.INODE, VOLUME)),
    "volume that is elsewhere": volume_with(entry=b"small"),
    "removed volume that is mounted": volume_with(removed=True),
    "inodes of a volume": volume_with(inodes=2),
    "bytes of a volume": volume_with(stored_bytes=2),
    "bytes of the others": lambda t: setattr(t.totals, "mounted_bytes", 1),
    "no root": lambda t: t.kv.delete(numbered(keys.INODE, 1)),
}


def attributes(house):
    """Return the attributes of all inodes, by number."""
    return {inode.number: inode.attributes() for inode in house.state.tables.inodes.all()}


def repair(house):
    """Repair through log entries, as a leader does, until no repair remains.

    Every corrected inode must be in the write set, so that clients that cache it are notified.
    """
    for _ in range(9):
        repairs = next_repairs(findings(house.state.tables))
        if not repairs:
            return
        for change in repairs:
            told, before = write_set(house.state, change), attributes(house)
            house.apply(change)
            after = attributes(house)
            assert {one for one in before if before[one] != after.get(one)} <= {*told}
    raise AssertionError(check(house.state))


@pytest.mark.parametrize("damage", DAMAGES.values(), ids=DAMAGES.keys())
def test_damage_is_found(house, damage):
    damage(house.state.tables)
    assert all(check(house.state))
    assert check(house.state)


FOR_A_PERSON = {
    "inline of a directory",
    "inline of a file with chunks",
    "removed volume that is mounted",
    "nonce",
    "slot",
    "inodes of two logs",
    "inodes of a log that were never given",
    "an access list that is none",
    "an access list that says nothing",
    "an empty default list",
    "an access list of a link",
    "a default list of a file",
}
"""Damage that needs an operator: it is ambiguous, or not in names, links or counters."""


@pytest.mark.parametrize("name", DAMAGES)
def test_damage_is_repaired(house, name):
    DAMAGES[name](house.state.tables)
    repair(house)
    left = findings(house.state.tables)
    assert [bool(finding.remedy) for finding in left] == [True] * (name in FOR_A_PERSON)


def test_directory_cycle_is_found_and_repaired(house):
    """dir and below contain each other: all counts are correct, but neither is reachable."""
    tables = house.state.tables
    root, outer, inner = (tables.inodes.require(number) for number in (1, DIRECTORY, BELOW))
    tables.names.remove(root, b"dir", tables.names.require(root, b"dir"), 0)
    tables.names.add(inner, b"dir", outer, 0)
    for inode in (root, outer, inner):
        tables.inodes.put(inode)
    assert check(house.state) == [
        f"directory {DIRECTORY}: it cannot be reached from a root",
        f"directory {BELOW}: it cannot be reached from a root",
    ]
    repair(house)
    assert check(house.state) == []
    home = house.state.lookup(1, b"lost+found").attributes.inode
    assert [entry.name for entry in house.state.listing(home, 0, 9).entries] == [b"inode-2"]
