"""Keeps the two versions of a file set apart while their conflict is listed. Does no I/O.

A program that had the main file open at the conflict continues on the conflict copy, but finds the
companions by the original name, which now belongs to the remote set. SQLite would roll that journal
back into the conflict copy, and delete it (https://www.sqlite.org/howtocorrupt.html, "Unlinking or
renaming a database file while in use").
"""

from collections.abc import Callable

from ....fs.errors import Code, TideError
from .conflicts import Conflicts, RemoteEntry
from .inode_numbers import InodeNumbers
from .offline_log import OfflineLog


class ForkedSets:
    """The file sets of one mount whose local version has become a conflict copy."""

    def __init__(self, conflicts: Conflicts, log: OfflineLog, numbers: InodeNumbers) -> None:
        self._conflicts = conflicts
        self._log = log
        self._tree = log.tree
        self._numbers = numbers

    @property
    def may_exist(self) -> bool:
        return not self._conflicts.is_empty

    def check(self, locked: Callable[[], set[int]], inode: int, name: bytes | None) -> None:
        """Implements ``CheckUse``: refuse a remote companion to a process that has locked only the
        local main file."""
        for entry in self._tree.names_of(inode) if name is None else [(inode, name)]:
            remote = RemoteEntry(self._numbers.to_remote(entry[0]), self._log.remote_name(*entry))
            for conflict in self._conflicts.with_remote_companion(remote):
                ours = {self._find(conflict.our_entry)}
                if conflict.our_version is not None:  # the tree may lack the name of the copy
                    ours.add(self._numbers.to_local(conflict.our_version.inode))
                theirs = {self._find(conflict.entry)} - ours
                if ours & (held := locked()) and not theirs & held:
                    raise TideError(
                        Code.DEVICE_ERROR,
                        f"the open file {conflict.path!r} is now {conflict.ours!r}, and must not"
                        " use the journal of the remote version; close it, and open it again",
                    )

    def _find(self, entry: RemoteEntry | None) -> int | None:
        if entry is None:
            return None
        return self._tree.find(self._numbers.to_local(entry.directory), entry.name)
