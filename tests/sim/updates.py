"""Decides whether all updates of files are there, though they were made without servers. Pure.

Each update has a number. It reads the numbers in a file, and writes them back with its own one. So
a file tells which updates it is made of, and an update which ones it was based on. Whatever was
answered must be in a file at the end, be it a copy that was made for a conflict, or one on the disk
of a machine whose list of conflicts names it. These explain that one is missing:

- somebody removed the file, and had seen the update in it;
- somebody replaced or removed the file at the same time: of two who close a file, the last one
  wins, as in AFS. What was written without servers meets others while it is sent to them;
- its machine lost power before a sync, and before the servers had it. Then everything is missing
  that this machine did later.

An update that no other one in its file was based on is the newest there. If it is the newest of two
files, it was carried out twice.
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
    """It began to look then."""
    seen: Collection[int] = ()
    answered: float = inf
    """Then it was told that it is done."""
    excused: bool = False
    """It may be lost: it was replaced at once, or was in memory only when the mount died."""
    inode: int = 0
    """The file, by its number on that machine."""
    synced: bool = False
    """A sync has returned that began later, or was one of this file."""
    logged: int = 0
    """Up to this change of its mount's modification log it is in there. (The log is in memory, as
    in other modes with write-back, until the servers or the log of changes have it.)"""

    def meets(self, other: "Change") -> bool:
        return self.since <= other.answered and other.since <= self.answered


@dataclass
class Updates:
    """All changes of one run."""

    changes: list[Change] = field(default_factory=list)
    count: int = 0
    states: list[tuple[float, str, State]] = field(default_factory=list)
    """When which machine got into which state."""
    cuts: list[list[Change]] = field(default_factory=list)
    """What each power cut may have taken, in order: of that, any number from the end."""
    may_be_torn: bool = False
    """A machine has lost power after it had written to a file in place, and not synced it. As on
    any disk there may be zeros in it."""

    def begin(self, host: str, now: float, seen: Collection[int], *, removes: bool) -> Change:
        """Somebody is about to change a file, in which these updates were."""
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
        """The process on this host is dead. What was synced counts as done, also if the file was
        not closed. So many changes had left its modification log: of the others any may be lost."""
        for change in self.changes:
            if change.host != host:
                continue
            if change.synced:
                change.answered = min(change.answered, now)
            elif change.logged > taken:
                change.excused = True
            change.logged = 0

    def lose_power(self, host: str, is_local_only: Callable[[int], bool]) -> None:
        """The host loses power. ``is_local_only``: whether no server has the bytes of an inode."""
        unsynced = [one for one in self.changes if one.host == host and not one.synced]
        done = [one for one in unsynced if one.number and one.answered < inf]
        self.cuts.append([one for one in done if is_local_only(one.inode)])
        is_writing = bool(unsynced) and unsynced[-1].answered == inf
        self.may_be_torn |= is_writing or any(map(self._is_in_place, self.cuts[-1]))

    def wrong(
        self, files: Mapping[str, Collection[int]], listed: Collection[int] = ()
    ) -> Iterator[str]:
        """What cannot be, a sentence each. ``files``: the updates in each file, by its name;
        ``listed``: those in files that are in a list of conflicts, and not in the tree."""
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
        """What power cuts explain: what is behind the last one that is there. A file that only one
        machine has is changed in place, as on any disk: so its bytes may be newer than the rest."""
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
        """Whether it was made with servers, to the same file, while the lost one was sent there."""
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
        """That of a machine."""
        return self._since(host, moment)[0]

    def _since(self, host: str, moment: float) -> tuple[State, list[tuple[float, State]]]:
        """The state of a machine at a moment, and what followed."""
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
