"""Runs the cases in rounds, alternating between the directories, and divides the time."""

from collections.abc import Sequence
from itertools import count
from typing import NamedTuple

from ...fs.ports.clock import Clock
from ..console import echo
from ..exits import Exit, Failure
from ..interruption import interruption
from .cases import CASES, Case
from .contents import WrongAnswerError, pool
from .place import Place
from .sizes import Sizes
from .timer import Timer
from .trial import Missing, Trial

LIMIT_MIN_S = 0.05
"""The limit of a row when the run is already late."""
PROGRESS_S = 2
"""The least interval between progress messages after the first round."""


class Plan(NamedTuple):
    """``duration_s`` may be infinite. ``rounds``: None for as many as fit the duration."""

    cases: Sequence[str]
    sizes: Sizes
    duration_s: float
    rounds: int | None


def run_rounds(places: Sequence[Place], plan: Plan, clock: Clock) -> int:
    """Collect samples in the places, and return the number of rounds."""
    pool()  # generated once, outside any row
    run = Timer(clock, plan.duration_s)
    weight = sum(CASES[name].weight for name in plan.cases)
    shown_s = 0.0
    for number in count(1):
        weight_left = weight * (1 if plan.rounds is None else plan.rounds - number + 1)
        for position, name in enumerate(plan.cases, 1):
            # Time that a case leaves unused goes to the later cases. All places get the same limit.
            limit_s = (plan.duration_s - run.seconds()) / weight_left / len(places)
            weight_left -= CASES[name].weight
            for place in places if number % 2 else reversed(places):
                interruption.check()
                if number == 1 or run.seconds() >= shown_s + PROGRESS_S:
                    shown_s = run.seconds()
                    step = f"round {number}, {position}/{len(plan.cases)} {name}"
                    echo(f"{shown_s:3.0f} s  {step}: {place.label}")
                run_case(place, CASES[name], plan.sizes, max(limit_s, LIMIT_MIN_S), clock)
        is_late = run.seconds() * (number + 1) / number > plan.duration_s
        if number == plan.rounds or (plan.rounds is None and is_late):
            break
    return number


def run_case(place: Place, case: Case, sizes: Sizes, limit_s: float, clock: Clock) -> None:
    """Run a case once in a new directory, and add the outcome of each row to the place."""
    with place.directory() as directory:
        trial = Trial(directory, sizes, limit_s, clock, place.caches)
        try:
            with trial.attempt(*case.rows):
                case.run(trial)
        except WrongAnswerError as error:
            raise Failure(Exit.FAILURE, f"the file system returned wrong data: {error}") from None
        except FileNotFoundError as error:
            message = f"{error.filename} disappeared during the run; check that it is still mounted"
            raise Failure(Exit.FAILURE, message) from None
    for row in case.rows:
        if row in trial.samples:
            place.samples.setdefault(row, []).append(trial.samples[row])
        else:
            place.missing[row] = trial.missing.get(row, Missing("needs a row that has no figure"))
