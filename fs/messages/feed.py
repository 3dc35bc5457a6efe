"""The change feed of a volume: its events, and the requests that read it (method numbers 0x0c8.).

A *cursor* is a position between two events, as opaque text. It is the same on every member, so it
survives a failover. No request waits for events: a reader that has reached the end is sent one
``FeedGrew`` when there are more.
"""

from enum import IntEnum

import msgspec

from ..attributes import Kind
from ..permissions import SUPERUSER
from .base import Done, Message, Notice, Request, method
from .meta import Change

FEED_XATTR = b"system.tidefs.feed."
"""The prefix of the attributes through which a mount relays a watch: `client/feed/relay.py`."""


class EventKind(IntEnum):
    """What has happened. The numbers are in the state and on the wire."""

    CREATE = 1
    MODIFY = 2
    CLOSE_WRITE = 3
    ATTRIB = 4
    DELETE = 5
    MOVE = 6
    EXCHANGE = 7

    @property
    def label(self) -> str:
        """The name that users see, such as ``close-write``."""
        return self.name.lower().replace("_", "-")


class Event(Message):
    """One change, as one watcher sees it. Names and paths are those at the time of the change.

    ``cursor``: the position after this event. ``path``: relative to the watched directory. For that
    directory itself, ``path`` and ``name`` are empty and ``directory`` is 0. ``time_ns``: the
    cluster's wall-clock time when the change was applied. ``session``: the session that sent the
    change; 0: the leader made it.

    ``old_*``: the previous place, for MOVE and EXCHANGE. ``replaced``: the inode that had the new
    name before a CREATE, MOVE or EXCHANGE; 0: none. After an EXCHANGE it has the old name.

    ``is_moved``: this CREATE or DELETE is a rename of which the watcher sees only one end.
    ``is_implied``: this CREATE is an existing entry of a directory that has just become visible,
    or this MOVE of the watched directory is the rename of a directory above it.
    """

    cursor: str
    kind: EventKind
    inode: int
    file_kind: Kind
    directory: int
    name: bytes
    path: bytes
    time_ns: int
    session: int
    old_directory: int = 0
    old_name: bytes = b""
    old_path: bytes = b""
    replaced: int = 0
    replaced_kind: Kind | None = None
    is_moved: bool = False
    is_implied: bool = False


class FeedOpened(Message):
    """The volume of the watched directory, and the cursor from which to read. ``is_late``: the feed
    may lack changes that other clients have made within ``ago_ms``."""

    volume: int
    cursor: str
    is_late: bool = False


@method(0x0C80)
class OpenFeed(Request[FeedOpened]):
    """Begin to watch a directory, from ``cursor`` or, if that is empty, from now. The first watcher
    of a volume starts its feed. Without a cursor, ``ago_ms`` includes the events of that period, as
    far as the feed has them.

    CURSOR_EXPIRED: events after the cursor were trimmed, or the directory has since replaced
    another. INVALID: the cursor is malformed, in the future, or from another volume, cluster or
    history. ACCESS_DENIED: the user ``uid`` with ``groups`` may not list the directory. The limits
    of the machine's access apply as well.
    """

    inode: int
    cursor: str = ""
    uid: int = SUPERUSER
    groups: list[int] = msgspec.field(default_factory=list)
    ago_ms: int = 0


class FeedPage(Message):
    """Some events, and the cursor from which to continue. The cursor advances even if the watcher
    sees none of the examined events. ``end``: there are no further events yet."""

    events: list[Event]
    cursor: str
    end: bool


@method(0x0C81)
class ReadFeed(Request[FeedPage]):
    """Read the events after ``cursor`` in a directory or, with ``recursive``, in its subtree within
    the volume. The errors are those of ``OpenFeed``, and STALE_HANDLE after the last event of a
    directory that was removed."""

    directory: int
    cursor: str
    recursive: bool
    uid: int = SUPERUSER
    groups: list[int] = msgspec.field(default_factory=list)


@method(0x0C82)
class FeedGrew(Notice):
    """Metaserver to client: there are events after the last page with ``end``."""

    volume: int


# --- for writers ---------------------------------------------------------------------------------


@method(0x0C83)
class AnnounceFeeds(Request[Done]):
    """Metaserver to client: exactly these volumes have a feed, so report closes in them. It is sent
    when a feed starts or stops, and on each new connection while there is a feed."""

    volumes: list[int]


@method(0x0C84)
class FileIsIn(Notice):
    """Metaserver to client: a file that the session has changed is in this volume, which has no
    feed. It is sent only while other volumes have one, and saves the report of the close."""

    inode: int
    volume: int


@method(0x0C85)
class ReportCloses(Change[Done]):
    """Report that no process of the session has these files open for writing any more, and that all
    their data is committed. At most FEED_CLOSES_MAX. Files without a name or a feed are ignored."""

    inodes: list[int]
