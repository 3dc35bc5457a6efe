"""Finds the journals, lock files and temporary files that must not be restored unasked.

Such a *companion* is valid only with one state of its main file. SQLite commits by deleting its
journal, so it undoes the transaction if that journal returns
(https://www.sqlite.org/howtocorrupt.html, section 1.4). A companion that was deleted together with
its main file is restored with it, because it may have the latest commits.

Users also have files with such names, such as ``Gemfile.lock``. A lock file or temporary file
counts as one of those if its process also deleted an unrelated file in the same directory.
"""

import os
from bisect import bisect_left
from collections.abc import Callable, Sequence
from pathlib import Path

from ....fs.companions import main_name
from ....fs.messages.trash import UNDER_LOCK, IndexEntry
from .file_operations import Files, exists, is_directory
from .trash import PAUSE_MAX_NS, Item

_AMBIGUOUS_SUFFIXES = (b".lock", b".tmp")


def discarded(
    files: Files, items: Sequence[Item], path: Path, target_of: Callable[[Path], Path]
) -> list[Item]:
    """The companions below ``path`` that were deleted without their main file, or whose restore
    would put them beside an existing one."""
    deleted = [
        item
        for item in items
        if item.entry.is_deleted
        and not (item.entry.is_directory or item.entry.is_replaced or item.original == path)
    ]
    deleted.sort(key=lambda item: item.entry.deleted_ns)
    latest = {item.original: item.entry for item in deleted}
    is_live: dict[Path, bool] = {}
    ordinary: dict[tuple[Path, int], list[IndexEntry]] = {}
    for item in deleted:
        if item.entry.process and main_name(item.entry.original) is None:
            ordinary.setdefault((item.original.parent, item.entry.process), []).append(item.entry)

    def is_file(live: Path) -> bool:
        if live not in is_live:
            is_live[live] = exists(files, live) and not is_directory(files, live)
        return is_live[live]

    def is_discarded(item: Item) -> bool:
        if (name := main_name(item.entry.original)) is None:
            return False
        if _is_among(item, name, ordinary.get((item.original.parent, item.entry.process), [])):
            return False
        main = item.original.with_name(os.fsdecode(name))
        if is_file(target_of(main)):
            return True
        return not _is_with(item.entry, latest[main]) if main in latest else is_file(main)

    return [*filter(is_discarded, deleted)]


def _is_among(item: Item, main: bytes, ordinary: Sequence[IndexEntry]) -> bool:
    """Whether a file with an ambiguous name was deleted with one of ``ordinary``, which is sorted
    by time. Git deletes its lock files along with others, such as MERGE_HEAD, and refuses to work
    while one exists (lockfile.h in its source), so none in its directories counts."""
    if not item.entry.original.endswith(_AMBIGUOUS_SUFFIXES):
        return False
    if any(part.endswith(".git") for part in item.original.parent.parts):
        return False
    first, end = (
        bisect_left(ordinary, item.entry.deleted_ns + offset, key=lambda entry: entry.deleted_ns)
        for offset in (-PAUSE_MAX_NS, PAUSE_MAX_NS)
    )
    return any(ordinary[at].original != main for at in range(first, end))


def _is_with(companion: IndexEntry, main: IndexEntry) -> bool:
    """Whether a companion was deleted by the process that deleted its main file, or just after.
    SQLite deletes its own journal under an exclusive lock (https://www.sqlite.org/lockingv3.html,
    section 5), so that one never counts."""
    if companion.process & UNDER_LOCK:
        return False
    later_ns = companion.deleted_ns - main.deleted_ns
    return abs(later_ns) <= PAUSE_MAX_NS and (later_ns > 0 or companion.process == main.process)
