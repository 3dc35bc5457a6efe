"""Answers the requests with which clients prefetch: ReadTree, GetContents and GetLayouts.

No answer waits or causes a recall. Each omits the inodes for which the request about a single inode
would wait or fail.
"""

from collections.abc import Callable
from contextlib import suppress

from ...fs.attributes import Kind
from ...fs.errors import TideError
from ...fs.limits import (
    GET_CONTENTS_FILES_MAX,
    READDIR_ENTRIES_MAX,
    TREE_DIRECTORY_SIZE,
    TREE_ROOTS_MAX,
    TREE_SIZE_MAX,
)
from ...fs.messages.leases import Contents, GetContents
from ...fs.messages.meta import Content, GetContent, Listing, ReadDirectory
from ...fs.messages.prefetch import GetLayouts, Listings, ReadTree
from ...fs.messages.prefetch import Layouts as LayoutsReply
from ...fs.rpc.peer import Peer
from ...fs.snapshot_inodes import is_hidden
from ..chunks.layouts import Layouts
from ..sessions.read_write_sets import reply_set
from ..state.read_requests import READS, Answer
from .authorization import Authorization
from .leader import Leader


class Prefetches:
    """Answers for one leader. The caller grants the leases, when it sends the reply."""

    def __init__(self, leader: Leader, authorization: Authorization, layouts: Layouts) -> None:
        self._state = leader.state
        self._coherence = leader.coherence
        self._leases = leader.sessions.leases
        self._authorization = authorization
        self._layouts = layouts

    def tree(self, request: ReadTree, peer: Peer, session: int) -> Answer:
        """Answer a ``ReadTree``. A directory that is omitted counts towards the size too."""
        may_read = self._authorization.reader(peer, session)
        listings: list[Listing] = []
        stack = request.inodes[:TREE_ROOTS_MAX][::-1]
        left = min(request.size_max, TREE_SIZE_MAX)
        leases = 0
        count_max = READDIR_ENTRIES_MAX
        while stack and count_max > 0:
            listing = self._listing(ReadDirectory(stack[-1], 0, count_max), may_read)
            if listing is not None and not listing.end and count_max < READDIR_ENTRIES_MAX:
                break
            stack.pop()
            left -= TREE_DIRECTORY_SIZE + (0 if listing is None else len(listing.entries))
            count_max = left - TREE_DIRECTORY_SIZE
            if listing is not None and self._can_lease(listing, peer, session, leases):
                listings.append(listing)
                leases += 1 + len(listing.entries)
                stack += _subdirectories(listing)[::-1]
        return Answer(Listings(listings, stack[::-1]))

    def _listing(
        self, request: ReadDirectory, may_read: Callable[[ReadDirectory], bool]
    ) -> Listing | None:
        if is_hidden(request.inode) or not may_read(request):
            return None
        try:
            listing = READS[ReadDirectory](self._state, request).message
        except TideError:  # it was removed, or is not a directory
            return None
        assert isinstance(listing, Listing)
        return listing

    def _can_lease(self, listing: Listing, peer: Peer, session: int, before: int) -> bool:
        """Whether a listing can be leased without a recall, after ``before`` other leases."""
        inodes = reply_set(listing)
        return (
            not self._leases.lacks_space(before + len(inodes))
            and self._coherence.is_readable(session, inodes)
            and self._leases.may_lease(session, inodes)
            and self._authorization.replying(peer, listing)
        )

    def contents(self, request: GetContents, session: int) -> Answer:
        """Answer a ``GetContents``."""
        found = Contents([], [])
        pieces = []
        for inode in request.inodes[:GET_CONTENTS_FILES_MAX]:
            if not self._leases.may_lease(session, (inode,)):
                continue
            try:
                reply, inline = READS[GetContent](self._state, GetContent(inode, 0))
            except TideError:  # not a file, or it was removed
                continue
            if isinstance(reply, Content) and reply.inline:
                found.attributes.append(reply.attributes)
                found.lengths.append(len(inline))
                pieces.append(inline)
        return Answer(found, b"".join(pieces))

    def layouts(self, request: GetLayouts, session: int) -> Answer:
        """Answer a ``GetLayouts``."""
        found = []
        for inode in request.inodes[:GET_CONTENTS_FILES_MAX]:
            if self._coherence.is_readable(session, (inode,)):
                with suppress(TideError):  # not a file, or it was removed
                    if (layout := self._layouts.first_if_ready(inode)) is not None:
                        found.append(layout)
        return Answer(LayoutsReply(found))


def _subdirectories(listing: Listing) -> list[int]:
    """The directories into which a walk descends."""
    return [
        entry.attributes.inode
        for entry in listing.entries
        if entry.attributes.kind is Kind.DIRECTORY and not entry.attributes.caching
    ]
