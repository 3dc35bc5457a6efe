"""Restores a directory tree from a snapshot, with ordinary file operations on the mount.

Unchanged files are not touched. The servers copy each file (copy_file_range(2)) under a temporary
name, so that every file is always either the old or the new version. Entries that are not in the
snapshot are removed only after everything else is restored. Nested volumes are not part of the
snapshot, so they and their ancestor directories are preserved.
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
"""The name prefix of a file until its copy is complete."""
_PIECE_BYTES = 64 << 20


class Difference(NamedTuple):
    """An entry to restore: its path relative to the directory, and its status in the snapshot."""

    path: Path
    status: os.stat_result


class SnapshotRestore:
    """The restore of one directory from one snapshot."""

    def __init__(
        self,
        source: Path,
        target: Path,
        volumes: Collection[int],
        on_progress: Callable[[int, int], None],
    ) -> None:
        """``volumes``: the roots of all other volumes. ``on_progress`` is called with the numbers
        of files and bytes restored so far."""
        self._source = source
        self._target = target.resolve()
        self._volumes = volumes
        self._on_progress = on_progress
        self._links: dict[int, Path] = {}
        """The restored path of each file with hard links, by inode."""

    def differences(self) -> list[Difference]:
        """Return the entries that differ from the snapshot, parents first."""
        found = [*self._compare(Path(), has_live_parent=True)]
        # A file with hard links is restored under all its names, which changes their directories.
        inodes = {one.status.st_ino for one, is_same in found if not is_same}
        parents = {one.path.parent for one, _ in found if one.status.st_ino in inodes}
        return [one for one, _ in found if one.status.st_ino in inodes or one.path in parents]

    def restore(self, differences: list[Difference]) -> None:
        """Restore the given entries, then remove the entries that are not in the snapshot."""
        copied = 0
        for count, one in enumerate(differences, 1):
            self._restore(one)
            copied += one.status.st_size if stat.S_ISREG(one.status.st_mode) else 0
            self._on_progress(count, copied)
        self._remove_others(Path())
        for one in reversed(differences):  # restoring entries has changed the directory times
            if stat.S_ISDIR(one.status.st_mode):
                self._set_attributes(self._source / one.path, self._target / one.path, one.status)

    def _compare(self, at: Path, *, has_live_parent: bool) -> Iterator[tuple[Difference, bool]]:
        """Yield each entry of the snapshot, and whether it is unchanged. ``has_live_parent``: the
        parent is also a directory in the live tree, where it may have become a symbolic link."""
        then = (self._source / at).lstat()
        now = status_of(self._target / at) if has_live_parent else None
        if now is not None and now.st_ino in self._volumes:
            return
        yield (
            Difference(at, then),
            now is not None and _is_same(self._target / at, self._source / at),
        )
        if stat.S_ISDIR(then.st_mode):
            is_directory = now is not None and stat.S_ISDIR(now.st_mode)
            for name in sorted(os.listdir(self._source / at)):
                yield from self._compare(at / name, has_live_parent=is_directory)

    def _restore(self, one: Difference) -> None:
        source, target = self._source / one.path, self._target / one.path
        live, mode = status_of(target), one.status.st_mode
        if stat.S_ISDIR(mode):
            if live is None or not stat.S_ISDIR(live.st_mode):
                if live is not None:
                    target.unlink()
                target.mkdir(mode=0o700)
            _make_writable(target)
            return
        if live is not None and stat.S_ISDIR(live.st_mode):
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
        """Remove a tree like ``rm -r``, without entering other volumes."""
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
        """Copy the owner, extended attributes, mode and times. The ACL and the mode are set after
        the ``user.`` attributes, for which an ordinary user needs write permission."""
        os.chown(target, status.st_uid, status.st_gid, follow_symlinks=False)
        if not stat.S_ISLNK(status.st_mode):
            wanted, present = _xattrs(source), _xattrs(target)
            for name in present.keys() - wanted.keys():
                os.removexattr(target, name)
            for name in sorted(wanted, key=lambda name: not name.startswith("user.")):
                os.setxattr(target, name, wanted[name])
            os.chmod(target, stat.S_IMODE(status.st_mode))
        os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns), follow_symlinks=False)


def _make_writable(directory: Path) -> None:
    """Grant the owner write permission if needed: only root can change a read-only directory."""
    if not os.access(directory, os.W_OK | os.X_OK):
        directory.chmod(stat.S_IMODE(directory.lstat().st_mode) | stat.S_IRWXU)


def status_of(path: Path) -> os.stat_result | None:
    try:
        return path.lstat()
    except FileNotFoundError:
        return None


def _is_same(live: Path, in_snapshot: Path) -> bool:
    """Whether a live entry equals its snapshot version. An equal ctime proves that, because every
    change sets it. A restored entry has a different ctime, and must be compared in full."""
    now, then = live.lstat(), in_snapshot.lstat()
    inode = inode_of(then.st_ino)
    if inode and (now.st_ino, now.st_ctime_ns) == (split(inode)[1], then.st_ctime_ns):
        return True
    if _seen(now) != _seen(then) or _xattrs(live) != _xattrs(in_snapshot):
        return False
    if stat.S_ISLNK(then.st_mode):
        return os.readlink(live) == os.readlink(in_snapshot)
    if stat.S_ISDIR(then.st_mode):
        return {*os.listdir(live)} == {*os.listdir(in_snapshot)}
    return not stat.S_ISREG(then.st_mode) or filecmp.cmp(live, in_snapshot, shallow=False)


def _seen(status: os.stat_result) -> tuple[int, ...]:
    """Return the attributes that must be equal before the contents are worth comparing."""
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
    """Return the path of a snapshot. Failure if there is no snapshot of this name."""
    path = directory / os.fsdecode(NAME) / name
    if name in ("", ".", "..") or "/" in name or not path.is_dir():
        raise Failure(
            Exit.FAILURE, f"{directory} has no snapshot {name}: `tidefs snapshot list` shows them"
        )
    return path
