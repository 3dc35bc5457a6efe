"""Tells the next mount of a mount point which changes its predecessor could not send.

A service manager kills a client that takes too long, so the record is written in advance, and
removed when the danger has passed. It is one line of text, in a file that its writer keeps locked.
"""

import fcntl
import glob
import logging
import os
import tempfile
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from ...fs.process.quantities import format_size
from ..vfs.vfs import Unsent
from ..wholefile.cache_dir import directory_of

log = logging.getLogger(__name__)

SUFFIX = ".unsent"
PATHS_MAX = 1_000


def describe(unsent: list[Unsent], now_ns: int) -> str:
    """The text of a record."""
    paths = sorted(os.fsdecode(path) for one in unsent for path in one.paths)
    listed = ", ".join(map(repr, paths[:PATHS_MAX])) + ", ..." * (len(paths) > PATHS_MAX)
    return (
        f"at {datetime.fromtimestamp(now_ns // 10**9).astimezone()} it had not sent"
        f" {format_size(sum(one.size_bytes for one in unsent))} of data and"
        f" {sum(one.changes for one in unsent)} logged changes; check {listed}"
    )


class LossRecord:
    """The records of one mount point. Create it before the mount, which may cover them."""

    def __init__(self, cache_directory: str | None, point: str) -> None:
        self._start = Path(directory_of(cache_directory, point) + "+")
        self._point = point
        self._own: tuple[int, str] | None = None
        self._earlier: dict[Path, str] = {}
        self._is_usable = not self._start.is_relative_to(point)
        pattern = f"{glob.escape(str(self._start))}*{SUFFIX}"
        for path in map(Path, sorted(glob.glob(pattern)) if self._is_usable else ()):
            with suppress(OSError), path.open(errors="replace") as file:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                self._earlier[path] = file.read()

    def take_earlier(self) -> str:
        """What earlier clients have lost; empty if nothing. No later mount reports it again."""
        earlier, self._earlier = self._earlier, {}
        for path in earlier:
            with suppress(OSError):
                path.unlink()
        texts = "; ".join(filter(None, earlier.values()))
        return texts and f"an earlier mount on {self._point} has lost changes: {texts}"

    def write(self, text: str) -> None:
        """Create or replace the record of this process, on stable storage."""
        if not self._is_usable:
            return
        try:
            if self._own is None:
                self._start.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                self._own = tempfile.mkstemp(SUFFIX, self._start.name, self._start.parent)
                fcntl.flock(self._own[0], fcntl.LOCK_EX)
            os.ftruncate(self._own[0], os.pwrite(self._own[0], text.encode(), 0))
            os.fsync(self._own[0])
        except OSError as error:
            self._is_usable = False
            log.warning("the next mount cannot be told about unsent changes: %s", error)

    def seal(self) -> None:
        """Leave the record as it is, for the next mount."""
        if self._own is not None:
            os.close(self._own[0])
        self._own, self._is_usable = None, False

    def discard(self) -> None:
        """Remove the record of this process."""
        if self._own is not None:
            (descriptor, path), self._own = self._own, None
            with suppress(OSError):
                os.unlink(path)
            os.close(descriptor)
