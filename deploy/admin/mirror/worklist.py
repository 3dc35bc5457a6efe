"""The paths that remain to be visited, in a temporary file, so that memory stays constant."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from enum import IntEnum
from typing import NamedTuple

import msgspec

from ....fs.attributes import Attributes
from ...terminal.exits import Exit, Failure

BATCH_ENTRIES = 512

_SCHEMA = """
PRAGMA journal_mode = OFF;
CREATE TABLE paths (
    stage, level, path, is_deep, in_source, in_target, PRIMARY KEY (stage, level, path)
) WITHOUT ROWID;
CREATE TABLE links (in_source INTEGER PRIMARY KEY, in_target);
"""
_ADD = """
INSERT INTO paths VALUES (?, ?, ?, ?, ?, ?) ON CONFLICT (stage, level, path) DO UPDATE SET
    is_deep = max(is_deep, excluded.is_deep),
    in_source = coalesce(excluded.in_source, in_source),
    in_target = coalesce(excluded.in_target, in_target)
"""
_decode = msgspec.msgpack.Decoder(Attributes).decode


class TreePass(IntEnum):
    """The passes over a tree. The first takes parents first, and the others take them last."""

    VISIT = 0
    REMOVE_DIRECTORY = 1
    LINK = 2
    FINISH_DIRECTORY = 3


class WorkItem(NamedTuple):
    """A path, which is empty for the root and otherwise begins with a slash. ``is_deep``: all paths
    below it are to be visited too. ``then`` and ``now``: its attributes in the source and in the
    target; if both are None, they have not been read."""

    path: bytes
    is_deep: bool = False
    then: Attributes | None = None
    now: Attributes | None = None


class Worklist:
    """A set of entries for each stage."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._execute = database.execute

    def add(self, stage: TreePass, entry: WorkItem) -> None:
        """Add an entry, or merge it with the one that has its path."""
        level = entry.path.count(b"/") * (1 if stage is TreePass.VISIT else -1)
        packed = [
            attributes and msgspec.msgpack.encode(attributes)
            for attributes in (entry.then, entry.now)
        ]
        self._execute(_ADD, (stage, level, entry.path, entry.is_deep, *packed))

    def take(self, stage: TreePass) -> list[WorkItem]:
        """Remove and return the next entries, which have the same depth."""
        [level] = self._execute("SELECT min(level) FROM paths WHERE stage = ?", [stage]).fetchone()
        these = "FROM paths WHERE stage = ? AND level = ?"
        rows = self._execute(
            f"SELECT path, is_deep, in_source, in_target {these} ORDER BY path LIMIT ?",
            (stage, level, BATCH_ENTRIES),
        ).fetchall()
        if rows:
            self._execute(f"DELETE {these} AND path <= ?", (stage, level, rows[-1][0]))
        return [
            WorkItem(path, bool(is_deep), then and _decode(then), now and _decode(now))
            for path, is_deep, then, now in rows
        ]

    def has_unread(self, directory: bytes, count: int) -> bool:
        """Whether at least ``count`` entries of a directory are to be visited, and are not read."""
        found = self._execute(
            "SELECT 1 FROM paths WHERE stage = ? AND level = ? AND path BETWEEN ? AND ?"
            " AND coalesce(in_source, in_target) IS NULL LIMIT 1 OFFSET ?",
            (
                TreePass.VISIT,
                directory.count(b"/") + 1,
                directory + b"/",
                directory + b"0",
                count - 1,
            ),
        )  # "0" follows "/"
        return found.fetchone() is not None

    def is_pending(self, path: bytes) -> bool:
        """Whether a path is to be visited."""
        query = "SELECT 1 FROM paths WHERE stage = ? AND level = ? AND path = ?"
        return self._execute(query, (TreePass.VISIT, path.count(b"/"), path)).fetchone() is not None

    def pair(self, in_source: int, in_target: int = 0) -> int | None:
        """Pair two inodes. If the first has been paired already, return its partner instead."""
        if self._execute(
            "INSERT OR IGNORE INTO links VALUES (?, ?)", (in_source, in_target)
        ).rowcount:
            return None
        found = self._execute("SELECT in_target FROM links WHERE in_source = ?", [in_source])
        return int(found.fetchone()[0])


@contextmanager
def open_worklist() -> Iterator[Worklist]:
    """An empty name gives a private database that spills to a temporary file (sqlite3_open)."""
    try:
        with closing(sqlite3.connect("")) as database:
            database.executescript(_SCHEMA)
            yield Worklist(database)
    except sqlite3.OperationalError as error:
        raise Failure(
            Exit.MISSING_PREREQUISITE,
            f"the list of changes cannot be stored on this machine ({error}): set TMPDIR to a"
            " directory with free space",
        ) from None
