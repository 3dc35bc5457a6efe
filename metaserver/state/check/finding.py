"""Findings of the state check, and the changes that repair them."""

from collections.abc import Iterable
from typing import Any, NamedTuple

from ....fs.messages.meta import Change
from ..entries import (
    CorrectCounts,
    CorrectRecords,
    CorrectUsage,
    RaiseNumbers,
    Reconnect,
    RecordChange,
)

MANUAL_REMEDY = (
    "No command repairs this. If it is a file, copy it, and delete the original. Report it, with"
    " the logs of the metaservers"
)


class Finding(NamedTuple):
    """An inconsistency. ``repair``: the log entries that correct it in the state as it was checked;
    empty if it needs manual repair."""

    thing: str
    reason: str
    repair: tuple[Change[Any], ...] = ()
    remedy: str = MANUAL_REMEDY
    """Advice for the administrator if there is no ``repair``."""

    def __str__(self) -> str:
        return f"{self.thing}: {self.reason}"


def found(thing: str, reason: str, *changes: RecordChange) -> Finding:
    """Return a finding that is repaired by changing records."""
    return Finding(thing, reason, (CorrectRecords(list(changes)),) if changes else ())


def unchanged(key: bytes, packed: bytes | None) -> RecordChange:
    """Return a precondition for a repair: the record must still have this value."""
    return RecordChange(key, packed, packed)


_ORDER = (RaiseNumbers, CorrectRecords, Reconnect, CorrectCounts, CorrectUsage)
"""Reachability and usage can be determined only after the records are corrected."""


def next_repairs(findings: Iterable[Finding]) -> list[Change[Any]]:
    """Return the repairs to apply next. Check again afterwards, until no repairs remain."""
    repairs = [change for finding in findings for change in finding.repair]
    for kind in _ORDER:
        of_kind: list[Change[Any]] = [change for change in repairs if isinstance(change, kind)]
        if of_kind:
            return of_kind
    return []
