"""Finds what a mount that can work offline would lose if a volume moved to another cluster."""

import os

from ..disconnected.local import Local, hoard_entries


class VolumeUses:
    """Implements ``OfflineUses`` from the local tree. A volume that moves contains no other, so
    it has all inodes below its root."""

    def __init__(self, local: Local) -> None:
        self._local = local
        self._log = local.log

    def hoarded_in(self, volume: int) -> int:
        """The last cached inode on a hoarded path in the volume, or its root if a recursive entry
        lies above."""
        tree = self._local.tree
        above = tree.upwards(volume)
        for entry in hoard_entries(self._local.journal):
            inodes = [tree.top]
            for name in filter(None, os.fsencode(entry.path).split(b"/")):
                inodes.append(tree.find(inodes[-1], name) or 0)
            if volume in inodes:
                return [*filter(None, inodes)][-1]
            if entry.recursive and inodes[-1] in above:
                return volume
        return 0

    def logged_in(self, volume: int) -> int:
        """An inode with an unsent change."""
        tree = self._local.tree
        if tree.inode(volume) is None:
            return 0
        outside: set[int] = set()
        for inode in self._log.touched():
            entry = tree.entry(inode)
            if inode == volume or entry is None or entry[0] not in outside:
                path = tree.upwards(inode)
                if volume in path:
                    return inode
                outside.update(path[1:])
        return 0
