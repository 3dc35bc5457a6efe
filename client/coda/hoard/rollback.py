"""Returns the local tree and the file cache to the last complete state of the hoard.

A restored inode has its earlier data version, so an offline change of it is detected as a conflict.
Owner, mode and extended attributes need no data, and stay at their newest values.
"""

from collections.abc import Iterable
from itertools import takewhile

from ....fs.attributes import Kind
from ...wholefile.store import Containers
from ..disconnected.local_parts import LocalParts
from ..tree.records import EntryKey
from ..tree.tree import KnownInode
from ..tree.undo import UNKNOWN


class Rollback:
    """One rollback. No other task runs meanwhile."""

    def __init__(self, parts: LocalParts, containers: Containers) -> None:
        self._entries = parts.entries
        self._merger = parts.merger
        self._tree, self._undo = parts.tree, parts.tree.undo
        self._containers = containers
        self._index = containers.index
        self._changed: set[int] = set()
        self.hidden: set[bytes] = set()
        """The paths that directories have lost, relative to the mount point."""

    def run(self, in_use: Iterable[int]) -> list[int]:
        """Apply and delete all undo records, and return the affected inodes. ``in_use``: the files
        that must stay as they are. The caller commits the journal."""
        undo = self._undo
        in_use = set(in_use)
        for number in sorted(in_use):
            undo.keep(number)
            undo.rewritten(number)
        with undo.own():
            self._restore_entries()
        for number in sorted(self._changed | undo.inodes.keys()):
            self._restore_inode(number)
        for number in self._index.with_earlier_versions():
            inode = None if number in in_use else self._tree.inode(number)
            if inode and undo.group_of(number) and self._index.has(number, inode.data_version):
                self._containers.revert(number, inode.data_version)
        changed = sorted(self._changed | undo.inodes.keys())
        undo.drop(undo.groups())
        self._containers.release_earlier_versions()
        return changed

    # --- entries

    def _restore_entries(self) -> None:
        wanted = {
            entry: record.inode
            for entry, record in self._undo.entries.items()
            if record.inode != UNKNOWN
        }
        removed = {entry: self._tree.find(*entry) or 0 for entry in wanted}
        self.hidden = {self._path(inode) for inode in removed.values() if self._is_directory(inode)}
        restored = {
            entry: inode for entry, inode in wanted.items() if self._may_restore(entry, inode)
        }
        for entry in wanted:
            self._set(entry, 0)
        for number in dict.fromkeys(restored.values()):
            for entry in self._names_elsewhere(number):
                removed[entry] = number
                self._set(entry, 0)
        for entry, number in restored.items():
            self._link(entry, number)
        # A change by this mount may have taken the earlier name of an inode, or moved the earlier
        # inode of a name. The new entry is then better than none.
        for entry, number in removed.items():
            is_wanted = number in self._undo.inodes or (
                wanted.get(entry) and self._is_readable(number)
            )
            if is_wanted and not self._tree.find(*entry) and not self._tree.names_of(number):
                self._link(entry, number)

    def _is_directory(self, number: int) -> bool:
        inode = self._tree.inode(number)
        return inode is not None and inode.kind is Kind.DIRECTORY

    def _path(self, directory: int) -> bytes:
        tree = self._tree
        below = takewhile(lambda ancestor: ancestor != tree.mounted, tree.upwards(directory))
        return b"/".join(reversed([name for _, name in filter(None, map(tree.entry, below))]))

    def _may_restore(self, entry: EntryKey, number: int) -> bool:
        directory = self._tree.inode(entry[0])
        earlier = self._undo.earlier(number)
        if directory is None or not (directory.links or entry[0] in self._undo.inodes):
            return False
        return earlier is not None and entry in earlier.names

    def _names_elsewhere(self, number: int) -> list[EntryKey]:
        """The entries outside the hoard to which an inode was moved: those beyond its links."""
        names = self._tree.names_of(number)
        earlier = self._undo.inodes[number]
        if earlier.inode.kind is Kind.DIRECTORY:
            return names
        outside = [entry for entry in names if self._undo.group_at(entry) is None]
        return outside[: max(0, len({*names, *earlier.names}) - earlier.inode.links)]

    def _link(self, entry: EntryKey, number: int) -> None:
        if number not in self._tree.upwards(entry[0]):
            self._set(entry, number)

    def _set(self, entry: EntryKey, number: int) -> None:
        self._changed.add(entry[0])
        self._entries.restore_entry(*entry, number)

    def _is_readable(self, number: int) -> bool:
        inode = self._tree.inode(number)
        if inode is None or inode.kind is Kind.DIRECTORY:
            return self._tree.is_complete(number)
        if inode.kind is Kind.FILE:
            return not inode.size or self._containers.cached_version(number) > 0
        return not self._tree.lacks(inode)

    # --- inodes

    def _restore_inode(self, number: int) -> None:
        inode = self._tree.inode(number)
        record = self._undo.earlier(number)
        if inode is None:
            return
        earlier = inode if record is None else record.inode
        if record is not None and record.names and self._tree.names_of(number):
            inode.links = max(inode.links, earlier.links)
        if not self._tree.has_local_changes(number):  # otherwise the log has its base
            if inode.kind is Kind.FILE:
                self._restore_contents(inode, earlier)
            else:
                inode.mtime_ns = earlier.mtime_ns
                inode.ctime_ns = earlier.ctime_ns
        self._merger.restore(inode)

    def _restore_contents(self, inode: KnownInode, earlier: KnownInode) -> None:
        if inode.data_version != earlier.data_version:
            if earlier.size and not self._index.has(inode.number, earlier.data_version):
                return
            self._containers.revert(inode.number, earlier.data_version)
            inode.data_version = earlier.data_version
            inode.mtime_ns = earlier.mtime_ns
            inode.size = earlier.size
            inode.stored_bytes = earlier.stored_bytes
        inode.ctime_ns = earlier.ctime_ns
