"""The *area* of a change that concerns inodes which it does not name. Does no I/O.

| change                                       | area                          |
|----------------------------------------------|-------------------------------|
| a snapshot                                   | its tree                      |
| a setting, quota, move or role of a volume   | that volume                   |
| the pins of a backup                         | all inodes                    |

The buffered changes within the area must be applied first. Nothing outside it may be delayed.
"""

from collections.abc import Iterator
from typing import Any

from ...fs.limits import BARRIER_MS
from ...fs.messages.base import Request
from ...fs.messages.quotas import SetQuota
from ...fs.messages.roles import SetRole
from ...fs.messages.snapshots import CreateSnapshot
from ...fs.messages.volumes import RemoveVolume, SetVolume
from ..state.ancestry import may_be_in_snapshot
from ..state.entries import JoinMove, PinChunks
from ..state.tables.catalog import Tables
from ..state.volume_rules import volume_of

OF_SCOPES = (SetVolume, SetQuota, RemoveVolume)
"""The changes that alter a scope: the facts about a volume in the reply that grants a write
lease."""
FINAL = (CreateSnapshot, JoinMove, SetRole)
"""The changes that make the contents of their files final, and so cannot pass a stuck file. A
metadata backup contains the open tails and pins their chunks, so it makes none final."""
WITH_AREA = (*OF_SCOPES, *FINAL, PinChunks)


def is_in_area(tables: Tables, change: Request[Any], inode: int) -> bool:
    """Whether an inode is in the area of a change, in the current state."""
    if isinstance(change, CreateSnapshot):
        return may_be_in_snapshot(tables, inode, change.directory)
    if isinstance(change, SetQuota):
        return volume_of(tables, inode) == change.volume
    if isinstance(change, SetVolume | RemoveVolume | JoinMove | SetRole):
        return volume_of(tables, inode) == change.root
    assert isinstance(change, PinChunks), change
    return True


def barrier_times_s() -> Iterator[float]:
    """How long each attempt may delay the writers of an area. The times grow, so that slow
    mounts cannot starve the change."""
    time_s = BARRIER_MS / 1000
    while True:
        yield time_s
        time_s *= 2
