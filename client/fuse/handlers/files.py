"""Handles the requests that open a file, and those on an open file."""

import os
import stat
from collections.abc import Awaitable
from functools import partial

from msgspec.structs import replace

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.flight_recorder import recorder
from ....fs.limits import LOCK_END
from ...servers.future import settled
from ...servers.maybe_awaitable import MaybeAwaitable
from ...vfs.interface import Caller, Known, LockRange, NewAttributes, OpenedFile
from ..callers import has_inherited, is_closed_by_all, is_exiting
from ..dispatch import WaitQueued
from ..protocol import opcodes as o
from ..protocol.opcodes import Opcode
from ..protocol.replies import NO_HANDLE
from ..protocol.requests import GID, NODEID, OPCODE, PID, UID, Arguments, Header
from ..served_mode import ServedMode
from . import after

_PRIVILEGES = stat.S_ISUID | stat.S_ISGID
COPY_MAX_BYTES = 0xFFFF_F000
"""The largest count in a reply to COPY_FILE_RANGE; COPY_FILE_RANGE_64 has no such limit."""


class FileHandlers:
    """The handlers of one mode for files."""

    def __init__(self, served: ServedMode) -> None:
        self._served = served
        self._vfs = served.vfs
        self._coherence = served.coherence
        coherence = None if served.session_semantics else served.coherence
        self._pages = None if coherence is None else coherence.pages
        self._sizes = None if coherence is None else coherence.sizes
        self._records = None if coherence is None else coherence.records
        """These three exist if the pages of open files follow all writes."""
        self._mappings = served.mappings
        self._foreign_pages = served.foreign_pages
        self._openers = served.openers
        self._owners = served.owners
        self._passthrough = served.passthrough
        self._postponed = served.dispatcher.postponed
        self._cached_opens = served.cached_opens
        self._unsettled = {} if self._cached_opens is None else self._cached_opens.handles

    # --- open

    def open(self, header: Header, arguments: Arguments) -> MaybeAwaitable[OpenedFile]:
        flags, more_flags = arguments
        if self._cached_opens is not None and self._postponed.is_allowed:
            opened = self._cached_opens.open(header[NODEID], flags)
            if opened is not None:
                self._openers.opened(opened.handle, header[NODEID], header[PID])
                return opened
        if self._unsettled:
            self._postponed.settle_opens()
        if self._passthrough is not None and flags & (os.O_ACCMODE | os.O_TRUNC):
            self._passthrough.refuse_other(header)
        kills = more_flags & o.OPEN_KILL_SUIDGID != 0
        opening = self._vfs.open(header[NODEID], flags, kill_privileges=kills)
        return after(opening, self._opened, header, flags)

    def _opened(self, header: Header, flags: int, opened: OpenedFile) -> MaybeAwaitable[OpenedFile]:
        if self._passthrough is not None:
            try:
                opened = self._passthrough.opened(header, opened)
            except TideError as error:
                return after(self._vfs.release(opened.handle), _raise, error)
        self._openers.opened(opened.handle, header[NODEID], header[PID])
        return self._mappings.opened(header[NODEID], opened, flags, header[PID])

    def create(
        self, header: Header, arguments: Arguments
    ) -> MaybeAwaitable[tuple[Known, OpenedFile]]:
        flags, mode, umask, more_flags, name = arguments
        if self._passthrough is not None:
            self._passthrough.check_writable()
        caller = Caller(header[UID], header[GID], header[PID], umask)
        what = header[NODEID], name, stat.S_IMODE(mode), flags, caller
        if self._coherence is None:
            creating = self._vfs.create(*what)
        else:
            creating = self._coherence.change(header[PID], self._vfs.create, *what)
        if more_flags & o.OPEN_KILL_SUIDGID:
            creating = after(creating, self._without_privileges, mode, caller)
        return after(creating, self._created, header, arguments)

    def tmpfile(
        self, header: Header, arguments: Arguments
    ) -> MaybeAwaitable[tuple[Known, OpenedFile]]:
        flags, mode, umask, _, _ = arguments
        if self._passthrough is not None:
            self._passthrough.check_writable()
        caller = Caller(header[UID], header[GID], header[PID], umask)
        creating = self._vfs.tmpfile(header[NODEID], stat.S_IMODE(mode), flags, caller)
        return after(creating, self._created, header, arguments)

    def _created(
        self, header: Header, arguments: Arguments, both: tuple[Known, OpenedFile]
    ) -> tuple[Known, OpenedFile]:
        flags = arguments[0]
        name = arguments[4]
        thread = header[PID]
        known, opened = both if self._passthrough is None else self._passthrough.created(both)
        self._openers.opened(opened.handle, known.attributes.inode, thread)
        self._owners.sent((known.attributes,))
        if recorder.is_on:
            recorder.record_name(known.attributes.inode, header[NODEID], name)
        if self._coherence is not None:
            known = self._coherence.created(thread, header[NODEID], name, known, is_open=True)
        opened = self._mappings.opened(known.attributes.inode, opened, flags, thread)
        return self._served.with_node(known) if self._served.number else known, opened

    def undo_create(self, both: tuple[Known, OpenedFile]) -> None:
        """Undo the lookup of a create whose reply the kernel did not accept."""
        self._served.undo_lookup(both[0])

    def _without_privileges(
        self, mode: int, caller: Caller, both: tuple[Known, OpenedFile]
    ) -> MaybeAwaitable[tuple[Known, OpenedFile]]:
        """Clear the set-user-id and set-group-id bits if an unprivileged caller's create has
        truncated an existing file."""
        attributes = both[0].attributes
        is_own = attributes.uid == caller.uid and not attributes.mode & _PRIVILEGES & ~mode
        return both if is_own or not attributes.mode & _PRIVILEGES else self._kill(*both)

    async def _kill(self, known: Known, opened: OpenedFile) -> tuple[Known, OpenedFile]:
        new = NewAttributes(kill_privileges=True)
        try:
            changed = await settled(self._vfs.setattr(known.attributes.inode, new, opened.handle))
        except TideError:
            await settled(self._vfs.release(opened.handle))
            raise
        return replace(known, attributes=changed.attributes), opened

    # --- read and write

    def read(self, header: Header, arguments: Arguments) -> MaybeAwaitable[Buffer]:
        handle, offset, length, flags = arguments[:4]
        inode = header[NODEID]
        if not flags & o.READ_LOCKOWNER:
            if self._records is not None:
                self._records[inode].has_pages = True
            if inode in self._mappings.files:
                if self._foreign_pages.are_possible:
                    self._foreign_pages.read(handle, offset, offset + length)
                found = self._mappings.read_pages(inode, self._vfs.read, handle, offset, length)
            else:
                found = self._vfs.read(handle, offset, length)
            if self._sizes is None:
                return found
            return after(found, self._sizes.check_read, length)
        if self._mappings.through_pages and inode in self._mappings.files:
            written_back = self._mappings.write_back(inode, offset, length)
            return after(written_back, lambda _: self._vfs.read(handle, offset, length))
        return self._vfs.read(handle, offset, length)

    def write(self, header: Header, arguments: Arguments) -> MaybeAwaitable[int]:
        inode = header[NODEID]
        if self._records is not None and not arguments[3] & o.WRITE_CACHE:
            self._records[inode].resizer = header[PID]  # ``may_extend``, inlined
        if inode in self._mappings.files:
            if self._foreign_pages.are_possible and not arguments[3] & o.WRITE_LOCKOWNER:
                self._check_pages(arguments)
            written = self._mappings.write(inode, self._write, arguments)
        else:
            written = self._write(arguments)
        if self._pages is None or not arguments[3] & o.WRITE_LOCKOWNER:
            return written
        if type(written) is int and inode not in self._pages.dropping:
            return written
        return after(written, self._pages.written, inode)

    def _check_pages(self, arguments: Arguments) -> None:
        handle, start, _, flags, *_, data = arguments
        if flags & o.WRITE_CACHE:
            self._foreign_pages.check_write_back(handle, start, start + len(data))
        else:
            self._foreign_pages.write(handle, start, start + len(data))

    def _write(self, arguments: Arguments) -> MaybeAwaitable[int]:
        handle, offset, _, flags, owner, open_flags, data = arguments
        written = self._vfs.write(
            handle,
            offset,
            data,
            kill_privileges=flags & o.WRITE_KILL_SUIDGID != 0,
            append=open_flags & os.O_APPEND != 0 and not flags & o.WRITE_CACHE,
            owner=owner if flags & o.WRITE_LOCKOWNER else None,
        )
        if open_flags & os.O_DSYNC and flags & o.WRITE_LOCKOWNER:
            return self._synced(written, handle, data_only=open_flags & os.O_SYNC != os.O_SYNC)
        return written

    async def _synced(self, written: MaybeAwaitable[int], handle: int, *, data_only: bool) -> int:
        """Linux sends no FSYNC after a direct write with O_DSYNC or O_SYNC, and only passes these
        flags (fs/fuse/file.c, ``fuse_direct_write_iter`` and ``fuse_write_flags``)."""
        count = await settled(written)
        await settled(self._vfs.fsync(handle, data_only))
        return count

    # --- flush, fsync and release

    def flush(self, header: Header, arguments: Arguments) -> MaybeAwaitable[None]:
        handle, owner = arguments
        thread = header[PID]
        if self._sizes is not None:
            self._sizes.flushed(header[NODEID], thread)
        if handle in self._unsettled:  # a lock or a write would have settled it
            return None
        if self._unsettled:
            self._postponed.settle_opens()
        inherited = False
        if self._served.session_semantics:
            inherited = has_inherited(thread, self._mappings.opener(handle))
            is_last = partial(self._is_last_close, header, handle)
            self._vfs.before_flush(handle, owner, is_last, inherited=inherited)
        flushing = self._vfs.flush(handle, owner, inherited=inherited)
        return None if flushing is None else self._flushed(thread, handle, flushing)

    def _is_last_close(self, header: Header, handle: int) -> bool:
        """close(2) does not wait for RELEASE (fs/fuse/file.c, ``fuse_file_put``), so a kill could
        lose what only that request publishes."""
        number = self._served.numbering(header[NODEID])
        return is_closed_by_all(number, header[PID], self._openers.thread_of(handle))

    async def _flushed(self, thread: int, handle: int, flushing: Awaitable[None]) -> None:
        """Await a flush. If the closing process is exiting, its error counts as unreported."""
        try:
            await flushing
        except TideError:
            if is_exiting(thread):
                self._vfs.flush_unreported(handle)
            raise

    def fsync(self, header: Header, arguments: Arguments) -> MaybeAwaitable[None]:
        handle, flags = arguments
        return self._vfs.fsync(handle, bool(flags & o.FSYNC_FDATASYNC))

    def release(self, header: Header, arguments: Arguments) -> MaybeAwaitable[None]:
        handle, _, flags, owner = arguments
        if handle == NO_HANDLE:  # opened by the replayer (`client/notify/gate.py`)
            return None
        self._openers.closed(handle)
        if self._unsettled.pop(handle, None):
            return None
        if self._unsettled:
            self._postponed.settle_opens()
        if self._mappings.files:
            self._mappings.released(handle)
            if self._foreign_pages.are_possible:
                self._foreign_pages.released(handle)
        if self._passthrough is not None:
            self._passthrough.released(handle)
        return self._vfs.release(handle, owner if flags & o.RELEASE_FLOCK_UNLOCK else None)

    # --- ranges

    def fallocate(self, header: Header, arguments: Arguments) -> MaybeAwaitable[None]:
        handle, offset, length, mode = arguments
        if self._sizes is not None:
            self._sizes.may_extend(header[NODEID], header[PID])
        killed = self._owners.kill_privileges(header, header[NODEID], handle)
        return after(killed, lambda _: self._vfs.fallocate(handle, mode, offset, length))

    def lseek(self, header: Header, arguments: Arguments) -> MaybeAwaitable[int]:
        return self._vfs.lseek(*arguments)

    def copy_file_range(self, header: Header, arguments: Arguments) -> MaybeAwaitable[int]:
        source, source_offset, node, target, target_offset, length, flags = arguments
        inode = self._served.second_inode(node)
        if self._sizes is not None:
            self._sizes.may_extend(inode, header[PID])
        if flags:
            raise TideError(Code.INVALID, f"copy_file_range with flags {flags:#x}")
        if header[OPCODE] == Opcode.COPY_FILE_RANGE:
            length = min(length, COPY_MAX_BYTES)
        what = source, source_offset, target, target_offset, length
        killed = self._owners.kill_privileges(header, inode, target)
        return after(killed, lambda _: self._vfs.copy_file_range(*what))

    # --- locks

    def getlk(self, header: Header, arguments: Arguments) -> MaybeAwaitable[LockRange | None]:
        handle, owner, start, last, kind, pid, _ = arguments
        return self._vfs.getlk(handle, owner, _lock_range(start, last, kind, pid))

    def setlk(self, header: Header, arguments: Arguments) -> MaybeAwaitable[None]:
        handle, owner, start, last, kind, pid, flags = arguments
        flock = bool(flags & o.LK_FLOCK)
        lock = _lock_range(start, last, kind, pid)
        if kind == o.F_UNLCK:
            return self._vfs.unlock(handle, owner, lock.start, lock.end, flock=flock)
        wait = header[OPCODE] == Opcode.SETLKW
        return self._vfs.setlk(handle, owner, lock, wait=wait, flock=flock)

    def lock_wait(self, arguments: Arguments) -> WaitQueued | None:
        """None if a SETLKW releases a lock, which is never interrupted on a local disk."""
        handle, owner, start, _, kind, _, _ = arguments
        if kind == o.F_UNLCK:
            return None
        return partial(self._vfs.wait_lock_queued, handle, owner, start)


def _raise(error: TideError, _: None) -> OpenedFile:
    raise error


def _lock_range(start: int, last: int, kind: int, pid: int) -> LockRange:
    if start > last or last > o.OFFSET_MAX or kind not in (o.F_RDLCK, o.F_WRLCK, o.F_UNLCK):
        raise TideError(Code.INVALID, f"a lock of kind {kind} from {start} to {last}")
    end = LOCK_END if last == o.OFFSET_MAX else last + 1
    return LockRange(kind == o.F_WRLCK, start, end, pid)
