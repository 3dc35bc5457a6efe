"""Operations that open and close the tail of a file (`docs/design/synced-appends.md`)."""

from msgspec.structs import replace

from ....fs.attributes import ctime_after_write
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message
from ....fs.messages.tails import CloseTail, KeptTail, OpenTail, TailOpened
from ....fs.replicated_limits import (
    CHUNK_BYTES,
    OPEN_TAILS_MAX,
    OPEN_TAILS_PER_SESSION_MAX,
    TAIL_MAX_BYTES,
)
from ..effects import Context
from ..entries import KeepTail
from ..tables.catalog import Tables
from ..tables.chunks import NO_CUT
from ..tables.inode import Inode
from ..tables.tails import TailRecord
from .checks import check_time
from .registry import Perform, operation, session_operation


@session_operation(OpenTail)
def open_tail(tables: Tables, request: OpenTail, session: int) -> Perform:
    """Apply ``OpenTail``."""
    file = tables.inodes.file(request.inode)
    written = request.chunk
    chunk = tables.chunks.record(written.handle)
    if chunk is None or not _ends_in(tables, file, written.handle):
        raise _refused(file, "its end is not in that chunk")
    # The next grant would apply a truncation that is already logged, and remove synced data.
    if chunk.version != written.version or chunk.cut_version >= chunk.version or chunk.in_doubt:
        raise _refused(file, "the grant has ended")
    # No grant cuts an open tail, so a later hole would show what such a writer has left there.
    if tables.writers.of(written.handle) != [session]:
        raise _refused(file, "the chunk has another writer")
    _check_limits(tables, file, session)
    size_max = min(file.size + TAIL_MAX_BYTES, (chunk.index + 1) * CHUNK_BYTES)
    if not tables.quotas.has_room(file.volume, file.uid, file.gid, size_max - file.size):
        raise _refused(file, "its quota is nearly used up")

    def perform(context: Context) -> Message:
        token = context.log_index
        tables.tails.put(TailRecord(file.number, session, token, written.handle, size_max))
        return TailOpened(token, size_max, file.data_version)

    return perform


def _check_limits(tables: Tables, file: Inode, session: int) -> None:
    before = tables.tails.open.get(file.number)
    if before is not None and before.session != session:
        raise _refused(file, "another session has its tail")
    replaced = before is not None
    if (
        len(tables.tails.open) - replaced >= OPEN_TAILS_MAX
        or tables.tails.counts[session] - replaced >= OPEN_TAILS_PER_SESSION_MAX
    ):
        raise _refused(file, "too many tails are open")


def _refused(file: Inode, reason: str) -> TideError:
    return TideError(Code.WOULD_BLOCK, f"inode {file.number} gets no open tail: {reason}")


@session_operation(CloseTail)
def close_tail(tables: Tables, request: CloseTail, session: int) -> Perform:
    """Apply ``CloseTail``. Only the leader may close the tail of another session, after a fence."""
    check_time(request.mtime_ns)
    tail = tables.tails.named(request.inode, request.token)
    if tail is None or tail.session != session:
        return lambda context: KeptTail()
    return lambda context: _close(tables, tail, request.size, request.mtime_ns, context)


@operation(KeepTail)
def keep_tail(tables: Tables, request: KeepTail, payload: Buffer) -> Perform:
    """Apply ``KeepTail``."""
    check_time(request.mtime_ns)
    tail = tables.tails.named(request.inode, request.token)
    if tail is None:
        return lambda context: KeptTail()
    return lambda context: _close(tables, tail, request.size, request.mtime_ns, context)


def growing_file(tables: Tables, tail: TailRecord) -> Inode | None:
    """The file, unless its deletion or a change by its writer has made the synced ends obsolete."""
    file = tables.inodes.get(tail.inode)
    return file if file is not None and _ends_in(tables, file, tail.handle) else None


def _ends_in(tables: Tables, file: Inode, handle: int) -> bool:
    chunk = tables.chunks.record(handle)
    is_last = tables.chunks.handle_at(file.number, file.size // CHUNK_BYTES) == handle
    return chunk is not None and is_last and chunk.cut == NO_CUT


def _close(
    tables: Tables, tail: TailRecord, size: int, mtime_ns: int, context: Context
) -> KeptTail:
    """No quota refuses the size, because fsync(2) has promised it. ``size_max`` bounds the
    excess."""
    tables.tails.drop(tail.inode)
    file = growing_file(tables, tail)
    size = min(size, tail.size_max)
    if file is None or size <= file.size:
        return KeptTail()
    if tables.inodes.is_trashed(file.number):
        tables.trash.correct(file.volume, 0, size - file.size)
    file.size = size
    file.mtime_ns = mtime_ns
    tables.chunks.account(file)
    file.data_version += 1
    tables.inodes.note_content(file)
    file.changed(ctime_after_write(file.ctime_ns, mtime_ns, context.time_ns))
    tables.inodes.put(file)
    # A new leader may resume the writer's session. Its Commit was predicted for the earlier version
    # of the file, and must be refused like one for a chunk in doubt.
    chunk = tables.chunks.record(tail.handle)
    assert chunk is not None
    tables.chunks.put(tail.handle, replace(chunk, cut_version=chunk.version))
    kept = KeptTail(size, file.data_version)
    tables.tails.note_kept(tail, kept)
    tables.write_back_logs.note_kept_tail(tail.session, tail.inode, size, file.data_version)
    return kept
