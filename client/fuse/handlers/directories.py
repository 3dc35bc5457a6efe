"""Handles the requests that open, list and sync a directory."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from ....fs.errors import TideError
from ....fs.messages.meta import DirectoryEntry
from ...servers.future import then
from ...servers.maybe_awaitable import MaybeAwaitable
from ...vfs.interface import Known, OpenedDirectory
from ..callers import syscall_of
from ..invalidation import KernelCoherence
from ..protocol.listing import Listing
from ..protocol.negotiation import MESSAGE_MAX_BYTES
from ..protocol.opcodes import Opcode
from ..protocol.requests import NODEID, OPCODE, PID, Arguments, Header
from ..served_mode import ServedMode
from ..translation import PARENT_COOKIE, REMOVED, SELF_COOKIE
from . import after


class DirectoryHandlers:
    """The handlers of one mode for directories."""

    def __init__(self, served: ServedMode) -> None:
        self._served = served
        self._vfs = served.vfs
        self._coherence = served.coherence

    # --- open, sync and close

    def opendir(self, header: Header, arguments: Arguments) -> MaybeAwaitable[OpenedDirectory]:
        opening = self._vfs.opendir(header[NODEID])
        return opening if self._coherence is None else after(opening, _opened_by, header[PID])

    def undo_opendir(self, directory: OpenedDirectory) -> None:
        """Close a directory whose handle the kernel did not accept."""
        self._vfs.releasedir(directory.handle)

    def fsyncdir(self, header: Header, arguments: Arguments) -> MaybeAwaitable[None]:
        return self._vfs.fsyncdir(arguments[0])

    def releasedir(self, header: Header, arguments: Arguments) -> None:
        self._vfs.releasedir(arguments[0])

    # --- list

    def readdir(self, header: Header, arguments: Arguments) -> MaybeAwaitable[Listing]:
        """Read one part of a listing from the vfs. Entries that do not fit are dropped: if retained
        for the next request they might be stale, and the kernel would cache them."""
        handle, cookie, wanted_bytes = arguments[:3]
        listing = Listing(
            min(wanted_bytes, MESSAGE_MAX_BYTES),
            plus=header[OPCODE] == Opcode.READDIRPLUS,
            mode=self._served.number,
            numbering=self._served.numbering,
        )
        if cookie >= PARENT_COOKIE:
            return self._read(header, listing, handle, cookie - PARENT_COOKIE)
        if cookie < SELF_COOKIE and not listing.add_dot(b".", header[NODEID], SELF_COOKIE):
            return listing
        try:
            parent = self._vfs.lookup(header[NODEID], b"..")
        except TideError as error:
            if _if_removed(listing, error) is None:
                raise
            return listing
        if isinstance(parent, Known):
            return self._with_parent(header, listing, handle, parent)
        with_parent = partial(self._with_parent, header, listing, handle)
        return then(parent, with_parent, partial(_if_removed, listing))

    def _with_parent(
        self, header: Header, listing: Listing, handle: int, parent: Known
    ) -> MaybeAwaitable[Listing]:
        inode = parent.attributes.inode
        self._vfs.forget([(inode, 1)])
        if not listing.add_dot(b"..", inode, PARENT_COOKIE):
            return listing
        return self._read(header, listing, handle, 0)

    def _read(
        self, header: Header, listing: Listing, handle: int, cookie: int
    ) -> MaybeAwaitable[Listing]:
        return after(self._vfs.readdir(handle, cookie), self._fill, header, listing)

    def _fill(
        self, header: Header, listing: Listing, entries: Iterable[tuple[DirectoryEntry, Known]]
    ) -> MaybeAwaitable[Listing]:
        listing.add(entries, PARENT_COOKIE)
        coherence = self._coherence
        if coherence is None or not listing.inodes:
            return listing
        coherence.listed(header[PID], header[NODEID], listing)
        if coherence.created_files.has_any(listing.inodes):
            return _after_creators(coherence, listing)
        return listing

    def undo_lookups(self, listing: Listing) -> None:
        """Undo the lookups of a listing that the kernel did not accept."""
        self._served.forget([(inode, 1) for inode in listing.inodes])


def _opened_by(thread: int, directory: OpenedDirectory) -> OpenedDirectory:
    """Disable listing caching for a thread whose system call cannot be inspected. A thread that
    rereads a cached listing requests attributes while it holds the directory, and must be
    recognised by its system call (see ``KernelCoherence.enter``)."""
    if directory.cache_listing and syscall_of(thread) is None:
        return directory._replace(keep_listing=True, cache_listing=False)
    return directory


def _if_removed(listing: Listing, error: TideError) -> Listing | None:
    """A removed directory has neither parent nor entries."""
    return listing if error.code in REMOVED else None


async def _after_creators(coherence: KernelCoherence, listing: Listing) -> Listing:
    for inode in listing.inodes:
        await coherence.created_files.wait_processed(inode)
    return listing
