"""Excuses: the named reasons for which a checker accepts a result that a local disk would not give.

A checker decides whether an excuse applies to one file, on one mount, in one period. It records a
use only if the result would otherwise have been a violation. Does no I/O.
"""

from collections.abc import Iterable

from msgspec import Struct
from msgspec.structs import replace


class Excuse(Struct, frozen=True):
    """``allows``: the accepted result, as a short sentence without a full stop. ``source``: the
    part of the manual that allows the result, as PAGE#ANCHOR below ``docs/``. ``bug_test``: empty
    if a guarantee allows the result. Otherwise the result is a bug of TideFS, and this is the
    strict ``xfail`` test that shows the bug, as FILE::FUNCTION."""

    name: str
    allows: str
    source: str
    bug_test: str = ""


class Scope(Struct, frozen=True):
    """The file, the mount and the period to which an excuse was applied."""

    file: str
    mount: str
    began_s: float
    ended_s: float


class ExcuseUsage(Struct, frozen=True):
    """How often an excuse was used, and where it was used first. ``outputs``: by program, the
    description of its first excused run."""

    excuse: Excuse
    count: int
    first: Scope
    outputs: dict[str, str] = {}


class ExcuseLedger:
    """The uses of excuses in one round or one simulation. Threads can share a ledger."""

    def __init__(self) -> None:
        self._uses: dict[tuple[Excuse, Scope], dict[str, str]] = {}

    def use(self, excuse: Excuse, scope: Scope, outputs: dict[str, str] | None = None) -> None:
        """Record a use. A check that is repeated for the same scope counts once."""
        self._uses[excuse, scope] = outputs or {}

    def usages(self) -> list[ExcuseUsage]:
        """The excuses that were used, by name."""
        uses = self._uses.copy().items()
        return summed(ExcuseUsage(excuse, 1, scope, outputs) for (excuse, scope), outputs in uses)


def summed(usages: Iterable[ExcuseUsage]) -> list[ExcuseUsage]:
    """One usage for each excuse, by name."""
    totals: dict[str, ExcuseUsage] = {}
    for usage in usages:
        known = totals.get(usage.excuse.name) or replace(usage, count=0)
        totals[usage.excuse.name] = replace(
            known, count=known.count + usage.count, outputs=usage.outputs | known.outputs
        )
    return [totals[name] for name in sorted(totals)]
