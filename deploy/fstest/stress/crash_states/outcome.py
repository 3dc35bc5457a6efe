"""What a test of crash states has found. Does no I/O."""

from dataclasses import dataclass, field
from typing import NamedTuple

from ..model import StressPlan, Verdict, worst
from .model.explanation import Explanation

ONLY_SYNCED = "synced"
"""Names the rules of a file system on which only synced changes are certain."""


class FailedState(NamedTuple):
    """A state in which the check has failed. ``ending``, ``output``: those of the check.
    ``directory``: has the state, as it was before the check. ``hangs``: the check has not ended."""

    explanation: Explanation
    ending: str
    output: str
    directory: str
    hangs: bool = False


@dataclass
class Judgement:
    """The result under one set of ``rules``: a mode, or ONLY_SYNCED.

    ``states``: how many were found; ``is_complete``: no crash leaves another. ``checked``: how many
    have a result of the check, and ``failed``: how many of those have failed. ``failures``: the
    simplest state of each kind of failure.
    """

    rules: str
    states: int = 0
    is_complete: bool = False
    checked: int = 0
    failed: int = 0
    failures: list[FailedState] = field(default_factory=list)

    @property
    def verdict(self) -> Verdict:
        """Unknown unless each state that was found has passed, or one has failed."""
        if self.failures:
            return Verdict.VIOLATED
        return Verdict.PASSED if 0 < self.states == self.checked else Verdict.UNKNOWN


@dataclass
class CrashOutcome:
    """``calls``: the number of the program's calls. ``obstacle``: why the test could not finish; a
    sentence, and possibly lines of output. ``misses_output``: the check names the program's output,
    but that is empty. ``misses_ranges``: a sync with an unknown range counts as one of the whole
    file. ``misses_damage``: the check succeeds whatever has happened to the program's files.
    ``keeps_going``: the checks continue after a failure."""

    plan: StressPlan
    keeps_going: bool = False
    judgements: list[Judgement] = field(init=False)
    calls: int = 0
    obstacle: str = ""
    is_interrupted: bool = False
    misses_output: bool = False
    misses_ranges: bool = False
    misses_damage: bool = False

    def __post_init__(self) -> None:
        self.judgements = [Judgement(self.plan.mode), Judgement(ONLY_SYNCED)]

    @property
    def verdict(self) -> Verdict:
        """The worse of the two verdicts."""
        return worst(judgement.verdict for judgement in self.judgements)
