"""Checks that a killed client loses nothing, and one that loses power only a suffix. Does no I/O.

A write-back mount sends its changes to the servers in order, soon after it makes them. After a
kill, the next mount sends all the others from the journal (``docs/design/journal.md``). After a
power loss, its synced changes survive, and a prefix of the others (``docs/spec/guarantees.md``).
Such a run therefore has a cut-off point: every operation that returned before that point is
applied, and none that began after it. With one such point for each power loss, the history must be
linearizable.

A client's reads after that point may reflect lost changes, and are ignored.

Data that needs chunks is outside that order: as on a local disk, only a sync orders it before later
changes. Also as on a local disk, a close may report that there was no space for some of it.

The changes that a running mount has buffered when its session expires take effect late, by the time
its log is empty. So do those of a dead mount, by the time its journal is gone. Each may be lost
only if its machine reports its file or name meanwhile (``replayed_objects.py``). The mount's reads
in that period may reflect them, and are ignored.
"""

from collections import deque
from collections.abc import Callable, Container, Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from tidefs.client.salvage.changes import Outcome
from tidefs.deploy.fstest.stress.checkers.linearizability import (
    NEVER,
    PERHAPS,
    Operation,
    SearchVerdict,
)

from .expiries import Loss
from .replayed_objects import as_late, is_optional, names_of

Judge = Callable[[Sequence[Operation]], SearchVerdict]
DONE = "ok"
"""The result of a successful change."""


class Backlog(NamedTuple):
    """The counts of a mount: changes that have entered and left its write-back log, and expired
    sessions. ``losses``: all that it has given to salvage."""

    added: int = 0
    taken: int = 0
    expiries: int = 0
    losses: Sequence[Loss] = ()


@dataclass
class Delay:
    """A period in which the buffered changes of a mount were not protected by leases."""

    since: float
    until: float = inf
    reported: dict[str, set[Outcome]] = field(default_factory=dict)
    """By file or name, without the directory of the witnesses."""


class Life:
    """One run of a mount. Operations that returned before ``synced`` are durable.

    ``died``: when it lost power. The servers then had the ordered changes before ``sent``.
    ``refused``: the intervals in which data was written that was later refused for lack of space.
    """

    def __init__(self, backlog: Callable[[], Backlog]) -> None:
        self.delays: list[Delay] = []
        self._backlog = backlog
        self._last = backlog()
        self._losses_seen = len(self._last.losses)
        self._unsent: deque[tuple[float, int]] = deque()
        """The moments before which a change is still buffered, each with ``added`` at that time."""
        self.synced = 0.0
        self.died = inf
        self.sent = 0.0
        self.refused: list[tuple[float, float]] = []
        self._has_journal: Callable[[], bool] | None = None

    def end(self, now: float, has_journal: Callable[[], bool], *, loses_power: bool) -> None:
        """Record the death of the mount. ``has_journal``: whether its journal still exists."""
        if self._has_journal is not None:
            return
        self.look(now)
        if self._unsent and not self._is_delayed:
            self.delays.append(Delay(self._unsent[0][0]))
        self._has_journal = has_journal
        if loses_power:
            self.died = now
            self.sent = self._unsent[0][0] - 0.5 if self._unsent else now

    @property
    def _is_delayed(self) -> bool:
        return bool(self.delays) and self.delays[-1].until == inf

    def look(self, now: float) -> None:
        """Update ``delays``."""
        if self._has_journal is not None and not self._is_delayed:
            return
        before, backlog = self._last, self._backlog()
        if self._has_journal is not None and not self._has_journal():
            backlog = backlog._replace(taken=backlog.added)
        losses = backlog.losses[self._losses_seen :]
        losses = [one for one in losses if one.change.outcome is not Outcome.WAITING]
        self._last, self._losses_seen = backlog, len(backlog.losses)
        if backlog.added > backlog.taken:
            self._unsent.append((now, backlog.added))
        is_delayed = self._is_delayed
        if not is_delayed and self._unsent and (losses or backlog.expiries > before.expiries):
            self.delays.append(Delay(self._unsent[0][0]))
            is_delayed = True
        while self._unsent and self._unsent[0][1] <= backlog.taken:
            self._unsent.popleft()
        if is_delayed:
            for loss in losses:
                for name in (path.split("/", 2)[-1] for path in loss.paths):
                    self.delays[-1].reported.setdefault(name, set()).add(loss.change.outcome)
            if not self._unsent:
                self.delays[-1].until = now

    def lost_some(self, now: float) -> None:
        """Record that a close reported lost data. Any unsynced write may be affected."""
        self.refused.append((self.synced, now))


class Lives:
    """Maps each operation, by the timestamp of its call, to the run of a mount."""

    def __init__(
        self,
        only_looks: Callable[[object], bool],
        is_unordered: Callable[[object], bool] = lambda what: False,
    ) -> None:
        """``is_unordered``: whether a change may be lost while later changes survive."""
        self._only_looks = only_looks
        self._is_unordered = is_unordered
        self._mounts: dict[Hashable, Life] = {}
        self._of: dict[float, Life] = {}
        self._returned: dict[float, float | None] = {}

    def of(self, mount: Hashable, backlog: Callable[[], Backlog] = Backlog) -> Life:
        """The ``Life`` of a mount."""
        return self._mounts.setdefault(mount, Life(backlog))

    def look(self, now: float) -> None:
        """Look at the mounts. Call it at every moment of the history."""
        for life in self._mounts.values():
            life.look(now)

    def note(self, called: float, life: Life) -> None:
        """Assign the operation that was called at ``called`` to ``life``."""
        self._of[called] = life

    def judge(self, history: Sequence[Operation], judge: Judge) -> SearchVerdict:
        """The verdict, if each dead client lost the suffix that best explains the other results."""

        def judge_late(some: Sequence[Operation]) -> SearchVerdict:
            return judge([self._as_told(each) for each in self._delayed(some)])

        verdict = judge_late(history)
        dead = self._dead
        if verdict is not SearchVerdict.VIOLATION or not dead:
            return verdict
        for life in dead[1:]:  # or the search would try it with all cut-off points of the others
            alone = list(self._without(history, set(dead) - {life}, None))
            if self._search(alone, [life], judge_late) is SearchVerdict.VIOLATION:
                return verdict
        return self._search(history, dead, judge_late)

    def least(self, history: Sequence[Operation]) -> list[Operation]:
        """The weakest history: what must be linearizable however much was lost."""
        weakest = list(self._without(history, self._dead, None))
        return [self._as_told(each) for each in self._delayed(weakest)]

    @property
    def _dead(self) -> list[Life]:
        dead = {life for life in self._of.values() if life.died < inf}
        return sorted(dead, key=lambda life: (life.died, life.synced))

    def _search(
        self, history: Sequence[Operation], dead: Sequence[Life], judge: Judge
    ) -> SearchVerdict:
        """Choose the cut-off points in order of death; undecided clients may lose any unsynced
        change."""
        verdict = judge(list(self._without(history, dead, None)))
        if verdict is SearchVerdict.VIOLATION or not dead:
            return verdict
        first, *rest = dead
        for end in self._possible_ends(history, first):
            verdict = self._search(list(self._without(history, [first], end)), rest, judge)
            if verdict is not SearchVerdict.VIOLATION:
                return verdict
        return SearchVerdict.VIOLATION

    def _possible_ends(self, history: Sequence[Operation], life: Life) -> list[float]:
        """The cut-off points that give different histories, the latest first."""
        first = max(life.synced, life.sent)
        found = {life.died, first}
        for each in history:
            ordered = self._changes(each) and not self._is_unordered(each.what)
            if ordered and self._of.get(each.called) is life:
                found |= {each.called - 0.5, each.returned or inf}
        return sorted((end for end in found if first <= end <= life.died), reverse=True)

    def _delayed(self, history: Sequence[Operation]) -> Iterator[Operation]:
        changed: dict[int, set[str]] = {}
        for each in history:
            life = self._of.get(each.called)
            delay = None if life is None else self._delay_of(life, each)
            if delay is None:
                yield each
            elif self._changes(each):
                if id(delay) not in changed:
                    changed[id(delay)] = self._changed_by_others(history, life, delay)
                contested = changed[id(delay)]
                late = each._replace(
                    what=as_late(each.what, delay.reported, contested, delay.since)
                )
                if each.returned is None or delay.until == inf:
                    yield late._replace(returned=None, answer=NEVER)
                else:
                    returned = delay.until - 1 / (2 + each.called)  # timestamps are distinct
                    answer = PERHAPS if is_optional(each.what, delay.reported) else DONE
                    yield late._replace(returned=returned, answer=answer)

    def _delay_of(self, life: Life, each: Operation) -> Delay | None:
        """An operation that a power loss has made optional still has the delay of its return."""
        at = self._returned.get(each.called, each.returned) or 0
        return next((one for one in life.delays if one.since <= at < one.until), None)

    def _changed_by_others(
        self, history: Sequence[Operation], life: Life | None, delay: Delay
    ) -> set[str]:
        """The files and names that other mounts may have changed during a delay."""
        found: set[str] = set()
        for each in history:
            author, returned = self._of.get(each.called), each.returned or inf
            if author is not life and self._changes(each) and each.called < delay.until:
                own = () if author is None else author.delays
                ends = [one.until for one in own if one.since <= returned < one.until]
                if max([returned, *ends]) > delay.since:
                    found.update(names_of(each.what))
        return found

    def _as_told(self, each: Operation) -> Operation:
        """Make a write optional if a close has reported that it may be lost."""
        life = self._of.get(each.called)
        if life is None or not (self._changes(each) and self._is_unordered(each.what)):
            return each
        if any(each.called < until and not _by(each, since) for since, until in life.refused):
            return each._replace(returned=None, answer=NEVER)
        return each

    def _without(
        self, history: Iterable[Operation], lives: Container[Life], end: float | None
    ) -> Iterator[Operation]:
        """The history without the operations that these clients lost after ``end``. If ``end`` is
        None, each unsynced change may be lost or not."""
        for each in history:
            life = self._of.get(each.called)
            unordered = self._is_unordered(each.what)
            until = None if unordered else end
            if life is None or life not in lives or _by(each, until or life.synced):
                yield each
            elif (until is None or each.called <= until) and self._changes(each):
                self._returned.setdefault(each.called, each.returned)
                yield each._replace(returned=None, answer=NEVER)

    def _changes(self, operation: Operation) -> bool:
        return operation.answer in (DONE, NEVER, PERHAPS) and not self._only_looks(operation.what)


def _by(operation: Operation, end: float) -> bool:
    return operation.returned is not None and operation.returned <= end
