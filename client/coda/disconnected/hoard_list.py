"""Reads and writes the hoard list in the journal."""

import os
from collections.abc import Iterable

from ....fs.codec import pack, unpack
from . import records
from .journal import Journal
from .records import HoardEntry


def hoard_entries(journal: Journal) -> list[HoardEntry]:
    """The list, the highest priority first."""
    packed = journal.get(records.HOARDED)
    entries = [] if packed is None else unpack(packed)
    return [
        HoardEntry(os.fsdecode(path), priority, recursive)
        for path, priority, recursive, *_ in entries
    ]


def put_hoard_entries(journal: Journal, entries: Iterable[HoardEntry]) -> None:
    """Replace the list. The caller commits."""
    ordered = sorted(entries, key=lambda entry: (-entry.priority, entry.path))
    rows = [(os.fsencode(one.path), one.priority, one.recursive) for one in ordered]
    journal.put(records.HOARDED, pack(rows))
