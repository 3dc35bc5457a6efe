"""In which order findings are repaired."""

from collections.abc import Iterable
from typing import Any

from ....fs.messages.meta import Change
from ..entries import CorrectCounts, CorrectRecords, CorrectUsage, RaiseNumbers, Reconnect
from .finding import Finding

_ORDER = (RaiseNumbers, CorrectRecords, Reconnect, CorrectCounts, CorrectUsage)
"""What cannot be reached, and what is in use, is known only when the records are right."""


def next_repairs(findings: Iterable[Finding]) -> list[Change[Any]]:
    """What to do now. Then check again, until there is nothing to do."""
    repairs = [change for finding in findings for change in finding.repair]
    for kind in _ORDER:
        some: list[Change[Any]] = [change for change in repairs if isinstance(change, kind)]
        if some:
            return some
    return []
