"""Reduces a history that is not linearizable to the few operations that prove it. Does no I/O.

A result is omitted by weakening the history, as if the operation had never returned. (Omitting the
operation would strengthen the history: it would assert that the operation had no effect.)
"""

from collections.abc import Callable, Iterable

from .linearizability import (
    NEVER,
    STEPS_MAX,
    Model,
    Operation,
    SearchResult,
    SearchVerdict,
    by_object,
    check,
    search,
)

SHRINK_STEPS_MAX = 20_000
"""The budget for testing whether a counterexample needs a result; a redundant result is
harmless."""
PENDING_SHOWN = 12


def counterexample(
    history: Iterable[Operation], model: Model, steps_max: int = STEPS_MAX
) -> list[Operation]:
    """Return a minimal set of contradictory results, with the changes that may have taken effect
    among them. The list is empty if no violation is found."""
    for operations in by_object(history, model).values():
        if check(operations, model, steps_max) is SearchVerdict.VIOLATION:
            return _minimal(operations, model, steps_max)
    return []


def explain(history: Iterable[Operation], model: Model, steps_max: int = STEPS_MAX) -> str:
    """Describe the counterexample, and the longest order that fits its results."""
    kept = counterexample(history, model, steps_max)
    return _describe(kept, search(kept, model, steps_max)) if kept else ""


def _minimal(operations: list[Operation], model: Model, steps_max: int) -> list[Operation]:
    def violates(fewer: list[Operation], most: int = steps_max) -> bool:
        return check(fewer, model, most) is SearchVerdict.VIOLATION

    kept = _shortest_violating_prefix(operations, violates)
    # Reads go first, because a contradiction among few reads is the easiest to follow.
    for reads in (True, False):
        places = [at for at, each in enumerate(kept) if model.is_read_only(each.what) == reads]
        size = len(places)
        while size:
            places = [at for at in places if kept[at].returned is not None]
            for start in reversed(range(0, len(places), size)):
                fewer = [*kept]
                for at in places[start : start + size]:
                    fewer[at] = fewer[at]._replace(returned=None, answer=NEVER)
                if violates(fewer, min(steps_max, SHRINK_STEPS_MAX)):
                    kept = fewer
            size //= 2
    kept = [
        operation
        for operation in kept
        if operation.returned is not None or not model.is_read_only(operation.what)
    ]
    return model.simplified(kept)


def _shortest_violating_prefix(
    operations: list[Operation], violates: Callable[[list[Operation]], bool]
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

    low = 0
    high = len(moments) - 1
    while low < high:
        middle = (low + high) // 2
        if violates(until(moments[middle])):
            high = middle
        else:
            low = middle + 1
    return until(moments[low])


def _describe(kept: list[Operation], longest: SearchResult) -> str:
    answered = [each for each in kept if each.returned is not None]
    pending = [each for each in kept if each.returned is None]
    lines = [f"no order of these {len(answered)} operations explains their answers:"]
    lines += [f"  {each}" for each in sorted(answered, key=lambda each: each.called)]
    if pending:
        lines.append("even if each of these may have been done at any time after its call:")
        lines += [
            f"  {each}" for each in sorted(pending, key=lambda each: each.called)[-PENDING_SHOWN:]
        ]
        if len(pending) > PENDING_SHOWN:
            lines.append(f"  (and {len(pending) - PENDING_SHOWN} earlier ones)")
    order = [kept[i] for i in longest.order]
    ended = f"the longest order ends in the state {longest.state!r}"
    lines.append(f"{ended}, after" if order else f"{ended}, at the beginning")
    lines += [f"  {each.client}: {each.what}" for each in order[-PENDING_SHOWN:]]
    return "\n".join(lines)
