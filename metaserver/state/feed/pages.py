"""Answers OpenFeed and ReadFeed: turns stored events into the events that one watcher sees."""

import re
from bisect import bisect_left
from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from ....fs.attributes import Kind
from ....fs.codec import checksum
from ....fs.errors import Code, TideError
from ....fs.limits import FEED_PAGE_BYTES, FEED_PAGE_STEPS_MAX, FEED_RESUME_STEPS_MAX
from ....fs.messages.feed import Event, EventKind, FeedPage
from ....fs.snapshot_inodes import is_in_snapshot
from .. import keys
from ..machine import State
from ..tables.catalog import Tables
from ..tables.feeds import FeedRecord, Recorded
from .view import REMOVED, View, Watcher, is_reachable

_FORM = re.compile(r"((?:[0-9a-f]{1,16}-){5}(?:(?:[0-9a-f]{1,16}-){2})?)([0-9a-f]{4})")
_SHOWN_MAX = 80
REMEDY = "list the directory again, and watch without a cursor"


class Position(NamedTuple):
    """The position before the event ``number``. With a ``directory``, that event was delivered, and
    the entries that it has revealed were delivered up to ``cookie`` in this directory."""

    number: int
    directory: int = 0
    cookie: int = 0


class Cursor(NamedTuple):
    """A cursor of this cluster and history. ``begun``: see ``FeedRecord``."""

    volume: int
    begun: int
    position: Position


def cursor_text(tables: Tables, feed: FeedRecord, position: Position) -> str:
    """The cursor for a position. It ends in a checksum, which detects a cursor that was mistyped or
    cut short."""
    numbers = (*_origin(tables), feed.volume, feed.begun, *position)
    body = "%x-" * len(numbers) % numbers if position.directory else "%x-" * 5 % numbers[:5]
    return body + _check_digits(body)


def parse_cursor(tables: Tables, text: str) -> Cursor:
    """Decode a cursor. Raises INVALID if it is malformed, or from another cluster or history."""
    match = _FORM.fullmatch(text)
    if match is None or match[2] != _check_digits(match[1]):
        raise TideError(Code.INVALID, f"{text[:_SHOWN_MAX]!r} is not a cursor of a change feed")
    cluster, history, volume, begun, *position = (
        int(field, 16) for field in match[1].split("-")[:-1]
    )
    own_cluster, own_history = _origin(tables)
    if cluster != own_cluster:
        raise TideError(Code.INVALID, "the cursor belongs to another cluster")
    if history != own_history:
        raise TideError(
            Code.INVALID,
            "the cursor belongs to another history of this cluster, which was restored or"
            f" recovered: {REMEDY}",
        )
    return Cursor(volume, begun, Position(*position))


def feed_of(tables: Tables, cursor: Cursor, volume: int) -> FeedRecord:
    """The feed of a volume, if it has all events after a cursor. Raises CURSOR_EXPIRED, or INVALID
    for a cursor in the future or of another volume."""
    if cursor.volume != volume:
        raise TideError(Code.INVALID, "the cursor belongs to the feed of another volume")
    feed = tables.feeds.running(volume)
    position = cursor.position
    if feed is None:
        is_future = cursor.begun > tables.totals.applied_index
    else:
        reached = cursor.begun, position.number + bool(position.directory)
        is_future = reached > (feed.begun, feed.end)
    if is_future:
        raise TideError(Code.INVALID, "the cursor lies in the future: no watch has returned it")
    if feed is None or cursor.begun < feed.begun or position.number < feed.oldest:
        raise TideError(
            Code.CURSOR_EXPIRED,
            f"the change feed lacks some of the events after the cursor ({REMEDY})",
        )
    return feed


def _origin(tables: Tables) -> tuple[int, int]:
    recovery = tables.recoveries.last
    return checksum(tables.totals.cluster.encode()) >> 32, recovery.term if recovery else 0


def _check_digits(body: str) -> str:
    return f"{checksum(body.encode()) >> 48:04x}"


# --- pages ---------------------------------------------------------------------------------------

_RENAMES = (EventKind.MOVE, EventKind.EXCHANGE)


def watched_volume(state: State, watcher: Watcher) -> int:
    """The volume of a directory. Raises TideError if the watcher may not watch it at present."""
    if is_in_snapshot(watcher.directory):
        raise TideError(Code.INVALID, "snapshots and the trash have no change feed")
    directory = state.tables.inodes.directory(watcher.directory)
    if not directory.links:
        raise _removed(watcher)
    if View(state, watcher, directory.volume, keys.NUMBER_MAX).listed(directory.number) is None:
        raise TideError(Code.ACCESS_DENIED, "no permission to list the watched directory")
    return directory.volume


def cursor_since(state: State, feed: FeedRecord, wall_ns: int | None) -> str:
    """The cursor before the first event from a time on; None: after the last event."""
    numbers = range(feed.oldest, feed.end)
    skipped = len(numbers)
    if wall_ns is not None:
        event = state.tables.feeds.event
        skipped = bisect_left(
            numbers, wall_ns, key=lambda number: event(feed.volume, number).wall_ns
        )
    return cursor_text(state.tables, feed, Position(feed.oldest + skipped))


def check_resumable(state: State, watcher: Watcher, volume: int, text: str) -> None:
    """Raise the error of an unusable cursor. That includes one after which the directory has taken
    the path of another: the watcher knows the other's entries, and would get no event for them."""
    cursor = parse_cursor(state.tables, text)
    feeds = state.tables.feeds
    feed_of(state.tables, cursor, volume)
    number = cursor.position.number
    steps = 0
    for directory, now in View(state, watcher, volume, keys.NUMBER_MAX).way_up():
        if feeds.entry_at(volume, number, now.parent, now.cookie) is None:
            continue
        then = feeds.directory_at(volume, number, directory) or now
        # No event lists the entries that a directory brings along, so any predecessor counts.
        since = number if (then.parent, then.name) == (now.parent, now.name) else 0
        for ended, entry in feeds.earlier_entries(volume, now.parent):
            steps += 1
            is_other = entry.name == now.name and entry.inode != directory and ended >= since
            if is_other or steps > FEED_RESUME_STEPS_MAX:
                raise TideError(
                    Code.CURSOR_EXPIRED,
                    f"the directory has got its path only after the cursor ({REMEDY})",
                )


def read_page(state: State, watcher: Watcher, text: str) -> tuple[int, FeedPage]:
    """The volume and the next page. A directory that was removed can be read up to its removal."""
    cursor = parse_cursor(state.tables, text)
    exists = is_reachable(state, watcher.access, watcher.directory)
    volume = watched_volume(state, watcher) if exists else cursor.volume
    view = View(state, watcher, volume, cursor.position.number)
    if not state.tables.volumes.exists(volume):
        raise _removed(watcher)
    feed = feed_of(state.tables, cursor, volume)
    page = _Page(state, watcher, feed, view, cursor.position).read()
    if page.end and not exists:
        if not page.events:
            raise _removed(watcher)
        page = replace(page, end=False)
    return volume, page


def _removed(watcher: Watcher) -> TideError:
    detail = "the watched directory was removed" if watcher.access is None else REMOVED
    return TideError(Code.STALE_HANDLE, detail)


class _Page:
    """One reply. Each step advances the position, whether or not it yields an event."""

    def __init__(
        self, state: State, watcher: Watcher, feed: FeedRecord, view: View, position: Position
    ) -> None:
        self._tables = state.tables
        self._watched = watcher.directory
        self._feed = feed
        self._view = view
        self._position = position

    def read(self) -> FeedPage:
        events = []
        path_bytes = 0
        for event in self._steps():
            if event is not None:
                events.append(replace(event, cursor=self._cursor()))
                path_bytes += len(event.path) + len(event.old_path)
            if self._view.steps >= FEED_PAGE_STEPS_MAX or path_bytes >= FEED_PAGE_BYTES:
                break
        return FeedPage(events, self._cursor(), self._position.number == self._feed.end)

    def _cursor(self) -> str:
        return cursor_text(self._tables, self._feed, self._position)

    def _steps(self) -> Iterator[Event | None]:
        while (number := self._position.number) < self._feed.end:
            recorded = self._tables.feeds.event(self._feed.volume, number)
            is_delivered = self._position.directory > 0
            event = None if is_delivered else self._seen(recorded)
            revealed = self._advance(recorded)
            self._view.steps += 1
            if not is_delivered:
                self._position = Position(number, revealed) if revealed else Position(number + 1)
                yield event
            while self._position.directory:
                yield self._next_implied(recorded, revealed)

    def _advance(self, recorded: Recorded) -> int:
        """Move the view past an event. Return the directory whose entries it reveals, or 0."""
        hidden = []
        if recorded.affects_entries:
            # The inode of a CREATE has no earlier state, so the view would show its present one.
            is_new = recorded.kind == EventKind.CREATE
            subjects = filter(None, (recorded.inode, recorded.replaced))
            hidden = [inode for inode in subjects if is_new or self._view.listed(inode) is None]
        self._view.advance(recorded)
        return next((inode for inode in hidden if self._view.listed(inode) is not None), 0)

    def _next_implied(self, recorded: Recorded, top: int) -> Event | None:
        """Take one step of a depth-first walk through the tree below ``top``."""
        number, directory, cookie = self._position
        place = self._view.listed(directory) if top else None
        cookie, entry = self._view.next_entry(directory, cookie) if place else (0, None)
        if not cookie:
            left = None if place is None or place.above is None or directory == top else place.state
            self._position = (
                Position(number, left.parent, left.cookie) if left else Position(number + 1)
            )
        elif entry is not None and entry.kind == Kind.DIRECTORY and self._view.listed(entry.inode):
            self._position = Position(number, entry.inode)
        else:
            self._position = Position(number, directory, cookie)
        if place is None or entry is None:
            return None
        where = directory, entry.name, place.path_of(entry.name)
        event = _event(recorded, EventKind.CREATE, (entry.inode, entry.kind), where)
        return replace(event, is_implied=True)

    def _seen(self, recorded: Recorded) -> Event | None:
        """The event as the watcher sees it, without its cursor; None if it sees nothing."""
        if self._watched in (recorded.inode, recorded.replaced):
            return self._seen_on_watched(recorded)
        kind = EventKind(recorded.kind)
        if kind in _RENAMES and recorded.affects_entries and self._is_above(recorded):
            own = self._seen_on_watched(recorded)
            return own and replace(own, is_implied=True)
        moved = recorded.inode, recorded.file_kind
        other = recorded.replaced, recorded.replaced_kind
        new = self._where(recorded.directory, recorded.name)
        old = self._where(recorded.old_directory, recorded.old_name)
        if new is None:
            if old is None:
                return None
            if kind is EventKind.MOVE:
                return replace(_event(recorded, EventKind.DELETE, moved, old), is_moved=True)
            moved, other, new, old = other, moved, old, None
        event = _event(recorded, kind, moved, new)
        if other[0]:
            event = replace(event, replaced=other[0], replaced_kind=Kind(other[1]))
        if old is not None:
            return replace(event, old_directory=old[0], old_name=old[1], old_path=old[2])
        return replace(event, kind=EventKind.CREATE, is_moved=True) if kind in _RENAMES else event

    def _is_above(self, recorded: Recorded) -> bool:
        return any(
            directory in (recorded.inode, recorded.replaced) for directory, _ in self._view.way_up()
        )

    def _seen_on_watched(self, recorded: Recorded) -> Event | None:
        kind = EventKind(recorded.kind)
        if kind is EventKind.EXCHANGE:
            kind = EventKind.MOVE
        elif recorded.replaced == self._watched:
            kind = EventKind.DELETE
        if kind is EventKind.CREATE or self._view.listed(self._watched) is None:
            return None
        return _event(recorded, kind, (self._watched, Kind.DIRECTORY), (0, b"", b""))

    def _where(self, directory: int, name: bytes) -> tuple[int, bytes, bytes] | None:
        place = self._view.listed(directory)
        return None if place is None else (directory, name, place.path_of(name))


def _event(
    recorded: Recorded, kind: EventKind, subject: tuple[int, int], where: tuple[int, bytes, bytes]
) -> Event:
    """``subject``: the inode and its type. ``where``: its directory, name and path."""
    inode, file_kind = subject
    return Event("", kind, inode, Kind(file_kind), *where, recorded.wall_ns, recorded.session)
