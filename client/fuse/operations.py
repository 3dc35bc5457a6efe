"""The dispatch table of the kernel driver, which maps each kind of request to a vfs call.

An operation has three steps: decode the request, call the vfs, encode the reply. The vfs returns
either a result or an awaitable; the steps are the same for both.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Any, NamedTuple, TypeAlias

from ...fs.attributes import Kind
from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.limits import LOCK_END
from ...fs.messages.meta import DirectoryEntry
from ..servers.future import settled, then
from ..servers.maybe_awaitable import MaybeAwaitable
from ..vfs.interface import (
    Caller,
    FileSystem,
    Known,
    LockRange,
    NewAttributes,
    Opened,
    OpenedDirectory,
)
from .callers import is_exiting, process_of
from .nodeids import encoding_in
from .protocol import opcodes as o
from .protocol import replies
from .protocol.listing import Listing
from .protocol.negotiation import MESSAGE_MAX_BYTES
from .protocol.opcodes import Opcode, SetAttrValid
from .protocol.requests import DECODERS, GID, NODEID, OPCODE, PID, UID, Arguments, Decoder, Header
from .st_ino import Numbering, st_ino_of
from .translation import DEVICES, KINDS, PARENT_COOKIE, REMOVED, SELF_COOKIE

Reply: TypeAlias = bytes | list[Buffer]
Call: TypeAlias = Callable[[Header, Arguments], MaybeAwaitable[Any]]
Encode: TypeAlias = Callable[[int, Any], Reply]
"""Encodes the request's unique id and the result of the vfs as a message for the kernel."""


class Operation(NamedTuple):
    """One kind of request."""

    decode: Decoder
    call: Call
    encode: Encode | None
    """None: the kernel expects no reply."""
    waits_for_lock: Callable[[Arguments], bool] | None = None
    """Whether a request with these arguments waits for a lock, so that any signal ends it."""
    keeps_buffer: bool = False
    """Whether the arguments are views of the request buffer."""
    outlives: bool = False
    """Whether the operation must complete even during shutdown, since nothing else would do it."""
    undo: Callable[[Any], object] | None = None
    """Releases a result that the kernel did not accept."""


_MODE, _UID, _GID, _SIZE = (
    int(flag) for flag in (SetAttrValid.MODE, SetAttrValid.UID, SetAttrValid.GID, SetAttrValid.SIZE)
)
_ATIME, _MTIME, _FH = int(SetAttrValid.ATIME), int(SetAttrValid.MTIME), int(SetAttrValid.FH)
_ATIME_NOW, _MTIME_NOW = int(SetAttrValid.ATIME_NOW), int(SetAttrValid.MTIME_NOW)
_KILL = int(SetAttrValid.KILL_SUIDGID)
_WRITE_CACHE, _WRITE_KILL, _APPEND = o.WRITE_CACHE, o.WRITE_KILL_SUIDGID, os.O_APPEND
_WRITE_LOCKOWNER = o.WRITE_LOCKOWNER
_PRIVILEGES = stat.S_ISUID | stat.S_ISGID
NS_PER_S = 1_000_000_000


def changes_of(arguments: Arguments) -> NewAttributes:
    """The changes in a SETATTR (struct fuse_setattr_in)."""
    (valid, _, size, _, atime_s, mtime_s, _, atime_ns, mtime_ns, _, mode, uid, gid) = arguments
    atime_now, mtime_now = bool(valid & _ATIME_NOW), bool(valid & _MTIME_NOW)
    return NewAttributes(
        mode=stat.S_IMODE(mode) if valid & _MODE else None,
        uid=uid if valid & _UID else None,
        gid=gid if valid & _GID else None,
        size=size if valid & _SIZE else None,
        atime_ns=atime_s * NS_PER_S + atime_ns if valid & _ATIME and not atime_now else None,
        mtime_ns=mtime_s * NS_PER_S + mtime_ns if valid & _MTIME and not mtime_now else None,
        atime_now=atime_now,
        mtime_now=mtime_now,
        kill_privileges=bool(valid & _KILL),
    )


class Operations:
    """The table for one vfs. An opcode that is not in ``by_opcode`` is answered with ENOSYS."""

    def __init__(
        self, file_system: FileSystem, mode: int = 0, numbering: Numbering = st_ino_of
    ) -> None:
        """``mode`` is the number of the consistency mode that the table serves (`nodeids.py`)."""
        self._vfs = file_system
        self._mode = mode
        self._numbering = numbering
        self.entry = encoding_in(mode, self._numbered(replies.entry))
        """Encodes the reply about a name."""
        self.counters = file_system.counters
        self.forgets: list[Callable[[Iterable[tuple[int, int]]], object]] = [file_system.forget]
        """Callbacks for FORGET, which receive the number of dropped lookups of each inode."""
        self.by_opcode: dict[int, Operation] = {}
        self.inherits: Callable[[int, int], bool] = lambda handle, thread: False
        """Whether a thread has only inherited a handle: see `inherited_files.py`."""
        self._names()
        self._attributes()
        self._files()
        self._ranges()
        self._locks()
        self._directories()

    def add(self, opcode: Opcode, call: Call, encode: Encode | None, **more: Any) -> None:
        """Add an operation to the table."""
        self.by_opcode[int(opcode)] = Operation(DECODERS[opcode], call, encode, **more)

    def _numbered(self, encode: Callable[..., bytes]) -> Callable[[int, Known], bytes]:
        """An encoder of `replies.py` with the numbering of this table."""
        is_default = self._numbering is st_ino_of
        return encode if is_default else partial(encode, numbering=self._numbering)

    # --- names

    def _names(self) -> None:
        vfs, done = self._vfs, replies.done

        def entry(opcode: Opcode, call: Call) -> None:
            self.add(opcode, call, self.entry, undo=self._undo_lookup)

        entry(Opcode.LOOKUP, lambda h, a: vfs.lookup(h[NODEID], a[0]))
        entry(Opcode.MKNOD, self._mknod)
        entry(Opcode.MKDIR, self._mkdir)
        entry(Opcode.SYMLINK, lambda h, a: vfs.symlink(h[NODEID], a[0], a[1], _caller(h, 0)))
        entry(Opcode.LINK, lambda h, a: vfs.link(a[0], h[NODEID], a[1]))
        self.add(Opcode.FORGET, lambda h, a: self.forget(((h[NODEID], a[0]),)), None)
        self.add(Opcode.BATCH_FORGET, lambda h, a: self.forget(a[0]), None)
        self.add(Opcode.UNLINK, lambda h, a: vfs.unlink(h[NODEID], a[0], process_of(h[PID])), done)
        self.add(Opcode.RMDIR, lambda h, a: vfs.rmdir(h[NODEID], a[0], process_of(h[PID])), done)
        self.add(Opcode.RENAME, lambda h, a: vfs.rename(h[NODEID], a[1], a[0], a[2], 0), done)
        self.add(Opcode.RENAME2, lambda h, a: vfs.rename(h[NODEID], a[2], a[0], a[3], a[1]), done)
        self.add(Opcode.READLINK, lambda h, a: vfs.readlink(h[NODEID]), replies.with_payload)

    def forget(self, inodes: Sequence[tuple[int, int]]) -> None:
        """Report the number of lookups that the kernel has dropped for each inode."""
        for forget in self.forgets:
            forget(inodes)

    def _undo_lookup(self, known: Known) -> None:
        """Undo a lookup that the kernel did not count."""
        self.forget([(known.attributes.inode, 1)])

    def _mknod(self, header: Header, arguments: Arguments) -> MaybeAwaitable[Known]:
        mode, device, umask, name = arguments
        kind = KINDS.get(stat.S_IFMT(mode), Kind.FILE)
        return self._vfs.mknod(
            header[NODEID],
            name,
            kind,
            stat.S_IMODE(mode),
            device if kind in DEVICES else 0,
            _caller(header, umask),
        )

    def _mkdir(self, header: Header, arguments: Arguments) -> MaybeAwaitable[Known]:
        mode, umask, name = arguments
        return self._vfs.mkdir(header[NODEID], name, stat.S_IMODE(mode), _caller(header, umask))

    # --- attributes

    def _attributes(self) -> None:
        vfs = self._vfs
        self.add(Opcode.GETATTR, self._getattr, self._numbered(replies.attr))
        self.add(Opcode.SETATTR, self._setattr, replies.attr)
        self.add(Opcode.STATFS, lambda h, a: vfs.statfs(h[NODEID]), replies.statfs)
        self.add(Opcode.GETXATTR, self._getxattr, _sized_reply)
        self.add(Opcode.LISTXATTR, self._listxattr, _sized_reply)
        self.add(Opcode.SETXATTR, self._setxattr, replies.done)
        self.add(
            Opcode.REMOVEXATTR,
            lambda h, a: vfs.removexattr(h[NODEID], a[0], uid=h[UID]),
            replies.done,
        )

    def _getattr(self, header: Header, arguments: Arguments) -> MaybeAwaitable[Known]:
        flags, handle = arguments
        return self._vfs.getattr(header[NODEID], handle if flags & o.GETATTR_FH else None)

    def _setattr(self, header: Header, arguments: Arguments) -> MaybeAwaitable[Known]:
        handle = arguments[1] if arguments[0] & _FH else None
        return self._vfs.setattr(header[NODEID], changes_of(arguments), handle)

    def _getxattr(self, header: Header, arguments: Arguments) -> MaybeAwaitable[Buffer | int]:
        space_bytes, name = arguments
        return then(self._vfs.getxattr(header[NODEID], name), lambda v: _sized(v, space_bytes))

    def _listxattr(self, header: Header, arguments: Arguments) -> MaybeAwaitable[Buffer | int]:
        (space_bytes,) = arguments
        is_root = header[UID] == 0

        def sized(names: list[bytes]) -> Buffer | int:
            if not is_root:  # xattr(7): only root sees these; the kernel does not filter them
                names = [name for name in names if not name.startswith(b"trusted.")]
            return _sized(b"".join(name + b"\0" for name in names), space_bytes)

        return then(self._vfs.listxattr(header[NODEID]), sized)

    def _setxattr(self, header: Header, arguments: Arguments) -> MaybeAwaitable[None]:
        _, flags, more_flags, name, value = arguments
        kills = bool(more_flags & o.SETXATTR_ACL_KILL_SGID)
        return self._vfs.setxattr(
            header[NODEID], name, value, flags, kill_set_group_id=kills, uid=header[UID]
        )

    # --- files

    def _files(self) -> None:
        vfs = self._vfs
        self.add(Opcode.OPEN, self._open, replies.opened)
        created = encoding_in(self._mode, replies.created)
        self.add(Opcode.CREATE, self._create, created, undo=lambda a: self._undo_lookup(a[0]))
        self.add(Opcode.TMPFILE, self._tmpfile, created, undo=lambda a: self._undo_lookup(a[0]))
        self.add(Opcode.READ, lambda h, a: vfs.read(a[0], a[1], a[2]), replies.with_payload)
        self.add(Opcode.WRITE, self._write, replies.written, keeps_buffer=True)
        self.add(Opcode.FLUSH, self._flush, replies.done)
        self.add(Opcode.RELEASE, self._release, replies.done, outlives=True)
        self.add(
            Opcode.FSYNC, lambda h, a: vfs.fsync(a[0], bool(a[1] & o.FSYNC_FDATASYNC)), replies.done
        )

    def _flush(self, header: Header, arguments: Arguments) -> MaybeAwaitable[None]:
        handle, owner = arguments[:2]
        inherited = self.inherits(handle, header[PID])
        flushing = self._vfs.flush(handle, owner, inherited=inherited)
        return None if flushing is None else self._flushed(header[PID], handle, flushing)

    async def _flushed(self, thread: int, handle: int, flushing: Awaitable[None]) -> None:
        """Await a flush. If the closing process is exiting, its error counts as unreported."""
        try:
            await flushing
        except TideError:
            if is_exiting(thread):
                self._vfs.flush_unreported(handle)
            raise

    def _open(self, header: Header, arguments: Arguments) -> MaybeAwaitable[Opened]:
        flags, more_flags = arguments
        if more_flags & o.OPEN_KILL_SUIDGID:
            return self._vfs.open(header[NODEID], flags, kill_privileges=True)
        return self._vfs.open(header[NODEID], flags)

    def _create(self, header: Header, arguments: Arguments) -> MaybeAwaitable[tuple[Known, Opened]]:
        flags, mode, umask, more_flags, name = arguments
        caller = _caller(header, umask)
        created = self._vfs.create(header[NODEID], name, stat.S_IMODE(mode), flags, caller)
        if more_flags & o.OPEN_KILL_SUIDGID:
            return then(created, lambda both: self._without_privileges(both, mode, caller))
        return created

    def _without_privileges(
        self, both: tuple[Known, Opened], mode: int, caller: Caller
    ) -> MaybeAwaitable[tuple[Known, Opened]]:
        """Clear the set-user-id and set-group-id bits if an unprivileged caller's create has
        truncated an existing file."""
        attributes = both[0].attributes
        is_own = attributes.uid == caller.uid and not attributes.mode & _PRIVILEGES & ~mode
        return both if is_own or not attributes.mode & _PRIVILEGES else self._kill(*both)

    async def _kill(self, known: Known, opened: Opened) -> tuple[Known, Opened]:
        new = NewAttributes(kill_privileges=True)
        try:
            changed = await settled(self._vfs.setattr(known.attributes.inode, new, opened.handle))
        except TideError:
            await settled(self._vfs.release(opened.handle))
            raise
        return known._replace(attributes=changed.attributes), opened

    def _tmpfile(
        self, header: Header, arguments: Arguments
    ) -> MaybeAwaitable[tuple[Known, Opened]]:
        flags, mode, umask, _, _ = arguments
        return self._vfs.tmpfile(header[NODEID], stat.S_IMODE(mode), flags, _caller(header, umask))

    def _write(self, header: Header, arguments: Arguments) -> MaybeAwaitable[int]:
        handle, offset, _, flags, owner, open_flags, data = arguments
        return self._vfs.write(
            handle,
            offset,
            data,
            kill_privileges=flags & _WRITE_KILL != 0,
            append=open_flags & _APPEND != 0 and not flags & _WRITE_CACHE,
            owner=owner if flags & _WRITE_LOCKOWNER else None,
        )

    def _release(self, header: Header, arguments: Arguments) -> MaybeAwaitable[None]:
        handle, _, flags, owner = arguments
        return self._vfs.release(handle, owner if flags & o.RELEASE_FLOCK_UNLOCK else None)

    # --- ranges

    def _ranges(self) -> None:
        vfs = self._vfs
        self.add(Opcode.FALLOCATE, lambda h, a: vfs.fallocate(a[0], a[3], a[1], a[2]), replies.done)
        self.add(Opcode.LSEEK, lambda h, a: vfs.lseek(a[0], a[1], a[2]), replies.offset)
        self.add(Opcode.COPY_FILE_RANGE, self._copy_file_range, replies.written)
        self.add(Opcode.COPY_FILE_RANGE_64, self._copy_file_range, replies.offset)

    def _copy_file_range(self, header: Header, arguments: Arguments) -> MaybeAwaitable[int]:
        source, source_offset, _, target, target_offset, length, flags = arguments
        if flags:
            raise TideError(Code.INVALID, f"copy_file_range with flags {flags:#x}")
        if header[OPCODE] == Opcode.COPY_FILE_RANGE:
            length = min(length, COPY_MAX_BYTES)
        return self._vfs.copy_file_range(source, source_offset, target, target_offset, length)

    # --- locks

    def _locks(self) -> None:
        self.add(Opcode.GETLK, self._getlk, replies.lock)
        self.add(Opcode.SETLK, self._setlk, replies.done)
        self.add(Opcode.SETLKW, self._setlk, replies.done, waits_for_lock=_locks)

    def _getlk(self, header: Header, arguments: Arguments) -> MaybeAwaitable[LockRange | None]:
        handle, owner, start, last, kind, pid, _ = arguments
        return self._vfs.getlk(handle, owner, _lock_range(start, last, kind, pid))

    def _setlk(self, header: Header, arguments: Arguments) -> MaybeAwaitable[None]:
        handle, owner, start, last, kind, pid, flags = arguments
        flock = bool(flags & o.LK_FLOCK)
        lock = _lock_range(start, last, kind, pid)
        if kind == o.F_UNLCK:
            return self._vfs.unlock(handle, owner, lock.start, lock.end, flock=flock)
        wait = header[OPCODE] == Opcode.SETLKW
        return self._vfs.setlk(handle, owner, lock, wait=wait, flock=flock)

    # --- directories

    def _directories(self) -> None:
        vfs = self._vfs
        self.add(
            Opcode.OPENDIR,
            self._opendir,
            replies.directory_opened,
            undo=lambda answer: self._vfs.releasedir(answer.handle),
        )
        self.add(Opcode.READDIR, self._readdir, _listed)
        self.add(Opcode.READDIRPLUS, self._readdir, _listed, undo=self._undo_lookups)
        self.add(Opcode.RELEASEDIR, self._releasedir, replies.done)
        self.add(Opcode.FSYNCDIR, lambda h, a: vfs.fsyncdir(a[0]), replies.done)

    def _opendir(self, header: Header, arguments: Arguments) -> MaybeAwaitable[OpenedDirectory]:
        return self._vfs.opendir(header[NODEID])

    def _releasedir(self, header: Header, arguments: Arguments) -> None:
        self._vfs.releasedir(arguments[0])

    def _readdir(self, header: Header, arguments: Arguments) -> MaybeAwaitable[Listing]:
        """Read one part of a listing from the vfs. Entries that do not fit are dropped: if retained
        for the next request they might be stale, and the kernel would cache them."""
        handle, cookie, wanted_bytes = arguments[:3]
        space_bytes = min(wanted_bytes, MESSAGE_MAX_BYTES)
        is_plus = header[OPCODE] == Opcode.READDIRPLUS
        listing = Listing(space_bytes, plus=is_plus, mode=self._mode, numbering=self._numbering)
        if cookie < PARENT_COOKIE:
            return self._readdir_from_start(listing, header[NODEID], handle, cookie)

        def filled(entries: Iterable[tuple[DirectoryEntry, Known]]) -> Listing:
            listing.add(entries, PARENT_COOKIE)
            return listing

        return then(self._vfs.readdir(handle, cookie - PARENT_COOKIE), filled)

    def _undo_lookups(self, listing: Listing) -> None:
        self.forget([(inode, 1) for inode in listing.inodes])

    def _readdir_from_start(
        self, listing: Listing, inode: int, handle: int, cookie: int
    ) -> MaybeAwaitable[Listing]:
        if cookie < SELF_COOKIE and not listing.add_dot(b".", inode, SELF_COOKIE):
            return listing

        def filled(entries: Iterable[tuple[DirectoryEntry, Known]]) -> Listing:
            listing.add(entries, PARENT_COOKIE)
            return listing

        def with_parent(found: Known) -> MaybeAwaitable[Listing]:
            parent = found.attributes.inode
            self._vfs.forget([(parent, 1)])
            if not listing.add_dot(b"..", parent, PARENT_COOKIE):
                return listing
            return then(self._vfs.readdir(handle, 0), filled)

        def removed(error: TideError) -> Listing | None:
            """A removed directory has neither parent nor entries."""
            return listing if error.code in REMOVED else None

        try:
            parent = self._vfs.lookup(inode, b"..")
        except TideError as error:
            if removed(error) is None:
                raise
            return listing
        return then(parent, with_parent, removed)


COPY_MAX_BYTES = 0xFFFF_F000
"""The largest count in a reply to COPY_FILE_RANGE; COPY_FILE_RANGE_64 has no such limit."""


def _caller(header: Header, umask: int) -> Caller:
    return Caller(header[UID], header[GID], header[PID], umask)


def _locks(arguments: Arguments) -> bool:
    """Whether a SETLKW acquires a lock. Unlocking uses the same opcode, and is never interrupted on
    a local disk."""
    _, _, _, _, kind, _, _ = arguments
    return bool(kind != o.F_UNLCK)


def _lock_range(start: int, last: int, kind: int, pid: int) -> LockRange:
    if start > last or last > o.OFFSET_MAX or kind not in (o.F_RDLCK, o.F_WRLCK, o.F_UNLCK):
        raise TideError(Code.INVALID, f"a lock of kind {kind} from {start} to {last}")
    end = LOCK_END if last == o.OFFSET_MAX else last + 1
    return LockRange(kind == o.F_WRLCK, start, end, pid)


def _sized(value: Buffer, space_bytes: int) -> Buffer | int:
    """An extended attribute for a buffer of this size. Size 0 requests the required size."""
    if not space_bytes:
        return len(value)
    if len(value) > space_bytes:
        raise TideError(Code.NO_BUFFER_ROOM, f"{len(value)} bytes into {space_bytes}")
    return value


def _sized_reply(unique: int, answer: Buffer | int) -> Reply:
    if isinstance(answer, int):
        return replies.size_of(unique, answer)
    return replies.with_payload(unique, answer)


def _listed(unique: int, answer: Listing) -> Reply:
    return replies.with_payload(unique, answer.payload())
