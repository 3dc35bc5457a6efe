"""Runs the change feeds under one leader: starts, trims and stops them, and tells the clients."""

import logging
import math
from collections.abc import Iterable

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import (
    FEED_ANNOUNCE_TIMEOUT_MS,
    FEED_EVENTS_MAX,
    FEED_RETENTION_MS,
    ROUND_TRIP_MAX_MS,
)
from ...fs.messages.feed import AnnounceFeeds, FeedGrew, FileIsIn
from ...fs.rpc.peer import Peer
from ..replication.driver import Driver
from ..sessions.session_manager import SessionConnections
from ..state.entries import KeepFeed, Noop, TrimFeed
from ..state.machine import State
from ..state.operations.feeds import has_expired_event, must_stop
from ..state.tables.feeds import FeedRecord

TICK_S = 60
"""The interval of the checks. Cluster time advances only with entries, so an idle leader proposes
one at each check."""
RENEWAL_NS = 600 * 10**9
"""A watcher is recorded in the log at most this often."""

log = logging.getLogger(__name__)


class FeedKeeper:
    """The leader's state for feeds. It holds no events, and at most one mark for each connection
    and volume.

    A read puts its volume into ``_watched`` until the next check, and may put its connection into
    ``_waiting`` until the next event. A closed connection leaves ``_waiting`` and ``_reporting``,
    but not ``_changers``, because its changes still count. An entry of ``_unrecorded`` is
    ``_changers`` itself while the feed starts, and then a copy until the feed is deleted.
    """

    def __init__(self, state: State, driver: Driver, connections: SessionConnections) -> None:
        self._state = state
        self._feeds = state.tables.feeds
        self._driver = driver
        self._connections = connections
        self._waiting: dict[int, dict[Peer, None]] = {}
        """By volume, the connections that have read all its events."""
        self._watched: set[int] = set()
        """The volumes that were read since the last check."""
        self._reporting: set[Peer] = set()
        """The connections of clients that report closes."""
        self._began_s = math.inf
        self._changers: dict[Peer, float] = {}
        """The last two connections that have sent a change, and when. One may be a watcher's."""
        self._unrecorded: dict[int, dict[Peer, float]] = {}
        """By volume, the changers at the start of its feed."""
        self._unanswered = 0
        self._answered = trio.lowlevel.ParkingLot()
        self._nursery: trio.Nursery | None = None
        self._is_maintaining = False

    # --- watchers

    async def start(self, volume: int) -> FeedRecord:
        """Return the feed of a volume once it records, and the connected clients know that."""
        feed = self._feeds.running(volume)
        if feed is None:
            self._unrecorded[volume] = self._changers  # they can change until the entry is applied
        if feed is None or self._state.totals.time_ns - feed.watched_ns > RENEWAL_NS:
            entry = KeepFeed(volume, FEED_EVENTS_MAX)
            try:
                self._state.precheck(entry)
                await self._driver.perform(entry)
            except TideError as error:
                if feed is None or error.code is not Code.NO_SPACE:  # a renewal can wait
                    raise
        self._unrecorded[volume] = dict(self._unrecorded.get(volume, {}))
        self._watched.add(volume)
        with trio.move_on_after(FEED_ANNOUNCE_TIMEOUT_MS / 1000):
            while self._unanswered:
                await self._answered.park()
        feed = self._feeds.running(volume)
        if feed is None:
            raise TideError(Code.BUSY, "the change feed has just stopped")
        return feed

    def may_lack(self, volume: int, peer: Peer, since_s: float) -> bool:
        """Whether another client may have made a change between a time and the start of a feed."""
        others = (
            at_s for other, at_s in self._unrecorded.get(volume, {}).items() if other is not peer
        )
        return max(others, default=self._began_s) >= since_s

    def was_read(self, volume: int, peer: Peer, *, to_end: bool) -> None:
        """Record a read. After a read ``to_end``, the connection is told of the next event."""
        self._watched.add(volume)
        if to_end and not peer.closed:
            self._waiting.setdefault(volume, {})[peer] = None

    def grown(self, volume: int) -> None:
        """Wake the watchers of a volume."""
        for peer in self._waiting.pop(volume, ()):
            peer.notify(FeedGrew(volume))

    def disconnected(self, peer: Peer) -> None:
        """Forget a closed connection."""
        self._reporting.discard(peer)
        for waiting in self._waiting.values():
            waiting.pop(peer, None)

    # --- writers

    def changed(self) -> None:
        """Tell all clients that a feed has started or stopped."""
        self._maintain_if_needed()
        self._announce(self._connections.peers(), is_awaited=True)

    def connected(self, peer: Peer) -> None:
        """Tell a client about the feeds, before its session is confirmed on this connection."""
        if self._feeds.records:
            self._announce([peer], is_awaited=False)

    def note_change(self, peer: Peer) -> None:
        """Record that a change of a connection was applied, in any volume."""
        if self._changers.pop(peer, None) is None and len(self._changers) > 1:
            del self._changers[next(iter(self._changers))]
        self._changers[peer] = trio.current_time()

    def wrote(self, peer: Peer, number: int) -> None:
        """Spare a client the report of a close, if the file's volume has no feed."""
        if peer in self._reporting:
            inode = self._state.tables.inodes.get(number)
            if inode is not None and self._feeds.running(inode.volume) is None:
                peer.notify(FileIsIn(number, inode.volume))

    def _announce(self, peers: Iterable[Peer], *, is_awaited: bool) -> None:
        volumes = [feed.volume for feed in self._feeds.records.values() if feed.is_on]
        for peer in peers:

            def done(outcome: object, payload: memoryview, peer: Peer = peer) -> None:
                if volumes and not isinstance(outcome, TideError) and not peer.closed:
                    self._reporting.add(peer)
                else:
                    self._reporting.discard(peer)
                if is_awaited:
                    self._unanswered -= 1
                self._answered.unpark_all()

            if is_awaited:
                self._unanswered += 1
            timeout_ms = FEED_ANNOUNCE_TIMEOUT_MS + ROUND_TRIP_MAX_MS
            peer.post(AnnounceFeeds(volumes), timeout_ms=timeout_ms, done=done)

    # --- retention

    def maintain_in(self, nursery: trio.Nursery) -> None:
        """Renew, trim and stop feeds, in a task that exists only while there are any."""
        self._nursery, self._began_s = nursery, trio.current_time()
        self._maintain_if_needed()

    def _maintain_if_needed(self) -> None:
        if self._nursery is not None and self._feeds.records and not self._is_maintaining:
            self._is_maintaining = True
            self._nursery.start_soon(self._maintain_all)

    async def _maintain_all(self) -> None:
        while self._feeds.records:
            index = self._state.totals.applied_index
            await trio.sleep(TICK_S)
            try:
                if index == self._state.totals.applied_index:
                    await self._driver.perform(Noop())
                for volume in list(self._feeds.records):
                    await self._maintain(volume)
            except TideError as error:
                if error.code is Code.NOT_LEADER:
                    raise
                log.warning("the change feeds cannot be trimmed yet: %s", error)
        self._is_maintaining = False

    async def _maintain(self, volume: int) -> None:
        tables = self._state.tables
        now_ns = self._state.totals.time_ns
        before_ns = now_ns - FEED_RETENTION_MS * 10**6
        while (feed := self._feeds.records.get(volume)) is not None:
            is_watched = volume in self._watched and feed.is_on and self._is_live(volume)
            if is_watched and now_ns - feed.watched_ns > RENEWAL_NS:
                await self._driver.perform(KeepFeed(volume, FEED_EVENTS_MAX))
            elif must_stop(tables, feed, before_ns) or has_expired_event(tables, feed, before_ns):
                await self._driver.perform(TrimFeed(volume, before_ns))
            else:
                break
        else:
            self._unrecorded.pop(volume, None)
        self._watched.discard(volume)

    def _is_live(self, volume: int) -> bool:
        volumes = self._state.tables.volumes
        return volumes.exists(volume) and not volumes.get(volume).removed
