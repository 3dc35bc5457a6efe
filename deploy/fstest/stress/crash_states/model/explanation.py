"""Describes a crash: the call, what is lost, and the usual remedy. Does no I/O."""

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from ......client import call_trace as trace
from .calls import TracedCall, TracedRun
from .crashes import Crash, Search
from .edits import NO_INODE, Bind, Edit, Grow, Put, Resize, Zero

KEPT = ""
LOST = "lost"
TORN = "partly lost"
ZEROED = "zeros"
"""The fate of a write that has extended its file, and has left none of its data."""
REMEDIES_MAX = 3

_AT_START = (
    "A crash can come before the program's first change, so the check must accept that state."
    " Create files that must exist with --prepare."
)
_REPLACE = (
    "Do not change a file in place: write a new file, call fsync(2) on it, and rename it over the"
    " old one."
)
_APPEND = (
    "Write each record with one call, after all that it refers to is written and synced. Let the"
    " reader ignore an incomplete last record. To replace a file, rename a synced new one over it."
)
_TORN = (
    "A write to several pages is not atomic. Add a checksum, and let the reader ignore damaged"
    " data; or write a new file, call fsync(2) on it, and rename it."
)
_ZEROS = (
    "A file can get its new size before its data. Let the reader ignore a last record that is"
    " incomplete or has zeros; or write a new file, call fsync(2) on it, and rename it."
)
_REMOVE = (
    "Remove a file only when its replacement is in place and synced. rename(2) replaces a file"
    " atomically, without a removal before it."
)
_BACKUP = (
    "Do not rename a file away before its replacement exists. Rename the synced new file over the"
    " old one; for a backup, call link(2) first."
)
_NAME = (
    "Give a file its name only when it, and all that it refers to, is written and synced: write"
    " under a temporary name, call fsync(2), and rename it."
)
_PRINT = "Report a result only after the changes for it are made and synced."
_ATTRIBUTES = "Set the attributes of a new file under a temporary name, sync it, and rename it."


class ShownCall(NamedTuple):
    """A call before a crash. ``fate``: KEPT, LOST, TORN or ZEROED."""

    number: int
    text: str
    fate: str


class Explanation(NamedTuple):
    """``calls``: the program's calls up to the crash, which is during or after the last one.
    ``damage``: the path and the fate of each lost call, or else of the last call."""

    calls: tuple[ShownCall, ...]
    is_during: bool
    remedy: str
    damage: frozenset[tuple[str, str]] = frozenset()

    @property
    def lost(self) -> list[ShownCall]:
        """The calls whose effect is missing or incomplete."""
        return [call for call in self.calls if call.fate != KEPT]


def explain(search: Search, crash: Crash) -> Explanation:
    """Describe one of the crashes of a search."""
    run = search.run
    changes = search.changes
    at = changes[crash.last].call
    shown = run.shown()
    missing = [*crash.lost, *range(crash.last + 1, len(changes))]
    lost = [edit for number in missing for edit in changes[number].edits if edit.call <= at]
    lost_edits = Counter(edit.call for edit in lost)
    all_edits = Counter(edit.call for change in changes for edit in change.edits)
    grown = {
        edit.call for n in crash.survivors() for edit in changes[n].edits if isinstance(edit, Grow)
    }

    def fate(index: int) -> str:
        if not lost_edits[index]:
            return KEPT
        if index in grown and lost_edits[index] == all_edits[index] - 1:
            return ZEROED
        return LOST if lost_edits[index] == all_edits[index] else TORN

    calls = [
        ShownCall(number, run.calls[index].text, fate(index))
        for number, index in enumerate(shown[: bisect_right(shown, at)], 1)
    ]
    if not calls:
        return Explanation((), False, _AT_START)
    is_during = fate(at) == TORN or isinstance(run.calls[at].record, trace.Synced)
    earlier = [edit for edit in lost if edit.call < at]
    if earlier:
        renamed_by = {
            _renamed(run.calls[index]): number
            for number, index in enumerate(shown[: len(calls)], 1)
            if index < at
        }
        remedy = _syncs(run.calls, earlier, len(calls) + (not run.calls[at].text), renamed_by)
    else:
        remedy = {TORN: _TORN, ZEROED: _ZEROS}.get(fate(at)) or _without_loss(run, run.calls[at])
    damage = frozenset((run.calls[index].path, fate(index)) for index in lost_edits or [at])
    return Explanation(tuple(calls), is_during, remedy, damage)


def _renamed(call: TracedCall) -> int:
    """The inode that a call renames, or NO_INODE."""
    edit = call.edits[0] if isinstance(call.record, trace.Renamed) else None
    return edit.inode if isinstance(edit, Bind) else NO_INODE


def _syncs(
    calls: list[TracedCall], lost: Iterable[Edit], number: int, renamed_by: dict[int, int]
) -> str:
    targets = dict.fromkeys(_target(calls[edit.call].path, edit, renamed_by) for edit in lost)
    named = " and on ".join([*targets][:REMEDIES_MAX])
    others = ", and on the other changed files" if len(targets) > REMEDIES_MAX else ""
    return f"Call fsync(2) on {named}{others} before call {number}."


def _target(path: str, edit: Edit, renamed_by: dict[int, int]) -> str:
    if not isinstance(edit, Bind):
        number = renamed_by.get(edit.inode)
        return f"{path} (renamed by call {number})" if number else path
    return "the working directory" if path == "." else f"the directory {path}"


def _without_loss(run: TracedRun, call: TracedCall) -> str:
    """The remedy for a state that the calls pass through, by the call that has made it."""
    if call.prints:
        return _PRINT
    match call.edits[0] if call.edits else None:
        case Bind():
            is_old = run.inodes.get(_renamed(call), run.start) < run.start
            of_name = _BACKUP if is_old else _NAME
            return _REMOVE if isinstance(call.record, trace.Removed) else of_name
        case Put() as edit if edit.start >= call.old_size:
            return _APPEND
        case Put() | Resize() | Zero():
            return _REPLACE
        case None:  # a publication
            return _APPEND
        case _:
            return _ATTRIBUTES
