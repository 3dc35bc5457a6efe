"""Flushes and empties caches before a row, as far as the options allow."""

import os
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path

from ....fs.escapes import on_one_line
from ....fs.linux import syncfs
from ...machine.probes import DROP_CACHES
from ...terminal.console import echo
from .remount import remount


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


@dataclass
class Caches:
    """The means to empty the caches of one file system. ``remount``: a shell command, or empty."""

    remount: str = ""
    drop: bool = False
    _has_warned: bool = False

    def empty(self, directory: Path, files: Iterable[Path]) -> CacheState:
        """Empty the caches before the files are read. No files: the row reads only metadata."""
        settle(directory)
        is_remounted = bool(self.remount) and self._remount(directory)
        if self.drop:
            DROP_CACHES.write_text("3")
        if is_remounted or self.drop:
            return CacheState.REMOUNTED if is_remounted else CacheState.DROPPED
        state = CacheState.CACHED
        for path in files:
            with open(path, "rb", buffering=0) as file:
                # posix_fadvise(2): needs no privilege, and evicts only clean pages.
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            state = CacheState.EVICTED
        return state

    def _remount(self, directory: Path) -> bool:
        is_remounted = remount(self.remount, directory)
        if not (is_remounted or self._has_warned):
            self._has_warned = True
            name = on_one_line(str(directory.parent))
            echo(
                f"warning: the remount command did not remount {name}, so the reads do not count as"
                " remounted: the command must unmount all mounts of that file system, and mount it"
                " again"
            )
        return is_remounted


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
