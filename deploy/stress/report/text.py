"""The result of a stress test as text."""

from ..outcome import Outcome


def lines(outcome: Outcome) -> list[str]:
    """The checks and the verdict."""
    found = []
    for check in outcome.checks:
        found.append(f"{check.verdict.value} {check.subject}: {check.guarantee} ({check.count})")
        found += [f"  {line}" for line in (*check.detail.splitlines(), *check.steps)]
    return [*found, outcome.verdict.value]
