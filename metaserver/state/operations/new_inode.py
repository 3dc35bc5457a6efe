"""Shared steps of the operations that create an inode: checks, and inherited attributes."""

from ....fs import acl
from ....fs.attributes import Kind
from ....fs.messages.meta import Entry
from ..effects import Context
from ..tables.catalog import Tables
from ..tables.dentries import FIRST_COOKIE
from ..tables.inode import Inode
from . import permissions
from .checks import already_exists, check_mode, check_name, check_owner


def check_new_entry(
    tables: Tables,
    parent: int,
    name: bytes,
    mode: int,
    uid: int,
    gid: int,
    stored_bytes: int = 0,
) -> Inode:
    """Check that ``name`` can be created for an inode of ``stored_bytes``; return the directory."""
    check_name(name)
    check_mode(mode)
    check_owner(uid, gid)
    directory = tables.inodes.linked_directory(parent)
    if tables.names.find(directory, name) is not None:
        raise already_exists(directory, name)
    check_quotas(tables, directory, uid, gid, stored_bytes)
    return directory


def check_quotas(
    tables: Tables, directory: Inode, uid: int, gid: int, stored_bytes: int = 0
) -> None:
    """Raise OVER_QUOTA if a quota does not allow the inode that ``make_inode`` would create."""
    gid = directory.gid if directory.mode & acl.SET_GROUP_ID else gid
    tables.quotas.check(directory.volume, uid, gid, inodes=1, stored_bytes=stored_bytes)


def make_inode(
    tables: Tables,
    directory: Inode,
    kind: Kind,
    mode: int,
    uid: int,
    gid: int,
    context: Context,
    umask: int = 0,
) -> Inode:
    """Create an inode in the volume of ``directory``. It has no name yet; the caller stores it.

    In a set-group-id directory the inode inherits the group, and a subdirectory also inherits the
    bit (mount(8), "grpid"). The kernel decides whether the caller may set that bit on a file,
    because the server does not know the caller's groups. The inode inherits the default ACL of the
    directory; a symbolic link has no permissions of its own.
    """
    if directory.mode & acl.SET_GROUP_ID:
        gid = directory.gid
        if kind is Kind.DIRECTORY:
            mode |= acl.SET_GROUP_ID
    if kind is Kind.SYMLINK:
        initial = acl.InitialPermissions(mode, None, None)
    else:
        default = permissions.inherited(tables.xattrs, directory)
        initial = acl.initial_permissions(mode, umask, default, is_directory=kind is Kind.DIRECTORY)
    inode = tables.inodes.new(
        kind, initial.mode, uid, gid, context.time_ns, context.inode, directory.volume
    )
    permissions.begin(tables.xattrs, inode, initial)
    if kind is Kind.DIRECTORY:
        inode.links = 2
        inode.next_cookie = FIRST_COOKIE
    else:
        inode.links = 1
    return inode


def add_entry(
    tables: Tables, directory: Inode, name: bytes, inode: Inode, context: Context
) -> Entry:
    """Link an inode into a directory, store both inodes, and return their attributes."""
    tables.names.add(directory, name, inode, context.time_ns)
    tables.inodes.put(inode)
    tables.inodes.put(directory)
    return Entry(inode.attributes(), directory.attributes())
