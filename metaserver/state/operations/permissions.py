"""Keeps the mode and the ACLs of an inode consistent. See `fs/acl.py`. Pure.

The caller stores the inode.
"""

from ....fs import acl
from ....fs.acl import Acl
from ....fs.attributes import Kind
from ..tables.inode import Inode
from ..tables.xattrs import Xattrs

CAPABILITY = b"security.capability"
"""The capabilities of an executable file (capabilities(7))."""


def inherited(xattrs: Xattrs, directory: Inode) -> Acl | None:
    """The default ACL of a directory, if it has one."""
    return _stored(xattrs, directory, acl.DEFAULT)


def begin(xattrs: Xattrs, inode: Inode, initial: acl.InitialPermissions) -> None:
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
