"""Punch: make a hole in a file, and extend the file on request (fallocate(2))."""

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message
from ....fs.messages.meta import Node, Punch
from ....fs.replicated_limits import CHUNK_BYTES
from ..effects import ChunksDropped, Context
from ..tables.catalog import Tables
from ..tables.chunks import INDEX_END
from ..tables.inode import Inode
from .checks import check_size
from .registry import Perform, operation
from .resize import check_growth, resize


@operation(Punch)
def punch(tables: Tables, request: Punch, payload: Buffer) -> Perform:
    """Apply ``Punch``."""
    check_size(request.size)
    check_size(request.end)
    if not 0 <= request.offset <= request.end:
        raise TideError(Code.INVALID, f"a hole from {request.offset} to {request.end}")
    inode = tables.inodes.file(request.inode)
    if request.size > inode.size:
        check_growth(tables, inode, request.size, dropped=_in_hole(inode, request))

    def perform(context: Context) -> Message:
        if request.offset < min(request.end, inode.size):
            _make_hole(tables, inode, request, context)
        if request.size > inode.size:
            resize(tables, inode, request.size, context)
        inode.data_changed(context.time_ns)
        tables.inodes.note_content(inode)
        tables.inodes.put(inode)
        return Node(inode.attributes())

    return perform


def _in_hole(inode: Inode, request: Punch) -> range:
    """The indexes of chunks that lie completely in the hole."""
    stop = INDEX_END if request.end >= inode.size else request.end // CHUNK_BYTES
    return range(-(-request.offset // CHUNK_BYTES), stop)


def _make_hole(tables: Tables, inode: Inode, request: Punch, context: Context) -> None:
    offset, end, size = request.offset, request.end, inode.size
    if end >= size:
        # Truncate and extend, so that uncommitted bytes past the end never become visible.
        resize(tables, inode, offset, context)
        resize(tables, inode, size, context)
    elif inode.chunks:
        whole = _in_hole(inode, request)
        dropped = tables.chunks.drop(inode, whole.start, whole.stop)
        context.effects.extend(ChunksDropped.each(dropped))
        tables.chunks.account(inode)
    else:
        content = tables.inline.get(inode.number)
        hole = bytes(max(0, min(end, len(content)) - offset)) if end < len(content) else b""
        tables.inline.set(inode, content[:offset] + hole + content[end:])
