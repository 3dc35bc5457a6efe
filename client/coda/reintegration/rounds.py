"""Decides whether the upload of a file may take another *round* in the background.

A plan sends the newest data, so a round sends what has changed during the round before. If the
rounds do not shrink, the sender waits for the next upload instead, and publishes the version with
which that began. A file is followed by its inode and by its name, because a save may replace it.
"""

from collections.abc import Iterable
from typing import NamedTuple

from ..disconnected.connection import LARGE_BYTES
from ..disconnected.offline_log import OfflineLog
from ..tree.records import EntryKey

SHRINKS_TO = 0.75


class Round(NamedTuple):
    """One upload in the background. ``is_last``: it is not much smaller than the one before."""

    inode: int
    entry: EntryKey | None
    size_bytes: int
    is_last: bool


class Rounds:
    """The rounds of one mount, by local inode number."""

    def __init__(self, log: OfflineLog) -> None:
        self._running: set[int] = set()
        self._log = log
        self._tree = log.tree
        self._complete: dict[int, Round] = {}

    def previous(self, inode: int) -> Round | None:
        """The last complete round of a file, or of one that it has replaced."""
        if inode in self._complete or not self._complete:
            return self._complete.get(inode)
        entry = self._tree.entry(inode)
        return next(
            (
                upload_round
                for upload_round in self._complete.values()
                if upload_round.entry == entry
            ),
            None,
        )

    def next(self, inode: int, size_bytes: int) -> Round | None:
        """The round for an upload; None if the sender must wait for it."""
        before = self.previous(inode)
        if size_bytes <= LARGE_BYTES or (before is not None and before.is_last):
            return None
        is_last = before is not None and size_bytes > SHRINKS_TO * before.size_bytes
        return Round(inode, self._tree.entry(inode), size_bytes, is_last)

    def begin(self, rounds: Iterable[Round]) -> None:
        """Record that rounds run."""
        self._running.update(upload_round.inode for upload_round in rounds)

    def is_running(self, inode: int) -> bool:
        """Whether a round of a file runs."""
        return inode in self._running

    def end_all(self) -> None:
        """Record that no round runs."""
        self._running.clear()

    def end(self, ended: Round, *, is_complete: bool) -> None:
        """Record that a round no longer runs."""
        self._running.discard(ended.inode)
        if is_complete:
            self.forget(ended.inode, ended.entry)
            self._complete[ended.inode] = ended

    def forget(self, inode: int, entry: EntryKey | None) -> None:
        """Forget the rounds of a file and of its name."""
        self._complete = {
            key: other
            for key, other in self._complete.items()
            if key != inode and other.entry != entry
        }

    def needed(self) -> set[int]:
        """The files whose staging files must stay. Other rounds are forgotten."""
        self._complete = {
            key: upload_round
            for key, upload_round in self._complete.items()
            if self._is_awaited(upload_round)
        }
        return {*self._running, *self._complete}

    def _is_awaited(self, upload_round: Round) -> bool:
        """Whether the file or its name has logged changes, or a companion of it has."""
        if self._log.touches(upload_round.inode) or upload_round.entry is None:
            return self._log.touches(upload_round.inode)
        files = self._log.file_set(upload_round.entry)
        return any(
            self._log.changes_at(entry) or self._log.stores(self._tree.find(*entry) or 0)
            for entry in (files.entries if files else [upload_round.entry])
        )
