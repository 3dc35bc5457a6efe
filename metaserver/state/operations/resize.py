"""Changes of the size of a file, and of its stored bytes."""

from collections.abc import Collection

from ....fs.replicated_limits import CHUNK_BYTES
from ..effects import ChunksDropped, Context, GrownPastTruncation
from ..tables.catalog import Tables
from ..tables.chunks import INDEX_END
from ..tables.inode import Inode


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
    shrinks, before = size < inode.size, inode.size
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
    dropped = tables.chunks.drop(inode, -(-inode.size // CHUNK_BYTES))
    context.effects.extend(ChunksDropped.each(dropped))
    tables.chunks.record_truncation(inode.number, inode.size)
