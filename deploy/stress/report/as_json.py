"""The result of a stress test as JSON."""

from typing import Any

from ..outcome import Outcome


def as_json(outcome: Outcome) -> dict[str, Any]:
    """The results."""
    return {"verdict": outcome.verdict.value}
