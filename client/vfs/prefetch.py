"""Fetches listings before a program requests them."""

from __future__ import annotations

from collections.abc import Awaitable
from contextlib import suppress

import trio

from ...fs.errors import TideError
from ..cache.listings import SMALL_DIRECTORY_ENTRIES, Lookups, Page
from ..modes import Mode
from ..servers.future import then
from ..servers.interface import MetaServers
from .directory_pages import DirectoryPages, fetch_ahead
from .directory_streams import NewPage, PageAhead
from .metadata import Metadata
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
    ) -> None:
        self._meta = meta
        self._nursery = nursery
        self._mode = mode
        self._attributes = metadata.attributes
        self._names = metadata.names
        self._pages = pages
        self._lookups = Lookups()
        self._walks = TreeWalks(metadata.names, metadata.listings)
        self._learning: set[int] = set()
        """Directories whose names are all being fetched."""

    def before_listing(self, inode: int) -> PageAhead | None:
        """Record that a readdir begins at cookie 0. Returns the first page, if it is on its way."""
        return self._walks.coming.get(inode)

    def listed(self, inode: int, page: Page) -> None:
        """Prefetch the directories that a tree walk may list after this one. The requests are sent
        immediately, together."""
        if not (self._mode.leases and self._meta.is_linked):
            return
        for following in self._walks.listed(inode, page):
            self._nursery.start_soon(
                self._fetch_next, following, self._pages.fetch_unhindered(following)
            )

    async def _fetch_next(self, inode: int, pending: Awaitable[NewPage]) -> None:
        try:
            await fetch_ahead(pending, self._walks.coming[inode])
        finally:
            del self._walks.coming[inode]

    def is_listed_first(self, inode: int) -> bool:
        """Whether to list a directory before looking up a name in it: it has few entries, and none
        is cached. A program that looks up one entry usually continues with the others. (Not while
        offline: an emulated listing may lack names that the servers have.)"""
        is_online = self._mode.leases and self._meta.is_linked
        directory = self._attributes.get_valid(inode) if is_online else None
        return (
            directory is not None
            and 0 < directory.attributes.size <= SMALL_DIRECTORY_ENTRIES
            and self._names.has_no_entries(inode)
        )

    def list_unhindered(self, inode: int) -> Awaitable[None]:
        """Fetch the listing of a small directory, unless that would wait for other clients."""
        coming = self._walks.coming.get(inode)
        if coming is not None:
            return coming.arrived.wait()
        return then(self._pages.fetch_unhindered(inode), lambda new: self.listed(inode, new.page))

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
