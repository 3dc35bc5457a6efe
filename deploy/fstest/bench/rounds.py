"""Runs the cases in rounds, alternating between the directories, and divides the time."""

import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import count
from typing import NamedTuple

from ....fs.ports.clock import Clock
from ...terminal.console import echo
from ...terminal.exits import Exit, Failure
from ...terminal.interruption import interruption
from .caches import settle
from .cases import CASES, Case
from .contents import WrongAnswerError, pool, write_new
from .place import BenchDirectory
from .sizes import Sizes
from .timer import Timer
from .trial import Missing, Trial

LIMIT_MIN_S = 0.05
SHARE_MIN = 0.5
"""When the run is late, a row still gets this part of its even share of the duration."""
PATIENCE = 2
"""How many times the limit of a row the second directory may take for the work of the first."""
PROBE_FILES = 64
PROBE_S = 0.3
PROGRESS_S = 2
"""The least interval between progress messages after the first round."""


class BenchPlan(NamedTuple):
    """``duration_s`` may be infinite. ``rounds``: None for as many as fit the duration."""

    cases: Sequence[str]
    sizes: Sizes
    duration_s: float
    rounds: int | None


def run_rounds(places: Sequence[BenchDirectory], plan: BenchPlan, clock: Clock) -> int:
    """Collect samples in the places, and return the number of rounds."""
    pool()  # generated once, outside any row
    run = Timer(clock, plan.duration_s)
    weight = sum(CASES[name].weight for name in plan.cases)
    share_s = plan.duration_s / weight / (plan.rounds or 1) / len(places)
    if plan.duration_s < math.inf:
        for place in places:
            place.removals_per_s = _removals_per_s(place, clock)
    shown_s = 0.0

    def show_progress(step: str, place: BenchDirectory, *, is_due: bool) -> None:
        nonlocal shown_s
        if is_due or run.seconds() >= shown_s + PROGRESS_S:
            shown_s = run.seconds()
            echo(f"{shown_s:3.0f} s  {step}: {place.label}")

    for number in count(1):
        weight_left = weight * (1 if plan.rounds is None else plan.rounds - number + 1)
        for position, name in enumerate(plan.cases, 1):
            # Time that a case leaves unused goes to the later cases. All places get the same limit.
            limit_s = (plan.duration_s - run.seconds()) / weight_left / len(places)
            limit_s = max(limit_s, share_s * SHARE_MIN if number == 1 else 0, LIMIT_MIN_S)
            weight_left -= CASES[name].weight
            step = f"round {number}, {position}/{len(plan.cases)} {name}"
            in_turns = places if number % 2 else places[::-1]
            begins = partial(show_progress, step, is_due=number == 1)
            run_case(in_turns, CASES[name], plan.sizes, limit_s, clock, begins)
        is_late = run.seconds() * (number + 1) / number > plan.duration_s
        if number == plan.rounds or (plan.rounds is None and is_late):
            break
    return number


def _removals_per_s(place: BenchDirectory, clock: Clock) -> float:
    """Probe how fast files are removed. The removal cannot stop at a time limit, and can be much
    slower than the creation: a purge from the trash of TideFS is not written back."""
    with place.directory() as directory:
        creation = Timer(clock, PROBE_S)
        for number in creation.each(range(PROBE_FILES)):
            write_new(directory / str(number), b"")
        settle(directory)
        removal = Timer(clock, math.inf)
    return creation.done / removal.seconds()


def run_case(
    places: Sequence[BenchDirectory],
    case: Case,
    sizes: Sizes,
    limit_s: float,
    clock: Clock,
    begins: Callable[[BenchDirectory], None] = lambda _: None,
) -> None:
    """Run a case once in one or two places, and add the outcome of each row to its place.

    Both do the same work in each row, because a rate depends on the amount. The second repeats the
    work of the first. If it is too slow for that, the first repeats the work of the second.
    """
    fitted = case.fitted(sizes, min(place.removals_per_s for place in places) * limit_s)

    def run(place: BenchDirectory, plans: Mapping[str, list[int]], patience: float) -> Trial:
        interruption.check()
        begins(place)
        with place.directory() as directory:
            trial = Trial(directory, fitted, limit_s, clock, place.caches, plans, patience)
            _run_trial(case, trial)
        return trial

    trials = [run(places[0], {}, 1)]
    for other in places[1:]:
        plans = trials[0].work()
        trials.append(run(other, plans, PATIENCE))
        done = trials[1].work()
        if any(plans.get(name, work) != work for name, work in done.items()):
            trials[0] = run(places[0], done, math.inf)
    for place, trial in zip(places, trials, strict=True):
        for row in case.rows:
            if sample := trial.samples.get(row):
                is_cut = sample.is_cut or fitted != sizes
                place.samples.setdefault(row, []).append(sample._replace(is_cut=is_cut))
            else:
                reason = Missing("needs a row that has no figure")
                place.missing[row] = trial.missing.get(row, reason)


def _run_trial(case: Case, trial: Trial) -> None:
    try:
        with trial.attempt(*case.rows):
            case.run(trial)
    except WrongAnswerError as error:
        raise Failure(Exit.FAILURE, f"the file system returned wrong data: {error}") from None
    except FileNotFoundError as error:
        message = f"{error.filename} disappeared during the run; check that it is still mounted"
        raise Failure(Exit.FAILURE, message) from None
