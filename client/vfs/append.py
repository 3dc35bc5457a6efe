"""O_APPEND: each write goes to the end of the file, even when several clients append.

The only writer of a file defers its appends under a write lease, which any other appender recalls
first. If the lease ends in an outage, they go to the new end (`client/modlog/rule.py`).

Other appends are made under the append lock (LockKind.APPEND), whose grant carries the size.
Appended data is committed before the lock is released. Each acquisition costs two entries of the
operation log, so a client that got the lock without waiting retains it briefly
(``APPEND_LOCK_HOLD_MS``); others wait that long at most. A client that had to wait releases the
lock as soon as it has no more appends queued.

In modes with leases, the cached size is used only while no other client can change it. In other
modes, the leader delays changes of the size until the lock is released
(`metaserver/sessions/coherence.py`). A client also takes
the lock to truncate a file without a write lease, or to replace its contents.

The appends of one mount to one file queue on ``WriteState.appending``, which also guards the append
lock.

The lock ends with its session, and another client may then append at the same offset. So the flush
of uncommitted data acquires the lock again, and moves the data (`client/file_io/resend.py`).
"""

import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial

import trio

from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.limits import APPEND_LOCK_HOLD_MS, FILE_MAX_BYTES, LOCK_END
from ...fs.messages.locks import LockAnswer, LockKind
from ...fs.messages.meta import GetAttributes, Node, SetAttributes
from ..cache.attributes import AttributesCache
from ..file_io.backend import Backend
from ..file_io.deferred import DeferredWrites
from ..file_io.file import File
from ..file_io.file_table import FileTable
from ..file_io.writer import Writer
from ..locks.manager import Holdings, LockManager, LockRequest, LostAttemptError
from ..locks.table import Holder
from ..modes import Mode
from ..salvage.changes import is_volume_closed
from ..servers.retry import NS_PER_MS
from ..servers.session import fenced

log = logging.getLogger(__name__)


class _AppendLock:
    """One tenure of the append lock. Data from ``start`` on was appended during it. ``waited``:
    other clients append too. ``fresh``: the file still has the size from the grant."""

    def __init__(
        self, file: File, until_ns: int, acquire: Callable[[File], Awaitable[bool]], *, waited: bool
    ) -> None:
        self.file = file
        self.start = file.size
        self.until_ns = until_ns
        self.waited = waited
        self.fresh = True
        self.is_lapsed = False
        """Whether the lock has ended with its session."""
        self.moved_bytes = 0
        self._acquire = acquire

    async def reacquire(self) -> None:
        await self._acquire(self.file)
        self.is_lapsed = False

    def moved(self, start: int, to: int) -> None:
        self.start = to
        self.moved_bytes += to - start


class _Append:
    """One write(2), run in its own task. Once its data may be on a server it must complete, even if
    its caller was cancelled, or the data could arrive while another client holds the append
    lock."""

    def __init__(self, file: File, data: Buffer) -> None:
        self.file = file
        self.data = data
        self.begun = trio.CancelScope()  # cancellable until its data is accepted
        self.done = trio.Event()
        self.offset: int | None = None
        self.error: TideError | None = None


class Appender:
    """Appends to all files of a mount."""

    def __init__(
        self,
        backend: Backend,
        files: FileTable,
        mode: Mode,
        writer: Writer,
        deferred_writes: DeferredWrites,
        attributes: AttributesCache,
        locks: LockManager,
        holdings: Holdings,
        acquire_write_lease: Callable[[File], Awaitable[None]],
        lock_granted: Callable[[File, LockAnswer], Awaitable[None]],
    ) -> None:
        """``acquire_write_lease`` returns when a file may be written, and no other task runs before
        its caller continues. ``lock_granted`` applies the changes of the previous holder of the
        append lock."""
        self._backend = backend
        self._files = files
        self._mode = mode
        self._writes_through = mode.write_through or mode.leases
        """Whether an append that cannot be deferred is committed before it returns."""
        self._writer = writer
        self._deferred_writes = deferred_writes
        self._attributes = attributes
        self._locks = locks
        self._holdings = holdings
        self._acquire_write_lease = acquire_write_lease
        self._lock_granted = lock_granted
        self._held: dict[int, _AppendLock] = {}

    def append_now(self, file: File, data: Buffer) -> int | None:
        """Append to the cached data and return the offset. Returns None if that would have to
        wait."""
        # The write lease already excludes other appenders, without the log entries of the lock.
        if self._is_alone(file):
            end = file.size
            return end if self._deferred_writes.write(file, end, data, appends=True) else None
        lock = self._held.get(file.inode)
        if (
            lock is None
            or lock.waited
            or file.writes.appending.locked()
            or file.writes.failure is not None
            or file.lost is not None
            or self._backend.clock.monotonic_ns() >= lock.until_ns
            or not self._writer.may_buffer(file, len(data))
        ):
            return None
        if self._writes_through:
            return self._write_deferred(file, data)
        return self._write(file, data)

    def _is_alone(self, file: File) -> bool:
        """Whether to defer an append without the append lock."""
        backend = self._backend
        is_shared = file.has_other_writers or file.inode in self._held
        return backend.changes.is_new(file.inode) or (backend.write_back.enabled and not is_shared)

    async def append(self, file: File, data: Buffer) -> int:
        """Append, and return the offset of the data. The data is committed if the mode requires
        it."""
        append = _Append(file, data)
        self._backend.nursery.start_soon(self._run, append)
        try:
            await append.done.wait()
        finally:
            append.begun.cancel()
        if append.offset is not None:
            return append.offset
        raise append.error or TideError(Code.DEVICE_ERROR, "the file system is being unmounted")

    async def finish(self, file: File) -> None:
        """Release the append lock now, because the file was unlinked or its changes will be
        dropped. Otherwise the lock is retained briefly after the last close, for the next open."""
        async with file.writes.appending:
            await self._commit_and_release(file)

    async def finish_all(self) -> None:
        """Release all append locks now."""
        for lock in list(self._held.values()):
            await self.finish(lock.file)

    def set_attributes(self, file: File, request: SetAttributes) -> Awaitable[Node]:
        """Change a file's size or times, in order with all writes.

        Appenders must learn that a file has shrunk, so a truncation takes the append lock unless a
        write lease is held. So does a truncation of a file that seems empty, which may have grown
        in a mode without leases.
        """
        shrinks = request.size is not None and (request.size < file.size or not request.size)
        if shrinks and not self._attributes.has_write_lease(file.inode):
            return self._truncate(file, request)
        return self._writer.set_attributes(file, request)

    async def _truncate(self, file: File, request: SetAttributes) -> Node:
        async with self.stopped(file):
            return await self._writer.set_attributes(file, request)

    @asynccontextmanager
    async def stopped(self, file: File, *, appends: bool = False) -> AsyncIterator[None]:
        """Exclude all appends within this context. Later appends start at the new end of the
        file. ``appends``: the caller appends, with ``write``."""
        async with file.writes.appending:
            await self._commit_and_release(file)
            is_locked = self._holdings.held.token(file.inode, LockKind.RANGE, LockKind.WHOLE)
            await self._acquire(file)
            if appends:
                self._held[file.inode] = _AppendLock(file, 0, self._acquire, waited=True)
            elif not is_locked:
                file.locks = file.locks.in_any_session()
            try:
                yield
            finally:
                self._held.pop(file.inode, None)
                await self._release(file)

    async def _run(self, append: _Append) -> None:
        file = append.file
        try:
            async with file.writes.appending:
                try:
                    with append.begun:
                        await self._make_ready(append)
                    if append.offset is None and not append.begun.cancel_called:
                        append.offset = await self._append(file, append.data)
                finally:
                    await self._release_if_contended(file)
        except TideError as error:
            append.error = error
            append.offset = None
        finally:
            append.done.set()

    async def _make_ready(self, append: _Append) -> None:
        """Defer the append, or else acquire the append lock and cache space for the data. The lock
        may be lost at any await."""
        file = append.file
        length = len(append.data)
        losses = append.file.lock_losses
        if file.writes.failure is not None or file.parked is not None:
            await self._writer.flush(file)  # raises the error if it persists
        if self._is_alone(file):
            # A batch is being staged, or the log is full. The lock would wait for the log too.
            if file.has_deferred:
                await self._writer.store_deferred(file)
            await self._lease_under_locks(file, losses)
        if self._is_alone(file):  # the grant may have shown another writer
            append.offset = self._write_deferred(file, append.data)
        while append.offset is None:
            # The lock precedes the write lease, because its present holder needs that lease to
            # commit. The lease comes last, since a recall can end it during any other wait.
            await self._ensure_lock(file)
            if not self._writer.may_buffer(file, length):
                await self._writer.wait_to_buffer(file, length)
            await self._lease_under_locks(file, losses)
            if not self.has_append_lock(file):
                continue
            if not file.has_deferred:
                return
            append.offset = self._write_deferred(file, append.data)
            if append.offset is None:
                # After an outage, the replay moves only the data of its log to the new end. It
                # would discard this append with the rest of the file's changes.
                await self._writer.store_deferred(file)

    async def _lease_under_locks(self, file: File, losses: int) -> None:
        """Acquire the write lease, unless a lock of the caller is lost meanwhile."""
        await self._acquire_write_lease(file)
        # The wait can outlast the session, and the lease is then granted in the next one.
        if file.lock_losses != losses:
            raise fenced(f"an append to inode {file.inode}")

    async def _append(self, file: File, data: Buffer) -> int:
        offset = self._write_deferred(file, data)
        if offset is None:
            offset = self._write(file, data)
            if self._writes_through:
                lock = self._held[file.inode]
                await self._write_out(file, lock, offset)
                # If the lock lapsed, the flush has moved the data to the new end of the file.
                offset += lock.moved_bytes
        return offset

    def _write_deferred(self, file: File, data: Buffer) -> int | None:
        """Append as a deferred write and return the offset. Returns None if that is not
        possible."""
        offset = file.size
        if not self._deferred_writes.write(
            file, offset, data, holds_append_lock=True, appends=True
        ):
            return None
        if (lock := self._held.get(file.inode)) is not None:
            lock.fresh = False
        return offset

    def has_append_lock(self, file: File) -> bool:
        return file.inode in self._held and not self._held[file.inode].is_lapsed

    def lapsed(self) -> None:
        """Record that all append locks have ended with the session."""
        for lock in self._held.values():
            lock.is_lapsed = True
            lock.until_ns = 0

    def write(self, file: File, data: Buffer, now_ns: int) -> int:
        """Append to the cached data, after the lock was acquired. Returns the offset."""
        lock = self._held[file.inode]
        offset = file.size
        lock.fresh = False
        if offset + len(data) > FILE_MAX_BYTES:
            raise TideError(Code.FILE_TOO_LARGE, f"{len(data)} bytes appended at {offset}")
        if file.writes.appended is not None:  # older data may end before the file does
            offset = file.writes.changes.end
        file.write(offset, data, now_ns)
        file.writes.note_append(offset, lock)
        if lock.is_lapsed:
            file.writes.note_expiry()
        return offset

    def _write(self, file: File, data: Buffer) -> int:
        offset = self.write(file, data, self._backend.clock.wall_ns())
        if not self._writes_through:
            self._writer.written(file, offset)
        return offset

    async def _write_out(self, file: File, lock: _AppendLock, offset: int) -> None:
        try:
            await self._writer.flush(file)
        except TideError:
            await self._writer.discard(file, offset + lock.moved_bytes)
            raise
        finally:
            if not self._mode.cache_data:
                file.drop_clean(keep_unsynced=True)

    # --- the append lock. The caller holds ``file.writes.appending``

    async def _ensure_lock(self, file: File) -> None:
        """Acquire the append lock, and with it the current size of the file."""
        while not await self._still_has_lock(file):
            await self._acquire_lock(file)

    async def _still_has_lock(self, file: File) -> bool:
        lock = self._held.get(file.inode)
        if lock is None:
            return False
        if self._backend.clock.monotonic_ns() >= lock.until_ns:
            await self._commit_and_release(file)
            return False
        if not lock.fresh and not self._mode.cache_data:  # a file can be truncated without the lock
            reply = await self._backend.meta.call(GetAttributes(file.inode))
            self._backend.absorb(reply.attributes)
        return True

    async def _acquire_lock(self, file: File) -> None:
        # The size includes the lost changes until they are dropped.
        if file.lost is not None:
            await file.lost.over.wait()
        waited = await self._acquire(file)
        until_ns = self._backend.clock.monotonic_ns() + APPEND_LOCK_HOLD_MS * NS_PER_MS
        lock = self._held[file.inode] = _AppendLock(file, until_ns, self._acquire, waited=waited)
        self._backend.nursery.start_soon(self._end_in_time, lock)

    async def _acquire(self, file: File) -> bool:
        """Acquire the lock in any session, unless a lock of the caller is lost meanwhile. Returns
        whether it had to wait."""
        losses = file.lock_losses
        granted = partial(self._lock_granted, file)
        while file.lock_losses == losses:
            try:
                waited = await self._locks.acquire(_lock_request(file), granted)
            except LostAttemptError:
                continue
            if self._holdings.held.holds(_holder(file)):
                return waited
        raise fenced(f"a change of inode {file.inode}")

    async def _end_in_time(self, lock: _AppendLock) -> None:
        await trio.sleep(APPEND_LOCK_HOLD_MS / 1000)
        async with lock.file.writes.appending:
            # This tenure may have ended early. A later one has its own timer.
            if self._held.get(lock.file.inode) is lock:
                await self._commit_and_release(lock.file)

    async def _release_if_contended(self, file: File) -> None:
        lock = self._held.get(file.inode)
        if lock is not None and lock.waited and not file.writes.appending.waiting:
            await self._commit_and_release(file)

    async def _commit_and_release(self, file: File) -> None:
        """Commit the appended data and release the lock. Data that cannot be committed is dropped,
        since other clients will append at that offset."""
        lock = self._held.get(file.inode)
        if lock is None:
            return
        try:
            # The next holder appends at the size in its grant, which must include this data.
            if file.modified:
                await self._writer.write_back(file)
        except TideError as error:
            if file.lost is None:
                was_reported = file.writes.error_reported
                start = min(lock.start, file.server_size)
                if self._backend.buffers and (is_volume_closed(error) or not was_reported):
                    self._writer.save(file, error, start)
                await self._writer.discard(file, start)
                if not was_reported:
                    file.report_loss(error)
        if self._held.get(file.inode) is lock:
            del self._held[file.inode]
            await self._release(file)

    async def _release(self, file: File) -> None:
        try:
            await self._holdings.release(_holder(file), 0, LOCK_END)
        except TideError as error:  # on a soft mount; the lock manager retries
            log.info("inode %d: the append lock will be released later: %s", file.inode, error)
        if file.is_blank:  # the file was retained only for this lock
            self._files.forget(file.inode)


def _holder(file: File) -> Holder:
    return Holder(file.inode, LockKind.APPEND, 0)


def _lock_request(file: File) -> LockRequest:
    return LockRequest(_holder(file), exclusive=True, start=0, end=LOCK_END, wait=True, pid=0)
