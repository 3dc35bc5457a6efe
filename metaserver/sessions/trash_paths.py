"""Finds the directories above a deletion that another session may have changed. Does no I/O.

The trash records their names and permissions, so their write leases are recalled first. That a path
has no such lease is a fact in ``KnownPaths``, which ``Leases`` drops when it grants one.
"""

from ..state.machine import State
from ..state.tables.inode import Inode
from .leases import Leases
from .read_write_sets import Inodes


class TrashPaths:
    """The paths of deletions under one leader."""

    def __init__(self, state: State, leases: Leases) -> None:
        self._tables = state.tables
        self._leases = leases
        self._leader = object()
        """Separates the facts of this leader from those of earlier ones."""

    def to_read(self, session: int, directory: int, *, in_full: bool) -> Inodes:
        """A directory and its ancestors, without those known to have no write lease of another
        session. ``in_full``: missing sessions may have write leases too."""
        inodes = self._tables.inodes
        subject = self._leader, session
        path: dict[int, Inode] = {}
        while directory not in path and (in_full or not inodes.paths.fact(directory, subject)):
            inode = inodes.get(directory)
            if inode is None or not self._tables.trash.retention_s(inode.volume):
                break
            path[directory] = inode
            directory = directory if directory == inode.volume else inode.parent
        if not self._leases.is_exclusive_elsewhere(session, path):
            inodes.paths.learn(subject, [(inode, True) for inode in reversed(path.values())])
        return tuple(path)
