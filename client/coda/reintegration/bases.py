"""Finds the remote files from which a file that was written offline probably derives."""

from __future__ import annotations

from itertools import islice

import trio

from ...wholefile.container import Container
from ...wholefile.delta.bases import lookalike
from ...wholefile.delta.by_size import is_large, is_similar
from ...wholefile.store import Containers
from ..disconnected.inode_numbers import InodeNumbers
from ..disconnected.local import Local
from ..disconnected.records import Base

CHANGES_PER_TURN = 500
REPLACED_MAX = 3


class LoggedBases:
    """Implements ``Bases`` for reintegration.

    A save that renames or removes the old file deletes its container, but the servers have the file
    until that change is sent. The offline log identifies it.
    """

    def __init__(self, local: Local, numbers: InodeNumbers, containers: Containers) -> None:
        self._log = local.log
        self._tree = local.tree
        self._numbers = numbers
        self._containers = containers
        self._replaced: dict[int, Base] = {}
        """Large files that lose a name in the changes up to ``_read``."""
        self._read = 0

    def cached(self, inode: int, size: int) -> list[Container]:
        """Reintegration fetches no containers."""
        return []

    async def on_servers(self, container: Container) -> list[int]:
        await self._read_log()
        dentry = self._tree.entry(container.inode)
        ranked = sorted(
            ((base.parent, base.name) != dentry, abs(base.attributes.size - container.size), inode)
            for inode, base in self._replaced.items()
            if (base.parent, base.name) == dentry
            or is_similar(container.size, base.attributes.size)
        )
        found = [container.inode, *(inode for *_, inode in ranked[:REPLACED_MAX])]
        similar = lookalike(container, self._containers.by_size.near(container.size))
        if similar is not None:
            found.append(similar.inode)
        known = (inode for inode in dict.fromkeys(found) if not self._numbers.is_local_only(inode))
        return [self._numbers.to_remote(inode) for inode in known]

    async def _read_log(self) -> None:
        while changes := list(islice(self._log.all(self._read), CHANGES_PER_TURN)):
            self._read = changes[-1][0]
            for _, change in changes:
                for inode in filter(None, (change.target, change.displaced)):
                    base = self._log.base(inode)
                    if base is not None and is_large(base.attributes.stored_bytes):
                        self._replaced[inode] = base
            await trio.lowlevel.checkpoint()
