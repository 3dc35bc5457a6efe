"""Fetches directory entries, symlink targets, extended attributes and file data for offline use.

All requests go through the mount's own caches, and the replies update the local tree
(`client/coda/disconnected/tree.py`).
"""

from __future__ import annotations

import os
from collections.abc import Sequence

import trio

from ....fs.attributes import Kind
from ....fs.errors import Code, TideError
from ....fs.messages.leases import GetContents
from ....fs.messages.meta import GetXattr, ListXattrs, ReadLink
from ....fs.messages.volumes import ListVolumes
from ...servers.future import settled, then
from ...vfs.vfs import Vfs
from ..disconnected.servers import DisconnectableServers
from ..disconnected.tree import KnownInode, Tree

ATTEMPTS = 3
RECENT = 65_536


class Refresher:
    """Fetches for one mount. The methods raise TideError when a fetch fails."""

    def __init__(self, servers: DisconnectableServers, tree: Tree, vfs: Vfs) -> None:
        self._servers = servers
        self._tree = tree
        self._vfs = vfs
        self._metadata = vfs.core.metadata
        self._attributes = vfs.core.metadata.attributes
        self._listing_volumes = trio.Lock()

    async def catch_up(self) -> None:
        """Bring the tree up to date with this mount's own changes, and with all replies."""
        await self._vfs.core.reintegrator.flush()
        self._servers.catch_up()

    def is_leased(self, directory: KnownInode, inodes: Sequence[int]) -> bool:
        """Whether leases guarantee that a directory's entries and the inodes' attributes are
        current."""
        return self._tree.is_listed(directory) and self._attributes.all_valid(
            [directory.number, *inodes]
        )

    def recently_used(self) -> set[int]:
        """The most recently used inodes."""
        return set(self._attributes.recent(RECENT))

    async def names(self, directory: int) -> None:
        """List a directory, which also fetches the attributes of its entries."""
        await self._vfs.core.pages.fetch_names(directory)
        self._servers.catch_up()

    async def volumes(self) -> None:
        """Fetch the volume roots if a directory may be a new one. After a failure the next call
        retries."""
        async with self._listing_volumes:
            if not self._tree.has_new_directories:
                return
            self._tree.has_new_directories = False
            try:
                await self._servers.call(ListVolumes())
            except BaseException:
                self._tree.has_new_directories = True
                raise
            self._servers.catch_up()

    async def details(self, inode: KnownInode) -> None:
        """Fetch the target of a symbolic link, and the extended attributes."""
        if inode.kind is Kind.SYMLINK and not self._tree.has_target(inode.number):
            await self._servers.call(ReadLink(inode.number))
            self._servers.catch_up()
        if inode.xattrs:
            await self._xattrs(inode.number)

    async def _xattrs(self, inode: int) -> None:
        """Fetch all extended attributes at a single version."""
        for _ in range(ATTEMPTS):
            await self._metadata.fetch(inode)
            before = self._attributes.get_valid(inode)
            if before is None:
                continue
            change = before.attributes.change
            try:
                names = (await self._servers.call(ListXattrs(inode))).names
                values = {
                    name: (await self._servers.call(GetXattr(inode, name))).value for name in names
                }
            except TideError as error:
                if error.code is not Code.NO_ATTRIBUTE:
                    raise
                continue
            after = self._attributes.get_valid(inode)
            if after is not None and after.attributes.change == change:
                self._servers.catch_up()
                known = self._tree.inode(inode)
                if self._servers.emulates and known is not None and self._tree.has_xattrs(known):
                    return  # the replies were emulated, and may be stale
                self._tree.all_xattrs(inode, change, values)
                return
        raise TideError(Code.BUSY, "other clients keep changing it")

    async def small_files(self, inodes: list[int]) -> None:
        """Fetch the data of as many small files as one request returns."""
        asked = self._servers.start_exchange(GetContents(inodes))
        await then(asked, self._metadata.learn_contents)

    async def file(self, inode: int) -> None:
        """Fetch the data of a file, without updating its atime."""
        # No other task runs while the handle exists, so a takeover cannot pass it on.
        opening = self._vfs.open(inode, os.O_RDONLY | os.O_NOATIME)
        await settled(then(opening, lambda opened: self._vfs.release(opened.handle)))
