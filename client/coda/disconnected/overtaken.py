"""Finds the entries that still count in a reply that a newer one has overtaken. Pure.

The tree ignores the entries of such a reply, and lists the directory again. If the mount goes
offline before that listing, programs would miss a change that they have made themselves. So the
entries of the mount's own changes are applied, unless a newer reply has stated the same name.
"""

from collections import OrderedDict
from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from ....fs.attributes import Attributes
from .records import EntryKey
from .tree import Named, Tree

STATED_MAX = 4_096
"""How many of the most recently stated names are tracked. A reply that more names overtake can
leave an outdated entry, in a directory that is listed again anyway."""
LISTING = b""
"""Stands for all names of a directory."""

Entries = tuple[Attributes, Mapping[bytes, Named | None]]


class OvertakenEntries:
    """The directory versions at which replies have stated names."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree
        self._stated: OrderedDict[EntryKey, int] = OrderedDict()

    def note(self, directory: Attributes, names: Iterable[bytes]) -> None:
        """Record names that the tree has learned from a reply."""
        for name in names:
            entry = directory.inode, name
            self._stated[entry] = max(directory.data_version, self._stated.pop(entry, 0))
            if len(self._stated) > STATED_MAX:
                self._stated.popitem(last=False)

    def is_overtaken(self, directory: Attributes) -> bool:
        """Whether the tree has a later version of a directory."""
        known = self._tree.inode(directory.inode)
        return known is not None and known.data_version > directory.data_version

    def remaining(self, directory: Attributes, names: Mapping[bytes, Named | None]) -> Entries:
        """The entries of an overtaken reply that no newer reply contradicts, with the version that
        the tree accepts. They are fewer than the changes since the last listing, so the directory
        does not come to count as listed at that version."""
        number, version = directory.inode, directory.data_version
        known = self._tree.tables.inodes.require(number)
        is_listed = self._tree.is_listed(known) or self._stated.get((number, LISTING), 0) >= version
        remaining = {
            name: found if found and self._is_linked(found) else None
            for name, found in names.items()
            if known.links and not is_listed and self._stated.get((number, name), 0) < version
        }
        return replace(directory, data_version=known.data_version), remaining

    def _is_linked(self, named: Named) -> bool:
        known = self._tree.inode(named.inode)
        return known is not None and known.links > 0
