"""RemoveDirectory: remove an empty directory."""

from ....fs.attributes import Kind
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.meta import RemoveDirectory
from ....fs.snapshot_inodes import is_in_trash
from ..tables.catalog import Tables
from ..tables.dentries import printable
from .checks import check_name, check_no_mount_point, check_no_snapshots
from .registry import Perform, operation
from .trash import discard
from .unlink import removal


@operation(RemoveDirectory)
def remove_directory(tables: Tables, request: RemoveDirectory, payload: Buffer) -> Perform:
    """Remove a directory. NOT_A_DIRECTORY, NOT_EMPTY, or IN_USE for the root of a volume."""
    if is_in_trash(request.parent):
        return discard(tables, request.parent, request.name, is_directory=True)
    check_name(request.name)
    directory = tables.inodes.linked_directory(request.parent)
    dentry = tables.names.require(directory, request.name)
    inode = tables.inodes.require(dentry.inode)
    where = f"{printable(request.name)} in directory {directory.number}"
    if inode.kind is not Kind.DIRECTORY:
        raise TideError(Code.NOT_A_DIRECTORY, where)
    check_no_mount_point(inode, where)
    if inode.size:
        raise TideError(Code.NOT_EMPTY, f"{where} has {inode.size} entries")
    check_no_snapshots(tables, inode, where)
    return removal(tables, directory, request.name, dentry, inode, payload)
