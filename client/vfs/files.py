"""Operations on open files: open, create, read, write, flush, fsync, release, and ranges.

This module has the part that all modes share; the handling of data depends on the mode
(`file_contents.py`). An open file keeps working after it is unlinked: every operation uses the
inode, and the servers retain the file while a session has it open.
"""

import logging
import os
from collections.abc import Awaitable, Callable

from ...fs.attributes import Attributes, Kind
from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.limits import FILE_MAX_BYTES
from ...fs.messages.meta import Content, Create, CreateUnnamed, EntryReply, Node, Open
from ...fs.snapshot_inodes import is_in_snapshot
from ..file_io.file import File
from ..locks.table import Holder
from ..salvage.changes import is_volume_closed
from ..servers.future import settled, then
from ..servers.maybe_awaitable import MaybeAwaitable
from .core import Core
from .file_contents import FileContents, FileRanges
from .file_locks import FileLocks
from .interface import Caller, Known, OpenedFile, PagedRead
from .open_files import OpenFiles

# linux/falloc.h
KEEP_SIZE = 0x01
PUNCH_HOLE = 0x02
ZERO_RANGE = 0x10


class Ranges:
    """Validates the arguments of range operations, and passes them to the mode's implementation."""

    def __init__(self, open_files: OpenFiles, ranges: FileRanges) -> None:
        self._open_files = open_files
        self._ranges = ranges

    # --- fallocate

    def fallocate(self, handle: int, mode: int, offset: int, length: int) -> MaybeAwaitable[None]:
        """fallocate(2). Raises NOT_SUPPORTED for COLLAPSE_RANGE, INSERT_RANGE and UNSHARE_RANGE."""
        opened = self._open_files.usable(handle)
        end = offset + length
        if offset < 0 or length < 1:
            raise TideError(Code.INVALID, f"a range of {length} bytes at {offset}")
        if end > FILE_MAX_BYTES:
            raise TideError(Code.FILE_TOO_LARGE, f"a range that ends at {end}")
        if mode == PUNCH_HOLE | KEEP_SIZE:
            return self._ranges.punch(opened, offset, end)
        if not mode & ~(KEEP_SIZE | ZERO_RANGE):
            zeroes, extends = bool(mode & ZERO_RANGE), not mode & KEEP_SIZE
            return self._ranges.allocate(opened, offset, end, zeroes=zeroes, extends=extends)
        raise TideError(Code.NOT_SUPPORTED, f"fallocate with mode {mode:#x}")

    # --- lseek

    def lseek(self, handle: int, offset: int, whence: int) -> MaybeAwaitable[int]:
        """SEEK_DATA and SEEK_HOLE of lseek(2). May raise NO_SUCH_POSITION."""
        opened = self._open_files.usable(handle)
        if whence not in (os.SEEK_DATA, os.SEEK_HOLE):
            raise TideError(Code.INVALID, f"lseek with whence {whence}")
        if offset < 0:
            raise TideError(Code.NO_SUCH_POSITION, f"inode {opened.file.inode}, at {offset}")
        return self._ranges.seek(opened, offset, whence)

    # --- copy_file_range

    def copy_file_range(
        self, source: int, source_offset: int, target: int, target_offset: int, length: int
    ) -> MaybeAwaitable[int]:
        """copy_file_range(2) by cloning chunks. After NOT_SUPPORTED the kernel copies the data."""
        opened = self._open_files.usable(source), self._open_files.usable(target)
        if min(source_offset, target_offset, length) < 0:
            raise TideError(Code.INVALID, f"copying {length} bytes at {source_offset}")
        if target_offset + length > FILE_MAX_BYTES:
            raise TideError(Code.FILE_TOO_LARGE, f"copying to {target_offset + length}")
        if opened[0].file is opened[1].file and abs(source_offset - target_offset) < length:
            raise TideError(Code.INVALID, "copying a range onto itself")
        return self._ranges.copy(*opened, source_offset, target_offset, length)


log = logging.getLogger(__name__)


class FileOperations:
    """Operations on open files, except ranges and locks."""

    def __init__(self, core: Core, contents: FileContents, file_locks: FileLocks) -> None:
        self._contents = contents
        self._io = contents.io
        self._file_locks = file_locks
        self._meta = core.meta
        self._kernel = core.kernel
        self._errors = core.files.errors
        self._metadata = core.metadata
        self._attributes = core.metadata.attributes
        self._names = core.names
        self._open_files = core.open_files
        self._privileges = core.privileges
        self._session_locks = core.locks
        self._appender = core.locks.appender
        self._local_changes = core.local_changes
        self._inline_versions = core.write_leases.inline_versions
        self._changes = core.changes
        self._writer = core.writer
        self._closes = core.closes

    # --- open

    def open(
        self, inode: int, flags: int, *, kill_privileges: bool = False
    ) -> MaybeAwaitable[OpenedFile]:
        """Open a file under a lease, or fetch its current version from the servers. Cached data of
        another version is dropped."""
        writes = bool(flags & (os.O_ACCMODE | os.O_TRUNC))
        if writes and is_in_snapshot(inode):
            raise TideError(Code.READ_ONLY, "nothing in a snapshot can be changed")
        # Many programs only read a file that they open with O_RDWR.
        changes = flags & (os.O_WRONLY | os.O_TRUNC | os.O_APPEND)
        if changes and (coming := self._local_changes.before_change_of(inode)) is not None:
            return then(coming, lambda _: self._open(inode, flags, kill_privileges))
        return self._open(inode, flags, kill_privileges)

    def _open(self, inode: int, flags: int, kill_privileges: bool) -> MaybeAwaitable[OpenedFile]:
        writes = bool(flags & (os.O_ACCMODE | os.O_TRUNC))
        if flags & os.O_TRUNC:
            # An error about contents that are being replaced must not fail the new ones.
            self._errors.emptied(inode)
        file = self._open_files.open_leased(inode)
        if file is not None:
            if file.inline is None and self._inline_versions.is_inline(inode, file.version):
                file.inline = True
            return self._contents.open(file, flags, kill_privileges=kill_privileges)
        before = self._attributes.get(inode)
        change = None if before is None else before.attributes.change
        cached_version = self._metadata.cached_version(inode)

        def learn(answer: tuple[Content, Buffer]) -> MaybeAwaitable[OpenedFile]:
            reply, content = answer
            file = self._open_files.open_answered(reply)

            def use() -> MaybeAwaitable[OpenedFile]:
                self._metadata.learn_content(file, reply, content, cached_version)
                # This precedes the reply, or the kernel would still read up to the old size.
                if reply.attributes.change != change:
                    self._kernel.invalidate_attributes(inode)
                return self._contents.open(file, flags, kill_privileges=kill_privileges)

            return use() if file.lost is None else self._when_settled(file, use)

        pending = self._meta.start_exchange(Open(inode, cached_version, writes))
        return then(pending, learn, lambda error: self._metadata.failed(inode, error))

    async def _when_settled(
        self, file: File, use: Callable[[], MaybeAwaitable[OpenedFile]]
    ) -> OpenedFile:
        """Finish an open once the file's lost changes are dropped. They were lost before this open,
        which must not fail because of them."""
        assert file.lost is not None
        try:
            await file.lost.over.wait()
        except BaseException:
            self._open_files.released(file)
            raise
        return await settled(use())

    def create(
        self, parent: int, name: bytes, mode: int, flags: int, caller: Caller
    ) -> MaybeAwaitable[tuple[Known, OpenedFile]]:
        exclusive = bool(flags & os.O_EXCL)
        request = Create(
            parent,
            name,
            Kind.FILE,
            mode,
            caller.uid,
            caller.gid,
            0,
            exclusive=exclusive,
            open=True,
            umask=caller.umask,
        )

        def learn(reply: EntryReply) -> MaybeAwaitable[tuple[Known, OpenedFile]]:
            attributes = reply.attributes
            is_local = self._changes.touches(attributes.inode)
            self._names.created(parent, name, reply)
            file = self._open_files.open_created(attributes, is_local=is_local)
            opening = self._contents.open(file, _flags_for_created(attributes, flags))
            if isinstance(opening, OpenedFile):
                return self._metadata.known(attributes, parent), opening
            return then(opening, lambda opened: (self._metadata.known(attributes, parent), opened))

        return self._local_changes.change(parent, request, learn)

    def tmpfile(
        self, parent: int, mode: int, flags: int, caller: Caller
    ) -> MaybeAwaitable[tuple[Known, OpenedFile]]:
        """O_TMPFILE. Other mounts cannot open the file before it has a name; with O_EXCL it never
        gets one."""
        request = CreateUnnamed(
            parent,
            mode,
            caller.uid,
            caller.gid,
            caller.umask,
            linkable=not flags & os.O_EXCL,
        )

        def learn(reply: Node) -> MaybeAwaitable[tuple[Known, OpenedFile]]:
            self._metadata.absorb(reply.attributes, own=True)
            file = self._open_files.open_created(reply.attributes)
            file.is_linkable = request.linkable
            opening = self._contents.open(file, _flags_for_created(reply.attributes, flags))
            return then(opening, lambda opened: (self._metadata.known(reply.attributes), opened))

        return self._local_changes.change(parent, request, learn)

    # --- read and write

    def begin_read(self, handle: int) -> MaybeAwaitable[PagedRead]:
        opened = self._open_files.usable(handle)
        if opened.file.locks.session is not None and self._session_locks.in_doubt():
            return self._when_session_confirmed(lambda: self.begin_read(handle))
        return self._io.begin_read(opened)

    def copy_of(self, handle: int) -> object:
        return self._open_files.handles.get(handle).local_copy()

    def refuse_store(self, handle: int) -> TideError:
        """The kernel reports a failed write-back only to the first close(2) of the inode, which may
        be that of a reader."""
        file = self._open_files.handles.get(handle).file
        cause = (
            f"inode {file.inode}: a store to a mapping is refused, because its page has data of"
            " another open version, which can happen before Linux 6.6. Lock the file"
        )
        log.warning("%s", cause)
        error = TideError(Code.STALE_HANDLE, cause)
        file.report_loss(error)
        return error

    def read(self, handle: int, offset: int, length: int) -> MaybeAwaitable[Buffer]:
        opened = self._open_files.usable(handle)
        file = opened.file
        # If the lock was lost unnoticed, its holder must get EIO, and not data that the lock no
        # longer protects.
        if file.locks.session is not None and self._session_locks.in_doubt():
            return self._when_session_confirmed(lambda: self.read(handle, offset, length))
        if opened.read_at_change != file.seen_change or self._metadata.atime_updates.always:
            opened.read_at_change = file.seen_change
            if not opened.no_atime:
                self._metadata.was_read(file.inode, is_request=True)
        return self._io.read(opened, offset, length)

    def write(
        self,
        handle: int,
        offset: int,
        data: Buffer,
        *,
        kill_privileges: bool = False,
        append: bool | None = None,
        owner: int | None = None,
    ) -> MaybeAwaitable[int]:
        opened = self._open_files.usable(handle)
        opened.written_by(owner)
        file = opened.file
        if self._errors.inodes:
            self._errors.raise_unreported(file.inode, opened)
        if append is None:  # pages of a mapping may come through any handle
            append = opened.append and not file.mappable
        if not append and offset + len(data) > FILE_MAX_BYTES:
            raise TideError(Code.FILE_TOO_LARGE, f"a write at {offset}")
        if not len(data):
            return 0
        # A write under a lock that was lost unnoticed would succeed, and then be dropped.
        if file.locks.session is not None and self._session_locks.in_doubt():
            return self._when_session_confirmed(
                lambda: self.write(
                    handle, offset, data, kill_privileges=kill_privileges, append=append
                )
            )
        if kill_privileges and self._privileges.may_exist(file.inode):
            return self._write_without_privileges(handle, offset, data, append)
        written = self._io.write(opened, offset, data, append=append)
        if isinstance(written, int):
            return written
        return then(written, _same, lambda error: self._errors.reported(file.inode, opened, error))

    async def _write_without_privileges(
        self, handle: int, offset: int, data: Buffer, append: bool | None
    ) -> int:
        # The privileges go first, so that the new contents can never run with them.
        await self._privileges.kill(self._open_files.handles.get(handle).file.inode)
        written = self.write(handle, offset, data, append=append)
        return written if isinstance(written, int) else await written

    async def _when_session_confirmed[T](self, again: Callable[[], MaybeAwaitable[T]]) -> T:
        """Call ``again`` once it is known whether the session, with its locks on the file, still
        exists."""
        await self._session_locks.holdings.confirm_session()
        return await settled(again())

    # --- flush, fsync and release

    def before_flush(
        self, handle: int, owner: int, is_last: Callable[[], bool], *, inherited: bool
    ) -> None:
        """Let the last close(2) of an open file publish its changes, whoever has made them."""
        opened = self._open_files.handles.get(handle)
        if opened.is_left_unpublished(owner, inherited) and is_last():
            opened.written_by(owner)

    def flush(
        self, handle: int, owner: int | None = None, *, inherited: bool = False
    ) -> MaybeAwaitable[None]:
        """Handle one close(2). If the mode requires it, other clients then see all writes. The
        closing process's fcntl locks on the file are released."""
        opened = self._open_files.handles.get(handle)
        if opened.lost:
            # The close fails, but it ends the fence of the process, which may then open the file
            # again.
            if owner is not None:
                self._open_files.processes.closed(handle, owner)
            self._errors.raise_unreported(opened.file.inode, opened)
            raise opened.loss()
        holders = self._file_locks.at_close(opened.file, owner)
        # The release of a lock commits the writes first, so it replaces the flush.
        if holders:
            flushing: MaybeAwaitable[None] = self._file_locks.unlock_all(opened.file, holders)
        else:
            flushing = self._io.flush(opened, owner, inherited=inherited)
        return self._open_files.report_errors(opened.file, opened, flushing, closes=True)

    def flush_unreported(self, handle: int) -> None:
        """Record that no application saw the error of the last flush."""
        file = self._open_files.handles.get(handle).file
        file.writes.set_reported(is_reported=False)
        self._errors.not_reported(file.inode)

    def fsync(self, handle: int, data_only: bool) -> MaybeAwaitable[None]:
        """Put all written data on stable storage on every replica, and the size and mtime in the
        operation log. With ``data_only``, the mtime may follow shortly afterwards."""
        opened = self._open_files.usable(handle)
        syncing = self._io.sync(opened, data_only=data_only)
        return self._open_files.report_errors(opened.file, opened, syncing)

    def release(self, handle: int, owner: int | None = None) -> MaybeAwaitable[None]:
        """Handle the last close(2) of an open file, which releases its locks."""
        releasing = self._io.release(self._open_files.handles.get(handle))
        return (
            self._release(handle) if releasing is None else self._release_after(releasing, handle)
        )

    async def _release_after(self, releasing: Awaitable[None], handle: int) -> None:
        try:
            await releasing
        finally:
            await settled(self._release(handle))

    def _release(self, handle: int) -> MaybeAwaitable[None]:
        opened = self._open_files.handles.pop(handle)
        opened.close()
        if opened.lost:
            self._open_files.processes.closed(handle, None)
        file = opened.file
        if self._errors.inodes:
            self._errors.closed(file.inode, opened)
        if opened.writable and self._closes is not None and not opened.lost:
            self._closes.closed(file.inode)
        holders = self._file_locks.at_release(handle, file)
        holds_unlinked = self._appender.has_append_lock(file) and self._metadata.is_unlinked(
            file.inode
        )
        if holders or holds_unlinked or (file.has_uncommitted and not file.has_deferred):
            # The kernel does not wait for this release. The mark is set before any wait, so that
            # the next lock request on the file waits for the old locks to end.
            self._open_files.closing.begins(file.inode)
            return self._release_slowly(file, holders)
        self._open_files.released(file)
        return None

    async def _release_slowly(self, file: File, holders: list[Holder]) -> None:
        try:
            await self._file_locks.unlock_all(file, holders)
        except TideError as error:
            log.warning("inode %d: writes under a lock are not published: %s", file.inode, error)
        finally:
            self._open_files.closing.ends(file.inode)
            if file.openings == 1:
                await self._appender.finish(file)
            await self._release_modified(file)

    async def _release_modified(self, file: File) -> None:
        """Write back changes made after the last close(2), through a mapping that outlived it. Data
        that cannot be stored is dropped with the last handle.

        After EDQUOT, a program usually removes its file. Another attempt would then wait for the
        space of that very file, and keep it from other writers.
        """
        try:
            if file.needs_flush and not self._metadata.is_unlinked(file.inode):
                is_refused = file.writes.error_reported and file.writes.is_over_quota
                if not is_refused:
                    await self._writer.flush(file)
        except TideError as error:
            log.warning("inode %d: the last writes could not be stored: %s", file.inode, error)
            is_dropped = file.openings == 1 and file.parked is None
            # A program that was refused space knows that its file is incomplete.
            is_missed = (
                error.data.is_soft_timeout
                or is_volume_closed(error)
                or not file.writes.error_reported
            )
            if is_dropped and is_missed and self._writer.is_acknowledged(file):
                self._writer.save(file, error)
            if not file.writes.error_reported:
                file.report_loss(error)
        finally:
            if file.openings == 1 and file.has_uncommitted:
                await self._writer.discard_at_last_close(file)
            self._open_files.released(file)


def _flags_for_created(attributes: Attributes, flags: int) -> int:
    """The flags for opening a file that was just created. It is empty, and needs no O_TRUNC, unless
    another client created it."""
    return flags if attributes.size else flags & ~os.O_TRUNC


def _same(written: int) -> int:
    return written
