"""The kinds of fault, and where each can be injected."""

from ..model import Plan

FAULTS: dict[str, str] = {}
"""The summary of each value of ``--fault``."""


def obstacle(name: str, plan: Plan) -> str:
    """Why the fault cannot be injected; empty if it can."""
    return "--path injects no faults" if plan.paths else ""
