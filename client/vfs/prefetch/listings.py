"""Decides when to fetch listings that no program has requested, in modes with leases.

A listing replaces the lookups in a small directory, and many lookups in a large one. For a program
that walks a tree, `tree_walks.py` fetches many listings at once.
"""

from __future__ import annotations

from collections.abc import Awaitable
from contextlib import suppress

import trio

from ....fs.errors import TideError
from ....fs.limits import READDIR_ENTRIES_MAX
from ...cache.listings import SMALL_DIRECTORY_ENTRIES, Lookups
from ...modes import Mode
from ...servers.interface import MetaServers
from ..directory_pages import DirectoryPages
from ..directory_streams import PageAhead
from ..metadata import Metadata
from .tree_walks import TreeWalks


class Prefetch:
    """Observes the listings and lookups of one mount, and prefetches what they predict."""

    def __init__(
        self,
        meta: MetaServers,
        nursery: trio.Nursery,
        mode: Mode,
        metadata: Metadata,
        pages: DirectoryPages,
        walks: TreeWalks,
    ) -> None:
        self._meta = meta
        self._nursery = nursery
        self._mode = mode
        self._attributes = metadata.attributes
        self._names = metadata.names
        self._pages = pages
        self._walks = walks
        self.unused, self.entered = walks.unused, walks.entered
        """Call ``entered`` for a lookup in an ``unused`` directory."""
        self._lookups = Lookups()
        self._learning: set[int] = set()
        """Directories whose names are all being fetched."""

    def before_listing(self, inode: int) -> PageAhead | None:
        """Record that a readdir begins at cookie 0. Returns the first page, if it is on its way."""
        if not self._mode.leases:
            return None
        self._walks.entered(inode)
        return None if self._pages.is_cached(inode) else self._walks.missed(inode)

    def before_lookup(self, inode: int) -> Awaitable[object] | None:
        """Record a lookup of an uncached name. Returns the listing to wait for first, if any.

        A program that looks up one entry usually continues with the others. (Not while offline: an
        emulated listing may lack names that the servers have.)
        """
        is_online = self._mode.leases and self._meta.is_linked
        directory = self._attributes.get_valid(inode) if is_online else None
        size = 0 if directory is None else directory.attributes.size
        if not 0 < size <= READDIR_ENTRIES_MAX or not self._names.has_no_entries(inode):
            return None
        coming = self._walks.missed(inode)
        if coming is not None:
            return coming.arrived.wait()
        return self._pages.fetch_unhindered(inode) if size <= SMALL_DIRECTORY_ENTRIES else None

    def looked_up(self, inode: int) -> None:
        """Record that a name in a directory had to be looked up on the servers."""
        directory = self._attributes.get_valid(inode) if self._mode.leases else None
        if directory is None or inode in self._learning:
            return
        if self._lookups.should_list(inode, directory.attributes.size):
            self._learning.add(inode)
            self._nursery.start_soon(self._learn_names, inode)

    async def _learn_names(self, inode: int) -> None:
        try:
            with suppress(TideError):
                await self._pages.fetch_names(inode)
        finally:
            self._learning.discard(inode)
