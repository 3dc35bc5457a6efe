"""SetXattr and RemoveXattr. ACLs are also extended attributes, and change the mode (acl(5))."""

from ....fs import acl
from ....fs.attributes import MODE_XATTR, Kind
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message
from ....fs.messages.meta import Node, RemoveXattr, SetXattr, XattrFlags
from ....fs.replicated_limits import XATTR_VALUE_MAX_BYTES, XATTRS_PER_INODE_MAX_BYTES
from ..effects import Context
from ..tables.catalog import Tables
from ..tables.dentries import printable
from ..tables.inode import Inode
from .caching_mode import change_caching
from .checks import check_xattr_name
from .permissions import set_access
from .registry import Perform, operation

_NAMESPACES = (b"user", b"trusted", b"security")


@operation(SetXattr)
def set_xattr(tables: Tables, request: SetXattr, payload: Buffer) -> Perform:
    """Set an attribute. CREATE: EXISTS if it exists. REPLACE: NO_ATTRIBUTE if it does not."""
    name, value = request.name, request.value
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
    """Remove an attribute. NO_ATTRIBUTE if it does not exist, except for ACLs.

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
    """NO_SPACE when an inode's values, or its names as listxattr(2) counts them, become too
    large."""
    values, names = len(value), len(name) + 1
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
