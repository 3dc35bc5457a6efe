"""Checks that each feed has exactly its events, and that each preserved state has one. Pure."""

from collections import Counter
from collections.abc import Iterator

from ....fs.codec import unpack
from .. import keys
from ..tables.catalog import Tables
from ..tables.feeds import Recorded, preserved_keys
from .finding import Finding, found


def check_feeds(tables: Tables) -> Iterator[Finding]:
    """Yield all findings."""
    feeds, stored, stray = tables.feeds.records, Counter[int](), set()
    for key, _ in tables.kv.scan(keys.FEED_EVENT):
        volume = keys.first_number(key)
        feed = feeds.get(volume)
        if feed is not None and feed.first <= keys.last_number(key) < feed.end:
            stored[volume] += 1
        else:
            stray.add(volume)
    for prefix in (keys.FEED_DIRECTORY, keys.FEED_ENTRY):
        for key, _ in tables.kv.scan(prefix):
            if not _has_event(tables, key):
                stray.add(keys.first_number(key))
    for volume in sorted(stray):
        yield found(f"the change feed of volume {volume}", "it has records that it does not count")
    for feed in feeds.values():
        if missing := feed.end - feed.first - stored[feed.volume]:
            yield found(f"the change feed of volume {feed.volume}", f"it lacks {missing} events")


def _has_event(tables: Tables, key: bytes) -> bool:
    volume, number = keys.first_number(key), keys.last_number(key)
    packed = tables.kv.get(keys.paired(keys.FEED_EVENT, volume, number))
    return packed is not None and key in preserved_keys(volume, number, Recorded(*unpack(packed)))
