"""The HTTP endpoint on loopback, with well-behaved, slow and broken clients."""

import logging
import os
import subprocess
import sys

import pytest
import trio
from tidefs.deploy.local_cluster.tcp_ports import free_ports
from tidefs.fs.messages.monitoring import Sample
from tidefs.fs.metrics import endpoint
from tidefs.fs.metrics.latencies import Latencies
from tidefs.fs.ports.network_real import RealNetwork
from tidefs.tests.metaserver.live import until
from tidefs.tests.monitoring.scraping import values

GET = b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n"


class Served:
    def __init__(self, nursery, caplog):
        (self.port,) = free_ports(1)
        self.samples = [Sample("chunks", 7)]
        self.collections = 0
        self._nursery, self._caplog = nursery, caplog
        caplog.set_level(logging.INFO)

    def start(self):
        address = f"127.0.0.1:{self.port}"
        self._nursery.start_soon(endpoint.serve_metrics, RealNetwork(), address, self._collect)

    async def listening(self):
        await until(lambda: "serving metrics" in self._caplog.text)

    async def _collect(self):
        self.collections += 1
        return list(self.samples)

    async def connect(self):
        return await trio.open_tcp_stream("127.0.0.1", self.port)

    async def ask(self, *pieces):
        """Send a request in pieces; return the status and the body of the response."""
        async with await self.connect() as stream:
            for piece in pieces:
                await stream.send_all(piece)
                await trio.testing.wait_all_tasks_blocked()
            head, _, body = b"".join([part async for part in stream]).partition(b"\r\n\r\n")
        return int(head.split()[1]), body.decode()


@pytest.fixture
async def served(nursery, caplog):
    served = Served(nursery, caplog)
    served.start()
    await served.listening()
    return served


async def test_a_request_may_arrive_in_pieces(served):
    status, body = await served.ask(GET[:7], GET[7:-1], GET[-1:])
    assert (status, values(body, "chunks")) == (200, [7])
    assert "# HELP tidefs_chunks Chunks of file data." in body


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (b"GET /metrics?x=1 HTTP/1.0\n\n", 200),
        (b"GET /../etc/passwd HTTP/1.1\r\n\r\n", 404),
        (b"POST /metrics HTTP/1.1\r\n\r\n", 405),
        (b"\x16\x03\x01\xff\0\r\n\r\n", 400),
        (b"\r\n\r\n", 400),
        (b"G" * endpoint.HEAD_MAX_BYTES, 431),
    ],
    ids=lambda value: repr(value)[:30],
)
async def test_other_requests(served, request_, status):
    assert (await served.ask(request_))[0] == status
    assert (await served.ask(GET))[0] == 200


async def test_head_has_no_body(served):
    assert await served.ask(GET.replace(b"GET", b"HEAD")) == (200, "")


async def test_idle_connections_do_not_lock_a_scrape_out(served, monkeypatch):
    monkeypatch.setattr(endpoint, "EXCHANGE_TIMEOUT_S", 3_600)
    idle = [await served.connect() for _ in range(endpoint.CONNECTIONS_MAX + 5)]
    assert (await served.ask(GET))[0] == 200
    for stream in idle[:6]:
        assert await stream.receive_some() == b""
    for stream in idle:
        await stream.aclose()


async def test_a_slow_client_is_disconnected(served, monkeypatch):
    monkeypatch.setattr(endpoint, "EXCHANGE_TIMEOUT_S", 0.05)
    async with await served.connect() as stream:
        assert await stream.receive_some() == b""


async def test_a_client_that_disconnects_early_does_no_harm(served):
    served.samples = [Sample("chunks", 1, {"long": "x" * 8_000_000})]
    async with await served.connect() as stream:
        await stream.send_all(GET)
        await stream.receive_some(1)
    status, body = await served.ask(GET)
    assert (status, body.count("x" * 1_000_000)) == (200, 8)


async def test_frequent_scrapes_share_one_collection(served, monkeypatch):
    monkeypatch.setattr(endpoint, "CACHE_S", 3_600)
    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(served.ask, GET)
    assert served.collections == 1


async def test_a_failed_collection_is_an_error_of_that_scrape_only(served, monkeypatch, caplog):
    monkeypatch.setattr(endpoint, "CACHE_S", 0)
    served.samples = None
    assert (await served.ask(GET))[0] == 500
    assert "collecting the metrics failed" in caplog.text
    served.samples = []
    assert await served.ask(GET) == (200, "")


async def test_names_are_escaped(served):
    path = os.fsdecode(b'/a"b\\c\n} 1\xff')
    served.samples = [Sample("process_info", 1, {"mountpoint": path})]
    _, body = await served.ask(GET)
    assert values(body, "process_info", mountpoint='/a"b\\c\n} 1\\xff') == [1]


async def test_histograms_are_cumulative(served):
    latencies = Latencies()
    for seconds in (0.001, 0.002, 60):
        latencies.observe("Open", seconds)
    name = "request_duration_seconds"
    served.samples = latencies.samples(name, "request")
    _, body = await served.ask(GET)
    bounds = ("0.0005", "0.001", "10.0", "+Inf")
    assert [values(body, f"{name}_bucket", le=bound) for bound in bounds] == [[0], [1], [2], [3]]
    assert values(body, f"{name}_count", request="Open") == [3]
    assert values(body, f"{name}_sum") == [pytest.approx(60.003)]


async def test_a_port_in_use_is_reported_and_taken_when_it_is_free(nursery, caplog, monkeypatch):
    monkeypatch.setattr(endpoint, "LISTEN_AGAIN_S", 0.01)
    served = Served(nursery, caplog)
    other = await RealNetwork().listen(f"tcp:127.0.0.1:{served.port}")
    served.start()
    await until(lambda: "another process listens there" in caplog.text)
    other.close()
    await served.listening()
    assert (await served.ask(GET))[0] == 200
    assert caplog.text.count("metrics are not served") == 1


@pytest.mark.full
def test_a_process_without_an_endpoint_does_not_import_the_library():
    modules = ("metaserver.server", "chunkserver.server", "deploy.cli.commands.mount")
    imports = ", ".join(f"tidefs.{name}" for name in (*modules, "deploy.cli.commands.status"))
    code = f"import sys, {imports}; sys.exit('prometheus_client' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
