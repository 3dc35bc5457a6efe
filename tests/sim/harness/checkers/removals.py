"""Checks which changes of ``movers.py`` may be missing at the end of a run. Does no I/O.

The rules are those of "Buffered changes" in ``docs/design/outages.md``:

1. A synced change disappears only through a call that can have seen it: one that had not returned
   when the change began.
2. A mount that keeps its power reports each change that it has acknowledged and not applied as
   made. A kill changes nothing in that, since the next mount has its journal.
3. Such a mount discards nothing. A version that it has not replaced itself, and that no other mount
   can have seen, is under its name, in a conflict copy, or in salvage.
4. A removal or a rename destroys stored data only when the earlier versions of its mount are
   durable in one of these places.

``conditions.py`` demands a cause for each report.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from .conditions import ViolationError

EMPTY = 0


@dataclass(eq=False)
class Change:
    """A call that leaves ``version`` under a name; None: no file. ``life``: the run of its mount.
    ``returned_s`` stays infinite if the call fails. ``lost_s``: when salvage received it."""

    name: str
    version: int | None
    life: str
    began_s: float
    returned_s: float = inf
    lost_s: float = inf
    is_synced: bool = False
    sent_s: float = inf
    """When it was known to have left the write-back log; infinite if the power failed before."""
    call: tuple[str, bytes] | None = None
    """For a change of names: the request, and the name that it gives or removes."""
    is_refused: bool = False
    applied_s: float = inf
    """When the servers applied it; for a write, the earliest time at which they can have."""
    saved_s: float = inf
    """When the salvage store had synced it."""
    inode: int = 0

    @property
    def unlinks(self) -> bool:
        return self.call is not None and self.version != EMPTY

    def __str__(self) -> str:
        what = "the removal" if self.version is None else f"version {self.version}"
        return f"{what} of {self.name} by {self.life} at {self.began_s:.3f} s"


class Copy(NamedTuple):
    """A conflict copy of ``name``. ``is_reported``: its mount has listed it."""

    name: str
    version: int
    is_reported: bool = True


def check(
    changes: Sequence[Change],
    found: Mapping[str, int],
    copies: Collection[Copy] = (),
    salvaged: Collection[int] = (),
) -> None:
    """``found``: the final version under each name. ``salvaged``: the versions whose data is on
    the disk of their mount."""
    by_name: dict[str, list[Change]] = {}
    for change in changes:
        by_name.setdefault(change.name, []).append(change)
    causes = {
        name: [one for one in some if one.version == found.get(name)]
        for name, some in by_name.items()
    }
    _check_origins(by_name, found, copies)
    acknowledged = [change for change in changes if change.returned_s < inf]
    missing = [
        change
        for change in acknowledged
        if all(one.returned_s < change.began_s for one in causes[change.name])
    ]
    for change in missing:
        if change.is_synced:
            raise ViolationError(
                f"{change} was synced, and no call that saw it has replaced it;"
                f" the name shows {[*map(str, causes[change.name])]}"
            )
    stored = {*found.values(), *(copy.version for copy in copies)}
    absent = [
        change
        for change in acknowledged
        if change.version and change.version not in stored and not _is_replaced(change, changes)
    ]
    for name, some in causes.items():
        if some and any(_was_stored(one, some) for one in by_name[name]):
            unsaved = [_unsaved_before(one, absent, salvaged) for one in some]
            if all(unsaved):
                raise ViolationError(f"{some[0]} is applied after the loss of {unsaved[0]}")
    for change in missing:
        _check_reported(change, by_name[change.name], copies)
    for change in absent:
        if change.sent_s < inf and change.version not in salvaged:
            raise ViolationError(f"{change} is neither in place, nor in a copy, nor in salvage")


def _check_reported(change: Change, changes: Sequence[Change], copies: Collection[Copy]) -> None:
    """A later change of the same name can replace a missing one in the buffer."""
    later = [one for one in changes if one.life == change.life and one.began_s >= change.began_s]
    is_copied = any(Copy(one.name, one.version) in copies for one in later)
    if change.sent_s < inf and not is_copied and all(one.lost_s == inf for one in later):
        raise ViolationError(f"{change} is lost, and salvage has not received it")


def _check_origins(
    by_name: Mapping[str, Sequence[Change]], found: Mapping[str, int], copies: Collection[Copy]
) -> None:
    for name, version in found.items():
        if all(one.version != version for one in by_name.get(name, ())):
            raise ViolationError(f"{name} has version {version}, which nobody gave it")
    for name, version, is_reported in copies:
        authors = [one for one in by_name.get(name, ()) if one.version == version]
        if not authors:
            raise ViolationError(f"a copy of {name} has version {version}, which it never had")
        if not is_reported and all(one.sent_s < inf for one in authors):
            raise ViolationError(f"{authors[0]} is in a conflict copy that is not listed")


def _is_replaced(change: Change, changes: Sequence[Change]) -> bool:
    """Whether a call that can have seen a version has given its name another one. A renamed version
    is judged under its new name."""
    same = change.version, EMPTY  # a write begins before it creates its file
    rivals = [one for one in changes if one.name == change.name and one.version not in same]
    return any(
        one.began_s > change.began_s
        if one.life == change.life
        else one.returned_s > change.applied_s and one.lost_s == inf
        for one in rivals
    )


def _was_stored(change: Change, causes: Sequence[Change]) -> bool:
    """Whether the servers had a version before the calls that have destroyed it."""
    is_stored = bool(change.version) and change.returned_s < inf and change.lost_s == inf
    return is_stored and all(change.sent_s < one.began_s for one in causes)


def _unsaved_before(
    removal: Change, absent: Sequence[Change], salvaged: Collection[int]
) -> Change | None:
    """An earlier version of the same mount that was durable nowhere when a removal was applied. A
    loss that was reported before the call returned does not count."""
    for one in absent if removal.unlinks else ():
        is_earlier = one.life == removal.life and one.returned_s < removal.began_s
        is_saved = one.version in salvaged and one.saved_s <= removal.applied_s
        if is_earlier and not is_saved and removal.returned_s < one.lost_s:
            return one
    return None
