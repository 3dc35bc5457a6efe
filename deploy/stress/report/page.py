"""The result of a stress test as an HTML page."""

from ..outcome import Outcome


def page(outcome: Outcome) -> str:
    """The page."""
    return outcome.verdict.value
