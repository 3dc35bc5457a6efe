"""Reduces a program with a difference to a few calls."""

import re
from collections.abc import Callable, Iterable, Iterator

from .comparison import Difference
from .syntax import Program

Trial = Callable[[list[Program]], list[Difference]]
"""Runs programs, and returns their differences; nothing, once the time for shrinking is over."""


def shrink(difference: Difference, trial: Trial) -> Difference:
    """Return the difference of a program that no single edit makes simpler. The candidates of a
    pass form one trial, so that they can share their events."""
    symptom = difference.symptom

    def similar(programs: Iterable[Program]) -> list[Difference]:
        """Otherwise a rare bug would shrink to a frequent one."""
        return [one for one in trial([*programs]) if one.symptom == symptom]

    while True:
        program = difference.program
        edits = {_edited(program, {at: line}): (at, line) for at, line in _edits(program)}
        found = similar(edits)
        if not found:
            return difference
        harmless = sorted((edits[one.program] for one in found), key=_removals_first)
        combined = {
            _edited(program, dict(reversed(harmless[:count]))): None
            for count in range(2, len(harmless) + 1)
        }
        difference = min([*found, *similar(combined)], key=_size)


def _edits(program: Program) -> Iterator[tuple[int, str]]:
    """Positions, each with a simpler line; an empty line removes the call."""
    for at, line in enumerate(program):
        yield at, ""
        for flag in re.findall(r"\|O_\w+", line):
            yield at, line.replace(flag, "")


def _removals_first(edit: tuple[int, str]) -> tuple[bool, int]:
    return bool(edit[1]), -edit[0]


def _edited(program: Program, lines: dict[int, str]) -> Program:
    return tuple(filter(None, (lines.get(at, line) for at, line in enumerate(program))))


def _size(difference: Difference) -> tuple[int, int]:
    return len(difference.program), sum(map(len, difference.program))
