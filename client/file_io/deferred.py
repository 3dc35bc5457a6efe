"""Deferred writes: writes under a write lease, which are sent later with the write-back log.

To the application such a write appears committed. Data that fits in the inode is part of the log.
Other data is pushed to chunkservers in the background or, for a new file, before the batch that
creates the file is sent; ``stage`` builds its Commit.
"""

from collections.abc import Awaitable, Callable

import trio

from ...fs.attributes import Attributes, ctime_after_write
from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.limits import (
    INLINE_MAX_BYTES,
    PARKED_AFTER_MS,
    WRITE_BACK_LOG_MAX_BYTES,
)
from ...fs.messages.meta import Commit, Patch
from ..modlog.log import Staged
from .backend import Backend
from .file import File
from .write_state import Quiesced
from .writer import Writer

SCATTERED_COST_BYTES = 16 << 10
"""The cost of a random write in the write-back log. It loads the chunkservers about as much as a
sequential write of this size, and a recall may have to wait for it."""

FINAL_ERRORS = frozenset({Code.STALE_HANDLE, Code.STALE_VERSION, Code.FENCED, Code.OVER_QUOTA})
"""Errors after which deferred data is discarded, since other clients may be waiting for it: the
file was deleted or changed by another client, a lock was lost, or a budget has expired."""


class DeferredWrites:
    """The deferred writes to all files of a mount."""

    def __init__(
        self,
        backend: Backend,
        writer: Writer,
        park: Callable[[File, TideError], object],
    ) -> None:
        """``park`` retains data that the chunkservers do not accept."""
        self._backend = backend
        self._write_back = backend.write_back
        self._changes = backend.changes
        self._writer = writer
        self._park = park
        self._timed_out: dict[int, float] = {}
        """By inode, since when it has waited for replicas, if a soft timeout ended that wait."""

    def write(
        self,
        file: File,
        offset: int,
        data: Buffer,
        mtime_ns: int | None = None,
        written_ns: int | None = None,
        *,
        holds_append_lock: bool = False,
        appends: bool = False,
        is_closed: bool = False,
    ) -> bool:
        """Defer a write if possible, and return whether it was deferred.

        ``mtime_ns`` and ``written_ns`` are the times of a write that needs chunks, if not now.
        ``holds_append_lock`` means that the caller holds ``file.writes.appending``. Otherwise that
        lock must be free, because an append is committed or discarded together with all other
        changes. ``appends``: the write was made with O_APPEND. ``is_closed``: no close(2) will
        follow, so the journal must get the data now.
        """
        end = offset + len(data)
        if not file.may_defer(end, holds_append_lock=holds_append_lock):
            return False
        is_small = max(end, file.size) <= INLINE_MAX_BYTES
        if is_small and self._write_inline(file, offset, data, appends=appends):
            return True
        if is_closed and not self._write_back.has_journal_space(len(data)):
            return False
        if not self._write_to_chunks(file, offset, data, mtime_ns, written_ns, appends=appends):
            return False
        if is_closed and file.inode in self._write_back.streams:
            self._write_back.journal_data(file.inode)
        return True

    def _write_inline(self, file: File, offset: int, data: Buffer, *, appends: bool) -> bool:
        """Put a write to a small file into the write-back log, as a Commit with its data."""
        # Earlier changes that are still in the cache would be committed after this one.
        if file.has_deferred or file.has_changes:
            return False
        # The change must be lost with the lock, so its record must name the owner of the lock.
        if file.locks.session is not None and file.inode not in self._backend.bound:
            return False
        length = len(data)
        request = Commit(file.inode, offset + length, None, [Patch(offset, length)], [], 0, False)
        reply = self._write_back.do(request, (data,), is_plain_write=not appends, appends=appends)
        if reply is None:
            return False
        file.patched(offset, data, reply.attributes)
        self._backend.absorb(reply.attributes, own=1)
        return True

    def _write_to_chunks(
        self,
        file: File,
        offset: int,
        data: Buffer,
        mtime_ns: int | None,
        written_ns: int | None,
        *,
        appends: bool,
    ) -> bool:
        """Defer a write to a file that is too large for its inode and so needs chunks."""
        now_ns = self._backend.clock.wall_ns()
        is_new = self._changes.is_new(file.inode)
        was_deferred = file.has_deferred
        # Inline data that a new file moves to chunks must be cached.
        is_whole = was_deferred or file.data.valid.covers(0, file.server_size)
        if not (is_whole if is_new else file.inline is False):
            return False
        # One Commit covers all changes of a file, so deferred and other changes must not mix.
        if (not was_deferred and file.modified) or not self._writer.may_buffer(file, len(data)):
            return False
        known = self._write_back.may_buffer(file, offset, offset + len(data))
        if known is None:
            return False
        if is_new:
            file.move_to_chunks()
        elif not was_deferred:
            # Only this session may push the data: after it, others may have written the file.
            file.writes.set_lease_session(self._backend.meta.session)
        is_sequential = not is_new and file.writes.changes.dirty.intersects(offset - 1, offset)
        if written_ns is not None:
            now_ns = ctime_after_write(known.ctime_ns, written_ns, now_ns)
        file.write(offset, data, now_ns)
        if is_new:  # the log is full when it has the backlog that the link allows
            cost_bytes = -(
                -len(data) * WRITE_BACK_LOG_MAX_BYTES // self._backend.window.backlog_bytes
            )
        else:
            cost_bytes = 0 if is_sequential else SCATTERED_COST_BYTES
        written = self._write_back.wrote(
            file, known, offset, data, cost_bytes, now_ns, mtime_ns, appends=appends
        )
        self._backend.absorb(written, own=1)
        # No server knows a new file, so its data is pushed only when its batch is staged.
        if not is_new:
            self._writer.written(file, offset)
        return True

    def hand_over(self, file: File, stopped: Callable[[], Awaitable[None]]) -> None:
        """Drop a file's deferred data, which is stored elsewhere on this machine since the
        write-back log was taken over. ``stopped`` returns once no part of the log is being sent."""
        if file.modified:
            file.writes.begin_hand_over()
            self._writer.stop_pushes(file)
            self._backend.nursery.start_soon(self._drop, file, stopped)

    async def _drop(self, file: File, stopped: Callable[[], Awaitable[None]]) -> None:
        try:
            # A batch that is being staged still uses the data and the reservations.
            await stopped()
            async with file.writes.lock, Quiesced(file.writes):
                for index, reserved in file.writes.give_up_reserved().items():
                    self._backend.meta.committed(file.inode, index, reserved.handle)
                self._writer.pusher.redo_all(file)
                file.drop_changes()
        finally:
            file.writes.end_hand_over()

    async def stage(
        self, file: File, before: Attributes, *, session: int, again: bool
    ) -> Staged | TideError | None:
        """Push all deferred data of a file and return the Commit for it, or the error with which
        the data is lost, or None if it is parked.

        ``session`` holds the write lease. With ``again``, all data is pushed once more. Raises
        INVALID if the servers do not know the log.
        """
        # Lost changes must be dropped first, or the Commit would include them.
        if file.lost is not None:
            await file.lost.over.wait()
        if file.parked is not None:
            return None
        if not self._changes.is_new(file.inode):
            file.writes.set_lease_session(session)
        try:
            return await self._stage_patiently(file, before.data_version, again, session)
        except TideError as error:
            if error.is_deleted and self._changes.is_new(file.inode):
                # The inode number belongs to the log, and is valid as long as the log is.
                detail = f"no server knows that inode {file.inode} is about to be created"
                raise TideError(Code.INVALID, detail) from error
            if error.code in (Code.NO_SPACE, Code.NO_REPLICA):
                self._park(file, error)
                return None
            if error.code not in FINAL_ERRORS and file.lost is None:
                raise
            return error

    async def _stage_patiently(
        self, file: File, inline_base: int, again: bool, session: int
    ) -> Staged:
        """Raise NO_REPLICA only after the time that a restart of a chunkserver takes."""
        retry = None
        stuck = self._timed_out
        since_s = stuck.pop(file.inode, None) if stuck else None
        while True:
            began_s = trio.current_time()  # an attempt on a silent server takes long
            try:
                return await self._stage(file, inline_base, again)
            except TideError as error:
                if error.code is not Code.NO_REPLICA:
                    raise
                if session != self._backend.meta.session:  # the replay decides about that data
                    raise TideError(Code.SESSION_EXPIRED, f"session {session}") from error
                since_s = since_s or began_s
                if trio.current_time() >= since_s + PARKED_AFTER_MS / 1000:
                    raise
                retry = retry or self._backend.retry()
                stuck[file.inode] = since_s
                await retry.pause(error)
                del stuck[file.inode]

    async def _stage(self, file: File, inline_base: int, again: bool) -> Staged:
        if again:
            async with file.writes.lock, Quiesced(file.writes):
                self._writer.pusher.void_reservations(file, all_sessions=True)
                self._writer.pusher.redo_all(file)
        retry = None
        while True:
            async with file.writes.lock, Quiesced(file.writes):
                before = file.writes.changes.redone
                self._writer.pusher.void_reservations(file)
                file.writes.begin_staging()
                try:
                    await self._writer.push_all(file)
                finally:
                    file.writes.end_staging()
                # Otherwise a failure has made pushed data dirty again, and the Commit would lack
                # it.
                if file.writes.changes.redone != before:
                    continue
                staging = self._writer.committer.stage(file, inline_base, retry)
            if (staged := await staging) is not None:
                return staged
            retry = retry or self._backend.retry(file)
