"""Predicts the replies to changes of inodes under a write lease. Does no I/O.

Such a change can be applied locally and sent later (`fs/messages/leases.py` defines write leases).
A request without a prediction goes to the metaservers, so rare cases are omitted. A prediction must
equal the reply of `metaserver/state/operations` field by field, because the client continues from
it; a test compares the two.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec.structs import replace

from ...fs import acl
from ...fs.attributes import CAPABILITY, Attributes, Kind, ctime_after_write
from ...fs.imports import on_demand
from ...fs.limits import BUFFERED_DELETION_DEPTH_MAX, INLINE_MAX_BYTES, LINKS_MAX
from ...fs.messages.base import Message
from ...fs.messages.leases import Scope
from ...fs.messages.meta import (
    Change,
    Commit,
    Create,
    EntryReply,
    Link,
    MakeDirectory,
    MakeSymlink,
    Node,
    Publish,
    Removed,
    RemoveDirectory,
    RemoveXattr,
    Rename,
    RenameDone,
    RenameFlags,
    SetAttributes,
    SetXattr,
    Unlink,
    XattrFlags,
)
from ...fs.messages.modlog import Ancestor
from ..cache.attributes import ROOT_SCOPE, AttributesCache
from ..cache.dentries import ABSENT, Absence, DentryCache

if TYPE_CHECKING:
    from . import openings
else:
    openings = on_demand(".openings", __package__)

SYMLINK_MODE = 0o777
_USER = b"user."
_RESERVED = b"user.tidefs."


class ExclusiveView:
    """A view of the caches that shows only what write leases guarantee. The session lease is
    checked once for a change: the answers count only while ``is_valid``."""

    def __init__(
        self,
        attributes: AttributesCache,
        names: DentryCache,
        is_inline: Callable[[int], bool],
        logs_xattrs: Callable[[int], bool],
        *,
        shows_xattrs: bool,
    ) -> None:
        """``is_inline``: whether the data of a file is certainly stored in its inode.
        ``logs_xattrs``: whether the log may take a change of an inode's extended attributes.
        ``shows_xattrs`` is false in a mode that can work offline: its persistent cache learns ACLs
        only from the servers."""
        self.shows_xattrs = shows_xattrs
        self._logs_xattrs = logs_xattrs
        self.is_inline = is_inline
        self.is_valid = attributes.has_session_lease
        self.attributes = attributes.predictable
        self._attributes = attributes
        self._names = names
        self._path: dict[int, tuple[Attributes, Ancestor]] = {}
        """The last ancestor at each height, which the next deletion probably shares."""

    def lookup(self, parent: int, name: bytes) -> int | Absence | None:
        """The inode of a name in a directory under a write lease. None if it is not cached, or may
        be the root of another volume, which cannot be removed or renamed (EBUSY)."""
        found = self._names.get(parent, name)
        return None if isinstance(found, int) and not self.in_one_volume(parent, found) else found

    def xattr(self, inode: int, name: bytes) -> bytes | Absence | None:
        """An extended attribute of an inode under a write lease. None if it is not cached."""
        known = self._attributes.peek(inode)
        if known is not None and not known.attributes.has_xattrs:
            return ABSENT
        if known is None or not (self.shows_xattrs and known.knows(name)):
            return None
        value = known.xattrs.get(name)
        return ABSENT if value is None else value

    def changeable_xattrs(self, inode: int) -> dict[bytes, bytes] | None:
        """All extended attributes of an inode, if they are cached and their changes may be
        predicted."""
        known = self._attributes.peek(inode)
        if known is None or not (known.xattrs_complete and self.shows_xattrs):
            return None
        if not self._logs_xattrs(inode):
            return None
        return {name: value for name, value in known.xattrs.items() if value is not None}

    def lacks_default_acl(self, directory: int) -> bool:
        """Whether creations in a directory can be predicted once its default ACL is fetched."""
        is_predictable = self.shows_xattrs and self.attributes(directory) is not None
        return is_predictable and self.xattr(directory, acl.DEFAULT) is None

    def shows_acls(self, inode: Attributes) -> bool:
        """Whether changes of an inode may be predicted, although they can change its ACLs."""
        return self.shows_xattrs or not inode.has_xattrs

    def scope(self, inode: int) -> Scope:
        """The scope of an inode that is or was under a write lease."""
        known = self._attributes.peek(inode)
        return ROOT_SCOPE if known is None else known.scope

    def ancestors(self, directory: int) -> tuple[tuple[Ancestor, ...], int]:
        """The path from a directory up to the root of its volume, as far as leases guarantee it,
        and the next directory on the path; 0: the path is complete."""
        volume = self.scope(directory).volume
        peek = self._attributes.peek
        leased = self._attributes.leases.readable
        found: list[Ancestor] = []
        while directory and len(found) < BUFFERED_DELETION_DEPTH_MAX:
            known = peek(directory)
            last = self._path.get(len(found))
            if known is None or known.changing or directory not in leased:
                break
            if last is None or last[0] is not known.attributes:  # a move changes them too
                parent = 0 if directory == volume else self._names.get(directory, b"..")
                if not isinstance(parent, int):
                    break
                last = known.attributes, Ancestor.of(known.attributes, parent)
                self._path[len(found)] = last
            found.append(last[1])
            directory = last[1].parent
        return tuple(found), directory

    def below(self, directory: Attributes) -> tuple[Attributes, ...] | None:
        """See ``leased_below``."""
        return openings.leased_below(directory, self._attributes, self._names)

    def in_one_volume(self, inode: int, other: int) -> bool:
        """Whether two leased inodes are in the same volume. Links cannot cross volumes (EXDEV)."""
        first = self._attributes.peek(inode)
        second = self._attributes.peek(other)
        scope = ROOT_SCOPE if first is None else first.scope
        return scope.volume == (ROOT_SCOPE if second is None else second.scope).volume


class Prediction(msgspec.Struct):
    """A predicted reply. ``before`` and ``after``: see ``log.Record``."""

    reply: Message
    before: Attributes | None
    after: tuple[Attributes, ...]


Predictor = Callable[[ExclusiveView, Any, int, int], Prediction | None]
"""The arguments are the view, the request, the time of the change and a new inode's number. The
result is None if the request must be sent to the metaservers."""


def _with_entries(
    directory: Attributes, more: int, now_ns: int, changes: int = 1, links: int = 0
) -> Attributes:
    """A directory after ``changes`` entry changes, which added ``more`` entries and ``links``."""
    return replace(
        directory,
        size=directory.size + more,
        links=directory.links + links,
        mtime_ns=now_ns,
        ctime_ns=now_ns,
        change=directory.change + changes,
        data_version=directory.data_version + changes,
        content_version=0,
    )


def _changed(inode: Attributes, now_ns: int, *, links: int = 0) -> Attributes:
    return replace(inode, links=inode.links + links, ctime_ns=now_ns, change=inode.change + 1)


def _directory_without(view: ExclusiveView, parent: int, name: bytes) -> Attributes | None:
    """The directory, if it certainly has no such name."""
    directory = view.attributes(parent)
    if directory is None or not directory.links or view.lookup(parent, name) is not ABSENT:
        return None
    return directory


# --- requests that create an inode ---------------------------------------------------------------


def _new_inode(
    view: ExclusiveView, request: Any, kind: Kind, now_ns: int, number: int
) -> Prediction | None:
    directory = _directory_without(view, request.parent, request.name)
    if directory is None or not number:
        return None
    default = ABSENT if kind is Kind.SYMLINK else view.xattr(directory.inode, acl.DEFAULT)
    if default is None:
        return None
    is_directory = kind is Kind.DIRECTORY
    if is_directory and directory.links >= LINKS_MAX:
        return None
    mode = SYMLINK_MODE
    has_acls = False
    if kind is not Kind.SYMLINK:
        inherited = None if default is ABSENT else acl.decode(default)
        mode, *acls = acl.initial_permissions(
            request.mode, request.umask, inherited, is_directory=is_directory
        )
        has_acls = any(acls)
    gid = request.gid
    if directory.mode & acl.SET_GROUP_ID:
        gid = directory.gid
        mode |= acl.SET_GROUP_ID if is_directory else 0
    size = len(request.target) if kind is Kind.SYMLINK else 0
    times = now_ns, now_ns, now_ns
    links = 2 if is_directory else 1
    device = getattr(request, "device", 0)
    made = Attributes(
        number, kind, mode, links, request.uid, gid, device, size, size, *times, 1, 1, has_acls
    )
    after = _with_entries(directory, 1, now_ns, links=is_directory)
    return Prediction(EntryReply(made, after, leased=True), None, (made, after))


def inherited_acls(created: Attributes, default: bytes) -> dict[bytes, bytes | None]:
    """The extended attributes of a new inode in a directory with this default ACL."""
    _, *acls = acl.initial_permissions(
        created.mode, 0, acl.decode(default), is_directory=created.kind is Kind.DIRECTORY
    )
    return {
        name: acl.encode(access_list)
        for name, access_list in zip(acl.NAMES, acls, strict=True)
        if access_list
    }


def _create(view: ExclusiveView, request: Create, now_ns: int, number: int) -> Prediction | None:
    return _new_inode(view, request, request.kind, now_ns, number)


def _mkdir(
    view: ExclusiveView, request: MakeDirectory, now_ns: int, number: int
) -> Prediction | None:
    return _new_inode(view, request, Kind.DIRECTORY, now_ns, number)


def _symlink(
    view: ExclusiveView, request: MakeSymlink, now_ns: int, number: int
) -> Prediction | None:
    return _new_inode(view, request, Kind.SYMLINK, now_ns, number)


# --- requests that change names ------------------------------------------------------------------


def _link(view: ExclusiveView, request: Link, now_ns: int, number: int) -> Prediction | None:
    inode = view.attributes(request.inode)
    directory = _directory_without(view, request.parent, request.name)
    if inode is None or directory is None or not 0 < inode.links < LINKS_MAX:
        return None
    if inode.kind is Kind.DIRECTORY or not view.in_one_volume(inode.inode, directory.inode):
        return None
    after = _changed(inode, now_ns, links=1), _with_entries(directory, 1, now_ns)
    return Prediction(EntryReply(*after, leased=True), inode, after)


def _entry(view: ExclusiveView, parent: int, name: bytes) -> tuple[Attributes, Attributes] | None:
    """A directory and the inode of a name in it, if both are under a write lease."""
    directory = view.attributes(parent)
    number = view.lookup(parent, name)
    if directory is None or not isinstance(number, int) or name in (b".", b".."):
        return None
    inode = view.attributes(number)
    return None if inode is None else (directory, inode)


def _unlink(view: ExclusiveView, request: Unlink, now_ns: int, number: int) -> Prediction | None:
    found = _entry(view, request.parent, request.name)
    if found is None or found[1].kind is Kind.DIRECTORY:
        return None
    directory, inode = found
    after = _changed(inode, now_ns, links=-1), _with_entries(directory, -1, now_ns)
    return Prediction(Removed(*after), inode, after)


def _rmdir(
    view: ExclusiveView, request: RemoveDirectory, now_ns: int, number: int
) -> Prediction | None:
    found = _entry(view, request.parent, request.name)
    if found is None or found[1].kind is not Kind.DIRECTORY or found[1].size:
        return None
    directory, inode = found
    gone = _changed(inode, now_ns, links=-inode.links)
    after = gone, _with_entries(directory, -1, now_ns, links=-1)
    return Prediction(Removed(*after), inode, after)


def _rename(view: ExclusiveView, request: Rename, now_ns: int, number: int) -> Prediction | None:
    """Predict a rename, except exchanges and directories that change parent or replace another."""
    found = _entry(view, request.parent, request.name)
    is_within = view.in_one_volume(request.parent, request.new_parent)
    new_directory = view.attributes(request.new_parent) if is_within else None
    if found is None or new_directory is None or request.flags & ~RenameFlags.NOREPLACE:
        return None
    directory, moved = found
    is_same = request.parent == request.new_parent
    existing = view.lookup(request.new_parent, request.new_name)
    if existing is None or not new_directory.links or request.new_name in (b".", b".."):
        return None
    displaced = None
    if isinstance(existing, int):
        displaced = view.attributes(existing)
        if displaced is None or existing == moved.inode or request.flags:
            return None
        if Kind.DIRECTORY in (moved.kind, displaced.kind):
            return None
    elif moved.kind is Kind.DIRECTORY and not is_same:
        return None
    is_added = displaced is None
    if is_same:
        before = after = _with_entries(directory, 0 if is_added else -1, now_ns, changes=2)
    else:
        before = _with_entries(directory, -1, now_ns)
        after = _with_entries(new_directory, 1 if is_added else 0, now_ns)
    gone = None if displaced is None else _changed(displaced, now_ns, links=-1)
    changed = _changed(moved, now_ns), before, after
    reply = RenameDone(*changed, gone)
    return Prediction(reply, moved, changed if gone is None else (*changed, gone))


# --- requests that change an inode ---------------------------------------------------------------


def kills_privileges(request: SetAttributes) -> bool:
    """Whether a change removes the set-id bits and capabilities of a file (chown(2))."""
    return request.kill_privileges or request.uid is not None or request.gid is not None


def _set_attributes(
    view: ExclusiveView, request: SetAttributes, now_ns: int, number: int
) -> Prediction | None:
    inode = view.attributes(request.inode)
    if inode is None or not view.shows_acls(inode):
        return None
    kills = kills_privileges(request) and inode.kind is not Kind.DIRECTORY
    if kills and view.xattr(inode.inode, CAPABILITY) is not ABSENT:
        return None  # the inode may lose its last extended attribute
    after = inode
    if request.size is not None:
        if request.size > INLINE_MAX_BYTES or not view.is_inline(inode.inode):
            return None
        after = replace(
            after,
            size=request.size,
            stored_bytes=min(inode.stored_bytes, request.size),
            data_version=(
                inode.data_version if request.size == inode.size else inode.data_version + 1
            ),
            content_version=(
                inode.content_version if request.size == inode.size else inode.data_version + 1
            ),
            mtime_ns=now_ns,
        )
    mode = acl.without_privileges(inode.mode) if kills else inode.mode
    atime_ns = inode.atime_ns if request.atime_ns is None else request.atime_ns
    mtime_ns = after.mtime_ns if request.mtime_ns is None else request.mtime_ns
    after = replace(
        after,
        mode=mode if request.mode is None else request.mode,
        uid=inode.uid if request.uid is None else request.uid,
        gid=inode.gid if request.gid is None else request.gid,
        atime_ns=now_ns if request.atime_now else atime_ns,
        mtime_ns=now_ns if request.mtime_now else mtime_ns,
    )
    return _of_inode(inode, after, now_ns)


def _of_inode(before: Attributes, after: Attributes, now_ns: int) -> Prediction:
    """The prediction for a change of one inode. ``after`` lacks the new ctime and ``change``."""
    after = replace(after, ctime_ns=now_ns, change=before.change + 1)
    return Prediction(Node(after), before, (after,))


def _commit(view: ExclusiveView, request: Commit, now_ns: int, number: int) -> Prediction | None:
    inode = view.attributes(request.inode)
    if inode is None or not request.patches or not view.is_inline(inode.inode):
        return None
    end = 0
    for patch in request.patches:
        end = max(end, patch.offset + patch.length)
    if end > INLINE_MAX_BYTES:
        return None
    after = replace(
        inode,
        size=max(inode.size, request.size, end),
        stored_bytes=max(inode.stored_bytes, end),
        mtime_ns=now_ns if request.mtime_ns is None else request.mtime_ns,
        data_version=inode.data_version + 1,
        content_version=inode.data_version + 1,
    )
    return _of_inode(inode, after, ctime_after_write(inode.ctime_ns, request.written_ns, now_ns))


def _publish(view: ExclusiveView, request: Publish, now_ns: int, number: int) -> Prediction | None:
    """Predict the Publish of a file whose data fits in the inode and has no trailing hole."""
    inode = view.attributes(request.inode)
    if inode is None or request.source or request.base or request.size > INLINE_MAX_BYTES:
        return None
    after = replace(
        inode,
        size=request.size,
        stored_bytes=request.size,
        mtime_ns=now_ns if request.mtime_ns is None else request.mtime_ns,
        data_version=inode.data_version + 1,
        content_version=inode.data_version + 1,
    )
    return _of_inode(inode, after, ctime_after_write(inode.ctime_ns, request.written_ns, now_ns))


# --- requests that change extended attributes ----------------------------------------------------


def _is_ordinary(name: bytes) -> bool:
    """Whether every file and directory can have this attribute, without any side effect."""
    return name.startswith(_USER) and name != _USER and not name.startswith(_RESERVED)


def stored_access_acl(value: bytes) -> bytes | None:
    """What the servers store for a valid access ACL: nothing if the mode can express it."""
    access = acl.decode(value)
    return acl.encode(access) if access and not acl.is_minimal(access) else None


def equivalent_mode(view: ExclusiveView, request: SetXattr) -> int | None:
    """The mode for a chmod(2) that has the effect of a new access ACL (acl(5)), if there is one."""
    inode = view.attributes(request.inode)
    if inode is None or request.name != acl.ACCESS or request.flags or inode.kind is Kind.SYMLINK:
        return None
    old = view.xattr(inode.inode, acl.ACCESS)
    new = acl.decode(request.value)
    if old is None or not (new and view.shows_xattrs):
        return None
    if request.kill_set_group_id and inode.mode & acl.SET_GROUP_ID:
        return None
    mode = (inode.mode & ~acl.PERMISSIONS) | acl.mode_bits(new)
    is_same = acl.is_minimal(new) if old is ABSENT else acl.with_mode(acl.decode(old), mode) == new
    # A client with limited access may keep the set-id bits of a file, but not set them.
    has_privileges = inode.kind is not Kind.DIRECTORY and mode & ~acl.PERMISSIONS
    return mode if is_same and not has_privileges else None


def certainly_lacks(view: ExclusiveView, number: int, name: bytes) -> bool:
    """Whether an inode could have an extended attribute, and its write lease shows that it has
    not."""
    inode = view.attributes(number)
    if inode is None or inode.kind not in (Kind.FILE, Kind.DIRECTORY):
        return False
    acls = acl.NAMES if inode.kind is Kind.DIRECTORY else (acl.ACCESS,)
    is_possible = (name in acls and view.shows_xattrs) or _is_ordinary(name)
    return is_possible and view.xattr(number, name) is ABSENT and view.is_valid()


def _change_xattr(
    view: ExclusiveView, request: SetXattr | RemoveXattr, now_ns: int, number: int
) -> Prediction | None:
    """Only for regular files: the ACLs of a directory also protect the later changes below it."""
    inode = view.attributes(request.inode)
    name = request.name
    xattrs = view.changeable_xattrs(request.inode)
    if inode is None or xattrs is None or inode.kind is not Kind.FILE:
        return None
    if not (name == acl.ACCESS or _is_ordinary(name)):
        return None
    exists = xattrs.pop(name, None) is not None
    mode = inode.mode
    if isinstance(request, RemoveXattr):
        if not exists:
            return None
    else:
        flags = XattrFlags.NONE, XattrFlags.REPLACE if exists else XattrFlags.CREATE
        if request.flags not in flags or not _fits(xattrs | {name: request.value}):
            return None
        value: bytes | None = request.value
        if name == acl.ACCESS:
            value = stored_access_acl(request.value)
            if access := acl.decode(request.value):
                mode = (mode & ~acl.PERMISSIONS) | acl.mode_bits(access)
                if request.kill_set_group_id:
                    mode &= ~acl.SET_GROUP_ID
        if value is not None:
            xattrs[name] = value
    return _of_inode(inode, replace(inode, mode=mode, has_xattrs=bool(xattrs)), now_ns)


def _fits(xattrs: dict[bytes, bytes]) -> bool:
    """The log holds no more of a file's attributes than of its data, far below the limit of the
    servers."""
    return sum(len(name) + 1 + len(value) for name, value in xattrs.items()) <= INLINE_MAX_BYTES


PREDICTORS: dict[type[Change[Any]], Predictor] = {
    Create: _create,
    MakeDirectory: _mkdir,
    MakeSymlink: _symlink,
    Link: _link,
    Unlink: _unlink,
    RemoveDirectory: _rmdir,
    Rename: _rename,
    SetAttributes: _set_attributes,
    Commit: _commit,
    Publish: _publish,
    SetXattr: _change_xattr,
    RemoveXattr: _change_xattr,
}
