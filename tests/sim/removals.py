"""Checks which changes of ``movers.py`` may be missing at the end of a run. Pure.

The rules are those of "Buffered changes" in ``docs/design/outages.md``:

1. A synced change disappears only through a call that can have seen it: one that had not returned
   when the change began.
2. A removal or a rename destroys synced data only if the earlier changes of its mount survive,
   except those whose loss was reported before the call returned.
3. A mount that keeps running reports each change that it has acknowledged and lost.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import inf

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
    """When it was known to have left the write-back log; infinite if the mount died before."""
    call: tuple[str, bytes] | None = None
    """For a change of names: the request, and the name that it gives or removes."""
    is_refused: bool = False

    @property
    def unlinks(self) -> bool:
        return self.call is not None and self.version != EMPTY

    def __str__(self) -> str:
        what = "the removal" if self.version is None else f"version {self.version}"
        return f"{what} of {self.name} by {self.life} at {self.began_s:.3f} s"


def check(changes: Sequence[Change], found: Mapping[str, int]) -> None:
    """``found``: the final version under each name."""
    by_name: dict[str, list[Change]] = {}
    for change in changes:
        by_name.setdefault(change.name, []).append(change)
    causes = {
        name: [one for one in some if one.version == found.get(name)]
        for name, some in by_name.items()
    }
    for name, version in found.items():
        if not causes.get(name):
            raise ViolationError(f"{name} has version {version}, which nobody gave it")
    missing = [
        change
        for change in changes
        if change.returned_s < inf
        and all(one.returned_s < change.began_s for one in causes[change.name])
    ]
    for change in missing:
        if change.is_synced:
            raise ViolationError(
                f"{change} was synced, and no call that saw it has replaced it;"
                f" the name shows {[*map(str, causes[change.name])]}"
            )
    for name, some in causes.items():
        if some and any(_was_stored(one, some) for one in by_name[name]):
            lost = [_lost_before(one, changes, missing) for one in some]
            if all(lost):
                raise ViolationError(f"{some[0]} is applied after the loss of {lost[0]}")
    for change in missing:
        own = (one for one in by_name[change.name] if one.life == change.life)
        # A later change can replace this one in the buffer.
        later = (one for one in own if one.began_s >= change.began_s)
        if change.sent_s < inf and all(one.lost_s == inf for one in later):
            raise ViolationError(f"{change} is lost, and salvage has not received it")


def _was_stored(change: Change, causes: Sequence[Change]) -> bool:
    """Whether the servers had a version before the calls that have destroyed it."""
    is_stored = bool(change.version) and change.returned_s < inf and change.lost_s == inf
    return is_stored and all(change.sent_s < one.began_s for one in causes)


def _lost_before(
    removal: Change, changes: Sequence[Change], missing: Sequence[Change]
) -> Change | None:
    """An earlier change of the same mount that should have prevented a removal."""
    if not removal.unlinks:
        return None
    for one in changes:
        if one.life == removal.life and one.returned_s < removal.began_s:
            is_unreported = one.lost_s == one.sent_s == inf and one in missing
            if is_unreported or removal.returned_s < one.lost_s < inf:
                return one
    return None
