"""Operations on change feeds: KeepFeed, TrimFeed and ReportCloses."""

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Done, Message
from ....fs.messages.feed import ReportCloses
from ....fs.replicated_limits import FEED_CLOSES_MAX, FEED_TRIMMED_AT_ONCE
from ..effects import Context, FeedsChanged
from ..entries import KeepFeed, TrimFeed
from ..feed.recording import Recorder
from ..tables.catalog import Tables
from ..tables.feeds import FeedRecord
from .registry import Perform, operation, session_operation

EVENTS_END = 1 << 63


@operation(KeepFeed)
def keep_feed(tables: Tables, request: KeepFeed, payload: Buffer) -> Perform:
    """Apply ``KeepFeed``."""
    tables.volumes.require(request.volume)
    if not 0 < request.events_max < EVENTS_END:
        raise TideError(Code.INVALID, f"a feed of {request.events_max} events")

    def perform(context: Context) -> Message:
        feed = tables.feeds.records.get(request.volume) or FeedRecord(request.volume, 0, 0, 0)
        if tables.feeds.running(request.volume) is None:
            feed.restart(context.log_index)
            context.effects.append(FeedsChanged())
        feed.is_on = True
        feed.events_max = request.events_max
        feed.watched_ns = context.cluster_ns
        tables.feeds.put(feed)
        return Done()

    return perform


@operation(TrimFeed)
def trim_feed(tables: Tables, request: TrimFeed, payload: Buffer) -> Perform:
    """Apply ``TrimFeed``."""
    feed = tables.feeds.records.get(request.volume)

    def perform(context: Context) -> Message:
        if feed is None:
            return Done()
        if must_stop(tables, feed, request.before_ns):
            feed.is_on = False
            feed.restart(context.log_index)
            context.effects.append(FeedsChanged())
        for _ in range(FEED_TRIMMED_AT_ONCE):
            if not has_expired_event(tables, feed, request.before_ns):
                break
            tables.feeds.drop_first(feed)
        tables.feeds.put(feed)
        return Done()

    return perform


def must_stop(tables: Tables, feed: FeedRecord, before_ns: int) -> bool:
    """Whether a feed records although its last watcher was before this time, or its volume is
    gone."""
    return feed.is_on and (feed.watched_ns < before_ns or not tables.volumes.exists(feed.volume))


def has_expired_event(tables: Tables, feed: FeedRecord, before_ns: int) -> bool:
    """Whether the oldest event of a feed is from before this time, or cannot be read any more."""
    return feed.first < feed.end and (
        feed.first < feed.start
        or tables.feeds.event(feed.volume, feed.first).cluster_ns < before_ns
    )


@session_operation(ReportCloses)
def report_closes(tables: Tables, request: ReportCloses, session: int) -> Perform:
    """Apply ``ReportCloses``."""
    check_closes(len(request.inodes))

    def perform(context: Context) -> Message:
        recorder = Recorder(tables, context)
        recorder.record_closes(request.inodes, tables.sessions.machine(session))
        recorder.finish()
        return Done()

    return perform


def check_closes(count: int) -> None:
    """Check the number of closed files in one entry."""
    if count > FEED_CLOSES_MAX:
        raise TideError(Code.TOO_LARGE, f"{count} closed files; the limit is {FEED_CLOSES_MAX}")
