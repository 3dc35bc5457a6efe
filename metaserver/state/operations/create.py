"""Create: a new file, fifo, socket or device, or an existing file if the request allows that."""

from ....fs.attributes import Kind
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message
from ....fs.messages.meta import Create, Entry
from ..effects import Context
from ..tables.catalog import Tables
from ..tables.dentries import printable
from ..tables.inode import Inode
from .checks import already_exists, check_device, check_mode, check_name, check_owner
from .new_inode import add_entry, check_quotas, make_inode
from .registry import Perform, operation

_DEVICES = (Kind.CHARACTER_DEVICE, Kind.BLOCK_DEVICE)


@operation(Create)
def create(tables: Tables, request: Create, payload: Buffer) -> Perform:
    """Create an inode. EXISTS if the name exists, except that a non-exclusive request returns an
    existing regular file."""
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
        return lambda context: Entry(found.attributes(), directory.attributes())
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
