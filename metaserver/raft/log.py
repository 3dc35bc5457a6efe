"""Raft's view of the log: the terms of all records, and the bodies of those not on disk. Does no
I/O."""

from collections.abc import Sequence

from .contract import Record
from .terms import Terms


class RaftLog:
    """Records up to ``stable_index`` are on the local disk; later records are not written yet."""

    def __init__(self, terms: Terms, applied_index: int = 0) -> None:
        """Start from a log with these terms, all of which is on disk."""
        assert applied_index <= terms.last_index, "a state ahead of its log"
        self.terms = terms.copy()
        self.last_index = terms.last_index
        """A copy of ``terms.last_index``, which is the most frequently read value."""
        self.stable_index = terms.last_index
        self.unstable: list[Record] = []
        """Records ``stable_index + 1`` to ``last_index``, without gaps."""
        self.commit_index = applied_index
        """Increases up to the end of the log. Committed records are never truncated."""
        self.applied_index = applied_index
        """The last index that the driver has applied; at most ``commit_index``."""

    @property
    def last_term(self) -> int:
        return self.terms.last_term

    def append(self, records: Sequence[Record]) -> None:
        """Append records that follow the last record and whose terms do not decrease."""
        if not records:
            return
        first = records[0]
        last = records[-1]
        assert first.index == self.last_index + 1, (first.index, self.last_index)
        if first.term == last.term:  # terms never decrease, so all records have this term
            self.terms.append(first.term, len(records))
        else:
            for record in records:
                self.terms.append(record.term)
        self.last_index = last.index
        self.unstable.extend(records)

    def truncate_from(self, index: int) -> None:
        """Remove the record at ``index`` and all later records."""
        self.terms.drop_from(index)
        self.last_index = index - 1
        del self.unstable[max(0, index - self.stable_index - 1) :]
        self.stable_index = min(self.stable_index, index - 1)

    def stored(self, records: Sequence[Record]) -> None:
        """Mark these records as durable. Some of them may have been truncated since."""
        for record in reversed(records):
            # The same term at the same index implies the same record, and the same earlier records
            # (Raft section 5.3, Log Matching).
            if self.terms.at(record.index) == record.term:
                count = record.index - self.stable_index
                if count > 0:
                    del self.unstable[:count]
                    self.stable_index = record.index
                return

    def commit(self, index: int) -> None:
        """Advance the commit index to ``index``. A lower index changes nothing."""
        if index > self.commit_index:
            assert index <= self.last_index, (index, self.last_index)
            self.commit_index = index

    def has_committed(self, term: int) -> bool:
        """Whether a record of this term is committed. Until then the term's leader does not know
        the commit index (Raft section 5.4.2)."""
        return self.terms.at(self.commit_index) == term

    def forget_unstable(self) -> None:
        """Discard the records that are not on disk."""
        self.truncate_from(self.stable_index + 1)
        # A discarded record may be committed: this member has to learn the commit index again.
        self.commit_index = min(self.commit_index, self.last_index)

    def restore(self, index: int, term: int) -> None:
        """Reset the log after a snapshot that ends with this record has replaced it."""
        self.terms = Terms(index + 1, term)
        self.unstable.clear()
        self.last_index = self.stable_index = self.commit_index = self.applied_index = index

    def up_to_date(self, last_index: int, last_term: int) -> bool:
        """Whether a log with this last record is at least as up-to-date as this log (Raft
        5.4.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def agreement(self, index: int, term: int) -> int:
        """Return the highest index, at most ``index``, at which this log may match a log that has a
        record of ``term`` at ``index`` (Raft section 5.3: skip a term at a time).

        Terms never decrease, so the other log has ``term`` or less up to ``index``, and no local
        record of a higher term can match it.
        """
        return min(index, self.terms.last_up_to(term))
