"""MakeDirectory: create a directory."""

from ....fs.attributes import Kind
from ....fs.codec import Buffer
from ....fs.messages.base import Message
from ....fs.messages.meta import MakeDirectory
from ..effects import Context
from ..tables.catalog import Tables
from .checks import check_link_limit, check_mode
from .new_inode import add_entry, check_new_entry, make_inode
from .registry import Perform, operation


@operation(MakeDirectory)
def make_directory(tables: Tables, request: MakeDirectory, payload: Buffer) -> Perform:
    """Create a directory. Its ``..`` is another link to its parent."""
    uid, gid, mode, umask = request.uid, request.gid, request.mode, request.umask
    check_mode(umask)
    directory = check_new_entry(tables, request.parent, request.name, mode, uid, gid)
    check_link_limit(directory)

    def perform(context: Context) -> Message:
        inode = make_inode(tables, directory, Kind.DIRECTORY, mode, uid, gid, context, umask)
        return add_entry(tables, directory, request.name, inode, context)

    return perform
