"""Remembers facts about the paths of directories, so that a walk towards the root can stop early.

A fact about a directory depends on its name and permissions, and on those of its ancestors within
the volume. So it is dropped, with all facts below, when such an attribute changes.

Nothing here is stored, and members remember different facts. A result must therefore be the same
with a fact as without it.
"""

from collections.abc import Hashable

from .inode import Inode

FACTS_MAX = 65_536
WALK_MIN = 8
"""A shorter path is not worth remembering."""


class _Directory:
    __slots__ = ("attributes", "children", "facts", "parent")

    def __init__(self, inode: Inode) -> None:
        self.attributes = _attributes(inode)
        self.parent = 0 if inode.number == inode.volume else inode.parent
        self.children: set[int] = set()
        self.facts: dict[Hashable, int] = {}


class KnownPaths:
    """``directories`` has all ancestors of each of its directories."""

    def __init__(self) -> None:
        self.directories: dict[int, _Directory] = {}
        self._count = 0

    def fact(self, directory: int, subject: Hashable) -> int:
        """What is known about a directory; 0: nothing."""
        known = self.directories.get(directory)
        return 0 if known is None else known.facts.get(subject, 0)

    def learn(self, subject: Hashable, path: list[tuple[Inode, int]]) -> None:
        """Remember a fact for each directory of a path, which leads down from the root of a volume
        or from a known directory."""
        if not path or (len(path) < WALK_MIN and path[0][0].number == path[0][0].volume):
            return
        if self._count >= FACTS_MAX:
            self.clear()
        for inode, fact in path:
            known = self.directories.get(inode.number)
            if known is None:
                known = _Directory(inode)
                if known.parent:
                    if known.parent not in self.directories:
                        return
                    self.directories[known.parent].children.add(inode.number)
                self.directories[inode.number] = known
            self._count += subject not in known.facts
            known.facts[subject] = fact

    def stored(self, inode: Inode) -> None:
        """Examine the new record of a known directory."""
        if self.directories[inode.number].attributes != _attributes(inode):
            self.drop(inode.number)

    def drop(self, directory: int) -> None:
        """Forget a directory and all below it."""
        top = self.directories.get(directory)
        if top is None:
            return
        if top.parent:
            self.directories[top.parent].children.remove(directory)
        pending = [directory]
        while pending:
            dropped = self.directories.pop(pending.pop())
            self._count -= len(dropped.facts)
            pending += dropped.children

    def clear(self) -> None:
        self.directories.clear()
        self._count = 0


def _attributes(inode: Inode) -> tuple[int, ...]:
    """The difference counts all changes but those of the entries, including renames and ACLs."""
    revision = inode.change - inode.data_version
    return revision, inode.parent, inode.volume, inode.mode, inode.uid, inode.gid
