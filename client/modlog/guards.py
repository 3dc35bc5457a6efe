"""The rule for buffered changes after a lost lease, a lost lock or lack of space. Pure.

`docs/design/outages.md` states the rule. Records are judged in the order of the log.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

from msgspec.structs import replace

from ...fs.attributes import Attributes, Kind, was_rewritten
from ...fs.errors import Code, TideError
from ...fs.messages.meta import Link, Rename, SetAttributes
from ...fs.messages.modlog import Guard
from .log import Record


class Guards:
    """What is known about the inodes of one log, until the log is empty."""

    def __init__(self, is_new: Callable[[int], bool]) -> None:
        """``is_new``: whether the log creates an inode."""
        self._is_new = is_new
        self._seen: dict[int, Attributes] = {}
        """The last version that is known to have no change of another client that is not listed
        below."""
        self._current: set[int] = set()
        """The inodes whose version is assumed to be the current one. A ``Guard`` verifies that."""
        self._changed: set[int] = set()
        """The inodes that other clients have changed."""
        self._rewritten: set[int] = set()
        """Those of them that have other contents, or no longer exist."""
        self._gone: set[int] = set()
        self._moved: dict[int, TideError] = {}
        self._created: set[int] = set()
        self._incomplete: dict[int, TideError] = {}
        """The inodes with a lost change."""
        self._parked: dict[int, TideError] = {}
        self._cause: TideError | None = None
        """The error of the first change that is lost or waits for space."""

    # --- the versions on the servers

    def unknown(self, records: Iterable[Record]) -> list[int]:
        """The inodes of the first records that need a call of ``observe``."""
        found = {}
        for before in (one for record in records for one in record.subjects):
            if not self._is_new(before.inode):
                found[before.inode] = self._seen.setdefault(before.inode, before)
        return [one for one in found if one not in self._current and one not in self._rewritten]

    def observe(self, inode: int, now: Attributes | None) -> None:
        """Record the current attributes of an inode. None: it does not exist."""
        seen = self._seen[inode]
        if now is None or not now.links:
            self._gone.add(inode)
        if now is None or (now.kind is not Kind.DIRECTORY and was_rewritten(seen, now)):
            self._rewritten.add(inode)
            self._changed.add(inode)
            return
        if _revision(now) != _revision(seen):
            self._changed.add(inode)
        self._seen[inode] = now
        self._current.add(inode)

    def moved(self, inode: int, error: TideError) -> None:
        """Record that the volume of an inode has moved, so that all its changes are lost."""
        self.observe(inode, None)
        self._moved[inode] = error

    def outdated(self) -> None:
        """Record that the observed versions may not be current."""
        self._current.clear()

    def of(self, batch: Iterable[Record]) -> list[Guard]:
        """The conditions on which the verdicts for a batch depend. The servers have none for a file
        without a name."""
        inodes = {one.inode for record in batch for one in record.subjects}
        known = (self._seen[one] for one in sorted(inodes & self._current - self._rewritten))
        return [
            Guard(one.inode, _revision(one), one.data_version if one.kind is Kind.FILE else 0, [])
            for one in known
            if one.links
        ]

    # --- verdicts

    def judge(self, record: Record) -> TideError | None:
        """Why a change must not be applied; None: it may be, if all earlier ones in the log are."""
        if record.loss is not None:
            return record.loss
        for one in record.subjects if self._moved else ():
            if one.inode in self._moved:
                return self._moved[one.inode]
        cause = self._follows_loss(record)
        if self._is_unseen(record) and record.after[0].inode not in self._incomplete:
            return TideError(Code.STALE_VERSION, "another client has changed it meanwhile")
        if cause is None:
            return None
        state = "waits for space" if cause.code is Code.NO_SPACE else "is lost"
        return TideError(cause.code, f"it may depend on an earlier change, which {state}")

    def _is_unseen(self, record: Record) -> bool:
        """Whether the change would destroy a part of a version that its caller did not see."""
        inode = record.after[0].inode
        if record.deletes_in:
            return record.subjects[-1].inode in self._changed
        if isinstance(record.request, SetAttributes):
            return inode in self._changed
        return record.writes and inode in self._rewritten and not self.moves(record)

    def moves(self, record: Record) -> bool:
        """Whether the change is an append to a file that may have another end."""
        inode = record.after[0].inode
        return record.is_append and inode in self._rewritten and inode not in self._gone

    def _follows_loss(self, record: Record) -> TideError | None:
        """The error of an earlier change on which this one may depend."""
        inode = record.after[0].inode
        if inode in self._incomplete:
            return self._incomplete[inode]
        if inode in self._parked:
            return self._parked[inode] if isinstance(record.request, Rename | Link) else None
        is_own = self._is_new(inode) or inode in self._created
        destroys = record.deletes_in or (record.overwrites and not is_own)
        return self._cause if destroys else None

    # --- records that leave the log

    def applied(self, batch: Sequence[Record], versions: Mapping[int, tuple[int, int]]) -> None:
        """``versions``: the resulting ``change`` and ``data_version`` by inode."""
        for record in batch:
            self._created.add(record.created_inode)
            for after in (record.after[0], *record.after[3:]):
                if after.inode in versions:
                    change, data_version = versions[after.inode]
                    now = replace(after, change=change, data_version=data_version)
                    self._seen[after.inode] = now

    def lost(self, record: Record, error: TideError) -> None:
        self._cause = self._cause or error
        self._incomplete.setdefault(record.after[0].inode, error)

    def parked(self, inode: int, error: TideError) -> None:
        """Record that the data of a file waits for space outside the log."""
        self._cause = self._cause or error
        self._parked[inode] = error


def _revision(attributes: Attributes) -> int:
    return attributes.change - attributes.data_version
