"""The calls of a program. Each public method of ``ProcessCalls`` is one, and returns what is
compared.

``Omission`` lists all that the workload leaves out. Each entry is a difference that the kernel
causes (docs/spec/posix.md and locks.md), or a call for which local disks have no single
result.
"""

import fcntl
import mmap
import os
import stat
import struct
from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from pathlib import Path
from typing import NamedTuple, NewType

from ......fs import linux, local_paths
from .descriptions import Times, describe_data, describe_inode, describe_tree, describe_xattrs


class Omission(Enum):
    """The value is the rule, as in docs/spec/local-disk.md."""

    ATIME = "atime is not compared, because the kernel does not report cached reads"
    SPACE = "Block counts, the positions of holes, and the size and link count of a directory vary among local file systems"  # noqa: E501
    UNSUPPORTED = "A call that the local file system does not support is not made"
    DIRECT = "Only a TideFS mount gets O_DIRECT, because a local disk requires alignment"
    SET_GROUP_ID = "No file gets set-group-id without group execute permission"
    TIMES_OF_STORES = "A program that stores through a mapping compares no timestamps"
    SAME_XATTR = "Setting an extended attribute to its current value counts as a change, as on tmpfs but not on ext4"  # noqa: E501
    BEYOND_THE_END = "A mapping is not accessed while it is longer than its file"
    MAPPED_APPENDER = "Before Linux 6.6, a file that is open for appending gets no shared mapping"
    ALLOCATION = "fallocate(2) allocates nothing past the end of a file, nor in `afs` and `coda`"
    UNSYNCED_STORE = "On two mounts, msync(2) follows each store"
    OLD_SIZE = "On two mounts, fstat(2) precedes an access to a mapping that would raise SIGBUS"
    OLD_OWNER = "On two mounts, fstat(2) precedes fchmod(2) and futimens(3)"
    UNLEASED_PAGES = "On two `uncached` mounts, read(2) precedes each access to a mapping"
    APPEND_POSITION = "On two mounts, the file position is reset after an append"
    LATE_RELEASE = "On two mounts, an open file is unlocked before it is closed"
    DIRECTORY_LOCK = "On two mounts, directories are not locked"
    MOVED_DIRECTORY = "On two mounts, directories are not moved to another parent"


class LeftOutError(Exception):
    """The call is made on neither side: an ``Omission`` applies, or its descriptor is not open."""


Name = NewType("Name", str)
"""A path, relative to the directory of the program."""
Slot = NewType("Slot", str)
"""The program's name for a descriptor or a mapping of one process."""

_FALLOCATE_ATTEMPTS = 10
_KEEP_SIZE, _PUNCH_HOLE = 1, 2  # linux/falloc.h
_FLOCK = struct.Struct("hhqqi4x")
_RENAMES: dict[int, Callable[[Path, Path], None]] = {
    0: os.rename,
    1: linux.rename_noreplace,
    2: linux.rename_exchange,
}


class ProgramSite(NamedTuple):
    """Where a process runs a program. ``is_foreign``: it may be no TideFS mount. ``is_shared``: the
    program runs on two mounts. ``is_unleased``: no recall drops the pages of those mounts."""

    directory: str
    is_oracle: bool
    is_foreign: bool
    is_shared: bool
    is_unleased: bool = False
    maps_appenders: bool = True
    allocates: bool = True


class ProcessCalls:
    """One process of one program. ``bounce``: a descriptor of a local file."""

    def __init__(self, place: ProgramSite, bounce: int) -> None:
        directory, self._is_oracle, self._is_foreign, self._is_shared, self._is_unleased = place[:5]
        self._maps_appenders = place.maps_appenders
        self._allocates = place.allocates
        self._top = Path(directory)
        self._bounce = bounce
        self._files: dict[Slot, int] = {}
        self._is_appender: dict[Slot, bool] = {}
        self._mappings: dict[Slot, mmap.mmap] = {}
        self._mapped_files: dict[Slot, int] = {}
        self._unlocks: dict[Slot, list[Callable[[], object]]] = {}
        self._pins: list[int] = []

    def _file(self, slot: Slot) -> int:
        if slot not in self._files:
            raise LeftOutError
        return self._files[slot]

    def _require_free(self, slot: Slot) -> None:
        if slot in self._files or slot in self._mappings:
            raise LeftOutError

    # --- whole files

    def put(self, name: Name, data: bytes) -> None:
        (self._top / name).write_bytes(data)

    def append(self, name: Name, data: bytes) -> None:
        with (self._top / name).open("ab", buffering=0) as file:
            file.write(data)

    def get(self, name: Name) -> str:
        return describe_data((self._top / name).read_bytes())

    def truncate(self, name: Name, size: int) -> None:
        os.truncate(self._top / name, size)

    # --- descriptors

    def open(self, slot: Slot, name: Name, flags: int) -> None:
        self._require_free(slot)
        path = self._top / name
        if self._is_foreign and flags & os.O_DIRECT:
            if self._is_oracle and local_paths.is_directory(path, if_unknown=False):
                raise LeftOutError(Omission.DIRECT)
            flags &= ~os.O_DIRECT
        self._files[slot] = os.open(path, flags, 0o666)
        self._is_appender[slot] = bool(flags & os.O_APPEND and flags & os.O_RDWR)

    def dup(self, slot: Slot, new: Slot) -> None:
        self._require_free(new)
        self._files[new] = os.dup(self._file(slot))
        self._is_appender[new] = self._is_appender[slot]

    def close(self, slot: Slot) -> None:
        descriptor = self._file(slot)
        del self._files[slot]
        try:
            for unlock in self._unlocks.pop(slot, ()):  # Omission.LATE_RELEASE
                unlock()
        finally:
            os.close(descriptor)

    def close_all(self) -> None:
        errors = []
        for slot in [*self._mappings, *self._files]:
            try:
                (self.munmap if slot in self._mappings else self.close)(slot)
            except OSError as error:
                errors.append(error)
        if errors:
            raise errors[0]

    def exit(self) -> None:
        while self._pins:
            os.close(self._pins.pop())
        self.close_all()

    def setfl(self, slot: Slot, flags: int) -> None:
        fcntl.fcntl(self._file(slot), fcntl.F_SETFL, flags)

    def read(self, slot: Slot, length: int) -> str:
        return describe_data(os.read(self._file(slot), length))

    def pread(self, slot: Slot, length: int, offset: int) -> str:
        return describe_data(os.pread(self._file(slot), length, offset))

    def write(self, slot: Slot, data: bytes) -> int:
        descriptor = self._file(slot)
        written = os.write(descriptor, data)
        if self._is_shared and fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_APPEND:
            os.lseek(descriptor, 0, os.SEEK_SET)  # Omission.APPEND_POSITION
        return written

    def pwrite(self, slot: Slot, data: bytes, offset: int) -> int:
        return os.pwrite(self._file(slot), data, offset)

    def child_write(self, slot: Slot, data: bytes) -> None:
        """Write in a child process that has inherited the descriptor."""
        self._file(slot)
        if not (child := os.fork()):
            try:
                self.write(slot, data)
            except OSError as error:
                os._exit(error.errno or 1)
            os._exit(0)
        if code := os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]):
            raise OSError(code, os.strerror(code))

    def lseek(self, slot: Slot, offset: int, whence: int) -> int:
        self._refuse_directory(slot, Omission.SPACE)
        return os.lseek(self._file(slot), offset, whence)

    def ftruncate(self, slot: Slot, size: int) -> None:
        os.ftruncate(self._file(slot), size)

    def fallocate(self, slot: Slot, mode: int, offset: int, length: int) -> None:
        """ext4 sets both times, and later the ctime again (ext4_alloc_file_blocks in
        fs/ext4/extents.c of Linux 6.12). The call is repeated there if a tick came in between."""
        file = self._file(slot)
        if self._is_oracle and not mode & _PUNCH_HOLE:
            is_past_end = mode & _KEEP_SIZE and offset + length > os.fstat(file).st_size
            if is_past_end or not self._allocates:
                raise LeftOutError(Omission.ALLOCATION)
        for _ in range(_FALLOCATE_ATTEMPTS):
            linux.fallocate(file, mode, offset, length)
            if not self._is_foreign or (now := os.fstat(file)).st_mtime_ns == now.st_ctime_ns:
                return

    def fsync(self, slot: Slot) -> None:
        os.fsync(self._file(slot))

    def fdatasync(self, slot: Slot) -> None:
        os.fdatasync(self._file(slot))

    def _refuse_directory(self, slot: Slot, omission: Omission) -> None:
        if self._is_oracle and stat.S_ISDIR(os.fstat(self._file(slot)).st_mode):
            raise LeftOutError(omission)

    # --- names

    def link(self, name: Name, new: Name) -> None:
        os.link(self._top / name, self._top / new, follow_symlinks=False)

    def flink(self, slot: Slot, new: Name) -> None:
        """Give an open file a name. Only with a directory descriptor does CPython use linkat(2)."""
        path = f"/proc/self/fd/{self._file(slot)}"
        os.link(path, self._top / new, src_dir_fd=self._bounce, follow_symlinks=True)

    def symlink(self, target: Name, new: Name) -> None:
        os.symlink(target, self._top / new)

    def unlink(self, name: Name) -> None:
        os.unlink(self._top / name)

    def rename(self, name: Name, new: Name, flags: int = 0) -> None:
        paths = self._top / name, self._top / new
        changes_parent = paths[0].parent != paths[1].parent
        if (
            self._is_oracle
            and self._is_shared
            and changes_parent
            and any(local_paths.is_directory(path, if_unknown=False) for path in paths)
        ):
            raise LeftOutError(Omission.MOVED_DIRECTORY)
        if flags not in _RENAMES:
            raise LeftOutError
        _RENAMES[flags](*paths)

    def mkdir(self, name: Name) -> None:
        os.mkdir(self._top / name)

    def rmdir(self, name: Name) -> None:
        os.rmdir(self._top / name)

    def listdir(self, name: Name) -> str:
        return str(sorted(os.listdir(self._top / name)))

    def tree(self) -> str:
        return describe_tree(self._top)

    # --- attributes

    def stat(self, name: Name) -> str:
        return describe_inode(os.lstat(self._top / name))

    def fstat(self, slot: Slot) -> str:
        return describe_inode(os.fstat(self._file(slot)))

    def access(self, name: Name, mode: int) -> bool:
        return os.access(self._top / name, mode)

    def chmod(self, name: Name, mode: int) -> None:
        os.chmod(self._top / name, mode)

    def fchmod(self, slot: Slot, mode: int) -> None:
        os.fchmod(self._with_owner(slot), mode)

    def _with_owner(self, slot: Slot) -> int:
        if self._is_shared:  # Omission.OLD_OWNER
            os.fstat(self._file(slot))
        return self._file(slot)

    def chown(self, name: Name, user: int, group: int) -> None:
        os.chown(self._top / name, user, group)

    def setxattr(self, name: Name, data: bytes, flags: int) -> None:
        os.setxattr(self._top / name, "user.note", data, flags)
        # Omission.SAME_XATTR: see ext4_xattr_value_same in fs/ext4/xattr.c of Linux.
        if self._is_foreign:
            self.removexattr(name)
            os.setxattr(self._top / name, "user.note", data)

    def removexattr(self, name: Name) -> None:
        os.removexattr(self._top / name, "user.note")

    def xattrs(self, name: Name) -> str:
        return describe_xattrs(self._top / name)

    def touch(self, name: Name) -> None:
        os.utime(self._top / name)

    def utime(self, name: Name, seconds: int) -> None:
        os.utime(self._top / name, (seconds, seconds))

    def futime(self, slot: Slot, seconds: int) -> None:
        os.utime(self._with_owner(slot), (seconds, seconds))

    def times(self, name: Name) -> Times:
        return self._times(os.stat(self._top / name), self._top / name)

    def ftimes(self, slot: Slot) -> Times:
        return self._times(os.fstat(self._file(slot)), f"/proc/self/fd/{self._file(slot)}")

    def _times(self, found: os.stat_result, path: Path | str) -> Times:
        if self._is_oracle:  # a local disk reuses the number of an inode without references
            self._pins.append(os.open(path, os.O_PATH))
        return Times(found.st_ino, found.st_mtime_ns, found.st_ctime_ns)

    # --- locks, which never wait

    def flock(self, slot: Slot, operation: int) -> None:
        descriptor = self._lockable(slot)
        fcntl.flock(descriptor, operation | fcntl.LOCK_NB)
        self._before_close(slot, lambda: fcntl.flock(descriptor, fcntl.LOCK_UN))

    def setlk(self, slot: Slot, kind: int, start: int, length: int) -> None:
        _lock(self._lockable(slot), fcntl.F_SETLK, kind, start, length)

    def ofd_setlk(self, slot: Slot, kind: int, start: int, length: int) -> None:
        descriptor = self._lockable(slot)
        _lock(descriptor, fcntl.F_OFD_SETLK, kind, start, length)
        self._before_close(slot, lambda: _lock(descriptor, fcntl.F_OFD_SETLK, fcntl.F_UNLCK, 0, 0))

    def getlk(self, slot: Slot, kind: int, start: int, length: int) -> str:
        """fcntl(2) does not specify which of several conflicting locks is reported."""
        found = _lock(self._lockable(slot), fcntl.F_GETLK, kind, start, length)
        return "free" if found == fcntl.F_UNLCK else "held"

    def _lockable(self, slot: Slot) -> int:
        if self._is_shared:
            self._refuse_directory(slot, Omission.DIRECTORY_LOCK)
        return self._file(slot)

    def _before_close(self, slot: Slot, unlock: Callable[[], object]) -> None:
        if self._is_shared:
            self._unlocks.setdefault(slot, []).append(unlock)

    # --- mappings. The kernel copies their data, so a fault gives EFAULT instead of SIGBUS.

    def map(self, slot: Slot, new: Slot, flags: int, protection: int) -> str:
        self._require_free(new)
        self._refuse_directory(slot, Omission.SPACE)
        if flags & mmap.MAP_SHARED and not self._maps_appenders and self._is_appender[slot]:
            raise LeftOutError(Omission.MAPPED_APPENDER)
        with suppress(ValueError):
            self._mappings[new] = mmap.mmap(self._file(slot), 0, flags, protection)
            if self._is_unleased:
                self._mapped_files[new] = os.dup(self._file(slot))
            return f"{len(self._mappings[new])} bytes"
        return "the file is empty"

    def load(self, slot: Slot) -> str:
        length = os.pwrite(self._bounce, self._within_file(slot), 0)
        return describe_data(os.pread(self._bounce, length, 0))

    def store(self, slot: Slot, data: bytes, offset: int) -> int:
        mapping = self._within_file(slot)
        os.pwrite(self._bounce, data, 0)
        with memoryview(mapping)[offset % len(mapping) :][: len(data)] as part:
            if part.readonly:
                raise LeftOutError
            stored = os.preadv(self._bounce, [part], 0)
        if self._is_shared:  # Omission.UNSYNCED_STORE
            mapping.flush()
        return stored

    def msync(self, slot: Slot) -> None:
        self._mapping(slot).flush()

    def munmap(self, slot: Slot) -> None:
        self._mapping(slot).close()
        del self._mappings[slot]
        if self._is_unleased:
            os.close(self._mapped_files.pop(slot))

    def _mapping(self, slot: Slot) -> mmap.mmap:
        if slot not in self._mappings:
            raise LeftOutError
        return self._mappings[slot]

    def _within_file(self, slot: Slot) -> mmap.mmap:
        mapping = self._mapping(slot)
        if self._is_oracle and mapping.size() < len(mapping):
            raise LeftOutError(Omission.BEYOND_THE_END)
        if self._is_unleased:  # Omission.UNLEASED_PAGES
            os.pread(self._mapped_files[slot], 1, 0)
        if self._is_shared and not self._is_reachable(mapping):
            mapping.size()  # Omission.OLD_SIZE
        return mapping

    def _is_reachable(self, mapping: mmap.mmap) -> bool:
        with suppress(OSError), memoryview(mapping)[-1:] as last:
            return bool(os.pwrite(self._bounce, last, 0))
        return False


def _lock(descriptor: int, command: int, kind: int, start: int, length: int) -> int:
    request = _FLOCK.pack(kind, os.SEEK_SET, start, length, 0)
    return int(_FLOCK.unpack(fcntl.fcntl(descriptor, command, request))[0])
