"""Reads of what is in snapshots, and of the directories ``.snapshots``. Pure.

Such an inode has a number of its own (`fs/snapshot_inodes.py`). Inside of the snapshot the same
functions answer as outside, from the state as it was. A snapshot ends where another volume begins:
the root of that volume is an empty directory.
"""

from collections.abc import Callable
from typing import Any, TypeVar

import msgspec

from ...fs.attributes import Attributes, Kind
from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.messages import meta
from ...fs.messages.base import Message, Request
from ...fs.messages.snapshots import ListSnapshots, Schedule, Snapshot, Snapshots
from ...fs.snapshot_inodes import (
    DIRECTORY,
    NAME,
    inode_in,
    is_in_snapshot,
    is_in_trash,
    split,
)
from .history import SnapshotRecord
from .machine import State
from .records import FileChunk
from .tables.chunks import NO_CUT
from .tables.dentries import FIRST_COOKIE, printable
from .tables.inode import Inode
from .trash_reads import read_trash

M = TypeVar("M", bound=Message)
Read = Callable[[State, Any], tuple[Message, Buffer]]

WRITABLE = 0o222


def list_snapshots(state: State, request: ListSnapshots) -> Snapshots:
    """See the request."""

    def is_wanted(one: Snapshot | Schedule) -> bool:
        return request.directory in (0, one.directory)

    return Snapshots(
        [*filter(is_wanted, state.snapshots())], [*filter(is_wanted, state.schedules())]
    )


def snapshot_with(state: State, number: int) -> SnapshotRecord:
    """The snapshot with this number; STALE_HANDLE when it was removed."""
    found = next((one for one in state.tables.history.snapshots if one.number == number), None)
    if found is None:
        raise TideError(Code.STALE_HANDLE, "this snapshot was removed")
    return found


def attributes_of(state: State, number: int) -> Attributes:
    """Those of the inode with this number, also of one in a snapshot."""
    if not is_in_snapshot(number):
        return state.attributes(number)
    message, _ = read_snapshot(state, meta.GetAttributes(number), number, _attributes_then)
    assert isinstance(message, meta.Node)
    return message.attributes


def _attributes_then(past: State, request: meta.GetAttributes) -> tuple[Message, Buffer]:
    return meta.Node(past.attributes(request.inode)), b""


def chunks_of(state: State, number: int, first: int, count: int) -> list[FileChunk]:
    """The chunks that a file has there, also one in a snapshot. What was truncated since is still
    in that."""
    snapshot, inode = split(number) if is_in_snapshot(number) else (0, number)
    if not snapshot or is_in_trash(number):
        return state.chunks(inode, first, count)
    found = state.at(snapshot_with(state, snapshot)).chunks(inode, first, count)
    return [msgspec.structs.replace(one, cut=NO_CUT) for one in found]


def read_snapshot(
    state: State, request: Request[Any], number: int, read: Read
) -> tuple[Message, Buffer]:
    """The answer to a read of the inode with this number. ``read`` answers it in the present."""
    if is_in_trash(number):
        return read_trash(state, request, number)
    snapshot, inode = split(number)
    if snapshot == DIRECTORY:
        return _read_directory(state, request, inode), b""
    record = snapshot_with(state, snapshot)
    past = state.at(record)
    found = past.tables.inodes.require(inode)
    if isinstance(request, meta.Lookup):
        return _lookup(state, past, record, found, request), b""
    if found.volume != record.volume and isinstance(request, meta.ReadDirectory):
        return meta.Listing(_numbered(found.attributes(), record), [], end=True), b""
    message, payload = read(past, msgspec.structs.replace(request, inode=inode))
    return _renumbered(message, record), payload


def _lookup(
    state: State, past: State, record: SnapshotRecord, directory: Inode, request: meta.Lookup
) -> meta.Entry:
    if request.name == b".." and directory.number == record.directory:
        above = _attributes(state, record.directory)
        return meta.Entry(above, _numbered(directory.attributes(), record))
    is_elsewhere = directory.volume != record.volume
    if is_elsewhere and request.name not in (b".", b".."):
        raise _no_entry(request)
    return _renumbered(past.lookup(directory.number, request.name), record)


# --- the directory .snapshots --------------------------------------------------------------------


def is_snapshots(state: State, request: meta.Lookup) -> bool:
    """Whether a name is that of the directory with all snapshots of its parent. Something that
    somebody has made with this name is what it is."""
    return (
        request.name == NAME
        and request.parent in state.tables.history.directories
        and not state.resolve(request.parent, NAME)
    )


def look_up_snapshots(state: State, request: meta.Lookup) -> meta.Entry:
    """The directory with all snapshots of its parent."""
    parent = state.attributes(request.parent)
    return meta.Entry(_attributes(state, request.parent), parent)


def _read_directory(state: State, request: Request[Any], directory: int) -> Message:
    here = _attributes(state, directory)
    mine = [one for one in state.tables.history.snapshots if one.directory == directory]
    if isinstance(request, meta.GetAttributes):
        return meta.Node(here)
    if isinstance(request, meta.Lookup):
        if request.name == b".":
            return meta.Entry(here, here)
        if request.name == b"..":
            return meta.Entry(state.attributes(directory), here)
        found = next((one for one in mine if one.name == request.name), None)
        if found is None:
            raise _no_entry(request)
        return meta.Entry(_root(state, found), here)
    if isinstance(request, meta.ReadDirectory):
        entries = [
            meta.DirectoryEntry(one.name, FIRST_COOKIE + one.epoch, _root(state, one))
            for one in mine
            if FIRST_COOKIE + one.epoch > request.cookie
        ]
        most = max(1, request.count_max)
        return meta.Listing(here, entries[:most], end=len(entries) <= most)
    if isinstance(request, meta.ListXattrs):
        return meta.Names([])
    if isinstance(request, meta.GetXattr):
        raise TideError(Code.NO_ATTRIBUTE, f"inode {here.inode}")
    raise TideError(Code.IS_A_DIRECTORY, f"inode {here.inode}")


def _attributes(state: State, directory: int) -> Attributes:
    """Those of ``.snapshots``: who may read the directory may read it, and nobody may write."""
    above = state.tables.inodes.require(directory).attributes()
    mine = [one for one in state.tables.history.snapshots if one.directory == directory]
    return msgspec.structs.replace(
        above,
        inode=inode_in(DIRECTORY, directory),
        kind=Kind.DIRECTORY,
        mode=above.mode & ~WRITABLE,
        links=2 + len(mine),
        size=len(mine),
        stored_bytes=0,
        has_xattrs=False,
        caching="",
    )


def _root(state: State, record: SnapshotRecord) -> Attributes:
    return _numbered(state.at(record).attributes(record.directory), record)


def _no_entry(request: meta.Lookup) -> TideError:
    return TideError(Code.NO_ENTRY, f"{printable(request.name)} in a snapshot")


# --- numbers -------------------------------------------------------------------------------------


def _numbered(attributes: Attributes, record: SnapshotRecord) -> Attributes:
    return msgspec.structs.replace(attributes, inode=inode_in(record.number, attributes.inode))


def _renumbered(message: M, record: SnapshotRecord) -> M:
    """A reply with the numbers that its inodes have in the snapshot."""
    changed: dict[str, Any] = {}
    for field in message.__struct_fields__:
        value = getattr(message, field)
        if isinstance(value, Attributes):
            changed[field] = _numbered(value, record)
        elif isinstance(message, meta.Listing) and field == "entries":
            changed[field] = [
                msgspec.structs.replace(one, attributes=_numbered(one.attributes, record))
                for one in value
            ]
    return msgspec.structs.replace(message, **changed)
