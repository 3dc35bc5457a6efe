"""Publish: replace the content of a file atomically."""

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message
from ....fs.messages.meta import Publish
from ....fs.messages.quotas import Used
from ....fs.replicated_limits import INLINE_MAX_BYTES
from ..effects import ChunksDropped, Context
from ..tables.catalog import Tables
from ..tables.inode import Inode
from ..tables.quotas import Credit
from .checks import check_same_volume, check_size, check_time
from .commit import finish_write
from .registry import Perform, operation
from .resize import resize, stored_bytes_at


@operation(Publish)
def publish(tables: Tables, request: Publish, payload: Buffer) -> Perform:
    """Apply ``Publish``."""
    check_size(request.size)
    check_time(request.mtime_ns)
    inode = tables.inodes.file(request.inode)
    if request.base not in (0, inode.data_version):
        raise TideError(
            Code.LAYOUT_CHANGED,
            f"inode {inode.number} is at data version {inode.data_version}, not {request.base}",
        )
    source = _source(tables, request, inode)
    if len(payload) > (0 if source else min(request.size, INLINE_MAX_BYTES)):
        raise TideError(Code.INVALID, f"{len(payload)} bytes beside a Publish cannot be the file's")
    _check_quotas(tables, inode, source, request.size, len(payload))

    def perform(context: Context) -> Message:
        _empty(tables, inode, context)
        if source is None:
            inode.size = request.size
            tables.inline.set(inode, bytes(payload))
        else:
            _move(tables, source, inode, context)
            resize(tables, inode, request.size, context)
        return finish_write(tables, inode, request, True, context)

    return perform


def _source(tables: Tables, request: Publish, target: Inode) -> Inode | None:
    if not request.source:
        return None
    source = tables.inodes.file(request.source)
    if source.links or source.number == request.inode:
        raise TideError(Code.INVALID, f"inode {source.number} is no file without a name beside it")
    check_same_volume(source, target)
    return source


def _check_quotas(
    tables: Tables, target: Inode, source: Inode | None, size: int, payload_bytes: int
) -> None:
    """Check the quotas. The data of ``source`` is charged to its own user and group until it
    moves."""
    after = payload_bytes
    credit = None
    if source is not None:
        after = stored_bytes_at(tables, source, size)
        credit = Credit(source.uid, source.gid, Used(source.stored_bytes))
    growth = after - target.stored_bytes
    tables.quotas.check(target.volume, target.uid, target.gid, stored_bytes=growth, credit=credit)


def _empty(tables: Tables, inode: Inode, context: Context) -> None:
    dropped = tables.chunks.drop(inode, 0)
    context.effects.extend(ChunksDropped.each(dropped))
    tables.inline.set(inode, b"")


def _move(tables: Tables, source: Inode, target: Inode, context: Context) -> None:
    """Move content and size."""
    target.size = source.size
    source.size = 0
    if source.chunks:
        tables.chunks.move_all(source, target)
        tables.chunks.account(target)
        tables.inodes.set_stored(source, 0)
    else:
        tables.inline.set(target, tables.inline.get(source.number))
        tables.inline.set(source, b"")
    source.data_changed(context.time_ns)
    tables.inodes.note_content(source)
    tables.inodes.put(source)
