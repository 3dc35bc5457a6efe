"""The effects of a change that a mount applies after an outage. Does no I/O.

They are those of "Lost changes" in ``docs/spec/outages.md``. A change has its usual effect
unless the mount has reported its file or name, or another mount has changed that meanwhile.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from tidefs.client.salvage.changes import Outcome

COPY = " (conflict, "
"""Marks the name of a conflict copy, which histories omit from listings."""


class Late(NamedTuple):
    """A change of names or attributes. ``mark``: the suffix of the conflict copies of its outage.
    ``yields``: the name that it gives may have the version of another mount. ``is_restricted``: the
    mount has reported that the permissions were merged."""

    what: Any
    mark: str
    yields: bool
    is_restricted: bool


@dataclass(frozen=True, eq=False)
class OneOf:
    """A field that may show any of these values."""

    values: frozenset[Any]

    def __eq__(self, other: object) -> bool:
        return self.values == other.values if isinstance(other, OneOf) else other in self.values

    def __hash__(self) -> int:
        return hash(self.values)


def names_of(what: object) -> Iterator[str]:
    """The files and names of a change, relative to the directory of the witnesses."""
    fields = ("file", "register", "name", "new_name")
    return (name for field in fields if (name := getattr(what, field, None)))


def is_optional(what: object, reported: Mapping[str, Collection[Outcome]]) -> bool:
    """Whether a change may be missing: it was lost, or its data has gone to a conflict copy."""
    missing = {Outcome.LOST, Outcome.COPIED} if hasattr(what, "file") else {Outcome.LOST}
    return any(not missing.isdisjoint(reported.get(name, ())) for name in names_of(what))


def as_late(
    what: object,
    reported: Mapping[str, Collection[Outcome]],
    contested: Collection[str],
    key: float,
) -> object:
    """``contested``: what other mounts have changed in the outage, which ``key`` identifies."""
    names = list(names_of(what))
    is_data = hasattr(what, "file") and not hasattr(what, "mode")
    if is_data or hasattr(what, "register") or not {*reported, *contested} & {*names}:
        return what
    outcomes = reported.get(names[-1], ())
    yields = names[-1] in contested or Outcome.COPIED in outcomes
    return Late(what, f"{COPY}{key})", yields, Outcome.RESTRICTED in outcomes)
