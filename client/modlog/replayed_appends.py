"""The part of the replay rule that puts appends behind another client's data. Does no I/O."""

from collections.abc import Iterable
from itertools import takewhile

from ...fs.attributes import Attributes
from ...fs.limits import MERGED_MAX_BYTES
from ..merge.appends import Shape, appends_commute
from .decisions import DecisionFacts
from .log import Record


class ReplayedAppends:
    """The appends of one replay. Successive appends to a file count as one addition, because a
    line can take several calls. Once its first part has arrived, the others follow like those of a
    connected appender."""

    def __init__(self) -> None:
        self._examined: dict[Record, tuple[list[Record], int]] = {}
        """By its first change, an addition and the size of the version that it was to follow."""
        self._begun: set[Record] = set()
        """The changes of the additions whose first part has arrived."""
        self._common_sizes: dict[int, int] = {}
        """By file, its size before the first merge. Later sizes in the log lack the other data."""

    def may_follow(
        self, record: Record, later: Iterable[Record], now: Attributes, facts: DecisionFacts
    ) -> bool:
        """Whether an append may go to the end of a file that another client has changed.
        ``later``: the later changes of the file."""
        if record in self._begun:
            return True
        writes = (change for change in later if change.changes_contents)
        addition = [record, *takewhile(_has_appended_data, writes)]
        ours = Shape.of(b"".join(data for change in addition for _, data in change.pieces))
        start = self._common_sizes.get(record.result.inode, record.subjects[0].size)
        if start >= now.size:  # the other client has replaced the common version
            start = 0
        self._examined[record] = addition, start
        theirs = facts.shape(now, max(start, now.size - MERGED_MAX_BYTES), now.size)
        return appends_commute(facts.shape(now, max(0, start - 1), start), ours, theirs)

    def merged(self, record: Record) -> None:
        """Record that an append has arrived at the new end."""
        if record not in self._begun:
            addition, self._common_sizes[record.result.inode] = self._examined.pop(record)
            self._begun.update(addition)


def _has_appended_data(change: Record) -> bool:
    """Data that is still in the cache of its file begins another addition."""
    return change.is_append and (change.request is not None or change.detached is not None)
