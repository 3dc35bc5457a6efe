"""Make a directory what it was at a snapshot, with plain file operations on the mount.

What is the same is not touched. Files are copied by the servers (copy_file_range(2)), under another
name first, so each one is the old or the new one at any moment. Only when everything is there, what
is not in the snapshot is removed. Other volumes below the directory are in no snapshot of it, so
they stay as they are, with the directories that lead to them.
"""

import filecmp
import os
import stat
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from ...client.fuse.st_ino import inode_of
from ...fs import linux
from ...fs.snapshot_inodes import NAME, split
from ..exits import Exit, Failure

UNFINISHED = ".being-restored-"
"""Files have such a name until they are complete."""
_PIECE_BYTES = 64 << 20


class Difference(NamedTuple):
    """Something to restore: ``path`` within the directory."""

    path: Path
    status: os.stat_result


class Restoring:
    """One directory, and its snapshot."""

    def __init__(
        self, source: Path, target: Path, volumes: Collection[int], told: Callable[[int, int], None]
    ) -> None:
        """``volumes``: the roots of all others. ``told`` is given how many files and bytes are
        restored so far."""
        self._source = source
        self._target = target.resolve()
        self._volumes = volumes
        self._told = told
        self._links: dict[int, Path] = {}
        """By inode, where a file with several names was restored."""

    def differences(self) -> list[Difference]:
        """What is not as in the snapshot, parents first."""
        found = [*self._compare(Path(), is_there=True)]
        # A file with several names is restored under all of them, and that changes directories.
        inodes = {one.status.st_ino for one, is_same in found if not is_same}
        parents = {one.path.parent for one, _ in found if one.status.st_ino in inodes}
        return [one for one, _ in found if one.status.st_ino in inodes or one.path in parents]

    def restore(self, differences: list[Difference]) -> None:
        """Bring all of that back, then remove what is not in the snapshot."""
        copied = 0
        for count, one in enumerate(differences, 1):
            self._restore(one)
            copied += one.status.st_size if stat.S_ISREG(one.status.st_mode) else 0
            self._told(count, copied)
        self._remove_others(Path())
        for one in reversed(differences):  # what was done in a directory has changed its times
            if stat.S_ISDIR(one.status.st_mode):
                self._set_attributes(self._source / one.path, self._target / one.path, one.status)

    def _compare(self, at: Path, *, is_there: bool) -> Iterator[tuple[Difference, bool]]:
        """Everything in the snapshot, and whether it is the same. ``is_there``: its directory is
        one in the present, too; it may be a symbolic link by now."""
        then = (self._source / at).lstat()
        now = status_of(self._target / at) if is_there else None
        if now is not None and now.st_ino in self._volumes:
            return
        yield (
            Difference(at, then),
            now is not None and _is_same(self._target / at, self._source / at),
        )
        if stat.S_ISDIR(then.st_mode):
            is_directory = now is not None and stat.S_ISDIR(now.st_mode)
            for name in sorted(os.listdir(self._source / at)):
                yield from self._compare(at / name, is_there=is_directory)

    def _restore(self, one: Difference) -> None:
        source, target = self._source / one.path, self._target / one.path
        here, mode = status_of(target), one.status.st_mode
        if stat.S_ISDIR(mode):
            if here is None or not stat.S_ISDIR(here.st_mode):
                if here is not None:
                    target.unlink()
                target.mkdir(mode=0o700)
            _make_writable(target)
            return
        if here is not None and stat.S_ISDIR(here.st_mode):
            self._remove(target)
        new = target.with_name(f"{UNFINISHED}{one.status.st_ino}")
        new.unlink(missing_ok=True)
        linked = self._links.get(one.status.st_ino)
        try:
            if linked is not None:
                os.link(linked, new, follow_symlinks=False)
            else:
                _copy(source, new, one.status)
                self._set_attributes(source, new, one.status)
            os.replace(new, target)
        except OSError as error:
            with suppress(OSError):
                new.unlink()
            raise OSError(error.errno, error.strerror, str(target)) from None
        if one.status.st_nlink > 1:
            self._links[one.status.st_ino] = target

    def _remove_others(self, at: Path) -> None:
        wanted = {*os.listdir(self._source / at)}
        for name in os.listdir(self._target / at):
            path = self._target / at / name
            status = path.lstat()
            if name not in wanted:
                self._remove(path)
            elif stat.S_ISDIR(status.st_mode) and status.st_ino not in self._volumes:
                self._remove_others(at / name)

    def _remove(self, path: Path) -> None:
        """As ``rm -r``, within the volume."""
        status = path.lstat()
        if not stat.S_ISDIR(status.st_mode):
            path.unlink()
        elif status.st_ino not in self._volumes:
            _make_writable(path)
            for name in os.listdir(path):
                self._remove(path / name)
            if not os.listdir(path):
                path.rmdir()

    def _set_attributes(self, source: Path, target: Path, status: os.stat_result) -> None:
        """An ordinary user needs write permission for ``user.`` attributes, so the access list
        and the mode come after these."""
        os.chown(target, status.st_uid, status.st_gid, follow_symlinks=False)
        if not stat.S_ISLNK(status.st_mode):
            wanted, there = _xattrs(source), _xattrs(target)
            for name in there.keys() - wanted.keys():
                os.removexattr(target, name)
            for name in sorted(wanted, key=lambda name: not name.startswith("user.")):
                os.setxattr(target, name, wanted[name])
            os.chmod(target, stat.S_IMODE(status.st_mode))
        os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns), follow_symlinks=False)


def _make_writable(directory: Path) -> None:
    """Without root, even the owner cannot change the entries of a read-only directory."""
    if not os.access(directory, os.W_OK | os.X_OK):
        directory.chmod(stat.S_IMODE(directory.lstat().st_mode) | stat.S_IRWXU)


def status_of(path: Path) -> os.stat_result | None:
    try:
        return path.lstat()
    except FileNotFoundError:
        return None


def _is_same(here: Path, there: Path) -> bool:
    """Whether something is as in the snapshot. Every change of an inode sets its ctime; what was
    restored has another one, and must be looked at."""
    now, then = here.lstat(), there.lstat()
    inode = inode_of(then.st_ino)
    if inode and (now.st_ino, now.st_ctime_ns) == (split(inode)[1], then.st_ctime_ns):
        return True
    if _seen(now) != _seen(then) or _xattrs(here) != _xattrs(there):
        return False
    if stat.S_ISLNK(then.st_mode):
        return os.readlink(here) == os.readlink(there)
    if stat.S_ISDIR(then.st_mode):
        return {*os.listdir(here)} == {*os.listdir(there)}
    return not stat.S_ISREG(then.st_mode) or filecmp.cmp(here, there, shallow=False)


def _seen(status: os.stat_result) -> tuple[int, ...]:
    """What must be equal, without a look at the content."""
    size = 0 if stat.S_ISDIR(status.st_mode) else status.st_size
    owner = status.st_uid, status.st_gid
    return (status.st_mode, *owner, size, status.st_mtime_ns, status.st_nlink, status.st_rdev)


def _xattrs(path: Path) -> dict[str, bytes]:
    if path.is_symlink():
        return {}
    return {name: os.getxattr(path, name) for name in os.listxattr(path)}


def _copy(source: Path, target: Path, status: os.stat_result) -> None:
    mode = status.st_mode
    if stat.S_ISLNK(mode):
        target.symlink_to(os.readlink(source))
    elif not stat.S_ISREG(mode):
        os.mknod(target, mode, status.st_rdev)
    else:
        target.touch(mode=0o600, exist_ok=False)  # others may not be allowed to read it
        with source.open("rb") as old, target.open("r+b") as new:
            while linux.copy_file_range(old.fileno(), new.fileno(), _PIECE_BYTES):
                pass


def snapshot_in(directory: Path, name: str) -> Path:
    """Where a snapshot is. Failure: there is none of this name."""
    path = directory / os.fsdecode(NAME) / name
    if name in ("", ".", "..") or "/" in name or not path.is_dir():
        raise Failure(
            Exit.WRONG, f"{directory} has no snapshot {name}: `tidefs snapshot list` shows them"
        )
    return path
