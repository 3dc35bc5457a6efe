"""The terms in which a client with a persistent cache was served. Pure.

A copy of a cluster that is started later repeats terms, indexes, inode numbers and versions. Its
terms get other random names, so a cache can tell the two histories apart.
"""

from ....fs.codec import pack, unpack
from ....fs.messages.meta import Position
from .. import keys
from ..kv import KeyValue
from ..records import Totals


class Terms:
    """The name and the last index of each named term."""

    def __init__(self, kv: KeyValue, totals: Totals) -> None:
        self._kv = kv
        self._totals = totals

    def last_in(self, term: int) -> Position | None:
        """The last position in a term; None if it has no name."""
        is_valid = 0 < term <= keys.NUMBER_MAX
        packed = self._kv.get(keys.numbered(keys.TERM, term)) if is_valid else None
        if packed is None:
            return None
        name, last_index = unpack(packed)
        return Position(term, name, last_index or self._totals.applied_index)

    def name(self, name: bytes) -> None:
        """Name the current term, unless it has a name."""
        term = self._totals.applied_term
        if self.last_in(term) is None:
            self._kv.put(keys.numbered(keys.TERM, term), pack((name, 0)))

    def end(self) -> None:
        """Record that the last applied entry has ended its term."""
        if last := self.last_in(self._totals.applied_term):
            self._kv.put(keys.numbered(keys.TERM, last.term), pack((last.name, last.index)))

    def continues(self, known: Position, recovery_term: int) -> bool:
        """See ``HistoryChecked``. A recovery may lose a position, but reuses none of its
        numbers."""
        last = self.last_in(known.term)
        if last is not None and last.name != known.name:
            return False
        is_contained = last is not None and known.index <= last.index
        return is_contained or not known.term or known.term < recovery_term
