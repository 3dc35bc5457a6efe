"""The file operations that a search and a restore of the trash need, and those of a mount."""

import errno
import os
import shutil
import stat
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Protocol

from ...fs import linux
from ...fs.snapshot_inodes import TRASH_ALIAS
from .mount_call import check_connected, mount_of
from .snapshot_restore import UNFINISHED


class Status(NamedTuple):
    """The attributes of a file that the trash needs."""

    is_directory: bool
    size: int
    atime_ns: int
    mtime_ns: int
    ctime_ns: int


class TrashFiles(Protocol):
    """Blocking operations by absolute path, which raise OSError."""

    def prepare(self, directory: Path) -> Path:
        """Make earlier deletions in a directory visible, and return the root above it."""
        ...

    def lstat(self, path: Path) -> Status: ...

    def listdir(self, directory: Path) -> list[str]: ...

    def getxattr(self, directory: Path, name: bytes) -> bytes: ...

    def set_times(self, directory: Path, like: Status) -> None: ...

    def rmdir(self, directory: Path) -> None: ...

    def copy_directory(self, source: Path, target: Path) -> None:
        """Create an empty directory with the attributes of ``source``."""
        ...

    def rename(self, source: Path, target: Path) -> None:
        """Move a name out of the trash. FileExistsError if the target exists."""
        ...

    def copy_file(self, source: Path, target: Path, copies: dict[int, Path]) -> None:
        """Copy and then unlink a file. ``copies`` records the copy of each inode, for hard
        links."""
        ...

    def create_real_trash(self, source: Path, target: Path) -> None:
        """Replace the virtual trash ``target`` by a directory with the attributes of ``source``."""
        ...


def is_directory(files: TrashFiles, path: Path) -> bool:
    """Whether a path is a directory, and not a symbolic link to one."""
    try:
        return files.lstat(path).is_directory
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
            raise
        return False


def exists(files: TrashFiles, path: Path) -> bool:
    """Like ``os.path.lexists``."""
    try:
        files.lstat(path)
    except OSError:
        return False
    return True


class MountFiles:
    """Implements ``TrashFiles`` on a mount, with the permissions of the user."""

    def prepare(self, directory: Path) -> Path:
        point = Path(mount_of(str(directory))[0])
        check_connected(directory)
        sync_directory(directory)
        return point

    def lstat(self, path: Path) -> Status:
        found = path.lstat()
        times = found.st_atime_ns, found.st_mtime_ns, found.st_ctime_ns
        return Status(stat.S_ISDIR(found.st_mode), found.st_size, *times)

    def listdir(self, directory: Path) -> list[str]:
        return os.listdir(directory)

    def getxattr(self, directory: Path, name: bytes) -> bytes:
        return os.getxattr(directory, name, follow_symlinks=False)

    def set_times(self, directory: Path, like: Status) -> None:
        os.utime(directory, ns=(like.atime_ns, like.mtime_ns))

    def rmdir(self, directory: Path) -> None:
        directory.rmdir()

    def copy_directory(self, source: Path, target: Path) -> None:
        target.mkdir(mode=0o700)
        _copy_attributes(source, target)

    def rename(self, source: Path, target: Path) -> None:
        linux.rename_noreplace(source, target)

    def copy_file(self, source: Path, target: Path, copies: dict[int, Path]) -> None:
        """As mv(1) does after EXDEV. The copy is renamed when it is complete."""
        status = source.lstat()
        copy = target.with_name(f"{UNFINISHED}{os.getpid()}")
        try:
            if status.st_ino in copies:
                os.link(copies[status.st_ino], copy, follow_symlinks=False)
            elif stat.S_ISREG(status.st_mode):
                copy.touch(mode=0o600, exist_ok=False)
                with source.open("rb") as old, copy.open("wb") as new:
                    shutil.copyfileobj(old, new)
                    new.flush()
                    os.fsync(new.fileno())
            elif stat.S_ISLNK(status.st_mode):
                copy.symlink_to(os.readlink(source))
            else:
                os.mknod(copy, status.st_mode, status.st_rdev)
            _copy_attributes(source, copy)
            linux.rename_noreplace(copy, target)
        finally:
            copy.unlink(missing_ok=True)
        copies[status.st_ino] = target
        sync_directory(target.parent)  # until the sync, only the trash has the data durably
        source.unlink()

    def create_real_trash(self, source: Path, target: Path) -> None:
        target.chmod(0o700)
        alias = target.with_name(os.fsdecode(TRASH_ALIAS))
        _copy_attributes(alias / source.relative_to(target), target)


MOUNT = MountFiles()


def sync_directory(directory: Path) -> None:
    """Sync a directory, so that the mount flushes its write-back log."""
    with suppress(PermissionError):
        descriptor = os.open(directory, os.O_DIRECTORY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def _copy_attributes(source: Path, target: Path) -> None:
    status = source.lstat()
    for uid, gid in ((-1, status.st_gid), (status.st_uid, -1)):
        with suppress(PermissionError):  # as with cp -p, the copy stays the user's
            os.chown(target, uid, gid, follow_symlinks=False)
    shutil.copystat(source, target, follow_symlinks=False)
