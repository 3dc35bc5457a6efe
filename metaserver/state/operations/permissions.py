"""Modes and access lists of inodes, which always agree. See `fs/acl.py`. Pure.

The caller puts the inode.
"""

from ....fs import acl
from ....fs.acl import Acl
from ....fs.attributes import Kind
from ..tables.inode import Inode
from ..tables.xattrs import Xattrs

CAPABILITY = b"security.capability"
"""The capabilities of an executable file (capabilities(7))."""


def inherited(xattrs: Xattrs, directory: Inode) -> Acl | None:
    """The default access list of a directory, if it has one."""
    return _stored(xattrs, directory, acl.DEFAULT)


def begin(xattrs: Xattrs, inode: Inode, born: acl.Born) -> None:
    """Store the access lists that a new inode begins with."""
    if born.access is not None:
        xattrs.put(inode, acl.ACCESS, acl.encode(born.access))
    if born.default is not None:
        xattrs.put(inode, acl.DEFAULT, acl.encode(born.default))


def set_mode(xattrs: Xattrs, inode: Inode, mode: int) -> None:
    """chmod(2)."""
    inode.mode = mode
    access = _stored(xattrs, inode, acl.ACCESS)
    if access is not None:
        xattrs.put(inode, acl.ACCESS, acl.encode(acl.with_mode(access, mode)))


def set_access(xattrs: Xattrs, inode: Inode, access: Acl) -> None:
    """Set the access list of an inode, which has entries, and the mode that follows from it."""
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
