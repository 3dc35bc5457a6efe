"""The check of the trash: what is in it, counted for each volume. Pure."""

from collections.abc import Iterator

from .. import keys
from ..entries import CorrectCounts, UsageChange
from ..tables.catalog import Tables
from ..tables.trash import InTrash
from .finding import Finding


def check_trash(tables: Tables) -> Iterator[Finding]:
    """The counters of volumes that are wrong."""
    counted: dict[int, InTrash] = {}
    for key, _ in tables.kv.scan(keys.TRASHED):
        inode = tables.inodes.get(keys.last_number(key))
        if inode is not None:
            counted[inode.volume] = counted.get(inode.volume, InTrash()).with_one(inode, 1)
    for volume in sorted({*counted, *tables.trash.volumes()}):
        there, right = tables.trash.of(volume), counted.get(volume, InTrash())
        more = UsageChange(
            volume, right.inodes - there.inodes, right.stored_bytes - there.stored_bytes
        )
        if more.inodes or more.stored_bytes:
            reason = (
                f"there are {there.inodes} inodes and {there.stored_bytes} bytes in it instead of"
                f" {right.inodes} and {right.stored_bytes}"
            )
            yield Finding(
                f"the trash of volume {volume}",
                reason,
                (CorrectCounts(0, 0, 0, 0, 0, [], in_trash=[more]),),
            )
