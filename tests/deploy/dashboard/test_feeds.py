"""The sharing and the pace of feeds, on a simulated clock."""

import json

import trio
from tidefs.deploy.dashboard import feeds as module
from tidefs.deploy.dashboard.feeds import EventStream, Feeds, polled
from tidefs.deploy.dashboard.web import to_json


class Source:
    """Counts its queries. A query takes ``duration_s``, and raises ``error`` if there is one."""

    def __init__(self, nursery):
        self.queries, self.duration_s, self.error = 0, 0, None
        self.feeds = Feeds(nursery)
        self.feeds.add("count", polled(self.query))

    async def query(self, feed):
        self.queries += 1
        await trio.sleep(self.duration_s)
        if self.error:
            raise self.error
        return self.queries


class Tab:
    def __init__(self, nursery, source):
        self.events, self.closed = [], trio.Event()
        self.confirmations = 0
        nursery.start_soon(EventStream(source.feeds, {"count"}), {}, self.receive, self.send)

    async def receive(self):
        await self.closed.wait()
        return {"type": "http.disconnect"}

    async def send(self, message):
        lines = message.get("body", b"").splitlines()
        self.confirmations += lines.count(b": count")
        self.events += [json.loads(line[5:]) for line in lines if line.startswith(b"data:")]


async def test_tabs_share_one_producer_which_runs_only_for_them(nursery, autojump_clock):
    source = Source(nursery)
    await trio.sleep(60)
    assert source.queries == 0
    tabs = [Tab(nursery, source) for _ in range(20)]
    await trio.sleep(9)
    assert source.queries == 5
    assert all([one["value"] for one in tab.events] == [1, 2, 3, 4, 5] for tab in tabs)
    for tab in tabs[1:]:
        tab.closed.set()
    await trio.sleep(60)
    assert tabs[0].events[-1]["value"] == source.queries == 35
    tabs[0].closed.set()
    await trio.sleep(module.LINGER_S + 1)
    before = source.queries
    await trio.sleep(600)
    assert (source.queries, source.feeds.running) == (before, {})
    tab = Tab(nursery, source)
    await trio.sleep(1)
    assert [one["value"] for one in tab.events] == [before + 1]


async def test_an_unchanged_value_is_confirmed_and_not_sent_again(nursery, autojump_clock):
    async def query(feed):
        return "same"

    source = Source(nursery)
    source.feeds.add("count", polled(query))
    tab = Tab(nursery, source)
    await trio.sleep(9)
    assert ([one["value"] for one in tab.events], tab.confirmations) == (["same"], 4)


async def test_a_late_or_failed_query_marks_the_value_as_out_of_date(nursery, autojump_clock):
    source = Source(nursery)
    tab = Tab(nursery, source)
    await trio.sleep(1)
    source.duration_s, source.error = 10, ConnectionError("no leader")
    await trio.sleep(40)
    assert tab.events[1:] == [{"error": module.LATE}, {"error": "no leader"}]
    source.duration_s, source.error = 0, None
    await trio.sleep(12)
    assert "value" in tab.events[-1]


async def test_a_costly_query_is_repeated_less_often_but_at_once_after_a_change(
    nursery, autojump_clock
):
    source = Source(nursery)
    source.duration_s = 0.5
    tab = Tab(nursery, source)
    await trio.sleep(20)
    assert [one["pause_s"] for one in tab.events] == [2, 30]
    source.feeds.refresh()
    await trio.sleep(1)
    assert len(tab.events) == 3


async def test_an_error_at_the_end_of_a_feed_does_not_end_the_server(nursery, autojump_clock):
    async def query(feed):
        feed.scope.cancel()
        raise ConnectionError("no leader")

    source = Source(nursery)
    source.feeds.add("count", polled(query))
    Tab(nursery, source).closed.set()
    await trio.sleep(60)
    assert source.feeds.running == {}


def test_json_keeps_large_integers_and_bytes_that_are_not_utf_8():
    assert to_json({"a": (2**53 - 1, 2**53, True, "\udcff\n")}) == (
        '{"a":[9007199254740991,"9007199254740992",true,"\\udcff\\n"]}'
    )
