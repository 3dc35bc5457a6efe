"""Changes of attributes: SetAttributes, NoteReadings, SetXattr and RemoveXattr.

A change of owner or group clears set-user-id and similar privileges for every caller (chown(2)),
unless the request also has a new mode. A change of the content clears them only for some callers,
which the client indicates.

A directory's consistency mode is changed as an extended attribute with a special name. It is a
field of the inode, so each reply has it among the attributes. Entries of the directory do not
inherit the field: clients use the mode of a file's nearest ancestor that has one.

ACLs are also extended attributes, and change the mode (acl(5), `fs/acl.py`). The functions that
keep the two consistent leave it to their caller to store the inode.
"""

from ....fs import acl
from ....fs.acl import Acl
from ....fs.attributes import CAPABILITY, MODE_XATTR, Kind
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Done, Message
from ....fs.messages.meta import (
    Node,
    NoteReadings,
    RemoveXattr,
    SetAttributes,
    SetXattr,
    XattrFlags,
)
from ....fs.messages.quotas import Used
from ....fs.replicated_limits import (
    ATIME_UPDATES_MAX,
    XATTR_VALUE_MAX_BYTES,
    XATTRS_PER_INODE_MAX_BYTES,
)
from ..effects import Context
from ..tables.catalog import Tables
from ..tables.dentries import printable
from ..tables.inode import Inode
from ..tables.quotas import Credit
from ..tables.xattrs import Xattrs
from .checks import (
    check_caching,
    check_mode,
    check_owner,
    check_size,
    check_time,
    check_xattr_name,
)
from .registry import Perform, operation
from .resize import resize, stored_bytes_at


@operation(SetAttributes)
def set_attributes(tables: Tables, request: SetAttributes, payload: Buffer) -> Perform:
    """Set attributes. A size updates mtime unless the request has one; ctime is always updated."""
    _check(request)
    if request.size is None:
        inode = tables.inodes.require(request.inode)
    else:
        inode = tables.inodes.file(request.inode)
    _check_quotas(tables, inode, request)

    def perform(context: Context) -> Message:
        if request.size is not None:
            if request.size != inode.size:
                resize(tables, inode, request.size, context)
                inode.data_version += 1
                tables.inodes.note_content(inode)
            inode.mtime_ns = context.time_ns
        _set_mode_and_owner(tables, inode, request)
        _set_times(inode, request, context.time_ns)
        inode.changed(context.time_ns)
        tables.inodes.put(inode)
        return Node(inode.attributes())

    return perform


def _check(request: SetAttributes) -> None:
    check_mode(request.mode or 0)
    check_owner(request.uid or 0, request.gid or 0)
    check_size(request.size)
    check_time(request.atime_ns)
    check_time(request.mtime_ns)
    if (request.atime_now and request.atime_ns is not None) or (
        request.mtime_now and request.mtime_ns is not None
    ):
        raise TideError(Code.INVALID, "a time is given, or it is now; not both")


def _check_quotas(tables: Tables, inode: Inode, request: SetAttributes) -> None:
    """Check the quotas. A new user or group is charged for the whole inode, the other owners for
    its growth."""
    uid = inode.uid if request.uid is None else request.uid
    gid = inode.gid if request.gid is None else request.gid
    size = inode.size if request.size is None else request.size
    if size <= inode.size and (uid, gid) == (inode.uid, inode.gid):
        return
    after = inode.stored_bytes if size == inode.size else stored_bytes_at(tables, inode, size)
    credit = Credit(inode.uid, inode.gid, Used(inode.stored_bytes, 1))
    tables.quotas.check(inode.volume, uid, gid, inodes=1, stored_bytes=after, credit=credit)


def _set_mode_and_owner(tables: Tables, inode: Inode, request: SetAttributes) -> None:
    changes_owner = request.uid is not None or request.gid is not None
    if request.kill_privileges or changes_owner:
        kill_privileges(tables.xattrs, inode)
    if request.mode is not None:
        set_mode(tables.xattrs, inode, request.mode)
    if request.uid is not None:
        inode.uid = request.uid
    if request.gid is not None:
        inode.gid = request.gid


def _set_times(inode: Inode, request: SetAttributes, now_ns: int) -> None:
    if request.atime_now:
        inode.atime_ns = now_ns
    elif request.atime_ns is not None:
        inode.atime_ns = request.atime_ns
    if request.mtime_now:
        inode.mtime_ns = now_ns
    elif request.mtime_ns is not None:
        inode.mtime_ns = request.mtime_ns


# --- access times --------------------------------------------------------------------------------


@operation(NoteReadings)
def update_atimes(tables: Tables, request: NoteReadings, payload: Buffer) -> Perform:
    """Update the atimes. Inodes that were deleted or have changed since the read are skipped."""
    if len(request.readings) > ATIME_UPDATES_MAX:
        raise TideError(
            Code.INVALID, f"{len(request.readings)} readings; {ATIME_UPDATES_MAX} are the most"
        )
    for update in request.readings:
        check_time(update.atime_ns)

    def perform(context: Context) -> Message:
        for update in request.readings:
            inode = tables.inodes.get(update.inode)
            if inode is not None and inode.change == update.change:
                inode.atime_ns = max(min(inode.atime_ns, context.time_ns), update.atime_ns)
                tables.inodes.put(inode)
        return Done()

    return perform


# --- extended attributes -------------------------------------------------------------------------

_NAMESPACES = (b"user", b"trusted", b"security")


@operation(SetXattr)
def set_xattr(tables: Tables, request: SetXattr, payload: Buffer) -> Perform:
    """Set an attribute. CREATE: EXISTS if it exists. REPLACE: NO_ATTRIBUTE if it does not."""
    name = request.name
    value = request.value
    check_xattr_name(name)
    if request.flags not in (XattrFlags.NONE, XattrFlags.CREATE, XattrFlags.REPLACE):
        raise TideError(Code.INVALID, f"setxattr flags {request.flags:#x}")
    if len(value) > XATTR_VALUE_MAX_BYTES:
        raise TideError(
            Code.ATTRIBUTE_TOO_LARGE,
            f"{printable(name)} may have {XATTR_VALUE_MAX_BYTES} bytes, not {len(value)}",
        )
    inode = tables.inodes.require(request.inode)
    if name == MODE_XATTR:
        if not value:
            raise TideError(Code.INVALID, "a mode has a name")
        return change_caching(tables, inode, value, request.flags)
    _check_name_of(inode, name)
    access = acl.decode(value) if name in acl.NAMES else None
    exists = tables.xattrs.of_name(inode, name) is not None
    if exists and request.flags & XattrFlags.CREATE:
        raise TideError(Code.EXISTS, f"attribute {printable(name)} of inode {inode.number}")
    if not exists and request.flags & XattrFlags.REPLACE:
        raise _missing(inode.number, name)
    _check_space(tables, inode.number, name, value)

    def perform(context: Context) -> Message:
        if access == ():
            tables.xattrs.delete(inode, name)
        elif access is not None and name == acl.ACCESS:
            set_access(tables.xattrs, inode, access)
        else:
            tables.xattrs.put(inode, name, value)
        if request.kill_set_group_id and access:
            inode.mode &= ~acl.SET_GROUP_ID
        inode.changed(context.time_ns)
        tables.inodes.put(inode)
        return Node(inode.attributes())

    return perform


@operation(RemoveXattr)
def remove_xattr(tables: Tables, request: RemoveXattr, payload: Buffer) -> Perform:
    """Remove an attribute. Raises NO_ATTRIBUTE if it does not exist, except for ACLs.

    The mode does not change when an ACL is removed: its group bits remain those of the mask.
    """
    name = request.name
    check_xattr_name(name)
    inode = tables.inodes.require(request.inode)
    if name == MODE_XATTR:
        return change_caching(tables, inode, b"")
    _check_name_of(inode, name)
    if tables.xattrs.of_name(inode, name) is None:
        if name in acl.NAMES:
            return lambda context: Node(inode.attributes())
        raise _missing(inode.number, name)

    def perform(context: Context) -> Message:
        tables.xattrs.delete(inode, name)
        inode.changed(context.time_ns)
        tables.inodes.put(inode)
        return Node(inode.attributes())

    return perform


def _check_name_of(inode: Inode, name: bytes) -> None:
    """Check whether an inode of this kind can have an attribute of this name (xattr(7)). The kernel
    restricts some of them to root."""
    namespace, dot, rest = name.partition(b".")
    what = f"attribute {printable(name)} of inode {inode.number}, a {inode.kind.name}"
    if name in acl.NAMES:
        if inode.kind is Kind.SYMLINK:
            raise TideError(Code.NOT_SUPPORTED, what)
        if name == acl.DEFAULT and inode.kind is not Kind.DIRECTORY:
            raise TideError(Code.ACCESS_DENIED, f"{what}: only a directory has a default list")
    elif namespace not in _NAMESPACES or not dot:
        raise TideError(Code.NOT_SUPPORTED, f"{what}: it is user., trusted. or security.")
    elif not rest:
        raise TideError(Code.INVALID, f"{what}: nothing follows the dot")
    elif namespace == b"user" and inode.kind not in (Kind.FILE, Kind.DIRECTORY):
        raise TideError(Code.NOT_PERMITTED, f"{what}: only files and directories have them")


def _missing(inode: int, name: bytes) -> TideError:
    return TideError(Code.NO_ATTRIBUTE, f"attribute {printable(name)} of inode {inode}")


def _check_space(tables: Tables, inode: int, name: bytes, value: bytes) -> None:
    """Raise NO_SPACE when an inode's values, or its names as listxattr(2) counts them, become too
    large."""
    values = len(value)
    names = len(name) + 1
    for other, other_value in tables.xattrs.of(inode):
        if other != name:
            values += len(other_value)
            names += len(other) + 1
    if max(values, names) > XATTRS_PER_INODE_MAX_BYTES:
        raise TideError(
            Code.NO_SPACE,
            f"the attributes of inode {inode} may have {XATTRS_PER_INODE_MAX_BYTES} bytes"
            " together; remove some first",
        )


# --- the consistency mode ------------------------------------------------------------------------


def change_caching(
    tables: Tables, inode: Inode, value: bytes, flags: int = XattrFlags.NONE
) -> Perform:
    """Set the consistency mode of a directory; an empty ``value`` removes it. Flags are as in
    SetXattr. The mode of a volume is the mode of its root."""
    mode = value.decode("ascii", "replace")
    if inode.kind is not Kind.DIRECTORY:
        raise TideError(
            Code.NOT_A_DIRECTORY, f"inode {inode.number}: a file has the mode of its directory"
        )
    check_caching(mode)
    if inode.caching and flags & XattrFlags.CREATE:
        raise TideError(Code.EXISTS, f"directory {inode.number} has the mode {inode.caching}")
    if not inode.caching and (flags & XattrFlags.REPLACE or not mode):
        raise TideError(
            Code.NO_ATTRIBUTE, f"attribute {printable(MODE_XATTR)} of directory {inode.number}"
        )

    def perform(context: Context) -> Message:
        inode.caching = mode
        inode.changed(context.time_ns)
        tables.inodes.put(inode)
        if inode.number == inode.volume:
            volume = tables.volumes.get(inode.volume)
            volume.mode = mode
            tables.volumes.put(volume)
        return Node(inode.attributes())

    return perform


# --- permissions ---------------------------------------------------------------------------------

"""The capabilities of an executable file (capabilities(7))."""


def default_acl(xattrs: Xattrs, directory: Inode) -> Acl | None:
    """The default ACL of a directory, if it has one."""
    return _stored(xattrs, directory, acl.DEFAULT)


def store_initial_acls(xattrs: Xattrs, inode: Inode, initial: acl.InitialPermissions) -> None:
    """Store the initial ACLs of a new inode."""
    if initial.access is not None:
        xattrs.put(inode, acl.ACCESS, acl.encode(initial.access))
    if initial.default is not None:
        xattrs.put(inode, acl.DEFAULT, acl.encode(initial.default))


def set_mode(xattrs: Xattrs, inode: Inode, mode: int) -> None:
    """Set the mode and update the access ACL, as chmod(2) does."""
    inode.mode = mode
    access = _stored(xattrs, inode, acl.ACCESS)
    if access is not None:
        xattrs.put(inode, acl.ACCESS, acl.encode(acl.with_mode(access, mode)))


def set_access(xattrs: Xattrs, inode: Inode, access: Acl) -> None:
    """Set the access ACL of an inode, which must not be empty, and the mode that it implies."""
    inode.mode = (inode.mode & ~acl.PERMISSIONS) | acl.mode_bits(access)
    if acl.is_minimal(access):
        xattrs.delete(inode, acl.ACCESS)
    else:
        xattrs.put(inode, acl.ACCESS, acl.encode(access))


def kill_privileges(xattrs: Xattrs, inode: Inode) -> None:
    """Remove set-user-id, set-group-id if the group may execute the file, and capabilities, as a
    write or a change of the owner does. A directory keeps them (chown(2))."""
    if inode.kind is not Kind.DIRECTORY:
        inode.mode = acl.without_privileges(inode.mode)
        xattrs.delete(inode, CAPABILITY)


def _stored(xattrs: Xattrs, inode: Inode, name: bytes) -> Acl | None:
    value = xattrs.of_name(inode, name)
    return None if value is None else acl.decode(value)
