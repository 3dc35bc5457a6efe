"""Reads the notes in which clients up to release 0.7 have named the changes that they lost.

A note is one line of text, in a file that its writer keeps locked.
"""

import fcntl
import glob
from contextlib import suppress
from pathlib import Path

import trio

from ...fs.covered_directory import reachable
from ...fs.errors import Code, TideError
from ..salvage.changes import LostChange
from ..salvage.store import SalvageStore
from ..wholefile.cache_dir import directory_of

SUFFIX = ".unsent"


async def move_notes(
    cache_directory: str | None, point: str, store: SalvageStore, tasks: trio.Nursery
) -> str:
    """Put the notes of a mount point into the record. Returns their text if that fails."""
    notes = _read(reachable(directory_of(cache_directory, point) + "+"))
    texts = list(filter(None, notes.values()))
    for text in texts:
        store.add(tasks, LostChange(0, "earlier mount", TideError(Code.DEVICE_ERROR, text)))
    await store.wait_saved()
    if texts and store.failure:
        return f"an earlier mount on {point} has lost changes: {'; '.join(texts)}"
    _remove(list(notes))
    return ""


def _read(start: str) -> dict[Path, str]:
    notes = {}
    for path in map(Path, sorted(glob.glob(f"{glob.escape(start)}*{SUFFIX}"))):
        with suppress(OSError), path.open(errors="replace") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            notes[path] = file.read()
    return notes


def _remove(paths: list[Path]) -> None:
    for path in paths:
        with suppress(OSError):
            path.unlink()
