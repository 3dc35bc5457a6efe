"""Changes of the size of a file and of its stored bytes, and Punch (fallocate(2))."""

from collections.abc import Collection

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message
from ....fs.messages.meta import Node, Punch
from ....fs.replicated_limits import CHUNK_BYTES
from ..effects import ChunksDropped, Context, GrownPastTruncation
from ..tables.catalog import Tables
from ..tables.chunks import INDEX_END
from ..tables.inode import Inode
from .checks import check_size
from .registry import Perform, operation


def check_growth(
    tables: Tables,
    inode: Inode,
    size: int,
    added: Collection[int] = (),
    dropped: range = range(0),
) -> None:
    """Raise OVER_QUOTA if a quota does not allow a file with chunks to have this size. ``added``
    and ``dropped`` are the indexes of the chunks that it gains and loses."""
    if inode.chunks or added:
        after = tables.chunks.stored_bytes_after(inode, size, added, dropped)
        growth = after - inode.stored_bytes
        tables.quotas.check(inode.volume, inode.uid, inode.gid, stored_bytes=growth)


def stored_bytes_at(tables: Tables, inode: Inode, size: int) -> int:
    """How many bytes a file stores after ``resize``."""
    if not inode.chunks:
        return min(size, inode.stored_bytes)
    past_end = range(-(-size // CHUNK_BYTES), INDEX_END)
    return tables.chunks.stored_bytes_after(inode, size, dropped=past_end)


def resize(
    tables: Tables, inode: Inode, size: int, context: Context, written: Collection[int] = ()
) -> None:
    """Truncate or extend a file. ``written``: the indexes of chunks that were just written. The
    caller stores the inode.

    Extending stores nothing: missing bytes read as zeros. The chunk that contained the end of the
    file may have uncommitted bytes past that end, from a writer that died. Unless that chunk was
    just written, a pending truncation is recorded for it, so that these bytes never become visible.
    Shrinking truncates the data of an inline file, or removes the chunks past the new end and
    records a pending truncation for the chunk that contains the end. A file without chunks is
    inline again.
    """
    shrinks = size < inode.size
    before = inode.size
    inode.size = size
    if inode.chunks:
        if size > before and before // CHUNK_BYTES not in written:
            _grow_over(tables, inode, before, context)
        if shrinks:
            _drop_past_end(tables, inode, context)
        tables.chunks.account(inode)
    elif shrinks and inode.stored_bytes > size:
        tables.inline.set(inode, tables.inline.get(inode.number)[:size])


def _grow_over(tables: Tables, inode: Inode, end: int, context: Context) -> None:
    if handle := tables.chunks.record_truncation(inode.number, end):
        context.effects.append(GrownPastTruncation(handle))


def _drop_past_end(tables: Tables, inode: Inode, context: Context) -> None:
    if tables.tails.open:  # its synced end would undo the truncation
        tables.tails.drop(inode.number)
    dropped = tables.chunks.drop(inode, -(-inode.size // CHUNK_BYTES))
    context.effects.extend(ChunksDropped.each(dropped))
    tables.chunks.record_truncation(inode.number, inode.size)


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
    offset = request.offset
    end = request.end
    size = inode.size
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
