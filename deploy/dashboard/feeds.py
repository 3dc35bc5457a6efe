"""Live values for all tabs. Each feed has one producer, which runs only while a tab listens."""

import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, TypeVar

import trio
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from ..admin.library_errors import library_errors
from ..admin.rpc_client import background
from .web import message_of, parameters, to_json

log = logging.getLogger(__name__)

T = TypeVar("T")
Producer = Callable[["Feed"], Awaitable[None]]

HEARTBEAT_S = 2
"""static/lib/live.js takes a much longer silence for a lost connection."""
LATE_S = 2.5
"""A query that takes longer is reported, so that the previous value does not appear current."""
LATE = "the cluster has not answered yet"
RETRY_S = 1
PAUSE_PER_QUERY = 50
"""A pause lasts this many times as long as the queries, which thus take at most 2 % of the time."""
PAUSE_MAX_S = 30


class Feed:
    """The latest event of one producer: ``{"value": ...}`` or ``{"error": message}``."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.event = b""
        self.streams: set[EventStream] = set()
        self.scope = trio.CancelScope()
        self.outdated = trio.Event()
        self._has_failed = False

    def publish(self, value: Any) -> None:
        """Send a value to all listeners, unless it equals the previous value."""
        self._send({"value": value})

    def fail(self, message: str) -> None:
        """Tell all listeners that the previous value is out of date, and why."""
        self._send({"error": message})

    def _send(self, data: dict[str, Any]) -> None:
        self._has_failed = "error" in data
        event = f"event: {self.name}\ndata: {to_json(data)}\n\n".encode()
        if event != self.event:
            self.event = event
            for stream in self.streams:
                stream.notify(self)

    async def run(self, produce: Producer) -> None:
        """Run the producer until ``scope`` is cancelled, and restart it after each error."""
        with self.scope:
            while True:
                try:
                    with library_errors():
                        await produce(self)
                except (OSError, ValueError) as error:
                    self.fail(message_of(error))
                except Exception as error:
                    log.exception("the feed %s has failed", self.name)
                    self.fail(f"internal error: {error!r}; the dashboard's terminal has details")
                await trio.sleep(RETRY_S)

    async def in_time(self, query: Callable[[], Awaitable[T]]) -> T:
        """Return the result of ``query``. While the result is late, the listeners are told so."""

        async def report() -> None:
            await trio.sleep(LATE_S)
            if not self._has_failed:
                self.fail(LATE)

        async with background() as nursery:
            nursery.start_soon(report)
            return await query()


def polled(query: Callable[[], Awaitable[Any]], pause_s: float) -> Producer:
    """A producer that repeats a query: after ``pause_s``, later if the query is costly, and at once
    after a change. One slow answer, as during an election, does not lengthen the pause."""

    async def produce(feed: Feed) -> None:
        previous_s = 0.0
        while True:
            feed.outdated = trio.Event()
            began = trio.current_time()
            value = await feed.in_time(query)
            took_s = trio.current_time() - began
            feed.publish(value)
            costly_s = min(PAUSE_MAX_S, PAUSE_PER_QUERY * min(took_s, previous_s))
            previous_s = took_s
            with trio.move_on_after(max(pause_s, costly_s)):
                await feed.outdated.wait()

    return produce


class Feeds:
    """The producers by name, and the feeds that have listeners."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._producers: dict[str, Producer] = {}
        self.running: dict[str, Feed] = {}

    def add(self, name: str, produce: Producer) -> None:
        """Register a producer. It publishes until it is cancelled, or raises an error."""
        self._producers[name] = produce

    def refresh(self) -> None:
        """Repeat all polled queries now, because the cluster was changed."""
        for feed in self.running.values():
            feed.outdated.set()

    async def events(self, request: Request) -> Response:
        """Answer a request for the feeds in the parameter ``feeds``."""
        names = set(parameters(request).get("feeds", "").split(","))
        if not names <= self._producers.keys():
            raise ValueError(f"the feeds are: {', '.join(self._producers)}")
        return EventStream(self, names)

    @contextmanager
    def listening(self, name: str, stream: "EventStream") -> Iterator[None]:
        """Notify a stream of the events of a feed. The first listener starts the producer."""
        if (feed := self.running.get(name)) is None:
            feed = self.running[name] = Feed(name)
            self._nursery.start_soon(feed.run, self._producers[name])
        feed.streams.add(stream)
        if feed.event:
            stream.notify(feed)
        try:
            yield
        finally:
            feed.streams.remove(stream)
            if not feed.streams:
                feed.scope.cancel()
                del self.running[name]


class EventStream(Response):
    """The server-sent events of one tab. A slow tab skips values, so nothing accumulates."""

    def __init__(self, feeds: Feeds, names: set[str]) -> None:
        self._feeds = feeds
        self._names = names
        self._changed: set[Feed] = set()
        self._wakeup = trio.Event()

    def notify(self, feed: Feed) -> None:
        """Note that a feed has a new event."""
        self._changed.add(feed)
        self._wakeup.set()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        headers = [(b"content-type", b"text/event-stream")]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        with ExitStack() as stack:
            for name in self._names:
                stack.enter_context(self._feeds.listening(name, self))
            async with background() as nursery:
                nursery.start_soon(self._send_events, send)
                while (await receive())["type"] != "http.disconnect":
                    pass

    async def _send_events(self, send: Send) -> None:
        while True:
            changed, self._changed, self._wakeup = self._changed, set(), trio.Event()
            text = b"".join(feed.event for feed in changed) or b":\n\n"
            await send({"type": "http.response.body", "body": text, "more_body": True})
            with trio.move_on_after(HEARTBEAT_S):
                await self._wakeup.wait()
