"""A measured directory: the checks before a run, and the removal of the benchmark's files."""

import errno
import math
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from ...client.fuse import mountinfo
from ...fs.errors import TideError
from ...fs.limits import MIB
from ...fs.process.quantities import format_size
from ..admin.trash import purge, search
from ..console import echo, on_one_line
from ..exits import Exit, Failure
from .caches import Caches
from .sizes import Sizes
from .trial import Missing, Sample

PREFIX = "tidefs-bench-"

_REMEDIES = {
    errno.ENOENT: "give an existing directory",
    errno.ENOTDIR: "give a directory",
    errno.EROFS: "the benchmark writes files, so give a writable directory",
    errno.EACCES: "give a directory in which you may create files",
    errno.EPERM: "give a directory in which you may create files",
    errno.ENOSPC: "free some space (--quick needs the least)",
    errno.EDQUOT: "raise the quota (--quick needs the least space)",
}


class Place:
    """One column of the table. ``leftovers``: messages about files that could not be removed."""

    def __init__(self, path: Path, label: str | None, caches: Caches) -> None:
        self.name = on_one_line(str(path))
        self.label = on_one_line(label) if label else self.name
        self.caches = caches
        self.removals_per_s = math.inf
        self.samples: dict[str, list[Sample]] = {}
        self.missing: dict[str, Missing] = {}
        self.leftovers: list[str] = []
        with self.explained():
            self.path = Path(os.path.realpath(path, strict=True))
            self.device = os.stat(f"{self.path}/").st_dev
        self.point, self.type = _mount_above(self.path)

    @contextmanager
    def explained(self) -> Iterator[None]:
        """Convert an error of the file system to a Failure."""
        try:
            yield
        except OSError as error:
            if remedy := _REMEDIES.get(error.errno or 0):
                message = f"{self.name}: {error.strerror}; {remedy}"
                raise Failure(Exit.MISSING_PREREQUISITE, message) from None
            name = on_one_line(str(error.filename or self.name))
            message = f"{name}: {error.strerror}; check the file system and its log"
            raise Failure(Exit.FAILURE, message) from None

    def check(self, sizes: Sizes) -> int:
        """Failure unless the benchmark can work here. Returns the MiB that the stream may use."""
        with self.explained():
            for earlier in self.path.glob(f"{PREFIX}*"):
                echo(
                    f"{on_one_line(str(earlier))} is from another run; remove it if that has ended"
                )
            status = os.statvfs(self.path)
        with self.directory():
            pass
        free_bytes, inodes = status.f_bavail * status.f_frsize, 2 * sizes.listed
        # A file system that has no figure for a total reports 0.
        if status.f_blocks and free_bytes < sizes.space_mib * MIB:
            lack = f"{format_size(free_bytes)} free, and the benchmark needs {sizes.space_mib} MiB"
        elif status.f_files and status.f_favail < inodes:
            lack = f"{status.f_favail:,} free inodes, and the benchmark needs {inodes:,}"
        else:
            return free_bytes // 2 // MIB if status.f_blocks else sizes.stream_mib
        message = f"{self.name} has {lack}; {_REMEDIES[errno.ENOSPC]}"
        raise Failure(Exit.MISSING_PREREQUISITE, message)

    @contextmanager
    def directory(self) -> Iterator[Path]:
        """A new directory, which is removed afterwards, also from the trash of TideFS."""
        if not self._is_mounted():  # or the figures would be those of the disk below
            raise Failure(Exit.FAILURE, f"{self.point} was unmounted during the run")
        with self.explained():
            directory = Path(tempfile.mkdtemp(prefix=PREFIX, dir=self.path))
            try:
                yield directory
            finally:
                self._remove(directory)

    def _is_mounted(self) -> bool:
        return _mount_above(self.path) == (self.point, self.type)

    def _remove(self, directory: Path) -> None:
        name = on_one_line(str(directory))
        if not self._is_mounted():
            self._leave(f"{self.point} is not mounted: mount it again, and remove {name}")
            return
        with suppress(OSError):
            # The largest file: it would occupy space in the trash of any file system that has one.
            os.truncate(directory / "stream", 0)
        try:
            shutil.rmtree(directory)
        except OSError as error:
            self._leave(f"{name} could not be removed ({error.strerror}): remove it with rm -r")
            return
        if self.type == mountinfo.TYPE and not _purged(directory):
            self._leave(f"the trash may hold files of the benchmark: `tidefs trash empty {name}`")

    def _leave(self, message: str) -> None:
        self.leftovers.append(message)
        echo(message)


def _mount_above(path: Path) -> tuple[str, str]:
    """The mount point and the type of the file system that contains a resolved path."""
    types = {mount.point: mount.type for mount in mountinfo.mounts()}
    points = map(str, (path, *path.parents))
    return next(((point, types[point]) for point in points if point in types), ("/", "unknown"))


def _purged(directory: Path) -> bool:
    try:
        found = search(directory, lambda _: None)
        return not (purge(found, lambda _: None)[1] or found.denied or found.unindexed)
    except (OSError, Failure, TideError):
        return False
