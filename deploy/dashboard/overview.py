"""The feeds of the Overview page: ``status``, which the frame also shows, and ``activity``."""

from collections import deque
from functools import partial
from typing import Any

import trio
from starlette.routing import Route

from ...fs.errors import TideError
from ...fs.ids import ServerId, server_name
from ...fs.labels import value_of
from ...fs.messages.chunkservers import Chunkservers, ListChunkservers
from ...fs.messages.hello import CHUNKSERVER
from ...fs.messages.monitoring import Activity, GetActivity
from ...fs.ports.clock import RealClock
from ..admin.leader.group_view import ACCESS_REFUSALS, GroupObserver, GroupView
from ..admin.leader.target import Target
from ..admin.reports.activity import POLL_MAX_S, ActivityWatch
from ..admin.reports.cluster_report import observe_status
from ..admin.reports.group_status import group_report
from ..admin.reports.headline import headline
from ..admin.reports.member_health import Survey, survey
from ..admin.results import Status
from ..admin.servers.chunkserver_commands import state_of
from ..admin.tasks import background
from ..terminal.exits import failure_of
from .context import Context
from .feeds import REFUSED_RETRY_S, Feed

STATUS_PAUSE_S = 1
SURVEY_PAUSE_S = 3
FIRST_SURVEY_S = 1
SAMPLE_S = 2
SESSIONS_PER_S = 50
"""For each sample, the leader queries every session. With many sessions, samples are longer."""
HISTORY_S = 300

_clock = RealClock()


def routes(context: Context) -> list[Route]:
    """Register the feeds."""
    overview = Overview(context)
    context.feeds.add("status", overview.produce_status)
    context.feeds.add("activity", overview.produce_activity)
    return []


class MemberClusters:
    """The latest survey. It runs apart, so that no member cluster delays the home's status."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._latest: Survey = [], []
        self._is_known = trio.Event()
        self._is_current = False

    async def latest(self, home: Target, observer: GroupObserver, view: GroupView) -> Survey:
        async def refresh() -> None:
            self._latest = await survey(home, observer, view)
            self._is_known.set()
            await trio.sleep(SURVEY_PAUSE_S)
            self._is_current = False

        if not self._is_current:
            self._is_current = True
            self._nursery.start_soon(refresh)
        with trio.move_on_after(FIRST_SURVEY_S):
            await self._is_known.wait()
        return self._latest


class Overview:
    """The producers, and what they remember from earlier queries."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._sessions = 0
        self._samples: deque[tuple[float, dict[str, Any]]] = deque()
        """The wall-clock time and the rates of each sample. Empty rates mark a gap."""
        self._refusal = ("", 0.0)
        """Why the leader does not list its chunkservers, and when to ask again."""

    async def produce_status(self, feed: Feed) -> None:
        """Publish the status, with its first line, the members and the failure domains."""
        async with background() as nursery:
            await self._publish_status(feed, MemberClusters(nursery))

    async def _publish_status(self, feed: Feed, others: MemberClusters) -> None:
        connection = self._context.connection
        peak = 0
        leader = None
        while True:
            status, view, domains = await feed.in_time(partial(self._query_status, others))
            planned = [int(server, 16) for server in status.in_maintenance]
            group = group_report(connection.target, view, planned)
            if leader not in (None, group.leader):
                self._context.feeds.refresh()
            leader = group.leader
            self._sessions = status.sessions
            if status.reachable:
                missing = status.under_replicated_chunks
                peak = max(peak, missing) if missing else 0
            details = {"members": group.members, "term": group.term, "under_replicated_peak": peak}
            feed.publish(vars(status) | details | domains | {"headline": headline(status)})
            await trio.sleep(STATUS_PAUSE_S)

    async def _query_status(
        self, others: MemberClusters
    ) -> tuple[Status, GroupView, dict[str, Any]]:
        connection = self._context.connection
        observer = connection.observer()
        status, _, view = await observe_status(connection.target, observer, others.latest)
        listed = None
        (reason, retry_at) = self._refusal
        if status.reachable and view.leader is not None and trio.current_time() >= retry_at:
            try:
                listed = await observer.client.call(view.leader.addresses, ListChunkservers())
            except TideError as error:
                reason = failure_of(error).message
                if error.code in ACCESS_REFUSALS:
                    self._refusal = reason, trio.current_time() + REFUSED_RETRY_S
        unknown = reason if listed is None and status.reachable else ""
        return status, view, _by_domain(status, listed) | {"domains_unknown": unknown}

    async def produce_activity(self, feed: Feed) -> None:
        """Publish the rates of the whole cluster for the last HISTORY_S, as one list per rate,
        and the latest rates of each active client."""

        async def call() -> Activity:
            return await (await self._context.connection.reader()).call(GetActivity())

        watch = ActivityWatch(lambda: feed.in_time(call))
        self._mark_gap()
        while True:
            seconds = min(POLL_MAX_S, max(SAMPLE_S, self._sessions / SESSIONS_PER_S))
            interval = await watch.measure(seconds)
            if interval.interrupted:
                self._mark_gap()
            now_s = round(_clock.wall_ns() / 1e9, 1)
            rates = interval.total()
            if self._samples and now_s < self._samples[-1][0]:
                self._samples.clear()  # the clock was set back
            self._samples.append((now_s, rates))
            while self._samples[0][0] < now_s - HISTORY_S:
                self._samples.popleft()
            series = {name: [sample.get(name) for _, sample in self._samples] for name in rates}
            times = [time_s for time_s, _ in self._samples]
            clients = interval.as_builtins()["clients"]
            feed.publish({"times": times, "series": series, "clients": clients})

    def _mark_gap(self) -> None:
        if self._samples and self._samples[-1][1]:
            self._samples.append((self._samples[-1][0] + 0.01, {}))


def _by_domain(status: Status, listed: Chunkservers | None) -> dict[str, Any]:
    """The chunkservers, each with its failure domain if the leader has listed the labels."""
    label = listed.domain_label if listed else ""
    details = {
        server_name(ServerId(chunkserver.server)): chunkserver
        for chunkserver in (listed.servers if listed else ())
    }
    chunkservers = []
    for server in status.servers:
        if server.role == CHUNKSERVER:
            chunkserver = details.get(server.id)
            domain = value_of(chunkserver.labels, label) if chunkserver else ""
            state = state_of(chunkserver) if chunkserver and server.state == "up" else server.state
            chunkservers.append(vars(server) | {"domain": domain, "state": state})
    return {"domain_label": label, "chunkservers": chunkservers}
