"""Tracks the versions that have entered the local tree behind the backs of programs. Does no I/O.

An editor reads a file, closes it, and saves much later, by a rename or with O_TRUNC. If
revalidation adopts another client's version in between, that version must not become the base of
the save: the planner would find no difference, and the save would replace work that nobody on this
machine has seen. So the base stays the version that a program last opened.
"""

from collections.abc import Iterable

from ....fs.attributes import Attributes, Kind, was_only_invalidated
from ..tree.records import EntryKey, Origin
from ..tree.tree import NO_VERSION, Tree

OPENED_MAX = 65_536
"""How many of the most recently opened files are tracked."""


class UnreadVersions:
    """The unread versions of one period of emulation."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree
        self._opened: dict[int, int] = {}
        """The data version that a program last opened, least recent first."""
        self._origins: dict[int, Origin] = {}
        """For each opened file that another client has written, its version until then."""
        self._replaced: set[EntryKey] = set()
        """The names that another client has taken from opened files."""

    def origin(self, inode: int) -> Origin | None:
        """The version on which a change of a file is based; None: the one in the tree."""
        if inode in self._opened or not self._replaced:
            return self._origins.get(inode)
        known = self._tree.inode(inode)
        is_file = known is not None and known.kind is Kind.FILE
        if is_file and not self._replaced.isdisjoint(self._tree.names_of(inode)):
            return Origin(NO_VERSION, 0)
        return None

    # --- what programs do

    def opened(self, inode: int, version: int, *, truncates: bool) -> None:
        """Record an open(2). One with O_TRUNC reads nothing, and one that precedes the
        invalidation of the vfs's cache reads the earlier version again."""
        origin = self.origin(inode)
        if origin is not None and (truncates or version <= origin.data_version):
            return
        self.note(inode, version)

    def note(self, inode: int, version: int = NO_VERSION) -> None:
        """Record that the programs know the tree's version of a file."""
        self._origins.pop(inode, None)
        self._opened.pop(inode, None)
        self._opened[inode] = version
        if len(self._opened) > OPENED_MAX:
            self.forget([next(iter(self._opened))])

    def forget(self, inodes: Iterable[int], entries: Iterable[EntryKey] = ()) -> None:
        """Stop tracking files and names whose change is logged. The change has its base, and its
        conflict tells the user of the unread version."""
        for inode in inodes:
            self._opened.pop(inode, None)
            self._origins.pop(inode, None)
        self._replaced.difference_update(entries)

    # --- what other clients do

    def will_adopt(self, now: Attributes) -> None:
        """Called before the tree adopts remote attributes."""
        known = self._tree.inode(now.inode)
        if now.kind is Kind.DIRECTORY and not now.size:  # the tree drops its entries unlisted
            for name, _ in self._tree.names(now.inode):
                self.will_replace((now.inode, name))
        if known is None or self._opened.get(now.inode, now.data_version) == now.data_version:
            return
        is_newer = now.data_version > known.data_version
        if is_newer and not was_only_invalidated(known.attributes(), now):
            self._origins.setdefault(now.inode, Origin(known.data_version, known.size))

    def will_replace(self, entry: EntryKey) -> None:
        """Called before the tree removes a name, or gives it to another inode."""
        if self._tree.find(*entry) in self._opened:
            self._replaced.add(entry)

    def connected(self) -> None:
        """End the period: on a connected mount, the last close wins."""
        self._origins.clear()
        self._replaced.clear()
