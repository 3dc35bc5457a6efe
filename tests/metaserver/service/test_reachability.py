"""Servers that send heartbeats, but accept no connection at their recorded address."""

import socket
from contextlib import closing, suppress
from functools import partial

import pytest
import trio
from tidefs.fs.errors import Code
from tidefs.fs.messages.base import Done
from tidefs.fs.messages.health import WARNING
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.messages.maintenance import StartMaintenance
from tidefs.fs.process.config import Duration
from tidefs.fs.rpc.handshake import Identity
from tidefs.fs.rpc.peer import no_requests, serve
from tidefs.metaserver.service import reachability
from tidefs.tests.metaserver.live import CLUSTER, FakeChunkserver, Metaserver
from tidefs.tests.metaserver.placing import refused

from .alerts import clears, fires

HOUR_MS = 3_600_000


@pytest.fixture
async def server(tmp_path, nursery):
    return await Metaserver(tmp_path, nursery, chunkserver_dead=Duration(5_000)).start()


@pytest.fixture
def closed_port():
    """A port of this test that refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved


def address_of(reserved):
    return f"tcp:127.0.0.1:{reserved.getsockname()[1]}"


async def listen(server, number, address="tcp:127.0.0.1:0", handler=no_requests):
    ports, identity = server.ports(), Identity(CLUSTER, "chunkserver", number)
    listener = await ports.network.listen(address)

    async def run():
        with closing(listener):
            await serve(ports, listener, identity, handler, server.nursery)

    server.nursery.start_soon(run)
    return listener.address


async def register(server, number, *addresses):
    chunkserver = FakeChunkserver(server, number)
    chunkserver.place = ServerAddress(number, f"host{number}", list(addresses))
    return await chunkserver.start()


async def test_an_alert_lasts_until_the_address_answers(server, closed_port, monkeypatch):
    monkeypatch.setattr(reachability, "PROBE_EVERY_MS", 20)
    monkeypatch.setattr(reachability, "RETRY_AFTER_MS", 20)
    await server.stop()
    await server.start()
    address = address_of(closed_port)
    await register(server, 11, address, await listen(server, 11))
    await register(server, 12, address)
    client = await server.client()
    alert = await fires(client, "ADDRESS_UNREACHABLE")
    assert alert.severity == WARNING
    assert "on host12" in alert.cause
    assert address in alert.cause
    assert "cluster readdress" in alert.remedy
    closed_port.close()
    await listen(server, 12, address)
    await clears(client, "ADDRESS_UNREACHABLE")


@pytest.mark.parametrize("other_answers", [False, True])
async def test_maintenance_does_not_rely_on_an_unreachable_server(
    server, closed_port, other_answers
):
    await register(server, 11, await listen(server, 11))
    await register(server, 12, await listen(server, 12))
    await register(
        server, 13, await listen(server, 99) if other_answers else address_of(closed_port)
    )
    client = await server.client()
    await refused(Code.IN_USE, client.call(StartMaintenance([11], HOUR_MS)))
    assert (await client.call(StartMaintenance([13], HOUR_MS))).risks == []
    risks = (await client.call(StartMaintenance([11], HOUR_MS, True))).risks
    assert risks == ["a write needs 2 chunkservers, and 1 would be left"]


async def test_a_malformed_address_is_only_unreachable(server):
    await register(server, 11, await listen(server, 11))
    await register(server, 12, "tcp:127.0.0.1:" + "9" * 5_000)
    client = await server.client()
    refusal = await refused(Code.IN_USE, client.call(StartMaintenance([11], HOUR_MS)))
    assert "on host12 cannot be reached" in refusal.detail


@pytest.mark.parametrize("mtus", [(1_400, 1 << 20), (1 << 20, 1_400)])
async def test_a_path_that_drops_large_packets_is_reported(server, mtus, monkeypatch):
    monkeypatch.setattr(reachability, "PROBE_EVERY_MS", 20)
    monkeypatch.setattr(reachability, "RETRY_AFTER_MS", 20)
    monkeypatch.setattr(reachability, "ECHO_TIMEOUT_MS", 50)
    await server.stop()
    await server.start()
    address = await listen(server, 11, handler=lambda one: one.reply(Done(), [one.payload]))

    async def forward(source, target, mtu):
        with suppress(trio.BrokenResourceError):
            async for data in source:
                if len(data) <= mtu:
                    await target.send_all(data)

    async def relay(near):
        far = await trio.open_tcp_stream("127.0.0.1", int(address.rpartition(":")[2]))
        async with far, trio.open_nursery() as both:
            both.start_soon(forward, near, far, mtus[0])
            both.start_soon(forward, far, near, mtus[1])

    (listener,) = await server.nursery.start(partial(trio.serve_tcp, relay, 0, host="127.0.0.1"))
    await register(server, 11, address_of(listener.socket))
    alert = await fires(await server.client(), "ADDRESS_UNREACHABLE")
    assert ("on host11" in alert.cause, "MTU" in alert.cause) == (True, True)
