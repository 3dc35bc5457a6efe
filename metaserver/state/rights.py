"""Permission checks for a machine whose access is limited to one volume or one user. Does no I/O.

A change is checked when it is applied, against the permissions then in force. These include
permissions set by an earlier change in the same batch, or by a change that another client had not
yet sent when the request arrived.

An inode in another volume is reported as missing, so that the machine cannot learn which numbers
are in use. The leader checks the path to an inode: see `path_rights.py`.

``NEEDS`` has the inodes and permissions that each request requires. A machine with limited access
cannot send a request that it does not list.
"""

from collections.abc import Callable, Iterable
from enum import Enum, auto
from typing import Any, NamedTuple

from ...fs.access.rights import HiddenError
from ...fs.acl import ACCESS, SET_GROUP_ID, decode
from ...fs.acl import NAMES as ACLS
from ...fs.attributes import Attributes, Kind
from ...fs.errors import Code, TideError
from ...fs.messages import (
    authority,
    chunkservers,
    clones,
    feed,
    leases,
    locks,
    meta,
    modlog,
    own_snapshots,
    people,
    prefetch,
    quotas,
    raft,
    referrals,
    replace,
    self_service,
    tails,
    trash,
    tree_size,
    volumes,
)
from ...fs.messages.access import Access
from ...fs.messages.base import Request
from ...fs.permissions import READ, SEARCH, WRITE
from ...fs.replicated_limits import NAME_MAX_BYTES
from ...fs.snapshot_inodes import DIRECTORY, TRASH, is_in_snapshot, is_in_trash, split
from . import keys, trash_view
from .history import Past
from .kv import KeyValue
from .machine_users import users_of
from .role_rules import check_open_to_users
from .tables.catalog import Tables
from .tables.inode import Inode, decoded
from .tables.xattrs import Xattrs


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
    """The permission to open a file in any mode. Without the rule ``write_only_files``: READ."""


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


def _read_link(request: meta.ReadLink) -> Needs:
    return [Needed(request.inode, Need.OWN if is_in_trash(request.inode) else Need.VISIBLE)]


def _get_layout(request: meta.GetLayout) -> Needs:
    return [Needed(request.inode, Need.WRITE_DATA if request.write else Need.READ)]


def _set_lock(request: locks.SetLock) -> Needs:
    """Only a read lock of fcntl(2) needs a file that is open for reading."""
    is_read_lock = request.kind is locks.LockKind.RANGE and not request.exclusive
    return [Needed(request.inode, Need.READ if is_read_lock else Need.READ_OR_WRITE)]


def _publish(request: meta.Publish) -> Needs:
    return [Needed(request.inode, Need.WRITE_DATA), Needed(request.source, Need.OWN)]


def _share_data(request: meta.ShareData) -> Needs:
    """Require what a copy requires."""
    return [Needed(request.inode, Need.WRITE_DATA), Needed(request.source, Need.READ)]


def _atime_updates(request: meta.NoteReadings) -> Needs:
    return [Needed(update.inode, Need.READ) for update in request.readings]


def _resume(request: meta.ResumeSession) -> Needs:
    inodes = (*request.open_inodes, *request.claims, *(inode for inode, _, _ in request.reserved))
    return [Needed(inode, Need.VISIBLE) for inode in inodes]


NEEDS: dict[type[Request[Any]], Callable[[Any], Needs]] = {
    meta.Lookup: _of_parent(Need.SEARCH),
    meta.GetAttributes: _of_inode(Need.VISIBLE),
    meta.ReadLink: _read_link,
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
    people.ListPeople: _nothing,
    quotas.GetOwnQuotas: _of_inode(Need.VISIBLE),
    self_service.ListPastViews: _of_inode(Need.VISIBLE),  # and each view is checked
    chunkservers.CheckChunkservers: _nothing,
    authority.Renew: _nothing,
    meta.Compound: _nothing,  # each step is checked, like each change of a Reintegrate
    clones.CloneAsUser: _nothing,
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
    meta.ShareData: _share_data,
    meta.NoteReadings: _atime_updates,
    tails.OpenTail: _of_inode(Need.WRITE_DATA),
    tails.CloseTail: _nothing,  # only the session's own tail, whose file may be deleted
    tails.GetKeptTail: _of_inode(Need.VISIBLE),
    modlog.BeginLog: _nothing,
    modlog.ResumeJournal: _nothing,  # only the logs of the same machine
    modlog.Reintegrate: lambda request: [
        *(Needed(inode, Need.WRITE) for inode in request.overwritten),
        *(
            Needed(guard.inode, Need.SEARCH if guard.entries else Need.VISIBLE)
            for guard in request.guards or ()
        ),
    ],
    locks.SetLock: _set_lock,
    locks.Unlock: _of_inode(Need.VISIBLE),
    locks.Withdraw: _of_inode(Need.VISIBLE),
    locks.TestLock: _of_inode(Need.VISIBLE),
    locks.GetSessionLocks: _nothing,
    locks.ReclaimSession: _nothing,
    leases.Claim: _of_inode(Need.VISIBLE),  # renaming a file needs a write lease on it
    leases.ClaimFree: _of_inodes(Need.VISIBLE),
    leases.Confirm: _of_inodes(Need.VISIBLE),
    leases.ReportStuck: _nothing,  # only the session's own write leases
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
    referrals.GetReferral: _of_inode(Need.VISIBLE),
    referrals.CheckOpen: _of_inode(Need.VISIBLE),
    raft.GetMember: _nothing,
}


# --- rights --------------------------------------------------------------------------------------

_STICKY = 0o1000
_SET_USER_ID = 0o4000
_RUNS_AS_GROUP = SET_GROUP_ID | 0o010
_CREATING = (meta.Create, meta.MakeDirectory, meta.MakeSymlink, meta.CreateUnnamed)
_DEVICES = (Kind.CHARACTER_DEVICE, Kind.BLOCK_DEVICE)


def check_rights(tables: Tables, machine: int, request: Request[Any]) -> None:
    """Raise TideError if a machine with limited access may not make the change."""
    access = tables.accesses.get(machine)
    if access is None:
        raise TideError(Code.ACCESS_DENIED, "this machine has no access any more")
    Rights(tables, access).check(request)


class Rights:
    """The rights of one machine in the current state. An inode that does not exist passes the
    check, so the request gets its usual reply."""

    def __init__(self, tables: Tables, access: Access) -> None:
        self._tables = tables
        self._directory = access.directory
        self._volume = tables.accesses.volume_limit(access)
        self._users = users_of(access)
        self._needs_open_volume = (
            tables.volume_roles.restrict and not access.volume and not self._users.is_root
        )

    def check(self, request: Request[Any]) -> None:
        """Raise a TideError that names the missing permission."""
        self.check_volume(request)
        if self._users.is_root:
            return
        for needed in _needs(request):
            if not self._permits(needed):
                code = Code.NOT_PERMITTED if needed.need is Need.OWN else Code.ACCESS_DENIED
                raise TideError(code, f"inode {needed.inode}, for {self._users.title}")
        self._check_values(request)

    def check_volume(self, request: Request[Any]) -> None:
        """Check only the volumes. No change of a file can alter the result: an inode stays in its
        volume."""
        for needed in _needs(request):
            if not self._is_in_volume(needed.inode):
                raise HiddenError(Code.STALE_HANDLE, f"inode {needed.inode}")
            if not isinstance(request, meta.ResumeSession):  # it names files of all volumes
                self._check_copy(needed.inode)

    def allowed(self, request: Request[Any]) -> list[int]:
        """The inodes of a request for which the machine may get an answer."""
        needs = _needs(request)
        needs = [
            needed for needed in needs if self._is_in_volume(needed.inode) and self._permits(needed)
        ]
        return [needed.inode for needed in needs if self._is_open(needed.inode)]

    def attributes(self, number: int) -> Attributes | None:
        """The attributes by which the permissions for an inode are decided, if it exists."""
        inode = self._find(number)[0]
        return None if inode is None else inode.attributes()

    def may_search(self, tables: Tables, directory: Inode) -> bool:
        """Whether a path may lead through a directory of ``tables``, which may be a snapshot."""
        return self.owns(directory) or self._may_search(
            directory, tables.xattrs.of_name(directory, ACCESS)
        )

    def volume_through_trash(self, number: int) -> int:
        """The volume from whose root the machine has a path to an inode in the trash; 0: it has
        none. A machine that is limited to a directory never has one."""
        if self._directory:
            return 0
        return trash_view.volume_reached(self._tables, number, self._may_search, self.owns)

    def _may_search(self, directory: Inode, acl: bytes | None) -> bool:
        entries = None if acl is None else decode(acl)
        return self.owns(directory) or self._users.permits(SEARCH, directory.attributes(), entries)

    def owns(self, inode: Inode) -> bool:
        """Whether the user is the owner or the superuser."""
        return self._users.has_user(inode.uid)

    # --- inodes ------------------------------------------------------------------------------

    def _is_in_volume(self, number: int) -> bool:
        inode = self._find(number)[0] if self._volume else None
        return inode is None or inode.volume == self._volume

    def _check_copy(self, number: int) -> None:
        if self._needs_open_volume and (inode := self._find(number)[0]) is not None:
            check_open_to_users(self._tables, inode.volume)

    def _is_open(self, number: int) -> bool:
        try:
            self._check_copy(number)
        except TideError:
            return False
        return True

    def _permits(self, needed: Needed) -> bool:
        """Whether the user has a permission. The owner has all permissions, as in NFS (RFC 1813,
        section 4.4): a file may have been opened, or changed offline, before its mode was
        changed."""
        if needed.need is Need.VISIBLE:
            return True
        inode, acl = self._find(needed.inode)
        if inode is None or self._users.has_user(inode.uid):
            return True
        entries = None if acl is None else decode(acl)
        wanted = _sufficient(needed.need, inode)
        if not any(
            self._users.permits(permission, inode.attributes(), entries) for permission in wanted
        ):
            return False
        if not (needed.removed and inode.mode & _STICKY):
            return True
        # only its owner may remove it (inode(7))
        removed = self._named(needed.inode, needed.removed)
        return removed is None or self._users.has_user(removed.uid)

    def _find(self, number: int) -> tuple[Inode | None, bytes | None]:
        """An inode and its ACL, also in a snapshot or in the trash. ``.snapshots`` and ``.trash``
        have the permissions of their parent directory."""
        tables = self._tables
        shown = number
        where, number = split(number) if is_in_snapshot(number) else (DIRECTORY, number)
        if where in (DIRECTORY, TRASH):
            return _stored(tables.kv, number)
        if (snapshot := tables.history.list.numbered(where)) is not None:
            return _stored(Past(tables.kv, tables.history, snapshot.epoch), number)
        if is_in_trash(shown):
            return trash_view.inode_with_acl(tables, shown)
        return None, None

    def _named(self, directory: int, name: bytes) -> Inode | None:
        tables = self._tables
        if len(name) > NAME_MAX_BYTES:
            return None  # too long for a key
        if not is_in_snapshot(directory):
            return tables.inodes.get(tables.names.resolve(directory, name))
        return trash_view.inode_named(tables, directory, name) if is_in_trash(directory) else None

    # --- values that only the superuser may set ----------------------------------------------

    def _check_values(self, request: Request[Any]) -> None:
        if isinstance(request, _CREATING):
            is_own = self._users.has_user(request.uid) and self._users.has_group(request.gid)
            _require(
                is_own,
                f"a file of user {request.uid} and group {request.gid}: the access of this machine"
                f" is limited to {self._users.title} and the groups of that access",
            )
            if isinstance(request, meta.Create | meta.CreateUnnamed):
                self._check_new_file(request)
        elif isinstance(request, meta.SetAttributes):
            self._check_attributes(request)
        elif isinstance(request, meta.SetXattr | meta.RemoveXattr):
            is_plain = request.name.startswith(b"user.") or request.name in ACLS
            _require(is_plain, repr(request.name))
        elif isinstance(request, meta.Rename):
            _require(not request.flags & meta.RenameFlags.WHITEOUT, "a device")
            self._check_moved(request)

    def _check_new_file(self, request: meta.Create | meta.CreateUnnamed) -> None:
        _require(getattr(request, "kind", Kind.FILE) not in _DEVICES, "a device")
        directory = self._tables.inodes.get(request.parent)
        if directory is not None and directory.mode & request.mode & SET_GROUP_ID:
            _require(self._users.has_group(directory.gid), f"a program of group {directory.gid}")

    def _check_attributes(self, request: meta.SetAttributes) -> None:
        inode = self._tables.inodes.get(request.inode)
        users = self._users
        if inode is None:
            return
        _require(
            request.uid in (None, inode.uid) or users.has_user(request.uid or 0), "another owner"
        )
        group = inode.gid if request.gid is None else request.gid
        _require(group == inode.gid or users.has_group(group), f"a file of group {group}")
        runs_as_group = (request.mode or 0) & SET_GROUP_ID and inode.kind is not Kind.DIRECTORY
        _require(not runs_as_group or users.has_group(group), f"a program of group {group}")

    def _check_moved(self, request: meta.Rename) -> None:
        """Require write permission on a directory that gets another parent (rename(2), EACCES)."""
        if request.parent == request.new_parent:
            return
        entries = [(request.parent, request.name)]
        if request.flags & meta.RenameFlags.EXCHANGE:
            entries.append((request.new_parent, request.new_name))
        for parent, name in entries:
            exists = self._tables.inodes.get(parent) is not None
            inode = self._named(parent, name) if exists else None
            if inode is not None and inode.kind is Kind.DIRECTORY:
                may_write = self._permits(Needed(inode.number, Need.WRITE))
                _require(may_write, f"directory {inode.number}")


def inodes_of(request: Request[Any]) -> list[int]:
    """The inodes that a request uses."""
    return [needed.inode for needed in _needs(request) if needed.inode]


def _needs(request: Request[Any]) -> list[Needed]:
    needs = NEEDS.get(type(request))
    if needs is None:
        name = type(request).__name__
        raise TideError(Code.WRONG_ROLE, f"a machine with limited access may not send {name}")
    return list(needs(request))


def _sufficient(need: Need, inode: Inode) -> tuple[int, ...]:
    """The permissions of which any one suffices for a user who does not own the inode."""
    is_directory = inode.kind is Kind.DIRECTORY
    if need is Need.READ_OR_WRITE and not is_directory:
        return (READ, SEARCH, WRITE)
    if need in (Need.READ, Need.READ_OR_WRITE):
        return (READ,) if is_directory else (READ, SEARCH)  # executing implies reading
    if need is Need.SEARCH:
        return (SEARCH,)
    has_privileges = inode.mode & _SET_USER_ID or inode.mode & _RUNS_AS_GROUP == _RUNS_AS_GROUP
    if need is Need.OWN or (need is Need.WRITE_DATA and has_privileges):
        return ()
    return (WRITE | SEARCH,) if is_directory else (WRITE,)


def _stored(kv: KeyValue, number: int) -> tuple[Inode | None, bytes | None]:
    packed = kv.get(keys.numbered(keys.INODE, number)) if 0 < number <= keys.NUMBER_MAX else None
    if packed is None:
        return None, None
    inode = decoded(packed)
    return inode, Xattrs(kv).get(number, ACCESS) if inode.xattrs else None


def _require(is_allowed: bool, what: str) -> None:
    if not is_allowed:
        raise TideError(Code.NOT_PERMITTED, what)
