"""Every mode works on the worst supported link, also if the link becomes slow later."""

import random
from collections.abc import Awaitable, Callable

import pytest
import trio
from tidefs.client.options import OFFLINE_AFTER_MS
from tidefs.client.servers.counters import Counters
from tidefs.client.servers.metaserver import MetaClient
from tidefs.fs.limits import KIB, ROUND_TRIP_MAX_MS, SESSION_LEASE_MS
from tidefs.fs.messages.chunk import ReadChunk
from tidefs.fs.ports.measuring import one_round_trip

from ..harness import compose
from ..harness.network import HostNetwork
from ..harness.slow_link import SlowLink
from ..harness.stage import Stage, play
from ..harness.user import User

pytestmark = pytest.mark.full

MODES = ["uncached", "nfs", "strict", "afs", "coda"]
WORST_S = ROUND_TRIP_MAX_MS / 1000
BYTES_PER_S = 125_000


class Site:
    """An office beside the servers, and a laptop behind a link."""

    def __init__(self, stage: Stage) -> None:
        self.stage = stage
        self.link = SlowLink(stage.cluster.network, "laptop", BYTES_PER_S)
        self.link.down.bytes_per_s = BYTES_PER_S
        stage.cluster.network.slow_links["laptop"] = self.link

    async def mount(self, mode: str, round_trip_s: float) -> None:
        self.link.round_trip_s = round_trip_s
        self.office = await self.stage.mount("office")
        self.laptop = await self.stage.mount("laptop", mode)

    async def exchange(self, name: bytes) -> None:
        await send(self.laptop, self.office, name + b" up")
        await send(self.office, self.laptop, name + b" down")


async def send(writer: User, reader: User, name: bytes) -> None:
    """Write a file that needs a chunk, and wait until the reader sees it."""
    content = random.Random(name).randbytes(32 * KIB)  # its bytes take less than READ_HEDGE_MS
    file = await writer.create((b"new " + name,), 0o644)
    await file.write(0, content)
    await file.fsync()
    await file.close()
    await writer.rename((b"new " + name,), (name,), 0)
    while name not in [one.name for one in await reader.entries(())]:  # noqa: ASYNC110
        await trio.sleep(1)
    assert (await reader.read_all((name,)))[1] == content


def run(scene: Callable[[Site], Awaitable[None]], members: int = 1) -> None:
    play(lambda stage: scene(Site(stage)), members=members, chunkservers=2, replicas=2)


@pytest.fixture(autouse=True)
def _like_tls(monkeypatch):
    """A handshake takes one more round trip."""
    connect = HostNetwork.connect

    async def connect_securely(port, address):
        with one_round_trip():
            stream = await connect(port, address)
        with one_round_trip():
            await trio.sleep(2 * port._network.propagation_s(port.host, stream.peer.host))
        return stream

    monkeypatch.setattr(HostNetwork, "connect", connect_securely)


@pytest.fixture
def links(monkeypatch):
    """The session of each link that the laptop has established."""
    found, linked = [], MetaClient._linked

    def note(meta, session):
        if meta._links._owner.host == "laptop":
            found.append(session)
        linked(meta, session)

    monkeypatch.setattr(MetaClient, "_linked", note)
    return found


@pytest.fixture
def reads(monkeypatch):
    """The chunk and the offset of each request to read."""
    found, count = [], Counters.count_request

    def note(counters, request):
        if isinstance(request, ReadChunk):
            found.append((request.handle, request.offset))
        count(counters, request)

    monkeypatch.setattr(Counters, "count_request", note)
    return found


@pytest.mark.parametrize("first_s", [WORST_S, 0], ids=["from the start", "suddenly"])
@pytest.mark.parametrize("mode", MODES)
def test_a_slow_link_causes_no_timeout(mode, first_s, links, reads, caplog, monkeypatch):
    monkeypatch.setattr(compose, "TIMEOUT_MS", OFFLINE_AFTER_MS)

    async def scene(site):
        await site.mount(mode, first_s)
        if not first_s:
            await site.exchange(b"fast")
        site.link.round_trip_s = WORST_S
        await site.exchange(b"slow")
        assert len(links) == len(set(links)) > 0
        assert "expired" not in caplog.text
        assert len(reads) == len(set(reads)) > 0, "a read was hedged"

    run(scene, members=3 if mode == "strict" else 1)


def test_a_session_survives_a_failover(links):
    async def scene(site):
        await site.mount("strict", WORST_S)
        site.stage.leader().stop(machine=True)
        await trio.sleep(2 * SESSION_LEASE_MS / 1000)
        await site.exchange(b"after")
        assert links == [links[0]] * 2

    run(scene, members=3)


@pytest.mark.parametrize("mode", ["strict", "coda"])
def test_a_mount_returns_from_an_outage_on_a_slower_link(mode):
    async def scene(site):
        await site.mount(mode, 0)
        await site.exchange(b"before")
        network = site.stage.cluster.network
        for server in site.stage.cluster.servers():
            network.block("laptop", server.host, hold=False)
            site.stage.break_connections("laptop", server.host)
        await trio.sleep(2 * SESSION_LEASE_MS / 1000)
        site.link.round_trip_s = WORST_S
        for blocked in network.blocked():
            network.open(*blocked)
        await site.exchange(b"after")

    run(scene)
