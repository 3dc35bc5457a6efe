"""The interleavings of an experiment, in which each mount keeps the order of its steps. Pure."""

from collections.abc import Iterator, Sequence
from itertools import chain, islice, product

from .model import NO_EXPECTATION, Litmus
from .phrases import MistakeError
from .steps import NAMES, Part, Race, Step

ORDERS_MAX = 200
LEADER = "L"
"""In an order, the letter of the step that kills the leader."""


def permuted(test: Litmus) -> list[Litmus]:
    """One experiment for each order, named ``NAME ABAB``. MistakeError above ORDERS_MAX.

    If the test has races, only their steps move, and its expectations apply to every order.
    Otherwise all steps move, and the expectations apply only to the order as written.
    """
    written = test.unmeasured().program
    has_race = any(isinstance(part, Race) for part in written)
    groups: list[Sequence[Part]] = [written]
    if has_race:
        groups = [part.steps if isinstance(part, Race) else [part] for part in written]
    choices = product(*(islice(_interleavings(group), ORDERS_MAX + 1) for group in groups))
    programs = [tuple(chain(*choice)) for choice in islice(choices, ORDERS_MAX + 1)]
    if len(programs) > ORDERS_MAX:
        raise MistakeError(
            f"{test.name} has more than {ORDERS_MAX} orders; remove steps, or put only those that"
            ' should move between "together:" and "end"'
        )
    unjudged = dict.fromkeys(test.guarantees, NO_EXPECTATION)
    return [
        test._replace(
            name=f"{test.name} {''.join(map(_letter, program))}",
            program=program,
            guarantees=test.guarantees if has_race or program == written else unjudged,
            repeats=1,
            inconclusive="",
            is_own=True,
            permutes=test.name,
        )
        for program in programs
    ]


def order_of(test: Litmus) -> str:
    """The mount of each step of a permuted experiment."""
    return "".join(map(_letter, test.program))


def _letter(part: Part) -> str:
    return NAMES[part.who] if isinstance(part, Step) else LEADER


def _interleavings(parts: Sequence[Part]) -> Iterator[list[Part]]:
    pending: list[tuple[list[Part], list[Part]]] = [([], [*parts])]
    while pending:
        taken, rest = pending.pop()
        if not rest:
            yield taken
        letters = [*map(_letter, rest)]
        for at in map(letters.index, sorted(set(letters), reverse=True)):
            pending.append(([*taken, rest[at]], rest[:at] + rest[at + 1 :]))
