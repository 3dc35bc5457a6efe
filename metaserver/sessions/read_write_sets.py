"""Computes the inodes that a request writes and reads, and those that its reply describes. Does no
I/O.

A missing inode would violate a lease, whereas a surplus inode costs only a recall. So these sets
may be too large. An inode number that does not exist is harmless.
"""

from collections.abc import Callable
from typing import Any

from ...fs.attributes import MODE_XATTR
from ...fs.codec import unpack
from ...fs.errors import TideError
from ...fs.limits import NAME_MAX_BYTES
from ...fs.messages import (
    access,
    feed,
    leases,
    locks,
    meta,
    modlog,
    people,
    quotas,
    referrals,
    roles,
    snapshots,
    tails,
    trash,
    volumes,
)
from ...fs.messages.base import Message, Request
from ...fs.messages.prefetch import Listings
from ...fs.messages.replace import Replace
from ...fs.snapshot_inodes import DIRECTORY, inode_in
from ..state import entries, keys
from ..state.machine import State
from ..state.move_protocol import is_committed
from ..state.operations.correct import LOST_FOUND
from ..state.operations.trash import next_entries, source_of

Inodes = tuple[int, ...]
Names = tuple[tuple[int, bytes], ...]

NONE: Inodes = ()
_OF_INODES = {keys.INODE, keys.DENTRY, keys.LISTING, keys.XATTR, keys.INLINE, keys.MAP}


def write_set(state: State, change: meta.Change[Any]) -> Inodes:
    """The inodes whose attributes, entries, data or extended attributes ``change`` may alter in the
    current state. Changes of atime are excluded, because it may be stale under a lease."""
    found = WRITE_SETS[type(change)](state, change)
    return found if len(found) < 2 else tuple(dict.fromkeys(found))


def changed_names(change: meta.Change[Any]) -> Names:
    """The (directory, name) pairs that may resolve to another inode after ``change``."""
    find = CHANGED_NAMES.get(type(change))
    return () if find is None else find(change)


def resolves_names(change: meta.Change[Any]) -> bool:
    """Whether the write set or the reply of ``change`` depends on how one of its ``changed_names``
    resolves when it is applied."""
    return isinstance(change, _RESOLVING) or (
        isinstance(change, meta.Create) and not change.exclusive
    )


def read_set(state: State, request: Request[Any]) -> Inodes:
    """The inodes that ``request`` reads and does not change. See ``reply_set`` for those that are
    known only with the reply."""
    find = READ_SETS.get(type(request))
    return NONE if find is None else find(state, request)


def deletes_in(state: State, change: Request[Any]) -> int:
    """The directory in which ``change`` deletes a name; 0: it deletes none."""
    if isinstance(change, meta.Unlink | meta.RemoveDirectory | Replace):
        return change.parent
    if isinstance(change, meta.Rename) and _named(state, change.new_parent, change.new_name):
        return change.new_parent
    return 0


def reply_set(reply: Message) -> Inodes:
    """The inodes that a reply describes, if it is of a type that can be ``leased``."""
    find = REPLY_SETS.get(type(reply))
    return NONE if find is None else find(reply)


# --- changes -------------------------------------------------------------------------------------


def _nothing(state: State, request: Request[Any]) -> Inodes:
    return NONE


def _inode(state: State, request: Any) -> Inodes:
    return (request.inode,)


def _parent(state: State, request: Any) -> Inodes:
    return (request.parent,)


def _named(state: State, parent: int, name: bytes) -> Inodes:
    inode = state.resolve(parent, name) if len(name) <= NAME_MAX_BYTES else 0
    return (inode,) if inode else NONE


def _link(state: State, request: meta.Link) -> Inodes:
    return (request.inode, request.parent)


def _replacement(state: State, request: Replace) -> Inodes:
    return (request.inode, request.parent, *_named(state, request.parent, request.name))


def _publication(state: State, request: meta.Publish) -> Inodes:
    return (request.inode, request.source) if request.source else (request.inode,)


def _xattr(state: State, request: meta.SetXattr | meta.RemoveXattr) -> Inodes:
    """The consistency mode of a directory also matters to clients that have cached only its
    name."""
    return _root(state, request.inode) if request.name == MODE_XATTR else _permitted(state, request)


def _permitted(state: State, request: Any) -> Inodes:
    """Includes ``.snapshots``, which has the owner and the permissions of its directory."""
    if request.inode in state.tables.history.directories:
        return (request.inode, inode_in(DIRECTORY, request.inode))
    return (request.inode,)


def _removal(state: State, request: meta.Unlink | meta.RemoveDirectory) -> Inodes:
    return (request.parent, *_named(state, request.parent, request.name))


def _rename(state: State, request: meta.Rename) -> Inodes:
    """Includes the inode that is replaced or exchanged."""
    return (
        request.parent,
        request.new_parent,
        *_named(state, request.parent, request.name),
        *_named(state, request.new_parent, request.new_name),
    )


def _restoration(state: State, request: trash.Restore) -> Inodes:
    """Includes the restored file, which may be open or have other names."""
    written = (request.new_parent, *_named(state, request.new_parent, request.new_name))
    try:
        entry = state.tables.trash.tree.find(source_of(state.tables, request.parent), request.name)
    except TideError:
        return written
    return written if entry is None or entry.is_directory else (*written, entry.target)


def _restored_entries(state: State, request: trash.RestoreEntries) -> Inodes:
    try:
        source = source_of(state.tables, request.inode)
    except TideError:
        return NONE
    cookie = max(0, min(request.cookie, source.next_cookie))
    entries = next_entries(state.tables, source, cookie)
    return (source.restored_as, *(entry.target for _, entry in entries if not entry.is_directory))


def _reintegration(state: State, request: modlog.Reintegrate) -> Inodes:
    """Includes the created inodes, which are leased to the session before others can find them."""
    created = [change.inode for change in request.changes if change.inode]
    return (
        *created,
        *(guard.inode for guard in request.guards or ()),
        *(inode for change in request.changes for inode in write_set(state, change.request)),
    )


def _volume(state: State, request: Any) -> Inodes:
    return _root(state, request.root)


def _root(state: State, inode: int) -> Inodes:
    """The root of a volume, and the directory in which it is mounted."""
    parent = state.mounted_in(inode)
    return (inode, parent) if parent else (inode,)


def _snapshot(state: State, request: Any) -> Inodes:
    """The directory and its ``.snapshots`` directory."""
    return (request.directory, inode_in(DIRECTORY, request.directory))


def snapshot_inodes(state: State, change: snapshots.RemoveSnapshot) -> range:
    """The range of inode numbers in a snapshot. A later snapshot may reuse them."""
    snapshot = state.tables.history.list.named(change.directory, change.name)
    return (
        range(0)
        if snapshot is None
        else range(inode_in(snapshot.number, 0), inode_in(snapshot.number + 1, 0))
    )


def _mount(state: State, request: volumes.MountVolume) -> Inodes:
    return (*_volume(state, request), request.parent)


def _corrected(state: State, change: entries.CorrectRecords) -> Inodes:
    """The keys of an inode's records begin with its number. A directory entry also affects its
    target inode."""
    found = [correction for correction in change.changes if correction.key[:1] in _OF_INODES]
    names = [
        correction.after or correction.before
        for correction in found
        if correction.key[:1] == keys.DENTRY
    ]
    return (
        *(keys.first_number(correction.key) for correction in found),
        *(unpack(packed)[0] for packed in names if packed),
    )


def _reconnected(state: State, change: entries.Reconnect) -> Inodes:
    """Includes the directory that receives the inode, and the parent of that directory."""
    inode = state.tables.inodes.get(change.inode)
    top = 0 if inode is None else inode.volume
    return (change.inode, change.directory, top, *_named(state, top, LOST_FOUND))


def _doubted(state: State, change: entries.DropWriter) -> Inodes:
    return tuple(chunk.inode for chunk in map(state.chunk, change.handles) if chunk is not None)


def _switched(state: State, change: entries.NoteReport) -> Inodes:
    """Any vote may be the last one."""
    move = state.tables.moves.get(change.id)
    if move is None or move.progress.phase is not referrals.Phase.OPEN:
        return NONE
    is_returning = move.target.contact.cluster == state.totals.cluster
    return (*_root(state, move.root), *([move.target.root] if is_returning else []))


def _followed(state: State, change: entries.FollowMove) -> Inodes:
    """Only a source loses its path. An abort waits for no client."""
    is_leaving = change.reported is volumes.VolumeState.FROZEN and is_committed(change.phase)
    return _root(state, change.root) if is_leaving else NONE


WRITE_SETS: dict[type[meta.Change[Any]], Callable[[State, Any], Inodes]] = {
    meta.Create: _parent,
    meta.MakeDirectory: _parent,
    meta.MakeSymlink: _parent,
    meta.CreateUnnamed: _nothing,
    meta.Link: _link,
    Replace: _replacement,
    meta.Unlink: _removal,
    meta.RemoveDirectory: _removal,
    meta.Rename: _rename,
    trash.Restore: _restoration,
    trash.RestoreEntries: _restored_entries,
    trash.PurgeEntries: _parent,
    meta.SetAttributes: _permitted,
    meta.SetXattr: _xattr,
    meta.RemoveXattr: _xattr,
    meta.Commit: _inode,
    meta.Punch: _inode,
    meta.ShareData: _inode,
    meta.Publish: _publication,
    tails.OpenTail: _inode,
    tails.CloseTail: _nothing,  # while the tail is open, no other session has a lease
    entries.KeepTail: _inode,
    meta.NoteReadings: _nothing,
    feed.ReportCloses: _nothing,
    modlog.BeginLog: _nothing,
    modlog.ResumeJournal: _nothing,
    modlog.Reintegrate: _reintegration,
    volumes.CreateVolume: _parent,
    volumes.SetVolume: _volume,
    volumes.MountVolume: _mount,
    volumes.RemoveVolume: _volume,
    referrals.LinkVolume: _parent,
    referrals.SetContact: _volume,
    referrals.BeginMove: _nothing,
    referrals.AbortMove: _nothing,
    referrals.ReopenVolume: _nothing,
    roles.SetRole: _nothing,
    roles.NoteCopies: _nothing,
    entries.JoinMove: _nothing,
    entries.NoteReport: _switched,
    entries.FollowMove: _followed,
    entries.RepeatMove: lambda state, change: _root(state, abs(change.subject)),
    quotas.SetQuota: _nothing,
    quotas.ReserveBudgets: _nothing,
    locks.SetLock: _nothing,
    locks.Unlock: _nothing,
    locks.Withdraw: _nothing,
    snapshots.CreateSnapshot: _snapshot,
    snapshots.RemoveSnapshot: _snapshot,
    snapshots.SetSchedule: _nothing,
    snapshots.SetTrash: _nothing,
    access.AddAccess: _nothing,
    access.RemoveAccess: _nothing,
    access.SetLimits: _nothing,
    people.AddPerson: _nothing,
    people.SetGroups: _nothing,
    people.RemovePerson: _nothing,
    entries.PinChunks: _nothing,
    entries.CorrectRecords: _corrected,
    entries.Reconnect: _reconnected,
    entries.DropWriter: _doubted,
    entries.CorrectCounts: _nothing,
    entries.CorrectUsage: _nothing,
    entries.RaiseNumbers: _nothing,
}
"""The write set of every kind of Change. An open with O_TRUNC is a SetAttributes."""


def _own_name(change: Any) -> Names:
    return ((change.parent, change.name),)


def _own_entry(change: Any) -> Names:
    return ((change.parent, change.entry),)


def _both_names(change: meta.Rename | trash.Restore) -> Names:
    return ((change.parent, change.name), (change.new_parent, change.new_name))


def _all_names(change: modlog.Reintegrate) -> Names:
    return tuple(name for logged in change.changes for name in changed_names(logged.request))


CHANGED_NAMES: dict[type[meta.Change[Any]], Callable[[Any], Names]] = {
    meta.Create: _own_name,
    meta.MakeDirectory: _own_name,
    meta.MakeSymlink: _own_name,
    meta.Link: _own_name,
    Replace: _own_name,
    meta.Unlink: _own_name,
    meta.RemoveDirectory: _own_name,
    meta.Rename: _both_names,
    trash.Restore: _both_names,
    modlog.Reintegrate: _all_names,
    volumes.CreateVolume: _own_entry,
    volumes.MountVolume: _own_entry,
    referrals.LinkVolume: _own_entry,
}

_RESOLVING = (
    meta.Unlink,
    meta.RemoveDirectory,
    meta.Rename,
    modlog.Reintegrate,
    trash.Restore,
    Replace,
)


# --- reads, including those that are part of a change --------------------------------------------


def _found_by_create(state: State, request: meta.Create) -> Inodes:
    """If the file already exists, the reply describes it."""
    return _named(state, request.parent, request.name)


READ_SETS: dict[type[Request[Any]], Callable[[State, Any], Inodes]] = {
    meta.Lookup: _parent,
    meta.GetAttributes: _inode,
    meta.ReadLink: _inode,
    meta.ReadDirectory: _inode,
    meta.ListXattrs: _inode,
    meta.GetXattr: _inode,
    meta.GetContent: _inode,
    meta.Open: _inode,
    meta.GetLayout: _inode,
    meta.GetExtents: _inode,
    tails.GetKeptTail: _inode,
    meta.Create: _found_by_create,
    meta.CreateUnnamed: _parent,  # the file inherits the parent's group and ACL
    locks.SetLock: _inode,
    locks.Withdraw: _inode,
    locks.TestLock: _inode,
    locks.ListLocks: _inode,
}


# --- replies -------------------------------------------------------------------------------------


def _of_entry(reply: meta.EntryReply) -> Inodes:
    return (reply.attributes.inode, reply.parent.inode)


def _of_one(reply: meta.Node | meta.Content) -> Inodes:
    return (reply.attributes.inode,)


def _of_listing(reply: meta.Listing) -> Inodes:
    return (reply.directory.inode, *[entry.attributes.inode for entry in reply.entries])


def _of_listings(reply: Listings) -> Inodes:
    return tuple(inode for listing in reply.listings for inode in _of_listing(listing))


def _of_many(reply: leases.Nodes | leases.Contents) -> Inodes:
    return tuple(attributes.inode for attributes in reply.attributes)


REPLY_SETS: dict[type[Message], Callable[[Any], Inodes]] = {
    meta.EntryReply: _of_entry,
    meta.Node: _of_one,
    meta.Content: _of_one,
    meta.Listing: _of_listing,
    leases.Claimed: _of_one,
    leases.Nodes: _of_many,
    leases.Contents: _of_many,
    Listings: _of_listings,
}
