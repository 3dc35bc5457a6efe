"""The servers of one machine that are down are one problem."""

import pytest
from tidefs.fs.messages import meta
from tidefs.fs.messages.health import NOTICE
from tidefs.fs.process.config import Duration
from tidefs.tests.metaserver.live import FakeChunkserver, Metaserver
from tidefs.tests.metaserver.placing import written_file

from .alerts import fires


@pytest.fixture
async def server(tmp_path, nursery, monkeypatch):
    monkeypatch.setattr("tidefs.metaserver.chunks.maintenance.BUSY_INTERVAL_MS", 10)
    monkeypatch.setattr("tidefs.metaserver.chunks.maintenance.IDLE_INTERVAL_MS", 50)
    options = {"host": "alpha", "chunkserver_dead": Duration(60_000)}
    return await Metaserver(tmp_path, nursery, **options).start()


async def on(server, *hosts):
    return [await FakeChunkserver(server, n, host).start() for n, host in enumerate(hosts, 11)]


async def problems(client):
    return [one for one in (await client.call(meta.GetStatus())).alerts if one.severity != NOTICE]


async def test_a_dead_machine_is_one_problem_with_one_remedy(server):
    servers = await on(server, "alpha", "beta", "beta")
    client, _, _ = await written_file(server, servers)
    servers[1].stop()
    assert "tidefs retire" not in (await fires(client, "CHUNKSERVER_DOWN")).remedy
    servers[2].stop()
    down = await fires(client, "MACHINE_DOWN")
    await fires(client, "REPLICAS_MISSING")
    assert await problems(client) == [down]
    assert down.cause.startswith("machine beta is down")
    assert "`tidefs retire SOURCE beta`" in down.remedy
    assert "writes wait" in (await fires(client, "TOO_FEW_CHUNKSERVERS")).cause


async def test_unavailable_data_stays_an_error_of_its_own(server):
    servers = await on(server, "alpha", "alpha", "beta")
    client, _, _ = await written_file(server, servers)
    for one in servers:
        one.stop()
    await fires(client, "CHUNKS_UNAVAILABLE")
    found = await problems(client)
    assert [one.name for one in found] == ["SERVERS_DOWN", "CHUNKSERVER_DOWN", "CHUNKS_UNAVAILABLE"]
    assert ["tidefs retire" in one.remedy for one in found] == [False, True, False]


async def test_a_lack_of_servers_that_no_start_would_end_stays_a_problem(server):
    _, dying = await on(server, "alpha", "beta")
    client = await server.client()
    dying.stop()
    await fires(client, "CHUNKSERVER_DOWN")
    assert [one.name for one in await problems(client)] == [
        "CHUNKSERVER_DOWN",
        "TOO_FEW_CHUNKSERVERS",
    ]
