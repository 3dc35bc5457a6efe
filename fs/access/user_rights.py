"""Whether the users of a limited machine may make a request. Does no I/O.

The metaservers decide with their tables (`metaserver/state/rights.py`). Before a client buffers a
change, it decides with its leased cache (`client/modlog/own_rights.py`).
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from enum import Enum, auto
from typing import Any, NamedTuple

from ..acl import NAMES as ACLS
from ..acl import SET_GROUP_ID, decode
from ..attributes import Attributes, Kind
from ..errors import Code, TideError
from ..messages import meta, trash
from ..messages.base import Request
from ..permissions import READ, SEARCH, WRITE
from .machine_users import MachineUsers

_STICKY = 0o1000
_SET_USER_ID = 0o4000
_RUNS_AS_GROUP = SET_GROUP_ID | 0o010
_CREATING = (meta.Create, meta.MakeDirectory, meta.MakeSymlink, meta.CreateUnnamed)
_DEVICES = (Kind.CHARACTER_DEVICE, Kind.BLOCK_DEVICE)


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


def of_inode(need: Need) -> Callable[[Any], Needs]:
    return lambda request: [Needed(request.inode, need)]


def of_parent(need: Need) -> Callable[[Any], Needs]:
    return lambda request: [Needed(request.parent, need)]


def _removal(request: meta.Unlink | meta.RemoveDirectory) -> Needs:
    return [Needed(request.parent, Need.WRITE, request.name)]


def of_rename(request: meta.Rename | trash.Restore) -> Needs:
    return [
        Needed(request.parent, Need.WRITE, request.name),
        Needed(request.new_parent, Need.WRITE, request.new_name),
    ]


def _link(request: meta.Link) -> Needs:
    """Require what the kernel requires with fs.protected_hardlinks (proc(5))."""
    return [Needed(request.inode, Need.WRITE_DATA), Needed(request.parent, Need.WRITE)]


def _set_attributes(request: meta.SetAttributes) -> Needs:
    is_own = (request.mode, request.uid, request.gid, request.atime_ns, request.mtime_ns)
    if any(value is not None for value in is_own):
        yield Needed(request.inode, Need.OWN)
    keeps_privileges = request.size is not None and not request.kill_privileges
    yield Needed(request.inode, Need.WRITE_DATA if keeps_privileges else Need.WRITE)


def _set_xattr(request: meta.SetXattr | meta.RemoveXattr) -> Needs:
    is_plain = request.name.startswith(b"user.")
    return [Needed(request.inode, Need.WRITE if is_plain else Need.OWN)]


def _publish(request: meta.Publish) -> Needs:
    return [Needed(request.inode, Need.WRITE_DATA), Needed(request.source, Need.OWN)]


BUFFERED_NEEDS: dict[type[Request[Any]], Callable[[Any], Needs]] = {
    meta.Create: of_parent(Need.WRITE),
    meta.MakeDirectory: of_parent(Need.WRITE),
    meta.MakeSymlink: of_parent(Need.WRITE),
    meta.Link: _link,
    meta.Unlink: _removal,
    meta.RemoveDirectory: _removal,
    meta.Rename: of_rename,
    meta.SetAttributes: _set_attributes,
    meta.SetXattr: _set_xattr,
    meta.RemoveXattr: _set_xattr,
    meta.Commit: of_inode(Need.WRITE_DATA),
    meta.Publish: _publish,
}
"""The inodes and permissions that are required by each change that a client can buffer."""


class UserRights(ABC):
    """An inode that does not exist passes the check, so the request gets its usual reply."""

    def __init__(self, users: MachineUsers) -> None:
        self._users = users

    @abstractmethod
    def attributes(self, number: int) -> Attributes | None:
        """The attributes by which the permissions for an inode are decided, if it exists."""

    @abstractmethod
    def _acl(self, number: int) -> bytes | None:
        """The access ACL that belongs to ``attributes``, if there is one."""

    @abstractmethod
    def _live(self, number: int) -> Attributes | None:
        """The attributes of an inode that is neither in a snapshot nor in the trash."""

    @abstractmethod
    def _named(self, directory: int, name: bytes) -> Attributes | None:
        """The attributes of a directory's entry, if it exists."""

    def _check_user(self, request: Request[Any], needs: Needs) -> None:
        """Raise a TideError that names the missing permission."""
        if self._users.is_root:
            return
        for needed in needs:
            if not self._permits(needed):
                code = Code.NOT_PERMITTED if needed.need is Need.OWN else Code.ACCESS_DENIED
                raise TideError(code, f"inode {needed.inode}, for {self._users.title}")
        self._check_values(request)

    def _permits(self, needed: Needed) -> bool:
        """Whether the user has a permission. The owner has all permissions, as in NFS (RFC 1813,
        section 4.4): a file may have been opened, or changed offline, before its mode was
        changed."""
        if needed.need is Need.VISIBLE:
            return True
        inode = self.attributes(needed.inode)
        if inode is None or self._users.has_user(inode.uid):
            return True
        acl = self._acl(needed.inode)
        entries = None if acl is None else decode(acl)
        wanted = _sufficient(needed.need, inode)
        if not any(self._users.permits(permission, inode, entries) for permission in wanted):
            return False
        if not (needed.removed and inode.mode & _STICKY):
            return True
        # only its owner may remove it (inode(7))
        removed = self._named(needed.inode, needed.removed)
        return removed is None or self._users.has_user(removed.uid)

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
        directory = self._live(request.parent)
        if directory is not None and directory.mode & request.mode & SET_GROUP_ID:
            _require(self._users.has_group(directory.gid), f"a program of group {directory.gid}")

    def _check_attributes(self, request: meta.SetAttributes) -> None:
        inode = self._live(request.inode)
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
            exists = self._live(parent) is not None
            inode = self._named(parent, name) if exists else None
            if inode is not None and inode.kind is Kind.DIRECTORY:
                may_write = self._permits(Needed(inode.inode, Need.WRITE))
                _require(may_write, f"directory {inode.inode}")


def _sufficient(need: Need, inode: Attributes) -> tuple[int, ...]:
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


def _require(is_allowed: bool, what: str) -> None:
    if not is_allowed:
        raise TideError(Code.NOT_PERMITTED, what)
