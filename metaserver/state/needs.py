"""The inodes and permissions that each request requires. Pure.

The table applies to machines with limited access. They cannot send a request that it does not list.
"""

from collections.abc import Callable, Iterable
from enum import Enum, auto
from typing import Any, NamedTuple

from ...fs.acl import NAMES as ACLS
from ...fs.messages import (
    authority,
    feed,
    leases,
    locks,
    meta,
    modlog,
    own_snapshots,
    prefetch,
    raft,
    replace,
    trash,
    tree_size,
    volumes,
)
from ...fs.messages.base import Request


class Need(Enum):
    """A permission for an inode."""

    VISIBLE = auto()
    """No permission. The inode only has to be visible to the machine."""
    READ = auto()
    SEARCH = auto()
    WRITE = auto()
    """For a directory: to add names."""
    WRITE_DATA = auto()
    """Write permission for a file that is not set-user-id or set-group-id: a write must clear those
    bits (chmod(2))."""
    OWN = auto()
    READ_OR_WRITE = auto()
    """The permission to open a file in any mode. Before cluster version 3: READ."""


class Needed(NamedTuple):
    """An inode, the permission required for it, and the name that is removed from it, if any."""

    inode: int
    need: Need
    removed: bytes = b""


Needs = Iterable[Needed]


def _of_inode(need: Need) -> Callable[[Any], Needs]:
    return lambda request: [Needed(request.inode, need)]


def _of_inodes(need: Need) -> Callable[[Any], Needs]:
    return lambda request: [Needed(inode, need) for inode in request.inodes]


def _of_parent(need: Need) -> Callable[[Any], Needs]:
    return lambda request: [Needed(request.parent, need)]


def _nothing(request: Request[Any]) -> Needs:
    return ()


def _removal(request: meta.Unlink | meta.RemoveDirectory) -> Needs:
    return [Needed(request.parent, Need.WRITE, request.name)]


def _rename(request: meta.Rename | trash.Restore) -> Needs:
    return [
        Needed(request.parent, Need.WRITE, request.name),
        Needed(request.new_parent, Need.WRITE, request.new_name),
    ]


def _link(request: meta.Link) -> Needs:
    """Require what the kernel requires with fs.protected_hardlinks (proc(5))."""
    return [Needed(request.inode, Need.WRITE_DATA), Needed(request.parent, Need.WRITE)]


def _replacement(request: replace.Replace) -> Needs:
    return [Needed(request.inode, Need.OWN), Needed(request.parent, Need.WRITE, request.name)]


def _set_attributes(request: meta.SetAttributes) -> Needs:
    is_own = (request.mode, request.uid, request.gid, request.atime_ns, request.mtime_ns)
    if any(value is not None for value in is_own):
        yield Needed(request.inode, Need.OWN)
    keeps_privileges = request.size is not None and not request.kill_privileges
    yield Needed(request.inode, Need.WRITE_DATA if keeps_privileges else Need.WRITE)


def _set_xattr(request: meta.SetXattr | meta.RemoveXattr) -> Needs:
    is_plain = request.name.startswith(b"user.")
    return [Needed(request.inode, Need.WRITE if is_plain else Need.OWN)]


def _get_xattr(request: meta.GetXattr) -> Needs:
    is_public = request.name in ACLS or request.name.startswith(b"security.")  # xattr(7)
    return [Needed(request.inode, Need.VISIBLE if is_public else Need.READ)]


def _get_layout(request: meta.GetLayout) -> Needs:
    return [Needed(request.inode, Need.WRITE_DATA if request.write else Need.READ)]


def _set_lock(request: locks.SetLock) -> Needs:
    """Only a read lock of fcntl(2) needs a file that is open for reading."""
    is_read_lock = request.kind is locks.LockKind.RANGE and not request.exclusive
    return [Needed(request.inode, Need.READ if is_read_lock else Need.READ_OR_WRITE)]


def _publish(request: meta.Publish) -> Needs:
    return [Needed(request.inode, Need.WRITE_DATA), Needed(request.source, Need.OWN)]


def _atime_updates(request: meta.NoteReadings) -> Needs:
    return [Needed(update.inode, Need.READ) for update in request.readings]


def _resume(request: meta.ResumeSession) -> Needs:
    inodes = (*request.open_inodes, *request.claims, *(inode for inode, _, _ in request.reserved))
    return [Needed(inode, Need.VISIBLE) for inode in inodes]


NEEDS: dict[type[Request[Any]], Callable[[Any], Needs]] = {
    meta.Lookup: _of_parent(Need.SEARCH),
    meta.GetAttributes: _of_inode(Need.VISIBLE),
    meta.ReadLink: _of_inode(Need.VISIBLE),
    meta.ReadDirectory: _of_inode(Need.READ),
    meta.ListXattrs: _of_inode(Need.VISIBLE),
    meta.GetXattr: _get_xattr,
    meta.GetSpace: _nothing,
    meta.Open: _of_inode(Need.READ),
    meta.GetContent: _of_inode(Need.READ),
    meta.GetExtents: _of_inode(Need.READ_OR_WRITE),
    meta.GetLayout: _get_layout,
    meta.Release: _nothing,
    meta.KeepUpload: _of_inode(Need.OWN),
    meta.DiscardUpload: _nothing,  # the leader checks the owner of the upload
    meta.ReturnGrants: _nothing,  # only the session's own grants
    meta.ReportFailure: _nothing,  # the request presents a capability
    meta.GetStatus: _nothing,
    authority.Renew: _nothing,
    meta.Compound: _nothing,  # each step is checked, like each change of a Reintegrate
    meta.OpenSession: _nothing,
    meta.ResumeSession: _resume,
    meta.KeepAlive: _nothing,
    meta.CloseSession: _nothing,
    meta.GetReply: _nothing,  # only the machine's own sessions
    meta.CheckHistory: _nothing,
    meta.Create: _of_parent(Need.WRITE),
    meta.MakeDirectory: _of_parent(Need.WRITE),
    meta.MakeSymlink: _of_parent(Need.WRITE),
    meta.CreateUnnamed: _of_parent(Need.WRITE),
    meta.Link: _link,
    replace.Replace: _replacement,
    meta.Unlink: _removal,
    meta.RemoveDirectory: _removal,
    meta.Rename: _rename,
    trash.Restore: _rename,
    trash.RestoreEntries: _of_inode(Need.VISIBLE),
    meta.SetAttributes: _set_attributes,
    meta.SetXattr: _set_xattr,
    meta.RemoveXattr: _set_xattr,
    meta.Commit: _of_inode(Need.WRITE_DATA),
    meta.Punch: _of_inode(Need.WRITE_DATA),
    meta.Publish: _publish,
    meta.NoteReadings: _atime_updates,
    modlog.BeginLog: _nothing,
    modlog.Reintegrate: lambda request: [
        *(Needed(one, Need.WRITE) for one in request.overwritten),
        *(
            Needed(one.inode, Need.SEARCH if one.entries else Need.VISIBLE)
            for one in request.guards or ()
        ),
    ],
    locks.SetLock: _set_lock,
    locks.Unlock: _of_inode(Need.VISIBLE),
    locks.Withdraw: _of_inode(Need.VISIBLE),
    locks.TestLock: _of_inode(Need.VISIBLE),
    locks.GetSessionLocks: _nothing,
    leases.Claim: _of_inode(Need.VISIBLE),  # renaming a file needs a write lease on it
    leases.ClaimFree: _of_inodes(Need.VISIBLE),
    leases.Confirm: _of_inodes(Need.VISIBLE),
    leases.GetContents: _of_inodes(Need.READ),
    prefetch.GetLayouts: _of_inodes(Need.READ),
    prefetch.ReadTree: _nothing,  # each directory is checked as for a ReadDirectory
    tree_size.GetTreeSize: _of_inode(Need.READ),
    own_snapshots.CreateOwnSnapshot: _of_inode(Need.OWN),
    own_snapshots.RemoveOwnSnapshot: _of_inode(Need.OWN),
    own_snapshots.SetOwnSchedule: _of_inode(Need.OWN),
    own_snapshots.ListOwnSnapshots: _of_inode(Need.READ),
    feed.OpenFeed: _of_inode(Need.READ),
    feed.ReadFeed: _nothing,  # each event is checked
    feed.ReportCloses: _of_inodes(Need.VISIBLE),  # files that it may not write are ignored
    volumes.ListVolumes: _nothing,
    raft.GetMember: _nothing,
}
