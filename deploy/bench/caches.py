"""Flushes and empties caches before a row, as far as the options allow."""

import os
import subprocess
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from ...fs.linux import syncfs
from ..console import on_one_line
from ..exits import Exit, Failure

DROP_CACHES = Path("/proc/sys/vm/drop_caches")
REMOUNT_TIMEOUT_S = 300


class CacheState(StrEnum):
    """What was done to the caches before a row that reads."""

    CACHED = "cached"
    EVICTED = "evicted"
    DROPPED = "dropped"
    REMOUNTED = "remounted"

    @property
    def is_cold(self) -> bool:
        return self in (CacheState.DROPPED, CacheState.REMOUNTED)


MEANINGS = {
    CacheState.CACHED: "no cache was emptied, so the row may measure only this machine's memory",
    CacheState.EVICTED: "the kernel was asked to evict the file data; names, attributes and the"
    " caches of a FUSE client stayed",
    CacheState.DROPPED: "the kernel's caches were dropped; the caches of a FUSE client stayed",
    CacheState.REMOUNTED: "the file system was remounted, which empties the client's memory",
}


class Caches(NamedTuple):
    """The means to empty the caches of one file system. ``remount``: a shell command, or empty."""

    remount: str = ""
    drop: bool = False

    def empty(self, directory: Path, files: Iterable[Path]) -> CacheState:
        """Empty the caches before the files are read. No files: the row reads only metadata."""
        settle(directory)
        if self.remount:
            _remount(self.remount, directory)
        if self.drop:
            DROP_CACHES.write_text("3")
        if self.remount or self.drop:
            return CacheState.REMOUNTED if self.remount else CacheState.DROPPED
        state = CacheState.CACHED
        for path in files:
            with open(path, "rb", buffering=0) as file:
                # posix_fadvise(2): needs no privilege, and evicts only clean pages.
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            state = CacheState.EVICTED
        return state


def settle(directory: Path) -> None:
    """Flush earlier writes to this file system, so that they do not slow down the next row."""
    descriptor = os.open(directory, os.O_DIRECTORY)
    try:
        # Not every file system supports these calls. The fsync flushes a TideFS write-back log.
        for sync in (syncfs, os.fsync):
            with suppress(OSError):
                sync(descriptor)
    finally:
        os.close(descriptor)


def _remount(command: str, directory: Path) -> None:
    """Run the command in its own session, so that Ctrl-C cannot leave the file system unmounted."""
    with tempfile.TemporaryFile() as output:  # a daemon would keep a pipe open
        try:
            code = subprocess.call(
                ["sh", "-c", command],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
                timeout=REMOUNT_TIMEOUT_S,
            )
        except subprocess.TimeoutExpired:
            message = f"the remount command did not exit within {REMOUNT_TIMEOUT_S} s"
            raise Failure(Exit.FAILURE, f"{message}: it must mount in the background") from None
        output.seek(0)
        said = on_one_line(output.read().decode(errors="replace").strip()) or "no output"
    if code != 0:
        raise Failure(Exit.FAILURE, f"the remount command failed with exit code {code}: {said}")
    if not directory.is_dir():
        raise Failure(
            Exit.FAILURE,
            f"{directory} is missing after the remount command: the command must mount the same"
            " file system again, and wait until it is mounted",
        )
