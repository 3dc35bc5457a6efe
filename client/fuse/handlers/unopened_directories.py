"""Handles requests on directories that the kernel has opened without a request.

`streams.py` supplies the handles of the vfs, and `kept_listings.py` decides what the kernel keeps.
"""

from __future__ import annotations

from collections.abc import Awaitable
from functools import partial

from ....fs.errors import Code, TideError
from ...servers.future import finally_, settled, then
from ...servers.maybe_awaitable import MaybeAwaitable
from ...vfs.interface import ListingState
from ..callers import process_of, started_before
from ..kept_listings import KeptListings
from ..kernel_cache import NOTHING
from ..offsets import END, position_of
from ..protocol.listing import Listing
from ..protocol.requests import NODEID, PID, Arguments, Header
from ..served_mode import ServedMode
from ..streams import Entries, Stream, Streams, with_offsets
from ..translation import PARENT_COOKIE
from . import after
from .directories import DirectoryHandlers


class UnopenedDirectories(DirectoryHandlers):
    """The handlers of one mode for directories without handles."""

    def __init__(self, served: ServedMode) -> None:
        super().__init__(served)
        self._streams = Streams(served.vfs)
        coherence = served.coherence
        self._kept = None if coherence is None else KeptListings(coherence, served.dispatcher)

    # --- list

    def _read(
        self, header: Header, arguments: Arguments, reply: Listing
    ) -> MaybeAwaitable[Listing]:
        inode, offset = header[NODEID], arguments[1]
        if self._kept is not None:
            self._kept.continues(header[PID], inode)
        if offset == END:
            reply.marks_end = self._kept is not None and self._kept.keep(inode, offset)
            return reply
        stream = self._streams.resume(inode, offset, is_start=offset <= PARENT_COOKIE)
        try:
            filling = self._open_and_read(header, reply, stream)
        except BaseException:
            self._streams.end(stream)
            raise
        if isinstance(filling, Listing):
            self._streams.end(stream)
            return filling
        return finally_(_awaited(filling), partial(self._streams.end, stream))

    def _open_and_read(
        self, header: Header, reply: Listing, stream: Stream
    ) -> MaybeAwaitable[Listing]:
        opening = stream.handle or self._vfs.open_listing(stream.inode)
        if isinstance(opening, int):
            return self._read_stream(header, reply, stream, opening)
        read = partial(self._read_stream, header, reply, stream)
        return then(opening, read, partial(self._if_empty, reply))

    def _if_empty(self, reply: Listing, error: TideError) -> Listing | None:
        """A removed directory is empty, but a removed snapshot must not look so."""
        is_removed = error.code is Code.STALE_HANDLE and not self._served.is_immutable
        return reply if is_removed else None

    def _read_stream(
        self, header: Header, reply: Listing, stream: Stream, handle: int
    ) -> MaybeAwaitable[Listing]:
        stream.handle = handle
        cookie, left = position_of(stream.offset)
        entries = self._vfs.readdir(handle, cookie)
        return after(entries, self._fill_stream, header, reply, stream, left)

    def _fill_stream(
        self, header: Header, reply: Listing, stream: Stream, left: int | None, entries: Entries
    ) -> MaybeAwaitable[Listing]:
        state = self._vfs.listing_state(stream.handle)
        entries = with_offsets(entries, state.entries if left is None else left)
        reply.add(entries, 0)
        if reply.last_offset > END:
            self._streams.park(stream, reply.last_offset)
        if self._served.directories is not None:
            for _, known in entries[: len(reply.name_lengths)]:
                self._served.directories.note(known)
        kept = self._kept
        if kept is None:
            return self._note_entries(header, reply)
        if not reply.name_lengths:
            # Only an empty directory ends without an entry whose offset is END.
            is_whole = stream.offset == PARENT_COOKIE and state.ttl_ms > 0
            reply.marks_end = is_whole and kept.keep(stream.inode, stream.offset)
            return reply
        kept.sent(header[PID], stream.inode, stream.offset, reply, state)
        noted = self._note_entries(header, reply)
        if noted is reply:
            return reply
        return after(noted, _sent_late, kept, header[PID], stream, state)

    # --- sync

    def fsyncdir(self, header: Header, arguments: Arguments) -> MaybeAwaitable[None]:
        return self._sync(header[NODEID], header[PID])

    async def _sync(self, inode: int, thread: int) -> None:
        try:
            await settled(self._vfs.sync_directory(inode))
        except TideError as error:
            self._unreported_loss(inode, thread, error.code)
            raise
        if (loss := self._unreported_loss(inode, thread)) is not None:
            raise loss.copy()

    def _unreported_loss(
        self, inode: int, thread: int, code: Code | None = None
    ) -> TideError | None:
        """Take the error of a lost change, if the thread's process has not been told of it and may
        have had the directory open. With ``code``, take only an error that has this code."""
        coherence = self._coherence
        loss = None if coherence is None else coherence.cached.inodes.get(inode, NOTHING).loss
        if loss is None or code not in (None, loss.error.code):
            return None
        process = process_of(thread)
        if process in loss.reported or not started_before(process, loss.uptime_s):
            return None
        loss.reported.add(process)
        return loss.error


def _sent_late(
    kept: KeptListings, thread: int, stream: Stream, state: ListingState, reply: Listing
) -> Listing:
    """Record a reply again that had to wait: an invalidation may have overtaken it."""
    kept.sent(thread, stream.inode, stream.offset, reply, ListingState(0, state.version, 0))
    return reply


async def _awaited(filling: Awaitable[Listing]) -> Listing:
    """Await all steps. A ``Future`` would end after its first wait."""
    return await filling
