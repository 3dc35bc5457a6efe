"""Unlink: remove a name of anything but a directory."""

from ....fs.attributes import Kind
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message
from ....fs.messages.meta import Removed, Unlink
from ....fs.messages.trash import process_in
from ....fs.snapshot_inodes import is_in_trash
from ..effects import Context
from ..tables.catalog import Tables
from ..tables.dentries import Dentry, printable
from ..tables.inode import Inode
from .checks import check_name
from .registry import Perform, operation
from .trash import discard


@operation(Unlink)
def unlink(tables: Tables, request: Unlink, payload: Buffer) -> Perform:
    """Remove a name. IS_A_DIRECTORY for a directory, as on Linux."""
    if is_in_trash(request.parent):
        return discard(tables, request.parent, request.name, is_directory=False)
    check_name(request.name)
    directory = tables.inodes.linked_directory(request.parent)
    dentry = tables.names.require(directory, request.name)
    inode = tables.inodes.require(dentry.inode)
    if inode.kind is Kind.DIRECTORY:
        raise TideError(
            Code.IS_A_DIRECTORY, f"{printable(request.name)} in directory {directory.number}"
        )
    return removal(tables, directory, request.name, dentry, inode, payload)


def removal(
    tables: Tables, directory: Inode, name: bytes, dentry: Dentry, inode: Inode, payload: Buffer
) -> Perform:
    """Return the perform phase that removes a name and replies with the new attributes."""

    def perform(context: Context) -> Message:
        tables.trash.record_removal(directory, name, dentry, context, process=process_in(payload))
        tables.names.remove(directory, name, dentry, context.time_ns)
        tables.inodes.lose_name(inode, context)
        tables.inodes.put(inode)
        tables.inodes.put(directory)
        return Removed(inode.attributes(), directory.attributes())

    return perform
