"""Decides whether clients that died have lost no more than the end of what they did. Pure.

A mount that writes back tells the servers of its changes soon after it made them, in their order.
When it dies, what was synced is there, and of the rest a beginning
(``docs/reference/guarantees.md``). So there is a moment in its life up to which all is done that
returned by then, and after which nothing was ever begun. With one such moment for each life that
ended so, the history must be linearizable.

What a client saw after that moment it saw of what is lost, so it says nothing.

Bytes that need chunks are no part of that order: as on a local disk, only a sync has them there
before what comes later. And as there, a close may say that there was no room for some of them.
"""

from collections.abc import Callable, Container, Hashable, Iterable, Iterator, Sequence
from math import inf

from .linearizability import NEVER, Operation, Verdict

Judge = Callable[[Sequence[Operation]], Verdict]
DONE = "ok"
"""The answer of a change that was made."""


class Life:
    """A mount, from its beginning to its end. What returned before ``synced`` is durable.

    ``refused``: between these moments bytes were written for which there was no room later on.
    """

    __slots__ = ("died", "refused", "synced")

    def __init__(self) -> None:
        self.synced = 0.0
        self.died = inf
        self.refused: list[tuple[float, float]] = []

    def lost_some(self, now: float) -> None:
        """A close has said so. Whatever was not synced may be among them."""
        self.refused.append((self.synced, now))


class Lives:
    """Whose life each operation belongs to, by the moment of its call."""

    def __init__(
        self,
        only_looks: Callable[[object], bool],
        is_unordered: Callable[[object], bool] = lambda what: False,
    ) -> None:
        """``is_unordered``: whether a change may be lost without what was done after it."""
        self._only_looks = only_looks
        self._is_unordered = is_unordered
        self._mounts: dict[Hashable, Life] = {}
        self._of: dict[float, Life] = {}

    def of(self, mount: Hashable) -> Life:
        """That of a mount."""
        return self._mounts.setdefault(mount, Life())

    def note(self, called: float, life: Life) -> None:
        """That operation is a part of it."""
        self._of[called] = life

    def judge(self, history: Sequence[Operation], judge: Judge) -> Verdict:
        """The verdict, if each client that died has lost just what explains what others saw."""
        history = [self._as_told(each) for each in history]
        verdict = judge(history)
        return (
            verdict
            if verdict is not Verdict.VIOLATION
            else self._search(history, self._dead, judge)
        )

    def least(self, history: Sequence[Operation]) -> list[Operation]:
        """What must be explained, however much was lost."""
        return list(self._without(map(self._as_told, history), self._dead, None))

    @property
    def _dead(self) -> list[Life]:
        dead = {life for life in self._of.values() if life.died < inf}
        return sorted(dead, key=lambda life: (life.died, life.synced))

    def _search(self, history: Sequence[Operation], dead: Sequence[Life], judge: Judge) -> Verdict:
        """Those who died first are decided first; of the others anything may be lost meanwhile."""
        verdict = judge(list(self._without(history, dead, None)))
        if verdict is Verdict.VIOLATION or not dead:
            return verdict
        first, *rest = dead
        for end in self._possible_ends(history, first):
            verdict = self._search(list(self._without(history, [first], end)), rest, judge)
            if verdict is not Verdict.VIOLATION:
                return verdict
        return Verdict.VIOLATION

    def _possible_ends(self, history: Sequence[Operation], life: Life) -> list[float]:
        """Moments between which it makes a difference, the last one first."""
        found = {life.died, life.synced}
        for each in history:
            ordered = self._changes(each) and not self._is_unordered(each.what)
            if ordered and self._of.get(each.called) is life:
                found |= {each.called - 0.5, each.returned or inf}
        return sorted((end for end in found if life.synced <= end <= life.died), reverse=True)

    def _as_told(self, each: Operation) -> Operation:
        """It may be lost if a close has said so."""
        life = self._of.get(each.called)
        if life is None or not (self._changes(each) and self._is_unordered(each.what)):
            return each
        if any(each.called < until and not _by(each, since) for since, until in life.refused):
            return each._replace(returned=None, answer=NEVER)
        return each

    def _without(
        self, history: Iterable[Operation], lives: Container[Life], end: float | None
    ) -> Iterator[Operation]:
        """The history, without what these clients did after ``end`` and lost. None: each thing that
        was not synced may be lost or not."""
        for each in history:
            life = self._of.get(each.called)
            unordered = self._is_unordered(each.what)
            until = None if unordered else end
            if life is None or life not in lives or _by(each, until or life.synced):
                yield each
            elif (until is None or each.called <= until) and self._changes(each):
                yield each._replace(returned=None, answer=NEVER)

    def _changes(self, operation: Operation) -> bool:
        return operation.answer in (DONE, NEVER) and not self._only_looks(operation.what)


def _by(operation: Operation, end: float) -> bool:
    return operation.returned is not None and operation.returned <= end
