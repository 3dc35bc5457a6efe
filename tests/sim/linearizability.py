"""Decides whether a history of operations is linearizable (Herlihy and Wing, 1990). Pure.

A history is linearizable if each operation can be assigned one instant between its call and its
return, such that executing the operations in the order of these instants gives every observed
result.

The search is Wing and Gong's (1993) with Lowe's memoisation (2017), as in Porcupine: take an
operation whose call precedes every remaining return, check that the model gives its result, and
continue from there. Paths that reach the same set of operations and the same state are merged.
Independent objects are searched separately (Herlihy and Wing's locality).

An operation that never returned may take effect at any time after its call, or never. An operation
with the result PERHAPS may take effect between its call and its return, or never. If the search
exhausts its budget, the verdict is UNKNOWN.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence
from enum import Enum
from typing import Any, NamedTuple, TypeAlias

STEPS_MAX = 300_000
SHRINK_STEPS_MAX = 20_000
"""The budget for testing whether a counterexample needs a result; a redundant result is
harmless."""
MAYBE_SHOWN = 12


class _Never:
    """The answer of an operation that never returned."""

    def __repr__(self) -> str:
        return "never answered"


NEVER: Any = _Never()


class _Perhaps:
    """The result of an operation that may or may not have been executed."""

    def __repr__(self) -> str:
        return "perhaps"


PERHAPS: Any = _Perhaps()


class Operation(NamedTuple):
    """A client's call and its result. All timestamps are distinct."""

    client: str
    what: Any
    called: float
    returned: float | None = None
    answer: Any = NEVER

    def __str__(self) -> str:
        until = "never returned" if self.returned is None else f"returned {self.returned}"
        answer = "" if self.returned is None else f" -> {self.answer}"
        return f"[called {self.called}, {until}] {self.client}: {self.what}{answer}"


class Model(NamedTuple):
    """The sequential specification of an object."""

    initial: Hashable
    step: Callable[[Any, Any, Any], Any]
    """(state, what, answer) -> the next state, or None if the answer is impossible in this state.
    NEVER stands for any lost answer, and always yields the next state."""
    object_of: Callable[[Any], Hashable] = lambda what: 0
    """The object that an operation accesses."""
    only_looks: Callable[[Any], bool] = lambda what: False
    """Whether an operation is read-only, and so can be omitted from a counterexample."""


class Verdict(Enum):
    OK = "linearizable"
    VIOLATION = "not linearizable"
    UNKNOWN = "not decided: the budget ran out"


Known: TypeAlias = dict[tuple[Operation, ...], Verdict]


def check(
    history: Iterable[Operation],
    model: Model,
    steps_max: int = STEPS_MAX,
    known: Known | None = None,
) -> Verdict:
    """Check every object; a violation in any is a violation. ``steps_max`` applies per object.
    ``known``: a cache of verdicts, for callers that check many similar histories."""
    known = {} if known is None else known
    found = set()
    for operations in _by_object(history, model).values():
        key = tuple(operations)
        if key not in known:
            known[key] = _search(operations, model, steps_max).verdict
        found.add(known[key])
    for verdict in (Verdict.VIOLATION, Verdict.UNKNOWN):
        if verdict in found:
            return verdict
    return Verdict.OK


def explain(history: Iterable[Operation], model: Model, steps_max: int = STEPS_MAX) -> str:
    """Describe the contradiction in a history that is not linearizable."""
    for operations in _by_object(history, model).values():
        if _search(operations, model, steps_max).verdict is Verdict.VIOLATION:
            return _witness(operations, model, steps_max)
    return ""


def _by_object(history: Iterable[Operation], model: Model) -> dict[Hashable, list[Operation]]:
    objects: dict[Hashable, list[Operation]] = {}
    for operation in history:
        objects.setdefault(model.object_of(operation.what), []).append(operation)
    return objects


# --- the search ------------------------------------------------------------------------------


class _Found(NamedTuple):
    verdict: Verdict
    order: Sequence[int] = ()  # the longest order that was found
    state: Any = None  # the state after that order


class _Events:
    """Calls and returns in time order, as a linked list from which operations can be removed.

    Operation ``i`` is called at event ``2 * i`` and returns at ``2 * i + 1`` (absent if it never
    returned). ``following[head]`` is the first remaining event; ``end`` follows the last.
    """

    def __init__(self, operations: Sequence[Operation]) -> None:
        moments = [(each.called, 2 * i) for i, each in enumerate(operations)]
        moments += [
            (each.returned, 2 * i + 1)
            for i, each in enumerate(operations)
            if each.returned is not None
        ]
        self.end = 2 * len(operations)
        self.head = self.end + 1
        self.following = [self.end] * (self.end + 2)
        self.previous = [self.head] * (self.end + 2)
        before = self.head
        for _, event in sorted(moments):
            self._join(before, event)
            before = event
        self._join(before, self.end)

    def lift(self, call: int, *, returned: bool) -> None:
        """Remove the events of the operation with this call."""
        for event in (call, call + 1) if returned else (call,):
            self._join(self.previous[event], self.following[event])

    def put_back(self, call: int, *, returned: bool) -> None:
        """Undo ``lift``, in reverse order of the calls."""
        for event in (call + 1, call) if returned else (call,):
            self.following[self.previous[event]] = event
            self.previous[self.following[event]] = event

    def _join(self, before: int, after: int) -> None:
        self.following[before] = after
        self.previous[after] = before


def _search(operations: Sequence[Operation], model: Model, steps_max: int) -> _Found:
    events = _Events(operations)
    returned = [each.returned is not None for each in operations]
    perhaps = [each.answer is PERHAPS for each in operations]
    owed = [each.returned is not None and each.answer is not PERHAPS for each in operations]
    left = sum(owed)
    state, done = model.initial, 0
    seen: set[tuple[int, Hashable]] = {(0, state)}
    path: list[tuple[int, Any]] = []  # operations done, and the state before each
    longest = _Found(Verdict.VIOLATION, (), state)
    event = events.following[events.head]
    for _ in range(steps_max):
        if not left:
            return _Found(Verdict.OK, [i for i, _ in path], state)
        i = event >> 1
        returns = event == events.end or bool(event & 1)  # of an operation not linearized yet
        never_was = returns and event != events.end and perhaps[i]
        if returns and not (never_was and (done | 1 << i, state) not in seen):
            if not path:
                return longest
            i, state = path.pop()
            done ^= 1 << i
            left += owed[i]
            events.put_back(2 * i, returned=returned[i])
            event = events.following[2 * i]
            continue
        answer = NEVER if perhaps[i] else operations[i].answer
        after = state if never_was else model.step(state, operations[i].what, answer)
        way = (done | 1 << i, after)
        idle = after == state and not returned[i]  # its execution would be unobservable
        if after is None or idle or way in seen:
            event = events.following[event]
            continue
        seen.add(way)
        path.append((i, state))
        state, done = after, way[0]
        left -= owed[i]
        events.lift(2 * i, returned=returned[i])
        event = events.following[events.head]
        if len(path) > len(longest.order):
            longest = _Found(Verdict.VIOLATION, [i for i, _ in path], state)
    return _Found(Verdict.UNKNOWN)


# --- explaining a violation --------------------------------------------------------------------


def _witness(operations: list[Operation], model: Model, steps_max: int) -> str:
    """Describe a minimal set of contradictory results, and the longest order that fits them.

    A result is omitted by weakening the history, as if the operation had never returned. (Omitting
    the operation would strengthen the history: it would assert that the operation had no effect.)
    """

    def wrong(fewer: list[Operation], most: int = steps_max) -> bool:
        return _search(fewer, model, most).verdict is Verdict.VIOLATION

    kept = _shortest_wrong_beginning(operations, wrong)
    most = min(steps_max, SHRINK_STEPS_MAX)
    for at in reversed(range(len(kept))):
        fewer = [*kept]
        fewer[at] = fewer[at]._replace(returned=None, answer=NEVER)
        if kept[at].returned is not None and wrong(fewer, most):
            kept = fewer
    for at in reversed(range(len(kept))):
        fewer = kept[:at] + kept[at + 1 :]
        if kept[at].returned is None and model.only_looks(kept[at].what):
            kept = fewer
    return _tell(kept, _search(kept, model, steps_max))


def _shortest_wrong_beginning(
    operations: list[Operation], wrong: Callable[[list[Operation]], bool]
) -> list[Operation]:
    """The prefix of the history up to the first return that no order explains."""
    moments = sorted(each.returned for each in operations if each.returned is not None)

    def until(moment: float) -> list[Operation]:
        return [
            each
            if each.returned is not None and each.returned <= moment
            else each._replace(returned=None, answer=NEVER)
            for each in operations
            if each.called <= moment
        ]

    low, high = 0, len(moments) - 1
    while low < high:
        middle = (low + high) // 2
        if wrong(until(moments[middle])):
            high = middle
        else:
            low = middle + 1
    return until(moments[low])


def _tell(kept: list[Operation], longest: _Found) -> str:
    answered = [each for each in kept if each.returned is not None]
    maybe = [each for each in kept if each.returned is None]
    lines = [f"no order of these {len(answered)} operations explains their answers:"]
    lines += [f"  {each}" for each in sorted(answered, key=lambda each: each.called)]
    if maybe:
        lines.append("even if each of these may have been done at any time after its call:")
        lines += [
            f"  {each}" for each in sorted(maybe, key=lambda each: each.called)[-MAYBE_SHOWN:]
        ]
        if len(maybe) > MAYBE_SHOWN:
            lines.append(f"  (and {len(maybe) - MAYBE_SHOWN} earlier ones)")
    order = [kept[i] for i in longest.order]
    ended = f"the longest order ends in the state {longest.state!r}"
    lines.append(f"{ended}, after" if order else f"{ended}, at the beginning")
    lines += [f"  {each.client}: {each.what}" for each in order[-MAYBE_SHOWN:]]
    return "\n".join(lines)
