"""Assembles files from the saved data of lost changes."""

import os
from collections.abc import Iterable
from typing import BinaryIO

from ....client.cache.intervals import IntervalSet
from ....client.mount.cache_contents import SavedBatch
from ....client.salvage.changes import Outcome
from ....client.salvage.file_format import Piece, SavedChange
from ....fs.codec import checksum

_WITHOUT_LOST_DATA = frozenset(Outcome) - {Outcome.LOST, Outcome.WAITING, Outcome.JOURNALED}


class LostFile:
    """One version of a file. ``present``: the ranges with intact data. ``size``: None if unknown.
    ``last``: the change that has its latest path."""

    def __init__(self, first: SavedChange) -> None:
        self.last = first
        self.present = IntervalSet()
        self.size: int | None = None
        self.is_damaged = False
        self._changes: list[tuple[SavedBatch, SavedChange]] = []

    @property
    def is_whole(self) -> bool:
        """Whether every byte of the file is present."""
        return self.present.bytes == self.size

    def is_overwritten_by(self, change: SavedChange) -> bool:
        """Whether a change replaces or truncates present data."""
        return (change.size is not None and change.size < self.present.end) or any(
            self.present.intersects(piece.offset, piece.offset + piece.length)
            for piece in change.pieces
        )

    def add(self, saved: SavedBatch, change: SavedChange) -> None:
        """Apply the next change."""
        self._changes.append((saved, change))
        if self.last.top or not change.top:
            self.last = change
        for piece in change.pieces:
            if _read(saved, piece) is None:
                self.is_damaged = True
                self.present.remove(piece.offset, piece.offset + piece.length)
            else:
                self.present.add(piece.offset, piece.offset + piece.length)
        if change.pieces or change.size is not None:
            self.size = change.size
        if self.size is not None and self.size < self.present.end:
            self.present.remove(self.size, self.present.end)

    def write_to(self, file: BinaryIO) -> None:
        """Write the present ranges at their offsets. Raises OSError."""
        for saved, change in self._changes:
            for piece in change.pieces:
                data = _read(saved, piece)
                if data is None and not self.is_damaged:
                    raise OSError(0, "the saved data is no longer readable")
                file.seek(piece.offset)
                file.write(data or bytes(piece.length))
            if change.size is not None:
                file.truncate(change.size)


def lost_files(batches: Iterable[SavedBatch]) -> list[LostFile]:
    """The files with lost contents, the newest first. A batch that would overwrite the data of an
    earlier one begins a new version: the application may have continued without that data."""
    files: list[LostFile] = []
    latest: dict[tuple[str, int], LostFile] = {}
    for saved in batches:
        changes = [
            ((saved.batch.writer, change.inode), change)
            for change in saved.batch.changes
            if change.outcome not in _WITHOUT_LOST_DATA
        ]
        for key, change in changes:
            if key in latest and latest[key].is_overwritten_by(change):
                del latest[key]
        for key, change in changes:
            if key not in latest:
                latest[key] = LostFile(change)
                files.append(latest[key])
            latest[key].add(saved, change)
    return [file for file in reversed(files) if file.present or file.is_damaged]


def _read(saved: SavedBatch, piece: Piece) -> bytes | None:
    if saved.data is not None:
        return saved.data[piece.position : piece.position + piece.length]
    try:
        with saved.path.open("rb", 0) as file:
            data = os.pread(file.fileno(), piece.length, saved.data_offset + piece.position)
    except OSError:
        return None
    return data if checksum(data) == piece.checksum else None
