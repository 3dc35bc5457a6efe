"""Serves the metrics of one metaserver over HTTP, and answers ``GetSamples`` and
``GetActivity``."""

from contextlib import suppress

import trio

from ....fs.codec import pack
from ....fs.errors import TideError
from ....fs.ids import ServerId, server_name
from ....fs.messages.base import Done, Message
from ....fs.messages.hello import METASERVER
from ....fs.messages.monitoring import Sample
from ....fs.metrics.catalog import labelled, process_info
from ....fs.metrics.request_meter import RequestMeter
from ....fs.ports import Ports
from ....fs.rpc.peer import Incoming
from ...config import MetaserverConfig
from ...replication.driver import Driver
from ..member_status import MemberView
from ..term import Term
from .activity import Measurement
from .cluster_samples import cluster_samples

CONFIRM_TIMEOUT_S = 1


class Monitor:
    """The monitoring of one member. Requests are measured from startup if the server has a metrics
    endpoint, and otherwise from the first request for metrics or activity."""

    def __init__(
        self, config: MetaserverConfig, ports: Ports, driver: Driver, view: MemberView
    ) -> None:
        self.requests = RequestMeter(ports.clock)
        self.requests.is_on = bool(config.metrics)
        self._config = config
        self._disk = ports.disk
        self._driver = driver
        self._view = view
        self._server = server_name(ServerId(config.server))
        self._term: Term | None = None
        self._measurement: Measurement | None = None

    def set_term(self, term: Term | None) -> None:
        """Set the term that this member leads; None if it does not lead."""
        self._term = term
        self._end_measurement()

    # --- metrics -----------------------------------------------------------------------------

    async def samples(self) -> list[Sample]:
        """All metrics, for the HTTP endpoint."""
        values = [Sample(name, value) for name, value in [("up", 1), *self._view.metrics().values]]
        return labelled(values, server=self._server) + await self._labelled_samples()

    async def answer_samples(self, incoming: Incoming) -> None:
        """Answer a ``GetSamples``."""
        self.requests.is_on = True
        incoming.reply(Done(), [pack(await self._labelled_samples())])

    async def _labelled_samples(self) -> list[Sample]:
        space = self._disk.space()
        own = [
            process_info(METASERVER, host=self._config.host),
            Sample("disk_size_bytes", space.total_bytes),
            Sample("disk_free_bytes", space.free_bytes),
            *self.requests.samples(),
        ]
        return labelled(own, server=self._server) + await self._cluster_samples()

    async def _cluster_samples(self) -> list[Sample]:
        """The cluster metrics, or an empty list unless this member provably leads: a deposed leader
        would report stale values."""
        term = self._term
        if term is None:
            return []
        with suppress(TideError):  # the term has ended
            if not self._driver.has_lease(term.number):
                with trio.move_on_after(CONFIRM_TIMEOUT_S) as scope:
                    await self._driver.confirm()
                if scope.cancelled_caught or self._term is not term:
                    return []
            return await term.during(cluster_samples(term.leader))
        return []

    # --- activity ----------------------------------------------------------------------------

    async def answer_activity(self, incoming: Incoming, term: Term) -> None:
        """Answer a ``GetActivity``."""
        if self._measurement is None or self._measurement.is_abandoned:
            self._measurement = Measurement(term.leader)
        self.requests.is_on, self.requests.observer = True, self._observe
        incoming.reply(await self._measurement.report())

    def _observe(
        self, incoming: Incoming, outcome: Message | TideError, latency_ns: int, reply_bytes: int
    ) -> None:
        if self._measurement is None or self._measurement.is_abandoned:
            self._end_measurement()
        else:
            self._measurement.observe(incoming, outcome, latency_ns, reply_bytes)

    def _end_measurement(self) -> None:
        self._measurement = self.requests.observer = None
