"""Link: another name for a file, or the first name of a file that was created without one."""

from ....fs.attributes import Kind
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message
from ....fs.messages.meta import Link
from ..effects import Context
from ..tables.catalog import Tables
from .checks import already_exists, check_link_limit, check_name, check_same_volume
from .new_inode import add_entry
from .registry import Perform, operation


@operation(Link)
def link(tables: Tables, request: Link, payload: Buffer) -> Perform:
    """Add a hard link. NOT_PERMITTED for a directory, NO_ENTRY for an inode that has lost its last
    name, CROSS_DEVICE for an inode of another volume."""
    check_name(request.name)
    inode = tables.inodes.require(request.inode)
    if inode.kind is Kind.DIRECTORY:
        raise TideError(Code.NOT_PERMITTED, f"inode {inode.number} is a directory")
    if not tables.inodes.is_linkable(inode):
        raise TideError(Code.NO_ENTRY, f"inode {inode.number} lost its last name")
    check_link_limit(inode)
    directory = tables.inodes.linked_directory(request.parent)
    check_same_volume(inode, directory)
    if tables.names.find(directory, request.name) is not None:
        raise already_exists(directory, request.name)

    def perform(context: Context) -> Message:
        tables.inodes.gain_name(inode, context.time_ns)
        return add_entry(tables, directory, request.name, inode, context)

    return perform
