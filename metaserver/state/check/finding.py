"""What the check of the state finds, and the changes that repair it."""

from typing import Any, NamedTuple

from ....fs.messages.meta import Change
from ..entries import CorrectRecords, RecordChange

BY_HAND = (
    "No command corrects this. If it is a file, copy it, and delete the original. Report it, with"
    " the logs of the metaservers"
)


class Finding(NamedTuple):
    """Something that is wrong. ``repair``: entries of the log that correct it, for the state as it
    was when it was looked at; none: only a person can."""

    thing: str
    reason: str
    repair: tuple[Change[Any], ...] = ()
    remedy: str = BY_HAND
    """If there is no ``repair``."""

    def __str__(self) -> str:
        return f"{self.thing}: {self.reason}"


def found(thing: str, reason: str, *changes: RecordChange) -> Finding:
    """A finding that other values of records correct."""
    return Finding(thing, reason, (CorrectRecords(list(changes)),) if changes else ())


def unchanged(key: bytes, packed: bytes | None) -> RecordChange:
    """A record that the others depend on."""
    return RecordChange(key, packed, packed)
