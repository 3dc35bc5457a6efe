"""Finds the journals, lock files and temporary files that must not be restored unasked.

Such a *companion* is valid only with one state of its main file. SQLite commits by deleting its
journal, so it undoes the transaction if that journal returns
(https://www.sqlite.org/howtocorrupt.html, section 1.4). A companion that was deleted together with
its main file is restored with it, because it may have the latest commits.
"""

import os
from collections.abc import Callable, Sequence
from pathlib import Path

from ....fs.companions import main_name
from ....fs.messages.trash import UNDER_LOCK, IndexEntry
from .file_operations import Files, exists, is_directory
from .trash import PAUSE_MAX_NS, Item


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

    def is_file(live: Path) -> bool:
        if live not in is_live:
            is_live[live] = exists(files, live) and not is_directory(files, live)
        return is_live[live]

    def is_discarded(item: Item) -> bool:
        if (name := main_name(item.entry.original)) is None:
            return False
        main = item.original.with_name(os.fsdecode(name))
        if is_file(target_of(main)):
            return True
        return not _is_with(item.entry, latest[main]) if main in latest else is_file(main)

    return [*filter(is_discarded, deleted)]


def _is_with(companion: IndexEntry, main: IndexEntry) -> bool:
    """Whether a companion was deleted by the process that deleted its main file, or just after.
    SQLite deletes its own journal under an exclusive lock (https://www.sqlite.org/lockingv3.html,
    section 5), so that one never counts."""
    if companion.process & UNDER_LOCK:
        return False
    later_ns = companion.deleted_ns - main.deleted_ns
    return abs(later_ns) <= PAUSE_MAX_NS and (later_ns > 0 or companion.process == main.process)
