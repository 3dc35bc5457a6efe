"""Checks that all updates of files survive, although they were made offline. Pure.

Each update has a number. It reads the numbers in a file, and writes them back with its own. A file
therefore shows which updates it contains, and an update which ones it was based on. At the end,
every acknowledged update must be in some file, which may be a conflict copy, or a file on the disk
of a machine whose conflict list names it. An update may be missing only if:

- a client that had seen the update in the file removed the file;
- a client replaced or removed the file concurrently: the last close wins, as in AFS. An offline
  write is concurrent with the writes made during its reintegration;
- its machine lost power before a sync, and before the servers had the update. All later updates of
  that machine are then missing as well.

An update is the newest in a file if no other update in the file was based on it. An update that is
the newest in two files was applied twice.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from math import inf

from tidefs.client.coda.disconnected.connectivity import State


@dataclass(eq=False)
class Change:
    """An update of a file, or its removal (``number`` 0). It was based on ``seen``."""

    number: int
    host: str
    since: float
    """The time at which the application began to read the file."""
    seen: Collection[int] = ()
    answered: float = inf
    """The time at which the change was acknowledged."""
    excused: bool = False
    """Whether it may be lost: it was replaced at once, or was only in memory when the mount
    died."""
    inode: int = 0
    """The file, by its number on that machine."""
    synced: bool = False
    """Whether a sync has returned that began later, or that was of this file."""
    logged: int = 0
    """The end of the mount's write-back log after this change. (The log is in memory, as in other
    write-back modes, until the servers or the offline log have its changes.)"""

    def meets(self, other: "Change") -> bool:
        return self.since <= other.answered and other.since <= self.answered


@dataclass
class Updates:
    """All changes of one run."""

    changes: list[Change] = field(default_factory=list)
    count: int = 0
    states: list[tuple[float, str, State]] = field(default_factory=list)
    """The connectivity transitions: (time, host, new state)."""
    cuts: list[list[Change]] = field(default_factory=list)
    """For each power loss, the updates at risk, in order: any suffix of them may be lost."""
    may_be_torn: bool = False
    """Whether a machine lost power after an unsynced write in place. As on any disk, the file may
    then contain zeros."""

    def begin(self, host: str, now: float, seen: Collection[int], *, removes: bool) -> Change:
        """Record the start of a change to a file that contained the updates ``seen``."""
        number = 0
        if not removes:
            self.count += 1
            number = self.count
        change = Change(number, host, now, tuple(seen))
        self.changes.append(change)
        return change

    def sync(self, own: Change, began: float) -> None:
        """A sync of the file with this update has returned."""
        for change in self.changes:
            if change is own or (change.host == own.host and change.answered <= began):
                change.synced = True

    def die(self, host: str, now: float, taken: int) -> None:
        """Record the death of the mount process on a host. Synced updates count as acknowledged,
        even if the file was not closed. ``taken`` changes had left the write-back log; any of the
        others may be lost."""
        for change in self.changes:
            if change.host != host:
                continue
            if change.synced:
                change.answered = min(change.answered, now)
            elif change.logged > taken:
                change.excused = True
            change.logged = 0

    def lose_power(self, host: str, is_local_only: Callable[[int], bool]) -> None:
        """Record a power loss. ``is_local_only``: whether no server has the data of an inode."""
        unsynced = [one for one in self.changes if one.host == host and not one.synced]
        done = [one for one in unsynced if one.number and one.answered < inf]
        self.cuts.append([one for one in done if is_local_only(one.inode)])
        is_writing = bool(unsynced) and unsynced[-1].answered == inf
        self.may_be_torn |= is_writing or any(map(self._is_in_place, self.cuts[-1]))

    def wrong(
        self, files: Mapping[str, Collection[int]], listed: Collection[int] = ()
    ) -> Iterator[str]:
        """One sentence for each violation. ``files``: the updates in each file, by its name;
        ``listed``: the updates in files that are in a conflict list and not in the tree."""
        there = {number for numbers in files.values() for number in numbers}
        lost = self._lost(there)
        for change in self.changes:
            is_certain = change.number and change.answered < inf and not change.excused
            if change.number in {*there, *listed} or not is_certain or change in lost:
                continue
            if not self._is_explained(change):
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

    def _is_explained(self, lost: Change) -> bool:
        for other in self.changes:
            if other is lost:
                continue
            if other.meets(lost) or (not other.number and lost.number in other.seen):
                return True
            if self._is_late(other, lost):
                return True
        return False

    def _is_late(self, other: Change, lost: Change) -> bool:
        """Whether ``other`` changed the same file, connected, while ``lost`` was being
        reintegrated."""
        at_close, _ = self._since(other.host, other.answered)
        if at_close is not State.CONNECTED or not {*other.seen} & {*lost.seen}:
            return False
        state, following = self._since(lost.host, lost.answered)
        if state is State.CONNECTED:
            return False
        following = [(lost.answered, state), *following]
        begun = next((at for at, state in following if state is not State.DISCONNECTED), inf)
        sent = next((at for at, state in following if state is State.CONNECTED), inf)
        return other.since <= sent and other.answered >= begun

    def state_at(self, host: str, moment: float) -> State:
        """The connectivity state of a host at a given time."""
        return self._since(host, moment)[0]

    def _since(self, host: str, moment: float) -> tuple[State, list[tuple[float, State]]]:
        """The state of a host at a given time, and its later transitions."""
        known = [(since, state) for since, name, state in self.states if name == host]
        before = [state for since, state in known if since <= moment]
        return before[-1] if before else State.CONNECTED, known[len(before) :]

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
