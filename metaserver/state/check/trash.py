"""Checks the trash: its names, and its usage in each volume. Pure."""

from collections.abc import Iterator

from .. import keys
from ..entries import CorrectCounts, RecordChange, UsageChange
from ..tables.catalog import Tables
from ..tables.trash import TrashRecord
from .finding import Finding, found, unchanged

_PURGE = "This ends when its hourly directory is purged. Report it, with the metaservers' logs"


def check_trash(tables: Tables) -> Iterator[Finding]:
    """Yield all findings."""
    yield from _check_counters(tables)
    yield from _check_names(tables)


def _check_names(tables: Tables) -> Iterator[Finding]:
    """Check that files and their names in the trash refer to each other."""
    tree = tables.trash.tree
    for key, _ in tables.kv.scan(keys.TRASH_INODE):
        number = keys.last_number(key)
        deleted, names = tree.deleted(number), sum(1 for _ in tree.directories_of(number))
        if tables.inodes.get(number) is None:
            yield Finding(
                f"inode {number}", "it is missing, but has a name in the trash", (), _PURGE
            )
        elif deleted is not None and deleted.names != names:
            reason = f"it has {names} names in the trash, but its count is {deleted.names}"
            yield Finding(f"inode {number}", reason, (), _PURGE)
    for key, packed in tables.kv.scan(keys.TRASHED):
        number = keys.last_number(key)
        orphan = keys.numbered(keys.ORPHAN, number)
        has_name = tree.has_name(number) or tables.trash.bins.names_of(number)
        if not has_name and tables.kv.get(orphan) is None:
            changes = unchanged(key, packed), RecordChange(orphan, None, b"")
            yield found(f"inode {number}", "it is in the trash, but has no name there", *changes)


def _check_counters(tables: Tables) -> Iterator[Finding]:
    """Check the trash counters of each volume."""
    counted: dict[int, TrashRecord] = {}
    for key, _ in tables.kv.scan(keys.TRASHED):
        inode = tables.inodes.get(keys.last_number(key))
        if inode is not None:
            counted[inode.volume] = counted.get(inode.volume, TrashRecord()).with_one(inode, 1)
    for volume in sorted({*counted, *tables.trash.volumes()}):
        stored, expected = tables.trash.of(volume), counted.get(volume, TrashRecord())
        more = UsageChange(
            volume, expected.inodes - stored.inodes, expected.stored_bytes - stored.stored_bytes
        )
        if more.inodes or more.stored_bytes:
            reason = (
                f"there are {stored.inodes} inodes and {stored.stored_bytes} bytes in it instead of"
                f" {expected.inodes} and {expected.stored_bytes}"
            )
            yield Finding(
                f"the trash of volume {volume}",
                reason,
                (CorrectCounts(0, 0, 0, 0, 0, [], in_trash=[more]),),
            )
