"""Finds the crashes that leave distinct states: all of them, or else a sample. Does no I/O.

A crash is described by the last change that survives, and by the earlier changes that are lost.
That covers a crash at any later time too, because it differs only by changes that are lost.

The search visits the possible last changes in turn, and takes one more crash from each. For each,
the losses that reveal the usual bugs come first, so that a sample has them.
"""

from array import array
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from operator import attrgetter
from typing import Any, NamedTuple

from .calls import TracedRun
from .changes import AtomicChange
from .trees import ComparedTree, Trees

STATES_MAX = 1_000
CRASHES_PER_STATE_MAX = 10
"""Many crashes can leave the same state. The search ends if it finds too few new ones."""
RECENT_INODES = 3
SIMPLIFICATIONS_MAX = 50

Shuffle = Callable[[list[Any]], None]


class Crash(NamedTuple):
    """The change ``last`` survives, and so do all earlier changes except ``lost``."""

    last: int
    lost: tuple[int, ...] = ()

    def survivors(self) -> list[int]:
        """The changes that survive, in order."""
        lost = set(self.lost)
        return [number for number in range(self.last + 1) if number not in lost]


class CrashState(NamedTuple):
    """Identifies what a check sees: the digest of the tree, and the length of the output."""

    files: bytes
    printed_bytes: int


class Search:
    """The crashes of one run under one set of rules.

    ``found``: the simplest crash that was found for each state. ``is_complete``: no crash leaves
    another state.
    """

    def __init__(self, run: TracedRun, changes: list[AtomicChange]) -> None:
        self.run = run
        self.changes = changes
        self.found: dict[CrashState, Crash] = {}
        self.is_complete = False
        self.first = next(at for at, change in enumerate(changes) if change.call >= run.start)
        """The change that stands for the start of the program."""
        self._trees = Trees(run, changes)

    def tree(self, crash: Crash) -> ComparedTree:
        """The files after a crash."""
        return self._trees.build(crash.survivors())

    def state(self, crash: Crash) -> CrashState:
        """The state after a crash."""
        printed_bytes = self.run.calls[self.changes[crash.last].call].printed_bytes
        return CrashState(self.tree(crash).digest(), printed_bytes)

    def simplest_first(self) -> list[tuple[CrashState, Crash]]:
        """What was found, by the number of lost calls, and then by time."""
        return sorted(self.found.items(), key=lambda item: self._complexity(item[1]))

    def simplified(self, crash: Crash, fails: Callable[[Crash], bool]) -> Crash:
        """An earlier crash, or one with fewer losses, that ``fails`` too. A sample can lack it."""
        trials = 0
        while not self.is_complete:
            for simpler in self._simpler(crash):
                if (trials := trials + 1) > SIMPLIFICATIONS_MAX:
                    return crash
                if fails(simpler):
                    crash = simpler
                    break
            else:
                break
        return crash

    def _simpler(self, crash: Crash) -> Iterator[Crash]:
        """Without the last surviving call, or without the losses of one inode or of one call."""
        changes = self.changes
        call = self.changes[crash.last].call
        if crash.last > self.first:
            last = max(number for number in crash.survivors() if changes[number].call < call)
            yield Crash(last, tuple(number for number in crash.lost if number < last))
        for group_of in attrgetter("inode"), attrgetter("call"):
            for group in dict.fromkeys(group_of(changes[number]) for number in crash.lost):
                others = (number for number in crash.lost if group_of(changes[number]) != group)
                if (lost := self._with_dependents(crash.lost, others)) != crash.lost:
                    yield Crash(crash.last, lost)

    def steps(self, shuffle: Shuffle, states_max: int = STATES_MAX) -> Iterator[None]:
        """Search, and yield after each crash."""
        lasts = list(range(self.first, len(self.changes)))
        shuffle(lasts)
        turns = deque(self._crashes(last, shuffle) for last in lasts)
        tried = 0
        while turns:
            if (crash := next(turns[0], None)) is None:
                turns.popleft()
                continue
            turns.rotate(-1)
            state = self.state(crash)
            tried = tried + 1
            is_full = len(self.found) >= states_max and state not in self.found
            if is_full or tried > states_max * CRASHES_PER_STATE_MAX:
                return
            if (known := self.found.setdefault(state, crash)) is not crash:
                self.found[state] = min(known, crash, key=self._complexity)
            yield
        self.is_complete = True

    def _crashes(self, last: int, shuffle: Shuffle) -> Iterator[Crash]:
        """Each crash with this last change, once."""
        losable = self._losable(last)
        tried = set()
        for lost in chain(self._usual_losses(losable, shuffle), self._all_losses(losable)):
            if (key := hash(lost)) not in tried:
                tried.add(key)
                yield Crash(last, lost)

    def _losable(self, last: int) -> Sequence[int]:
        """The uncertain changes that ``last`` does not need."""
        changes = self.changes
        call = self.changes[last].call
        needed = set(changes[last].needs)
        losable = array("I")
        for number in range(last - 1, self.first, -1):
            if number in needed:
                needed.update(changes[number].needs)
            elif changes[number].certain_at >= call:
                losable.append(number)
        losable.reverse()
        return losable

    def _usual_losses(self, losable: Sequence[int], shuffle: Shuffle) -> Iterator[tuple[int, ...]]:
        """Nothing, everything, or all changes of one recent inode; then one change at a time."""
        changes = self.changes
        recent = [*dict.fromkeys(changes[number].inode for number in reversed(losable))]
        del recent[RECENT_INODES:]
        causes: list[Iterable[int]] = [(), losable]
        causes += [
            array("I", (n for n in losable if changes[n].inode == inode)) for inode in recent
        ]
        shuffle(causes)
        for cause in causes:
            yield self._with_dependents(losable, cause)
        singles = list(losable)
        shuffle(singles)
        for number in singles:
            yield self._with_dependents(losable, [number])

    def _all_losses(self, losable: Sequence[int]) -> Iterator[tuple[int, ...]]:
        """Count in binary, with the latest change as the lowest digit, and skip the impossible."""
        lost: tuple[int, ...] = ()
        while True:
            yield lost
            latest = max(set(losable).difference(lost), default=None)
            if latest is None:
                return
            lost = self._with_dependents(losable, [*(n for n in lost if n < latest), latest])

    def _with_dependents(self, losable: Sequence[int], cause: Iterable[int]) -> tuple[int, ...]:
        lost = set(cause)
        for number in losable:
            if not lost.isdisjoint(self.changes[number].needs):
                lost.add(number)
        return tuple(sorted(lost))

    def _complexity(self, crash: Crash) -> tuple[bool, int, Crash]:
        """A crash that divides no call is the easiest to understand."""
        changes = self.changes
        lost = {changes[number].call for number in crash.lost}
        missing = lost.union(change.call for change in changes[crash.last + 1 : crash.last + 2])
        is_torn = any(changes[number].call in missing for number in crash.survivors())
        return is_torn, len(lost), crash
