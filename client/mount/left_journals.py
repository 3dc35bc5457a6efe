"""Finds and reads the journals that ended mounts have left, for commands. Needs no server.

Commands name a journal by its path without the last suffix. Reading takes no lock, because a mount
that starts meanwhile would skip the journal.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import trio

from ...fs.codec import checksum
from ...fs.covered_directory import reachable, shown
from ...fs.errors import Code, TideError
from ...fs.imports import on_demand
from ...fs.ports.clock import RealClock
from ...fs.ports.disk_real import RealDisk
from ..journal.directory import JOURNALS, JournalFiles, all_journals
from ..salvage.changes import Outcome
from ..salvage.file_format import Batch, Piece, SavedChange
from ..wholefile.cache_dir import all_parents, directories_in, is_own

if TYPE_CHECKING:
    from ..cache import dentries
    from ..journal import reader
    from ..journal.reader import JournalContents
    from ..modlog.log import Record
else:
    dentries = on_demand("..cache.dentries", __package__)
    reader = on_demand("..journal.reader", __package__)

CAUSE = "its mount has ended, and the servers may already have it"


class JournalBatch(NamedTuple):
    """The unsent changes of a journal in the form of the record. The pieces are in ``data``."""

    batch: Batch
    data: bytes
    is_damaged: bool


def is_journal(path: Path) -> bool:
    """Whether a path has the form of a journal's."""
    return path.parent.name == JOURNALS


def all_journal_paths(directory: str | None = None) -> list[Path]:
    """The journals of this user, also those in use. For ``directory``, see ``all_parents``."""
    return [path for parent in all_parents(directory) for path in journals_below(parent)]


def journals_below(parent: Path) -> list[Path]:
    """The journals in a directory, and in its ``coda`` caches."""
    found: list[Path] = []
    for top in (parent, *directories_in(parent)):
        with suppress(TideError):  # the next mount reports it
            journals = all_journals(RealDisk(str(top))) if is_own(top / JOURNALS) else []
            found += (Path(shown(str(top)), JOURNALS, files.name) for files in journals)
    return found


def files_at(path: Path) -> JournalFiles | None:
    """The files of a journal, if it exists. Raises TideError."""
    disk = RealDisk(reachable(str(path.parent.parent)))
    return next((files for files in all_journals(disk) if files.name == path.name), None)


def lock_inode(path: Path) -> int | None:
    """The inode number of a journal's lock file."""
    with suppress(OSError):
        return os.stat(reachable(f"{path}.lock")).st_ino
    return None


def read_left(path: Path) -> JournalBatch | None:
    """None if the journal has no unsent change. Raises OSError or TideError."""
    files = files_at(path)
    if files is None:
        return None
    try:
        segments = [Path(reachable(f"{path}.{at}")).read_bytes() for at in files.segments()]
    except FileNotFoundError:  # a mount has just sent it
        return None
    contents = reader.read_journal(segments)
    records = [*contents.unsaved(), *contents.unsent()]
    if not (records or contents.is_damaged):
        return None
    changes, data = _saved(contents, records)
    point = b"" if contents.start is None else contents.start.author.point
    time_ns = records[0].time_ns if records else 0
    batch = Batch(point, files.cluster, files.name, time_ns, changes)
    return JournalBatch(batch, data, contents.is_damaged)


def _saved(contents: JournalContents, records: Iterable[Record]) -> tuple[list[SavedChange], bytes]:
    root = 0 if contents.start is None else contents.start.author.root
    places = contents.places()
    changes = []
    data = bytearray()
    for record in records:
        lost = record.for_salvage(TideError(Code.DEVICE_ERROR, CAUSE))
        pieces = []
        for offset, piece in lost.pieces:
            pieces.append(Piece(offset, len(piece), len(data), checksum(piece)))
            data += piece
        top, names = dentries.path_in(
            places, lost.inode if lost.entry is None else lost.entry[0], root
        )
        if lost.entry is not None:
            names = [*names, lost.entry[1]]
        cause = ". ".join(filter(None, (CAUSE, lost.arguments))).encode(errors="backslashreplace")
        top = 0 if top == root else top
        outcome = Outcome.JOURNALED.value
        changes.append(
            SavedChange(lost.inode, top, names, lost.what, cause, lost.size, pieces, "", outcome)
        )
    return changes, bytes(data)


def age_ms(batch: Batch) -> int:
    """The age of the oldest change of a journal."""
    return max(0, RealClock().wall_ns() - batch.time_ns) // 10**6


def discard(path: Path) -> None:
    """Remove a journal. Raises BUSY if a mount has it."""
    files = files_at(path)
    if files is None or not files.try_lock():
        raise TideError(Code.BUSY, f"{path} was not discarded: a mount has begun to send it")
    trio.run(files.remove_durably)
