"""The change feeds of volumes: their events, and the records that events have overwritten.

Events are numbered consecutively within a feed. They hold directories and names, not paths, so the
cost of recording one does not depend on the depth of the tree. Instead, an event that changes a
directory or a directory entry preserves the previous state under its own number. The state *at* a
number, which is the state before that event, is then the first preserved one from that number on,
or else the present one. Preserved states are trimmed with their event.
"""

from collections.abc import Iterator
from functools import cached_property
from typing import NamedTuple

import msgspec

from ....fs.codec import pack, unpack_stored
from .. import keys
from ..kv import KeyValue


class FeedRecord(msgspec.Struct):
    """One feed. The events from ``first`` to ``end - 1`` are stored.

    ``begun``: the index of the log entry from which the feed has no gap. ``start``: the first event
    after that entry. ``watched_ns``: the cluster time at which it last had a watcher. A feed that
    is not ``is_on`` records nothing, and is deleted with its last event.
    """

    volume: int
    begun: int
    events_max: int
    watched_ns: int
    is_on: bool = True
    first: int = 1
    start: int = 1
    end: int = 1

    @property
    def oldest(self) -> int:
        """The number of the oldest event that watchers can read."""
        return max(self.first, self.start)

    def restart(self, log_index: int) -> None:
        """Expire all cursors, because events are missing."""
        self.begun = log_index
        self.start = self.end


class Recorded(NamedTuple):
    """A stored event: see ``Event``. ``directory`` is 0 for the root of the volume.

    ``affects_entries``: the event changes the place or the permissions of a directory with entries.
    """

    kind: int
    cluster_ns: int
    wall_ns: int
    session: int
    inode: int
    file_kind: int
    directory: int
    name: bytes
    cookie: int = 0
    old_directory: int = 0
    old_name: bytes = b""
    old_cookie: int = 0
    replaced: int = 0
    replaced_kind: int = 0
    affects_entries: bool = False


class DirectoryState(NamedTuple):
    """The place and the permissions of a directory. ``parent`` is 0 for the root of the volume."""

    parent: int
    name: bytes
    cookie: int
    mode: int
    uid: int
    gid: int
    acl: bytes | None


class EntryState(NamedTuple):
    """A directory entry. ``inode`` 0: it has not been created yet."""

    inode: int = 0
    kind: int = 0
    name: bytes = b""


class Feeds:
    """The feeds of all volumes."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv

    @cached_property
    def records(self) -> dict[int, FeedRecord]:
        """All feeds by volume, including those that have stopped."""
        found = (FeedRecord(*unpack_stored(packed)) for _, packed in self._kv.scan(keys.FEED))
        return {feed.volume: feed for feed in found}

    def running(self, volume: int) -> FeedRecord | None:
        """The feed of a volume, if it records events."""
        feed = self.records.get(volume)
        return feed if feed is not None and feed.is_on else None

    def put(self, feed: FeedRecord) -> None:
        """Write a feed, or delete it if it has stopped and has no events left."""
        key = keys.numbered(keys.FEED, feed.volume)
        if feed.is_on or feed.first < feed.end:
            self.records[feed.volume] = feed
            self._kv.put(key, pack(feed))
        else:
            del self.records[feed.volume]
            self._kv.delete(key)

    # --- events

    def append(self, feed: FeedRecord, event: Recorded) -> int:
        """Store an event and return its number. The caller stores the feed."""
        self._kv.put(keys.paired(keys.FEED_EVENT, feed.volume, feed.end), pack(event))
        feed.end += 1
        if feed.end - feed.first > feed.events_max:
            self.drop_first(feed)
        return feed.end - 1

    def event(self, volume: int, number: int) -> Recorded:
        """A stored event."""
        packed = self._kv.get(keys.paired(keys.FEED_EVENT, volume, number))
        assert packed is not None, f"the feed of volume {volume} lacks event {number}"
        return Recorded(*unpack_stored(packed))

    def drop_first(self, feed: FeedRecord) -> None:
        """Delete the oldest event, and the states that it has preserved. The caller stores the
        feed."""
        volume = feed.volume
        number = feed.first
        for key in preserved_keys(volume, number, self.event(volume, number)):
            self._kv.delete(key)
        self._kv.delete(keys.paired(keys.FEED_EVENT, volume, number))
        feed.first += 1

    # --- preserved states

    def preserve_directory(
        self, volume: int, number: int, directory: int, state: DirectoryState
    ) -> None:
        """Store the state that a directory had before an event."""
        self._kv.put(keys.tripled(keys.FEED_DIRECTORY, volume, directory, number), pack(state))

    def preserve_entry(
        self, volume: int, number: int, directory: int, cookie: int, state: EntryState
    ) -> None:
        """Store the state that a directory entry had before an event."""
        self._kv.put(_entry_key(volume, directory, cookie, number), pack(state))

    def directory_at(self, volume: int, number: int, directory: int) -> DirectoryState | None:
        """The state of a directory before an event; None: it has not changed since."""
        prefix = keys.paired(keys.FEED_DIRECTORY, volume, directory)
        after = keys.tripled(keys.FEED_DIRECTORY, volume, directory, number - 1)
        for _, packed in self._kv.scan(prefix, after):
            return DirectoryState(*unpack_stored(packed))
        return None

    def entry_at(self, volume: int, number: int, directory: int, cookie: int) -> EntryState | None:
        """The state of a directory entry before an event; None: it has not changed since."""
        prefix = keys.tripled(keys.FEED_ENTRY, volume, directory, cookie)
        for _, packed in self._kv.scan(prefix, _entry_key(volume, directory, cookie, number - 1)):
            return EntryState(*unpack_stored(packed))
        return None

    def earlier_entries(self, volume: int, directory: int) -> Iterator[tuple[int, EntryState]]:
        """The preserved states of a directory's entries, each after the event that has ended it."""
        for key, packed in self._kv.scan(keys.paired(keys.FEED_ENTRY, volume, directory)):
            yield keys.last_number(key), EntryState(*unpack_stored(packed))

    def next_changed_cookie(self, volume: int, directory: int, cookie: int) -> int:
        """The next cookie of a directory whose entry has a preserved state; 0: there is none."""
        prefix = keys.paired(keys.FEED_ENTRY, volume, directory)
        for key, _ in self._kv.scan(prefix, _entry_key(volume, directory, cookie, keys.NUMBER_MAX)):
            return keys.last_number(key[:-8])
        return 0


def preserved_keys(volume: int, number: int, event: Recorded) -> Iterator[bytes]:
    """The keys under which an event may have preserved a state."""
    for inode in filter(None, (event.inode, event.replaced)):
        yield keys.tripled(keys.FEED_DIRECTORY, volume, inode, number)
    if event.cookie:
        yield _entry_key(volume, event.directory, event.cookie, number)
    if event.old_cookie:
        yield _entry_key(volume, event.old_directory, event.old_cookie, number)


def _entry_key(volume: int, directory: int, cookie: int, number: int) -> bytes:
    return keys.tripled(keys.FEED_ENTRY, volume, directory, cookie) + number.to_bytes(8, "big")
