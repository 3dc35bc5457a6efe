"""Checks that all updates of files survive, although they were made offline. Does no I/O.

Each update has a number. It reads the numbers in a file, and writes them back with its own. A file
therefore shows which updates it contains, and an update which ones it was based on. At the end,
every acknowledged update must be in some file, which may be a conflict copy, or a file on the disk
of a machine whose conflict list names it. An update may be missing only if:

- a client that had seen the update in the file removed the file;
- a connected client replaced or removed the same file concurrently: the last close wins, as in AFS.
  An offline write is concurrent with the writes made during its reintegration;
- its machine lost power before a sync, and before the servers had the update. All later updates of
  that machine are then missing as well.

An update is the newest in a file if no other update in the file was based on it. An update that is
the newest in two files was applied twice.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from math import inf

from tidefs.deploy.fstest.stress.checkers.excused import LOST_CHANGE, UNLOCKED_EDIT
from tidefs.deploy.fstest.stress.checkers.excuses import ExcuseLedger, Scope
from tidefs.deploy.fstest.stress.checkers.survival import VersionLoss, lost_versions

from .timeline import SETTLED_S, Timeline


@dataclass(eq=False)
class Change:
    """An update of a file, or its removal (``number`` 0). It was based on ``seen``."""

    number: int
    host: str
    path: str
    since: float
    """The time at which the application began to read the file."""
    seen: Collection[int] = ()
    answered: float = inf
    """The time at which the change was acknowledged."""
    ended: float = inf
    """The latest time at which a change that failed, or whose mount died, can take effect."""
    is_volatile: bool = False
    """Whether it was only in the write-back log when its machine lost power."""
    may_have_zeros: bool = False
    """Whether a power loss may have torn this write in place, or the data that it has read."""
    inode: int = 0
    """The file, by its number on that machine."""
    synced: bool = False
    """Whether a sync has returned that began later, or that was of this file."""
    logged: int = 0
    """The end of the mount's write-back log after this change. (A power loss may take a change
    from its journal, until the servers or the offline log have it.)"""

    @property
    def until(self) -> float:
        return min(self.answered, self.ended)

    @property
    def numbers(self) -> set[int]:
        """The updates in the file."""
        return {*self.seen, self.number} - {0}

    @property
    def scope(self) -> Scope:
        return Scope(
            self.path, self.host, self.since, self.since if self.until == inf else self.until
        )


@dataclass
class Updates:
    """All changes of one run."""

    timeline: Timeline = field(default_factory=Timeline)
    ledger: ExcuseLedger = field(default_factory=ExcuseLedger)
    changes: list[Change] = field(default_factory=list)
    count: int = 0
    moves: list[tuple[float, str, str]] = field(default_factory=list)
    """The renames and links: (time of the return, path, new path)."""
    cuts: list[list[Change]] = field(default_factory=list)
    """For each power loss, the updates at risk, in order: any suffix of them may be lost."""

    def begin(
        self, host: str, path: str, now: float, seen: Collection[int], *, removes: bool
    ) -> Change:
        """Record the start of a change to a file that contained the updates ``seen``."""
        number = 0
        if not removes:
            self.count += 1
            number = self.count
        change = Change(number, host, path, now, tuple(seen))
        self.changes.append(change)
        return change

    def end(self, host: str, now: float) -> None:
        """Record that the application on a host has no change in progress."""
        for change in self.changes:
            if change.host == host and change.until == inf:
                change.ended = now + SETTLED_S

    def sync(self, own: Change, began: float) -> None:
        """A sync of the file with this update has returned."""
        for change in self.changes:
            if change is own or (change.host == own.host and change.answered <= began):
                change.synced = True

    def die(self, host: str, now: float, taken: float) -> None:
        """Record the death of the mount process on a host. Synced updates count as acknowledged,
        even if the file was not closed. The first ``taken`` changes of the write-back log survive;
        a power loss may lose any of the others."""
        for change in self.changes:
            if change.host != host:
                continue
            if change.synced:
                change.answered = min(change.answered, now)
            elif change.logged > taken:
                change.is_volatile = True
            change.logged = 0
        self.end(host, now)

    def lose_power(self, host: str, is_local_only: Callable[[int], bool]) -> None:
        """Record a power loss. ``is_local_only``: whether no server has the data of an inode."""
        unsynced = [one for one in self.changes if one.host == host and not one.synced]
        done = [one for one in unsynced if one.number and one.answered < inf]
        self.cuts.append([one for one in done if is_local_only(one.inode)])
        writing = [one for one in unsynced[-1:] if one.answered == inf]
        # A file that was replaced offline returns if the end of the offline log is lost.
        offline = [one for one in done if not self.timeline.connected(host, one.answered, inf)]
        for change in (*writing, *filter(self._is_in_place, self.cuts[-1] + offline)):
            change.may_have_zeros = True

    def excuse_zeros(self, numbers: Collection[int]) -> bool:
        """Whether the file with these updates may contain zeros, as after a power loss on any
        disk."""
        for change in self.changes:
            if change.may_have_zeros and {*numbers} <= change.numbers:
                self.ledger.use(LOST_CHANGE, change.scope)
                return True
        return False

    def wrong(
        self, files: Mapping[str, Collection[int]], listed: Collection[int] = ()
    ) -> Iterator[str]:
        """One sentence for each violation. ``files``: the updates in each file, by its name;
        ``listed``: the updates in files that are in a conflict list and not in the tree."""
        there = {number for numbers in files.values() for number in numbers}
        removed = {number for one in self.changes if not one.number for number in one.seen}
        accounted = {*there, *listed, *removed}
        updates = [one for one in self.changes if one.number and one.answered < inf]
        surviving = [one for one in updates if one.number in accounted]
        explain = partial(self._explain, self._lost(there))
        for change in lost_versions(updates, surviving, explain, self.ledger):
            yield f"update {change.number} of {change.host} is nowhere: {change}"
        yield from self._twice(files)

    def _lost(self, there: Collection[int]) -> set[Change]:
        """The losses that power failures explain: the updates after the last surviving one. A file
        that only one machine has is changed in place, as on any disk, so its data may be newer than
        the rest."""
        lost: set[Change] = set()
        for cut in self.cuts:
            for change in reversed(cut):
                if change.number not in there:
                    lost.add(change)
                elif not self._is_in_place(change):
                    break
        return lost

    def _is_in_place(self, change: Change) -> bool:
        return change.inode > 0 and any(
            one.number and (one.host, one.inode) == (change.host, change.inode)
            for one in self.changes[: self.changes.index(change)]
        )

    def _explain(self, cut: Collection[Change], lost: Change) -> VersionLoss[Change] | None:
        if lost.is_volatile or lost in cut:
            return VersionLoss(LOST_CHANGE, lost.scope)
        for other in self.changes:
            if other.host == lost.host or not self._is_same_file(other, lost):
                continue
            # As in POSIX, a connected client's writes to a file without a name are discarded.
            unlinks = not other.number and self._arrives_during(other, lost)
            if unlinks or self._arrives_during(lost, other):
                return VersionLoss(UNLOCKED_EDIT, lost.scope)
        return None

    def _is_same_file(self, other: Change, lost: Change) -> bool:
        """Whether both have used one file or name, or the file of ``lost`` received the name of
        ``other`` meanwhile."""
        names = {lost.path}
        for at, path, new_path in self.moves:
            if path in names and lost.since <= at <= other.until:
                names.add(new_path)
        return other.path in names or bool(other.numbers & lost.numbers)

    def _arrives_during(self, arriving: Change, change: Change) -> bool:
        """Whether ``arriving`` may reach the servers while a connected client makes ``change``."""
        timeline, host, until = self.timeline, arriving.host, arriving.until
        # A call that waited for the disconnection returns at that instant, but was made offline.
        spans = timeline.connected(host, until, inf)
        sent = next((span.start for span in spans if span.end > until), inf)
        arrival = timeline.online(host, arriving.since, sent)
        return timeline.is_connected_in(arrival, change.host, change.since, change.until)

    def _twice(self, files: Mapping[str, Collection[int]]) -> Iterator[str]:
        seen = {change.number: change.seen for change in self.changes if change.number}
        newest: dict[int, str] = {}
        for name, numbers in files.items():
            if len(set(numbers)) < len(numbers):
                yield f"{name} has an update twice: {list(numbers)}"
            for number in _newest(set(numbers), seen):
                if number in newest:
                    yield f"update {number} was carried out twice: in {newest[number]} and {name}"
                newest[number] = name


def _newest(numbers: set[int], seen: Mapping[int, Collection[int]]) -> Iterable[int]:
    older = {earlier for number in numbers for earlier in seen.get(number, ())}
    return sorted(numbers - older)
