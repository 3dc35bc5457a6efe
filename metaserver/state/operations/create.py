"""The operations that create an inode: Create, CreateUnnamed, MakeDirectory and MakeSymlink."""

from ....fs import acl
from ....fs.attributes import Kind
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message
from ....fs.messages.meta import Create, CreateUnnamed, EntryReply, MakeDirectory, MakeSymlink, Node
from ....fs.replicated_limits import SYMLINK_MAX_BYTES
from ..effects import Context
from ..tables.catalog import Tables
from ..tables.dentries import FIRST_COOKIE, printable
from ..tables.inode import Inode
from .attributes import default_acl, store_initial_acls
from .checks import (
    already_exists,
    check_device,
    check_link_limit,
    check_mode,
    check_name,
    check_owner,
)
from .registry import Perform, operation

_DEVICES = (Kind.CHARACTER_DEVICE, Kind.BLOCK_DEVICE)


@operation(Create)
def create(tables: Tables, request: Create, payload: Buffer) -> Perform:
    """Create an inode. Raises EXISTS if the name exists, except that a non-exclusive request
    returns an existing regular file."""
    check_name(request.name)
    check_mode(request.mode)
    check_owner(request.uid, request.gid)
    check_device(request.device)
    check_mode(request.umask)
    if request.kind in (Kind.DIRECTORY, Kind.SYMLINK):
        raise TideError(Code.INVALID, f"{request.kind.name} has a request of its own")
    directory = tables.inodes.linked_directory(request.parent)
    dentry = tables.names.find(directory, request.name)
    if dentry is not None:
        found = _existing_file(tables, request, directory, dentry.inode)
        return lambda context: EntryReply(found.attributes(), directory.attributes())
    check_quotas(tables, directory, request.uid, request.gid)

    def perform(context: Context) -> Message:
        inode = make_inode(
            tables,
            directory,
            request.kind,
            request.mode,
            request.uid,
            request.gid,
            context,
            request.umask,
        )
        if request.kind in _DEVICES:
            inode.device = request.device
        return add_entry(tables, directory, request.name, inode, context)

    return perform


def _existing_file(tables: Tables, request: Create, directory: Inode, number: int) -> Inode:
    if request.exclusive or request.kind is not Kind.FILE:
        raise already_exists(directory, request.name)
    found = tables.inodes.require(number)
    if found.kind is Kind.DIRECTORY:
        raise TideError(
            Code.IS_A_DIRECTORY, f"{printable(request.name)} in directory {directory.number}"
        )
    if found.kind is not Kind.FILE:
        raise already_exists(directory, request.name)
    return found


@operation(CreateUnnamed)
def create_unnamed(tables: Tables, request: CreateUnnamed, payload: Buffer) -> Perform:
    """Create an orphan. The directory or file beside which it is created does not change."""
    check_mode(request.mode)
    check_mode(request.umask)
    uid = request.uid
    gid = request.gid
    mode = request.mode
    umask = request.umask
    check_owner(uid, gid)
    directory = tables.inodes.require(request.parent)
    if directory.kind is not Kind.FILE:
        directory = tables.inodes.linked_directory(request.parent)
    check_quotas(tables, directory, uid, gid)

    def perform(context: Context) -> Message:
        inode = make_inode(tables, directory, Kind.FILE, mode, uid, gid, context, umask)
        inode.links = 0
        tables.inodes.begin_unnamed(inode, linkable=request.linkable)
        tables.inodes.put(inode)
        return Node(inode.attributes())

    return perform


@operation(MakeDirectory)
def make_directory(tables: Tables, request: MakeDirectory, payload: Buffer) -> Perform:
    """Create a directory. Its ``..`` is another link to its parent."""
    uid = request.uid
    gid = request.gid
    mode = request.mode
    umask = request.umask
    check_mode(umask)
    directory = check_new_entry(tables, request.parent, request.name, mode, uid, gid)
    check_link_limit(directory)

    def perform(context: Context) -> Message:
        inode = make_inode(tables, directory, Kind.DIRECTORY, mode, uid, gid, context, umask)
        return add_entry(tables, directory, request.name, inode, context)

    return perform


_MODE = 0o777  # symlink(7): the permissions of a link are never used


@operation(MakeSymlink)
def make_symlink(tables: Tables, request: MakeSymlink, payload: Buffer) -> Perform:
    """Create a symbolic link. Its size is the length of its target (POSIX lstat)."""
    target = request.target
    if len(target) > SYMLINK_MAX_BYTES:
        raise TideError(
            Code.NAME_TOO_LONG,
            f"a link's target has at most {SYMLINK_MAX_BYTES} bytes, not {len(target)}",
        )
    if not target or b"\0" in target:
        raise TideError(Code.INVALID, "a link's target is not empty and has no NUL")
    uid = request.uid
    gid = request.gid
    directory = check_new_entry(
        tables, request.parent, request.name, _MODE, uid, gid, stored_bytes=len(target)
    )

    def perform(context: Context) -> Message:
        inode = make_inode(tables, directory, Kind.SYMLINK, _MODE, uid, gid, context)
        inode.size = len(target)
        tables.inline.set(inode, target)
        return add_entry(tables, directory, request.name, inode, context)

    return perform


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
        default = default_acl(tables.xattrs, directory)
        initial = acl.initial_permissions(mode, umask, default, is_directory=kind is Kind.DIRECTORY)
    inode = tables.inodes.new(
        kind, initial.mode, uid, gid, context.time_ns, context.inode, directory.volume
    )
    store_initial_acls(tables.xattrs, inode, initial)
    if kind is Kind.DIRECTORY:
        inode.links = 2
        inode.next_cookie = FIRST_COOKIE
    else:
        inode.links = 1
    return inode


def add_entry(
    tables: Tables, directory: Inode, name: bytes, inode: Inode, context: Context
) -> EntryReply:
    """Link an inode into a directory, store both inodes, and return their attributes."""
    tables.names.add(directory, name, inode, context.time_ns)
    tables.inodes.put(inode)
    tables.inodes.put(directory)
    return EntryReply(inode.attributes(), directory.attributes())
