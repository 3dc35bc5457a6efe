"""Finds the changes that follow a change in the write-back log. Does no I/O."""

from bisect import bisect_right
from collections.abc import Callable, Hashable, Iterable, Iterator
from itertools import islice

from ..cache.dentries import Places
from .log import EntryKey, Record


class Outlook:
    """An index of a log that does not grow. Changes that are already lost do not follow."""

    def __init__(self, records: Iterable[Record]) -> None:
        self._positions: dict[Record, int] = {}
        self._uses: dict[Hashable, list[Record]] = {}
        """By inode and by directory entry, the changes that concern it, in the order of the log."""
        self.index(records)

    def index(self, records: Iterable[Record]) -> None:
        """Replace the index. Call this after the log has given inodes other numbers."""
        self._positions = {}
        self._uses = {}
        for position, record in enumerate(records):
            self._positions[record] = position
            inodes = (before.inode for before in record.subjects)
            for key in filter(None, (record.source, record.target, *inodes)):
                self._uses.setdefault(key, []).append(record)

    def after(self, record: Record, key: int | EntryKey) -> Iterator[Record]:
        """The later changes of an inode or of a directory entry. A change that had left the log
        when it was indexed precedes all."""
        return (later for later in self._all_after(record, key) if later.loss is None)

    def _all_after(self, record: Record, key: int | EntryKey) -> Iterator[Record]:
        uses = self._uses.get(key, [])
        position_of = self._positions.__getitem__
        first = bisect_right(uses, self._positions.get(record, -1), key=position_of)
        return islice(uses, first, None)

    def next_use(self, record: Record, entry: EntryKey) -> Record | None:
        """The next change that gives an entry to an inode, or takes it away."""
        return next(self.after(record, entry), None)

    def next_write(self, record: Record) -> Record | None:
        """The next change of the contents of the same file."""
        later = self.after(record, record.result.inode)
        return next((change for change in later if change.changes_contents), None)

    def only_empties(self, record: Record) -> bool:
        """Whether a change empties a file that is at most appended to afterwards, as logrotate(8)
        does with ``copytruncate``. The appends belong in the shared file, not in a copy."""
        if record.result.size:
            return False
        following = self.next_write(record)
        return following is None or following.is_append

    def entry_of(
        self,
        record: Record,
        places: Callable[[frozenset[EntryKey]], Places],
        without: Iterable[EntryKey],
    ) -> EntryKey | None:
        """An entry that the file of a change had at its time, and that is not in ``without``.
        ``places``: see ``DecisionFacts``. It shows the effects of the later changes, also of those
        that are lost."""
        inode = record.result.inode
        given = set(without)
        for later in self._all_after(record, inode):
            is_replaced = later.result.inode != inode
            taken = later.target if is_replaced else later.source
            if taken is not None and taken not in given:
                return taken
            if later.target is not None and not is_replaced:
                given.add(later.target)
        return places(frozenset(given)).get(inode)
