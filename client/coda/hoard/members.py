"""The inodes that belong to the hoard, and whose containers are therefore never evicted."""

from __future__ import annotations

from ....fs.limits import HOARDED_INODES_MAX
from ...wholefile.container import Container
from ..disconnected.tree import DEPTH_MAX, Tree


class Members:
    """What one walk has found so far, within the hoard's share of the cache."""

    def __init__(self, tree: Tree, share_bytes: int) -> None:
        self.inodes: set[int] = set()
        self.free_bytes = share_bytes
        self.directories: set[int] = set()
        """The directories that are hoarded with everything below them."""
        self.names: set[tuple[int, bytes]] = set()
        """The directory and last name of each path on the list, whether it exists or not."""
        self._tree = tree

    @property
    def is_full(self) -> bool:
        """Whether the number of inodes has reached its limit."""
        return len(self.inodes) >= HOARDED_INODES_MAX

    def add(self, inode: int, size_bytes: int) -> bool:
        """Add an inode if it fits. Return whether it was added."""
        if self.is_full or size_bytes > self.free_bytes:
            return False
        self.inodes.add(inode)
        self.free_bytes -= size_bytes
        return True

    def admits(self, container: Container) -> bool:
        """Whether a file is a member. A file that has moved to a hoarded path since the walk, as in
        a save by rename, becomes a member if it fits."""
        inode = container.inode
        if inode in self.inodes:
            return True
        return self._is_on_list(inode) and self.add(inode, container.data.bytes)

    def _is_on_list(self, inode: int) -> bool:
        if not self.names and not self.directories:
            return False
        dentry = self._tree.entry(inode)
        if dentry is None or self._tree.find(*dentry) != inode:
            return False
        for _ in range(DEPTH_MAX):
            if dentry in self.names or dentry[0] in self.directories:
                return True
            dentry = self._tree.entry(dentry[0])
            if dentry is None:
                break
        return False
