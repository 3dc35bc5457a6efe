"""The order in which findings are repaired."""

from collections.abc import Iterable
from typing import Any

from ....fs.messages.meta import Change
from ..entries import CorrectCounts, CorrectRecords, CorrectUsage, RaiseNumbers, Reconnect
from .finding import Finding

_ORDER = (RaiseNumbers, CorrectRecords, Reconnect, CorrectCounts, CorrectUsage)
"""Reachability and usage can be determined only after the records are corrected."""


def next_repairs(findings: Iterable[Finding]) -> list[Change[Any]]:
    """Return the repairs to apply next. Check again afterwards, until no repairs remain."""
    repairs = [change for finding in findings for change in finding.repair]
    for kind in _ORDER:
        some: list[Change[Any]] = [change for change in repairs if isinstance(change, kind)]
        if some:
            return some
    return []
