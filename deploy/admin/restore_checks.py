"""Detects obstacles to a snapshot restore before anything is changed."""

import os
import stat
from collections.abc import Collection
from pathlib import Path

from ...fs.permissions import SUPERUSER
from ...fs.process.quantities import format_size
from ...fs.snapshot_inodes import NAME
from ..console import count
from ..exits import Exit, Failure
from . import snapshots
from .paths import shown
from .snapshot_requests import some
from .snapshot_restore import Difference, status_of


class RestoreChecks:
    """The checks for restoring one directory. ``volumes``: the roots of all other volumes."""

    def __init__(self, source: Path, target: Path, volumes: Collection[int]) -> None:
        self._source = source
        self._target = target
        self._volumes = volumes
        self._uid, self._groups = os.geteuid(), {os.getegid(), *os.getgroups()}
        self._with_snapshots: list[str] = []
        self._with_volumes: list[str] = []
        self._forbidden: list[str] = []
        self._new_bytes = 0
        self._new_inodes = 0
        self._replaces = False
        """Whether any file is replaced, which briefly needs an additional inode."""

    def check(self, differences: list[Difference]) -> None:
        """Raise a Failure that names the obstacles and the remedy, if there are any."""
        self._examine(differences)
        if self._with_snapshots:
            raise _refusal(
                Exit.FAILURE,
                "the restore would remove directories that have snapshots of their own:"
                f" {some(self._with_snapshots)}",
                f"move these directories out of {self._target}, or remove their snapshots with"
                " `tidefs snapshot remove DIRECTORY NAME...`",
            )
        if self._with_volumes:
            raise _refusal(
                Exit.FAILURE,
                "the snapshot has files in place of directories that contain other volumes:"
                f" {some(self._with_volumes)}",
                "rename these directories",
            )
        if self._forbidden:
            raise _refusal(
                Exit.MISSING_PREREQUISITE,
                "the restore would change files that belong to other users or groups, or are"
                f" unreadable: {some(self._forbidden)}",
                f"ask root to restore it, or copy single files out of {self._source}",
            )
        self._check_space()

    def _examine(self, differences: list[Difference]) -> None:
        absent: set[Path] = set()  # not directories in the live tree, so they have no entries
        counted: set[int] = set()
        for path, then in differences:
            target = self._target / path
            is_reachable = path.parent not in absent
            now = status_of(target if path.name else target.resolve()) if is_reachable else None
            is_directory = now is not None and stat.S_ISDIR(now.st_mode)
            is_readable = not stat.S_ISREG(then.st_mode) or os.access(self._source / path, os.R_OK)
            if not (is_readable and self._may_create(then, now)):
                self._forbidden.append(str(target))
            if is_directory and stat.S_ISDIR(then.st_mode):
                for name in sorted({*os.listdir(target)} - {*os.listdir(self._source / path)}):
                    self._examine_removal(target / name)
                continue
            absent.add(path)
            if is_directory and not self._examine_removal(target):
                self._with_volumes.append(str(target))
            if then.st_ino not in counted:
                counted.add(then.st_ino)
                self._new_bytes += then.st_blocks * 512 if stat.S_ISREG(then.st_mode) else 0
                self._new_inodes += now is None
                self._replaces |= now is not None

    def _may_create(self, then: os.stat_result, now: os.stat_result | None) -> bool:
        """Whether the caller can restore the owner and group of an inode."""
        if self._uid == SUPERUSER:
            return True
        if now is not None and stat.S_ISDIR(now.st_mode) and stat.S_ISDIR(then.st_mode):
            is_own = now.st_uid == then.st_uid == self._uid
            return is_own and then.st_gid in {now.st_gid, *self._groups}
        return then.st_uid == self._uid and then.st_gid in self._groups

    def _examine_removal(self, path: Path) -> bool:
        """Check the removal of a path, and return whether it is possible. Other volumes and their
        ancestor directories are not removed."""
        status = path.lstat()
        if not stat.S_ISDIR(status.st_mode):
            return True
        if status.st_ino in self._volumes:
            return False
        names = sorted(os.listdir(path))
        if names and not self._may_empty(path, status):
            self._forbidden.append(str(path))
        stays = [name for name in names if not self._examine_removal(path / name)]
        if not stays and (found := _snapshots_of(path, names)):
            self._with_snapshots.append(f"{path} ({some(found)})")
        return not stays

    def _may_empty(self, directory: Path, status: os.stat_result) -> bool:
        if self._uid in (SUPERUSER, status.st_uid):
            return True
        return os.access(directory, os.W_OK | os.X_OK) and not status.st_mode & stat.S_ISVTX

    def _check_space(self) -> None:
        """Check the free space and inodes. Files are copied before anything is removed."""
        space = os.statvfs(self._target)
        free_bytes, inodes = space.f_bavail * space.f_frsize, self._new_inodes + self._replaces
        if self._new_bytes > free_bytes:
            needed, free = format_size(self._new_bytes), format_size(free_bytes)
        elif inodes > space.f_favail:
            needed, free = count(inodes, "more file"), f"{space.f_favail:,}"
        else:
            return
        raise _refusal(
            Exit.MISSING_PREREQUISITE,
            f"{self._target} needs space for {needed}, and its quota or the disks leave {free}",
            f"delete files, have the quota raised, or copy single files out of {self._source}",
        )


def _snapshots_of(directory: Path, names: list[str]) -> list[str]:
    hidden = os.fsdecode(NAME)
    if hidden in names:  # a real entry with this name hides the snapshots
        found = snapshots.listed(snapshots.directory_at(directory)).snapshots
        return [shown(one.name) for one in found]
    try:
        return os.listdir(directory / hidden)
    except FileNotFoundError:
        return []


def _refusal(code: Exit, cause: str, remedy: str) -> Failure:
    return Failure(code, f"{cause}. Nothing was changed: {remedy}")
