"""Everything that a stress test has found so far. Does no I/O."""

from collections.abc import Iterable

from msgspec.structs import replace

from .checkers.excuses import ExcuseUsage, summed
from .latencies import Series
from .model import Check, Fault, StressPlan, Verdict, worst


class StressOutcome:
    """The results of all rounds.

    ``started_at``: the wall clock at ``began_s``, in seconds since 1970. ``omitted``: the
    workloads, faults and checks that could not be used, with the reason. ``rounds``: when the load
    of each round began and ended. ``is_interrupted``: the user ended the test early.
    """

    def __init__(
        self, plan: StressPlan, omitted: dict[str, str], began_s: float, started_at: int
    ) -> None:
        self.plan = plan
        self.omitted = omitted
        self.began_s = self.ended_s = began_s
        self.started_at = started_at
        self.series = Series(began_s)
        self.faults: list[Fault] = []
        self.rounds: list[tuple[float, float]] = []
        self.is_interrupted = False
        self.excuses: list[ExcuseUsage] = []
        self._checks: dict[tuple[str, str], Check] = {}

    def add_excuses(self, usages: Iterable[ExcuseUsage]) -> None:
        """Count further uses of excuses."""
        self.excuses = summed([*self.excuses, *usages])

    def add(self, checks: Iterable[Check]) -> None:
        """Record results. For each guarantee, the first of the worst results is retained."""
        for check in checks:
            self.add_excuses(check.excuses)
            key = check.subject, check.guarantee
            known = self._checks.get(key)
            if known is None:
                self._checks[key] = check
                continue
            is_worse = worst([known.verdict, check.verdict]) is not known.verdict
            retained = check if is_worse else known
            self._checks[key] = replace(retained, count=known.count + check.count)

    def set_events(self, check: Check, events: Iterable[str]) -> None:
        """Add the lines of the flight recorder to one of ``checks``."""
        self._checks[check.subject, check.guarantee] = replace(check, events=tuple(events))

    @property
    def checks(self) -> list[Check]:
        """One result for each guarantee. A guarantee for which nothing was checked is unknown."""
        return [
            replace(check, verdict=Verdict.UNKNOWN, detail=check.if_unchecked)
            if check.verdict is Verdict.PASSED and not check.count
            else check
            for check in self._checks.values()
        ]

    @property
    def verdict(self) -> Verdict:
        """The verdict of the whole test. An interrupted test has not passed."""
        verdicts = [check.verdict for check in self.checks]
        return worst([*verdicts, *[Verdict.UNKNOWN] * self.is_interrupted])
