"""Cursors: positions in a feed, as text that names the cluster, its history and the volume."""

import re
from typing import NamedTuple

from ....fs.codec import checksum
from ....fs.errors import Code, TideError
from ..tables.catalog import Tables
from ..tables.feeds import FeedRecord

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
    """Decode a cursor. INVALID if it is malformed, or from another cluster or history."""
    match = _FORM.fullmatch(text)
    if match is None or match[2] != _check_digits(match[1]):
        raise TideError(Code.INVALID, f"{text[:_SHOWN_MAX]!r} is not a cursor of a change feed")
    cluster, history, volume, begun, *position = (int(one, 16) for one in match[1].split("-")[:-1])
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
    feed, position = tables.feeds.running(volume), cursor.position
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
