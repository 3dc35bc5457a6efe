"""CreateUnnamed: a file without a name (O_TMPFILE)."""

from ....fs.attributes import Kind
from ....fs.codec import Buffer
from ....fs.messages.base import Message
from ....fs.messages.meta import CreateUnnamed, Node
from ..effects import Context
from ..tables.catalog import Tables
from .checks import check_mode, check_owner
from .new_inode import check_quotas, make_inode
from .registry import Perform, operation


@operation(CreateUnnamed)
def create_unnamed(tables: Tables, request: CreateUnnamed, payload: Buffer) -> Perform:
    """Create an orphan. The directory or file beside which it is created does not change."""
    check_mode(request.mode)
    check_mode(request.umask)
    uid, gid, mode, umask = request.uid, request.gid, request.mode, request.umask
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
