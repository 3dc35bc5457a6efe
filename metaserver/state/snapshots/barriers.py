"""Keeps snapshots as private as the directories that were above them. Does no I/O.

A snapshot stays with its directory when that is moved, or when a directory above it is opened. So
``.snapshots`` excludes the users whom a barrier (`fs/barriers.py`) of the volume excluded when any
of its snapshots was created.

The restriction applies to ``.snapshots``, because restores and backups copy the permissions of a
snapshot's top. It ignores the present ancestors, because their changes recall no lease on
``.snapshots``, and a mount shows its own changes before the servers have them.
"""

from collections.abc import Iterator
from typing import NamedTuple

from ....fs import acl
from ....fs.barriers import Guarded, confined_mode
from ....fs.permissions import SUPERUSER
from .. import keys
from .preserved import SnapshotList, SnapshotRecord, Versions
from .reach import SnapshotReach

_ANCESTORS_MAX = 2_048
"""Bounds the work for one snapshot. No path of PATH_MAX bytes has more levels."""
_UNKNOWN = Guarded(0o700, SUPERUSER, 0)
"""Stands for ancestors that are missing or too many."""


class _Barrier(NamedTuple):
    """A barrier above a snapshot's directory, and who then owned the snapshot's directory."""

    permissions: Guarded
    owner_below: int


class SnapshotBarriers:
    """The barriers above all snapshots. They never change, so each snapshot is examined once."""

    def __init__(self, snapshots: SnapshotList, versions: Versions, reach: SnapshotReach) -> None:
        self._snapshots = snapshots
        self._versions = versions
        self._reach = reach
        self._of_epoch: dict[int, tuple[_Barrier, ...]] = {}
        self._of_directory: dict[int, set[_Barrier]] = {}

    def add(self, record: SnapshotRecord) -> None:
        """Examine a new snapshot, so that no later request has to examine many."""
        self._of_epoch[record.epoch] = tuple(self._above(record))
        self._of_directory.pop(record.directory, None)

    def forget(self, record: SnapshotRecord) -> None:
        """Update the caches for a snapshot that was removed."""
        self._of_epoch.pop(record.epoch, None)
        self._of_directory.pop(record.directory, None)

    def confined(self, directory: int, permissions: Guarded) -> Guarded:
        """The permissions that guard the snapshots of a directory that has ``permissions``. A new
        owner of the directory counts as any other user."""
        barriers = self._above_all(directory)
        if any(
            permissions.uid not in (barrier.owner_below, barrier.permissions.uid)
            for barrier in barriers
        ):
            permissions = permissions._replace(uid=SUPERUSER)
        above = (barrier.permissions for barrier in barriers)
        mode = confined_mode(permissions, above, (), permissions.uid)
        return permissions._replace(
            mode=mode, acl=permissions.acl and acl.restricted(permissions.acl, mode)
        )

    def _above_all(self, directory: int) -> set[_Barrier]:
        epochs = self._snapshots.of_directory(directory)
        if epochs and directory not in self._of_directory:
            for epoch in epochs:
                if epoch not in self._of_epoch:
                    self._of_epoch[epoch] = tuple(self._above(self._snapshots.at(epoch)))
            self._of_directory[directory] = {
                barrier for epoch in epochs for barrier in self._of_epoch[epoch]
            }
        return self._of_directory.get(directory, set())

    def _above(self, record: SnapshotRecord) -> Iterator[_Barrier]:
        if record.directory == record.volume:
            return
        inode = self._reach.inode_at(record.directory, record.epoch)
        owner = SUPERUSER if inode is None else inode.uid
        for _ in range(_ANCESTORS_MAX):
            inode = None if inode is None else self._reach.inode_at(inode.parent, record.epoch)
            if inode is None:
                break
            key = keys.named(keys.XATTR, inode.number, acl.ACCESS)
            stored = self._versions.value_at(key, record.epoch) if inode.xattrs else None
            permissions = Guarded(inode.mode, inode.uid, inode.gid, stored or b"")
            if permissions.is_barrier:
                yield _Barrier(permissions, owner)
            if inode.number == record.volume:
                return
        yield _Barrier(_UNKNOWN, owner)
