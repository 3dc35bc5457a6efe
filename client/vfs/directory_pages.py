"""Fetches pages of directories, and updates all caches from them."""

from __future__ import annotations

import sys
from collections.abc import Awaitable
from contextlib import suppress

from ...fs.errors import TideError
from ...fs.limits import READDIR_ENTRIES_MAX
from ...fs.messages.meta import Listing, ReadDirectory
from ...fs.snapshot_inodes import is_in_trash
from ..cache.listings import Page
from ..modes import Mode
from ..servers.future import then
from ..servers.interface import MetaServers
from .directory_streams import DirectoryStream, NewPage, PageAhead
from .metadata import Metadata


class DirectoryPages:
    """Fetches pages for readdir, for prefetching and for the hoard."""

    def __init__(self, meta: MetaServers, mode: Mode, metadata: Metadata) -> None:
        self._meta = meta
        self._mode = mode
        self._metadata = metadata
        self._names = metadata.names
        self._listings = metadata.listings

    def fetch(self, inode: int, cookie: int) -> Awaitable[NewPage]:
        """Fetch a page, and update all caches from it."""
        pending = self._meta.start(ReadDirectory(inode, cookie, READDIR_ENTRIES_MAX))
        return then(pending, lambda reply: self._fetched(cookie, reply, reply.leased))

    def _fetched(self, cookie: int, reply: Listing, leased: int) -> NewPage:
        inode, version = reply.directory.inode, reply.directory.data_version
        self._metadata.absorb(reply.directory, leased=leased)
        collection = self._names.collection(inode)
        for entry in reply.entries:
            self._metadata.absorb(entry.attributes, leased=leased)
            self._names.put(inode, entry.name, entry.attributes.inode, version)
            self._metadata.is_in(inode, entry.attributes)
        inodes = [entry.attributes.inode for entry in reply.entries]
        # Inside an hourly trash directory, a directory's size is not its number of entries.
        count = sys.maxsize if is_in_trash(inode) else reply.directory.size
        page = Page(cookie, reply.entries, reply.end, inodes, count)
        if self._mode.cache_data:
            self._listings.put(inode, version, page)
        return NewPage(version, collection, page)

    def note(self, inode: int, stream: DirectoryStream, cookie: int, new: NewPage) -> Page:
        """Update a stream's version for a newly fetched page, and note a complete listing."""
        version, collection, page = new
        is_same = (stream.version, stream.collection) == (version, collection)
        if cookie == 0 or (is_same and stream.ends_at(cookie)):
            stream.version, stream.collection = version, collection
            if page.end:
                self._names.is_complete(inode, version, collection)
        else:
            stream.version = 0
        stream.listed = version
        return page

    def is_cached(self, inode: int) -> bool:
        """Whether the first page of a directory is cached, and valid with all its entries."""
        page = self._listings.get(inode, self._names.version(inode), 0)
        return page is not None and self._metadata.attributes.all_valid([inode, *page.inodes])

    def learn_first(self, listing: Listing, *, leased: int) -> NewPage:
        """Update all caches from a first page that no directory stream has requested."""
        new = self._fetched(0, listing, leased)
        if listing.end:
            self._names.is_complete(listing.directory.inode, new.version, new.collection)
        return new

    def fetch_unhindered(self, inode: int) -> Awaitable[NewPage]:
        """Fetch the first page. Raises WOULD_BLOCK if that would wait for other clients."""
        pending = self._meta.start(ReadDirectory(inode, 0, READDIR_ENTRIES_MAX, unhindered=True))
        return then(pending, lambda reply: self.learn_first(reply, leased=reply.leased))

    async def fetch_names(self, inode: int) -> None:
        """Fetch the whole listing of a directory."""
        stream, cookie = DirectoryStream(), 0
        while True:
            new = await self.fetch(inode, cookie)
            page = stream.advance(cookie, self.note(inode, stream, cookie, new))
            if page.end:
                return
            cookie = page.last


async def fetch_ahead(pending: Awaitable[NewPage], ahead: PageAhead) -> None:
    """Await a prefetched page, which the metaserver collects while the previous page is
    read."""
    try:
        with suppress(TideError):  # a reader of this page fetches it again, and gets the error
            ahead.page = await pending
    finally:
        ahead.arrived.set()
