"""File data cached in memory, block by block, as it is read or written.

The fields of the mode determine what close and fsync guarantee, and when other clients see a write.
"""

import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import cached_property, partial
from typing import TYPE_CHECKING

import trio

from ...fs.attributes import CAPABILITY
from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.imports import on_demand
from ...fs.limits import CHUNK_BYTES, MIB, SESSION_KEEPALIVE_MS
from ...fs.messages.locks import LockAnswer
from ...fs.messages.meta import SetAttributes
from ..file_io.file import File
from ..file_io.push import SyncedParts, start_synced_push
from ..salvage.changes import is_volume_closed
from ..servers.future import finally_, settled, then
from ..servers.maybe_awaitable import MaybeAwaitable
from .coherent_reads import CoherentReads
from .core import Core
from .interface import Known, NewAttributes, OpenedFile, PagedRead
from .open_files import InProgress, OpenFile

if TYPE_CHECKING:
    from ..file_io import allocation, clone, holes
else:
    allocation = on_demand("..file_io.allocation", __package__)
    clone = on_demand("..file_io.clone", __package__)
    holes = on_demand("..file_io.holes", __package__)


class PagedFiles:
    """Implements ``FileContents``."""

    def __init__(self, core: Core) -> None:
        self.io = PagedIo(core)
        self.ranges = PagedRanges(core, self.io)
        self._mode = core.mode
        self._backend = core.backend
        self._meta = core.meta
        self._clock = core.clock
        self._kernel = core.kernel
        self._files = core.files
        self._metadata = core.metadata
        self._attributes = core.metadata.attributes
        self._open_files = core.open_files
        self._privileges = core.privileges
        self._leases = core.leases
        self._locks = core.locks
        self._appender = core.locks.appender
        self._write_back = core.write_back
        self._tails = core.tails
        self._writer = core.writer
        self._getattr = core.attributes.getattr
        self.setattr = core.attributes.setattr

    def getattr(self, inode: int, handle: int | None) -> MaybeAwaitable[Known]:
        """A read(2) through the page cache waits here for its lease, before it has a size that a
        truncation could outdate. Unlike stat(2), it states its handle."""
        file = None if handle is None else self._files.peek(inode)
        if file is not None and file.paged and not self._attributes.is_leased(inode):
            return then(self._leases.hold(file), lambda _: self._getattr(inode, handle))
        return self._getattr(inode, handle)

    # --- open

    def open(
        self, file: File, flags: int, *, kill_privileges: bool = False
    ) -> MaybeAwaitable[OpenedFile]:
        """Open a file, truncating it for O_TRUNC. The truncation updates the times even of an empty
        file (open(3p)), which ninja(1) relies on."""
        opened, paged = self.add_handle(file, flags)
        kills = kill_privileges and self._privileges.may_exist(file.inode)
        if flags & os.O_TRUNC:
            return self._truncate(file, opened, kills=kills)
        if opened.keep_cache and flags & os.O_ACCMODE != os.O_WRONLY and not flags & os.O_NOATIME:
            # The kernel has the pages, so the client will not see the reads.
            self._metadata.was_read(file.inode)
        # The kernel may have discarded the reply with the new size. read(2) would then end at the
        # old size, and a mapping would raise SIGBUS beyond it.
        if file.inode in self._kernel.grown:
            return self._extended(file, opened)
        if paged and opened.keep_cache:  # all pages are current
            return opened
        return self._kernel.without_old_pages(file, opened)

    async def _extended(self, file: File, opened: OpenedFile) -> OpenedFile:
        await self._kernel.extend(file)
        return opened

    async def _truncate(self, file: File, opened: OpenedFile, *, kills: bool) -> OpenedFile:
        request = SetAttributes(file.inode, size=0, kill_privileges=kills)
        try:
            reply = await self._appender.set_attributes(file, request)
        except BaseException:
            # The caller gets no handle, so no release will follow.
            self._open_files.handles.pop(opened.handle).close()
            self._open_files.released(file)
            raise
        self._metadata.absorb(reply.attributes, own=True)
        if kills:
            self._metadata.forget_xattr(file.inode, CAPABILITY)
        return opened

    def add_handle(self, file: File, flags: int, reserved: int = 0) -> tuple[OpenedFile, bool]:
        """The reply to an open, and ``OpenFile.paged``. ``reserved``: see ``Handles.add``."""
        mode = self._mode
        # The kernel drops its pages only after the reply (fs/fuse/file.c, ``fuse_open``). So each
        # open repeats the order until a read or a release through one of them shows its effect.
        if mode.keep_kernel_cache and file.kernel_version != file.version:
            file.page_drop = object()
        keep_cache = mode.keep_kernel_cache and file.page_drop is None
        file.kernel_version = file.version
        if (known := self._attributes.peek(file.inode)) is not None:
            file.changes_in_parts = known.changes_in_parts
        append = bool(flags & os.O_APPEND)
        no_atime = bool(flags & os.O_NOATIME)
        # Under leases, a writer bypasses the page cache: the kernel would keep pages locked while
        # the write waits for its lease.
        past_pages = os.O_ACCMODE | os.O_APPEND | os.O_DIRECT
        shows_zeros = _pages_show_zeros(file) and not flags & os.O_ACCMODE
        paged = self._kernel.leased is not None and not (flags & past_pages or shows_zeros)
        if paged:
            keep_cache = self._kernel.has_current_pages(file)
        # Other clients may append as well, so the kernel does not know the size.
        direct = (mode.direct_io and not paged) or append or shows_zeros
        mappable = flags & os.O_ACCMODE == os.O_RDWR and not direct
        opened = OpenFile(
            file,
            append=append,
            mappable=mappable,
            no_atime=no_atime,
            paged=paged,
            writable=bool(flags & os.O_ACCMODE),
        )
        return OpenedFile(self._open_files.handles.add(opened, reserved), keep_cache, direct), paged

    # --- locks

    def before_lock(self, opened: OpenFile) -> Awaitable[None] | None:
        return None

    async def lock_granted(self, opened: OpenFile, answer: LockAnswer, *, is_first: bool) -> None:
        file = opened.file
        before = self._attributes.get(file.inode)
        change = None if before is None else before.attributes.change
        await self._locks.lock_granted(file, answer)
        if self._kernel.caches is None:
            return
        # The new holder must not read pages from before the grant. A version that arrives during
        # the waits is not covered by this invalidation, so the version is noted first.
        version = file.version
        if file.kernel_version != version:
            await self._kernel.invalidate_inode(file.inode)
            await self._kernel.extend(file)
            file.kernel_version = version
        elif answer.attributes.change != change:
            self._kernel.invalidate_attributes(file.inode)

    async def before_unlock(self, file: File) -> None:
        # The next holder of the lock must see these writes, and must not be overwritten by them.
        if file.needs_flush:
            await self.io.settle(file)

    # --- the mount

    def start(self, nursery: trio.Nursery) -> None:
        """Start the tasks that flush files that have been dirty for long, and expire pages."""
        nursery.start_soon(self._writer.flush_forever)
        nursery.start_soon(self._writer.pusher.grants.run)
        if self._mode.leases and not self._mode.session_semantics:
            nursery.start_soon(self._expire_pages_forever)

    async def drop_pages(self) -> None:
        """Drop the kernel's pages of all open files, whose leases have ended without a recall."""
        await settled(self._kernel.invalidate(file.inode for file in self._files.all_open()))

    async def _expire_pages_forever(self) -> None:
        """Drop the kernel's pages when the session lease ends. Unlike attributes, pages have no
        timeout, and no recall reaches a partitioned mount."""
        expired_ns = None
        while True:
            until_ns = self._meta.lease_until_ns
            left_s = (until_ns - self._clock.monotonic_ns()) / 1e9
            if left_s <= 0 and until_ns != expired_ns:
                expired_ns = until_ns
                await self.drop_pages()
            await trio.sleep(max(left_s, 0.001) if left_s > 0 else SESSION_KEEPALIVE_MS / 1000)

    async def close(self) -> list[TideError]:
        return await self.write_back()

    async def write_back(self) -> list[TideError]:
        failures: list[TideError] = []

        async def attempt(flushing: Awaitable[None]) -> None:
            try:
                await flushing
            except TideError as error:
                failures.append(error)

        await attempt(self._write_back.flush())
        for file in self._files.modified():
            if file.parked is not None and self._backend.timeout_ms is None:
                await file.parked.over.wait()
            await attempt(self._writer.flush(file))
        await attempt(self._write_back.flush())
        # Tails come last, because one with a change in the log cannot be closed. After an error,
        # the leader recovers them.
        with suppress(TideError):
            await self._tails.close_all()
        return failures


class PagedIo:
    """Implements ``FileIo``."""

    def __init__(self, core: Core) -> None:
        self._mode = core.mode
        self._backend = core.backend
        self._clock = core.clock
        self._kernel = core.kernel
        self._files = core.files
        self._metadata = core.metadata
        self._leases = core.leases
        self._appender = core.locks.appender
        self._write_back = core.write_back
        self._reader = core.reader
        self._writer = core.writer
        self._deferred_writes = core.deferred_writes
        self._getattr = core.attributes.getattr
        self._coherent = CoherentReads(core, self.settle)
        self._last_reads = InProgress()
        """The reads that include the last byte of their file, and wait for data."""

    # --- read and write

    def begin_read(self, opened: OpenFile) -> MaybeAwaitable[PagedRead]:
        file = opened.file
        if self._mode.leases:
            return self._coherent.begin(file)

        def begun(known: Known) -> PagedRead:
            if self._mode.cache_data:
                return PagedRead(known)
            file.kernel_version = file.version  # the driver has the older pages dropped
            return PagedRead(known, file.version)

        return then(self._getattr(file.inode, None), begun)

    def read(self, opened: OpenFile, offset: int, length: int) -> MaybeAwaitable[Buffer]:
        file = opened.file
        if not self._mode.cache_data:
            return self._read_through(file, offset, length)
        if self._mode.leases:
            return self._coherent.read(opened, offset, length)
        if opened.page_drop is file.page_drop:
            file.page_drop = None
        if offset + length > file.size:
            return self._read_end(opened, offset, length)
        return self._reader.read(opened.stream, offset, length)

    def _read_end(self, opened: OpenFile, offset: int, length: int) -> MaybeAwaitable[Buffer]:
        """A read with a short reply, from which the kernel takes the size of the file.

        sendfile(2) and copy_file_range(2) request no attributes, so their read-ahead extends to the
        size before another mount's truncation. Of concurrent short replies only the first counts
        (fs/fuse/file.c, ``fuse_read_update_size``), so that must be the one with the last byte.
        """
        inode = opened.file.inode
        if offset >= opened.file.size and not self._last_reads.is_none(inode):
            return self._read_after_last(opened, offset, length)
        found = self._reader.read(opened.stream, offset, length)
        if not hasattr(found, "__await__"):
            return found
        self._last_reads.begins(inode)
        return finally_(found, partial(self._last_reads.ends, inode))

    async def _read_after_last(self, opened: OpenFile, offset: int, length: int) -> Buffer:
        await self._last_reads.wait_none(opened.file.inode)
        return await settled(self._reader.read(opened.stream, offset, length))

    async def _read_through(self, file: File, offset: int, length: int) -> Buffer:
        """Read from the servers. Mappings then show no older data than this read."""
        data = await self._reader.read_through(file, offset, length)
        version = file.version
        caches = self._kernel.caches
        if file.kernel_version != version and caches is not None:
            await caches.invalidate_unlocked_pages(file.inode)
            file.kernel_version = version
        return data

    def write(
        self, opened: OpenFile, offset: int, data: Buffer, *, append: bool
    ) -> MaybeAwaitable[int]:
        file = opened.file
        if append:
            return self._append(file, offset, data)
        if self._mode.write_through:
            if self._deferred_writes.write(file, offset, data):
                # This write has bypassed the pages that readers on this mount use.
                if file.paged:
                    self._kernel.invalidate_pages(file)
                return len(data)
            return self._write_through(opened, offset, data)
        has_failed = file.writes.failure is not None or file.lost
        if has_failed or file.is_allocating or not self._writer.may_buffer(file, len(data)):
            return self._write_later(opened, offset, data)
        return self._write_now(file, offset, data)

    def _write_now(self, file: File, offset: int, data: Buffer) -> int:
        file.write(offset, data, self._clock.wall_ns())
        self._writer.written(file, offset)
        return len(data)

    async def _write_later(self, opened: OpenFile, offset: int, data: Buffer) -> int:
        file = opened.file
        # Data that is written now would be dropped together with the lost changes.
        if file.lost is not None:
            await file.lost.over.wait()
        if file.writes.failure is not None:
            await self._writer.flush(file)  # raises the error if it persists
        await self._writer.wait_to_buffer(file, len(data))
        while file.is_allocating:  # its zeros would replace this page of a mapping
            async with file.writes.appending:
                pass
        # A lock may have been lost during these waits. The write would then undo the updates of its
        # next holder.
        opened.check_not_lost()
        return self._write_now(file, offset, data)

    async def _write_through(self, opened: OpenFile, offset: int, data: Buffer) -> int:
        """Write, and wait until the data is committed or, under a write lease, in the write-back
        log."""
        file = opened.file
        # The lease is acquired after the wait for space, during which a recall could end it.
        await self._writer.wait_to_buffer(file, len(data))
        async with file.writes.appending:  # one at a time: a failure drops all changes
            await self._leases.ready_to_write(file)
            self.check_after_wait(opened)
            if self._deferred_writes.write(file, offset, data, holds_append_lock=True):
                if file.paged:
                    self._kernel.invalidate_pages(file)
                return len(data)
            file.write(offset, data, self._clock.wall_ns())
            await self.write_out(file, offset, offset + len(data))
        if file.paged:
            self._kernel.invalidate_old_pages(file)
        return len(data)

    def check_after_wait(self, opened: OpenFile) -> None:
        """Raise TideError if a lock or an earlier change of the file was lost during the wait for
        its write lease. The call would change a version that its caller has not seen."""
        opened.check_not_lost()
        self._files.errors.raise_unreported(opened.file.inode, opened)

    def _append(self, file: File, assumed_end: int, data: Buffer) -> MaybeAwaitable[int]:
        """Append to a file. See ``Kernel.appended`` for ``assumed_end``."""
        offset = self._appender.append_now(file, data)
        if offset is None:
            return self._append_later(file, assumed_end, data)
        return self._kernel.appended(file, assumed_end, offset, len(data))

    async def _append_later(self, file: File, assumed_end: int, data: Buffer) -> int:
        offset = await self._appender.append(file, data)
        return await settled(self._kernel.appended(file, assumed_end, offset, len(data)))

    # --- flush and fsync

    def flush(
        self, opened: OpenFile, owner: int | None, *, inherited: bool
    ) -> MaybeAwaitable[None]:
        file = opened.file
        if not file.needs_flush:
            return None
        # Deferred writes need no flush: another client sees them by recalling the write lease.
        if file.has_deferred:
            return self._close_deferred(file) if opened.writable else None
        if self._metadata.is_unlinked(file.inode):
            return None  # it cannot be opened again
        return self._flush(opened, sync=False)

    def _close_deferred(self, file: File) -> MaybeAwaitable[None]:
        """Make deferred data survive this process, and a power loss after sync(2)."""
        write_back = self._write_back
        is_unsynced = file.writes.changes.dirty.bytes or file.writes.unsynced.ranges.bytes
        needs_commit = is_unsynced and write_back.may_sync_early(file.inode)
        is_journaled = not (needs_commit or file.inode in write_back.streams)
        if is_journaled or self._metadata.is_unlinked(file.inode):
            return None
        return write_back.flush() if needs_commit else write_back.secure(file.inode)

    def sync(self, opened: OpenFile, *, data_only: bool) -> MaybeAwaitable[None]:
        file = opened.file
        pushed = file.has_deferred and start_synced_push(self._backend, self._writer.pusher, file)
        if pushed:
            return pushed.add_step(partial(self._after_push, opened, data_only), None)
        # An fsync(2) also makes the earlier changes of the mount durable, such as the file's name.
        if file.is_synced:
            return self._write_back.flush() if self._write_back.is_any else None
        if data_only and self._write_back.is_prepared(file.inode):
            return self._sync_in_place(opened)
        return self._flush(opened, sync=True)

    def _after_push(
        self, opened: OpenFile, data_only: bool, synced: SyncedParts
    ) -> MaybeAwaitable[None]:
        """Continue an fsync after a synced push. If the data is on stable storage, at most its
        Commit remains."""
        file = opened.file
        if synced is SyncedParts.NOT_ALL or opened.lost:
            return self._flush(opened, sync=True)
        if synced is SyncedParts.DATA_AND_SIZE or (
            data_only and self._write_back.is_prepared(file.inode)
        ):
            return None
        if not self._write_back.is_any:
            return self._after_batch(opened, True)
        committed = self._write_back.start_flush()
        return committed.add_step(partial(self._after_batch, opened), partial(self._failed, opened))

    def _after_batch(self, opened: OpenFile, is_sent: bool) -> MaybeAwaitable[None]:
        if is_sent and opened.file.is_synced and not (opened.lost or opened.file.lost):
            return None
        return self._flush(opened, sync=True)

    def _failed(self, opened: OpenFile, error: TideError) -> None:
        opened.file.writes.set_reported()

    async def _sync_in_place(self, opened: OpenFile) -> None:
        """Sync without a Commit (`in_place_sync.py`). That suffices only if the servers are still
        prepared afterwards."""
        file = opened.file
        try:
            if await self._writer.overwrite(file) and self._write_back.is_prepared(file.inode):
                return
        except TideError:
            file.writes.set_reported()
            raise
        await self._flush(opened, sync=True)

    async def _flush(self, opened: OpenFile, *, sync: bool) -> None:
        file = opened.file
        try:
            await self._writer.flush(file, sync=sync)
            if sync:
                # The log may still have the creation of the file, or writes to its inline data.
                await self._write_back.flush()
                if not self._mode.cache_data:
                    file.drop_clean(keep_unsynced=True)
            opened.check_not_lost()  # the lock for these writes may just have been lost
        except TideError as error:
            file.writes.set_reported(is_over_quota=error.code is Code.OVER_QUOTA)
            raise

    def release(self, opened: OpenFile) -> Awaitable[None] | None:
        if opened.page_drop is opened.file.page_drop:
            opened.file.page_drop = None
        # The pages of a mapping can arrive after the last close(2).
        inode = opened.file.inode
        is_stream = opened.writable and inode in self._write_back.streams
        if is_stream and not self._metadata.is_unlinked(inode):
            self._write_back.journal_data(inode)
        return None

    async def write_out(self, file: File, start: int, end: int) -> None:
        """Commit a write of this range. On failure, drop the data and raise the error."""
        try:
            await (self._writer.flush if self._mode.leases else self._writer.flush_write)(file)
        except TideError as error:
            await self._discard(file, error)
            raise
        finally:
            if not self._mode.cache_data:
                # Unsynced data stays, because fsync(2) sends it again if all replicas lose it.
                file.drop_clean(start, end, keep_unsynced=True)

    async def settle(self, file: File) -> None:
        """Wait until all writes have reached the servers, or raise if they never will. If writes
        are dropped, every open file gets the error."""
        try:
            await self._writer.write_back(file)
        except TideError as error:
            if file.lost is None:
                await self._discard(file, error)
                file.report_loss(error)
            raise

    async def _discard(self, file: File, error: TideError) -> None:
        if is_volume_closed(error) and self._writer.is_acknowledged(file):
            self._writer.save(file, error)
        await self._writer.discard(file)


class PagedRanges:
    """Implements ``FileRanges``."""

    def __init__(self, core: Core, io: PagedIo) -> None:
        self._io = io
        self._mode = core.mode
        self._backend = core.backend
        self._meta = core.meta
        self._kernel = core.kernel
        self._metadata = core.metadata
        self._attributes = core.metadata.attributes
        self._leases = core.leases
        self._writer = core.writer
        self._setattr = core.attributes.setattr
        self._appender = core.locks.appender

    @cached_property
    def _holes(self) -> holes.Holes:
        acquire = self._leases.acquire_write_lease
        return holes.Holes(self._backend, self._writer, acquire, trusts_size=self._mode.cache_data)

    @cached_property
    def _cloner(self) -> clone.Cloner:
        return clone.Cloner(self._backend, self._writer)

    async def allocate(
        self, opened: OpenFile, start: int, end: int, *, zeroes: bool, extends: bool
    ) -> None:
        file = opened.file
        ready = partial(self._ready_to_allocate, opened)
        zeros = allocation.Allocation(self._backend, self._writer, file, ready)
        async with self._appender.stopped(file):
            file.is_allocating = True
            try:
                await self._io.settle(file)
                await ready()
                if not extends and end > file.size:
                    raise TideError(Code.NOT_SUPPORTED, "nothing is stored past the end of a file")
                known = self._attributes.peek(file.inode)
                await zeros.check_fits(end - start, known.attributes.stored_bytes if known else 0)
                await self._commit_zeros(
                    file, zeros.write_zeros if zeroes else zeros.fill_holes, start, end
                )
            finally:
                file.is_allocating = False
        self._io.check_after_wait(opened)
        # As ``file_modified`` in ext4_fallocate (fs/ext4/extents.c)
        await settled(self._setattr(file.inode, NewAttributes(mtime_now=True), None))

    async def _ready_to_allocate(self, opened: OpenFile) -> int:
        await self._leases.ready_to_write(opened.file)
        self._io.check_after_wait(opened)
        return self._attributes.write_lease_number(opened.file.inode, 0)

    async def _commit_zeros(
        self, file: File, write: Callable[[int, int], Awaitable[object]], start: int, end: int
    ) -> None:
        try:
            await write(start, end)
            await self._writer.flush(file)
        except TideError as error:
            self._metadata.failed(file.inode, error)
            await self._writer.discard(file)
            raise
        finally:
            file.drop_clean(start, end, keep_unsynced=True)

    async def punch(self, opened: OpenFile, start: int, end: int) -> None:
        file = opened.file
        await self._leases.acquire_write_lease(file)
        self._io.check_after_wait(opened)
        try:
            await self._holes.punch(file, start, end)
        except TideError as error:
            self._metadata.failed(file.inode, error)
            raise
        if self._mode.write_through:
            await self._io.write_out(file, start, end)

    def seek(self, opened: OpenFile, offset: int, whence: int) -> MaybeAwaitable[int]:
        file = opened.file
        if offset < file.size and self._has_no_hole(file):
            return offset if whence == os.SEEK_DATA else file.size
        return self._seek(file, offset, whence)

    async def _seek(self, file: File, offset: int, whence: int) -> int:
        if file.mappable or self._mode.direct_io:
            # Changes made through a mapping count as data too, and only the kernel has them.
            await self._kernel.invalidate_inode(file.inode)
        return await self._holes.seek(file, offset, whence)

    def _has_no_hole(self, file: File) -> bool:
        known = self._attributes.get_valid(file.inode)
        if known is None or file.modified:
            return False
        return known.attributes.stored_bytes >= file.size

    def copy(
        self,
        source: OpenFile,
        target: OpenFile,
        source_offset: int,
        target_offset: int,
        length: int,
    ) -> MaybeAwaitable[int]:
        """Clone whole chunks. The kernel copies other ranges, through its page cache."""
        # The kernel's own copy would read those zeros from its page cache.
        if _pages_show_zeros(source.file):
            return self._copy_piece(source, source_offset, target, target_offset, length)
        if (
            source_offset % CHUNK_BYTES
            or target_offset % CHUNK_BYTES
            or min(length, source.file.size - source_offset)
            < self._cloner.smallest_range(source.file)
        ):
            raise TideError(Code.NOT_SUPPORTED, "cloning a part of a chunk")
        return self._clone(source.file, source_offset, target, target_offset, length)

    async def _copy_piece(
        self,
        source: OpenFile,
        source_offset: int,
        target: OpenFile,
        target_offset: int,
        length: int,
    ) -> int:
        data = bytes(await settled(self._io.read(source, source_offset, min(length, MIB))))
        target.check_not_lost()
        if not data:
            return 0
        return await settled(self._io.write(target, target_offset, data, append=False))

    async def _clone(
        self, source: File, source_offset: int, target: OpenFile, target_offset: int, length: int
    ) -> int:
        await self._leases.acquire_write_lease(target.file)
        self._io.check_after_wait(target)
        return await self._cloner.clone(source, source_offset, target.file, target_offset, length)


def _pages_show_zeros(file: File) -> bool:
    """Whether the page cache may have zeros beyond the end of a file. Each write on this mount
    makes the kernel discard the replies that would lower its size (`client/fuse/file_sizes.py`)."""
    return file.is_longer_in_kernel and file.writers > 0
