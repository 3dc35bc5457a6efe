"""Answers the requests of watchers: OpenFeed and ReadFeed."""

import trio

from ...fs.errors import Code, TideError
from ...fs.messages.feed import FeedOpened, OpenFeed, ReadFeed
from ...fs.permissions import User
from ...fs.rpc.peer import Peer
from ..state.feed.pages import check_resumable, cursor_since, read_page, watched_volume
from ..state.feed.view import Watcher
from ..state.read_requests import Answer
from ..state.volume_rules import check_read
from .authorization import Authorization
from .leader import Leader

GROUPS_MAX = 65_536
"""NGROUPS_MAX of Linux (getgroups(2))."""


class Watchers:
    """Reads recall no leases, and no request waits for events, so watchers delay no writer."""

    def __init__(self, leader: Leader, authorization: Authorization) -> None:
        self._state = leader.state
        self._feeds = leader.feeds
        self._clock = leader.driver.group_clock
        self._authorization = authorization
        self._turn = trio.StrictFIFOLock()
        """Other requests run between any two pages, however many watchers there are."""

    async def open(self, request: OpenFeed, peer: Peer) -> Answer:
        """Answer an ``OpenFeed``."""
        watcher = self._watcher(request, request.inode, peer)
        volume = watched_volume(self._state, watcher)
        if request.cursor:
            check_resumable(self._state, watcher, volume, request.cursor)
        since_s = trio.current_time() - request.ago_ms / 1000
        since_ns = self._clock.wall_ns() - request.ago_ms * 10**6 if request.ago_ms else None
        feed = await self._feeds.start(volume)
        cursor = request.cursor or cursor_since(self._state, feed, since_ns)
        is_late = bool(request.ago_ms) and self._feeds.may_lack(volume, peer, since_s)
        return Answer(FeedOpened(volume, cursor, is_late))

    async def read(self, request: ReadFeed, peer: Peer) -> Answer:
        """Answer a ``ReadFeed``."""
        async with self._turn:
            await trio.lowlevel.checkpoint()
            watcher = self._watcher(request, request.directory, peer)
            volume, page = read_page(self._state, watcher, request.cursor)
        self._feeds.was_read(volume, peer, to_end=page.end)
        return Answer(page)

    def _watcher(self, request: OpenFeed | ReadFeed, directory: int, peer: Peer) -> Watcher:
        if len(request.groups) > GROUPS_MAX:
            raise TideError(Code.INVALID, f"a user has at most {GROUPS_MAX} groups")
        check_read(self._state.tables, directory, of_entries=True)
        recursive = isinstance(request, ReadFeed) and request.recursive
        user = User(request.uid, frozenset(request.groups))
        return Watcher(directory, recursive, user, self._authorization.limits(peer))
