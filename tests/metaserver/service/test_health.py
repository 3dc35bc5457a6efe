"""Health checks, the replica count and duplicate ids, on a live leader."""

import re

import pytest
from msgspec.structs import replace
from tidefs.fs.errors import Code, TideError
from tidefs.fs.health_catalog import GROUPS
from tidefs.fs.limits import GIB, MIB
from tidefs.fs.messages import chunk, meta
from tidefs.fs.messages.health import NOTICE, WARNING
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.messages.replica_count import SetReplicaCount
from tidefs.fs.process.config import Duration, Size
from tidefs.tests.metaserver.group_live import LiveGroup, SetClock
from tidefs.tests.metaserver.live import FakeChunkserver, Metaserver, eventually, until
from tidefs.tests.metaserver.placing import chunkservers, refused, written_file
from tidefs.tests.tidy.packages import ROOT

from .alerts import alerts, clears, fires

SOURCES = [
    *(ROOT / "metaserver/service/health").glob("*.py"),
    ROOT / "metaserver/service/group_status.py",
    ROOT / "metaserver/service/pending_work.py",
    ROOT / "fs/messages/health.py",
    ROOT / "deploy/admin/reports/cluster_report.py",
    ROOT / "deploy/admin/reports/local_outages.py",
    ROOT / "deploy/admin/reports/member_health.py",
    ROOT / "deploy/local_cluster/supervisor.py",
    ROOT / "fs/messages/recovery.py",
]
PATIENT = {"chunkserver_dead": Duration(5_000)}


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr("tidefs.metaserver.chunks.maintenance.BUSY_INTERVAL_MS", 10)
    monkeypatch.setattr("tidefs.metaserver.chunks.maintenance.IDLE_INTERVAL_MS", 50)


def test_the_catalog_lists_every_check_and_no_other():
    pattern = r'"([A-Z]+(?:_[A-Z]+)+|MAINTENANCE)"'
    in_source = {name for path in SOURCES for name in re.findall(pattern, path.read_text())}
    assert {check.name for group in GROUPS for check in group.checks} == in_source


async def test_a_low_replica_count_is_reported_raised_and_lowered(tmp_path, nursery):
    server = await Metaserver(tmp_path, nursery, replicas=1).start()
    servers = await chunkservers(server)
    client, _, place = await written_file(server, servers)
    alert = await fires(client, "REPLICA_COUNT_LOW")
    assert alert.severity == WARNING
    assert "cluster set SOURCE --replicas 3" in alert.remedy
    alone = await fires(client, "SINGLE_POINT_OF_FAILURE")
    assert (await client.call(meta.GetStatus())).problems == [alone.sentence(), alert.sentence()]

    await refused(Code.IN_USE, client.call(SetReplicaCount(4)))
    await refused(Code.INVALID, client.call(SetReplicaCount(0)))
    await client.call(SetReplicaCount(3, check_only=True))
    assert (await client.call(SetReplicaCount(3))).before == 1
    await until(lambda: all(place.handle in one.chunks for one in servers))
    assert "REPLICA_COUNT_LOW" not in await alerts(client)

    await client.call(SetReplicaCount(2))
    await until(lambda: sum(place.handle in one.chunks for one in servers) == 2)
    assert (await alerts(client))["REPLICA_COUNT_LOW"] == NOTICE
    await server.stop(crash=True)
    await server.start()
    assert (await (await server.connect()).call(meta.GetStatus())).replicas_wanted == 2


async def test_one_machine_is_healthy_with_one_replica(tmp_path, nursery):
    server = await Metaserver(tmp_path, nursery, replicas=1, **PATIENT).start()
    await chunkservers(server, host="only")
    client = await server.client()
    assert await alerts(client) == {}
    (warning,) = (await client.call(SetReplicaCount(3))).warnings
    assert "one machine" in warning


@pytest.mark.parametrize("move_rate", [0, GIB])
async def test_replicas_on_one_host_are_reported_and_moved_apart(tmp_path, nursery, move_rate):
    server = await Metaserver(tmp_path, nursery, move_rate=Size(move_rate)).start()
    servers = await chunkservers(server, host="first")
    client, _, place = await written_file(server, servers)
    assert "REPLICAS_ON_ONE_HOST" not in await alerts(client)
    others = [await FakeChunkserver(server, number).start() for number in (21, 22)]
    if not move_rate:
        assert "move_rate" in (await fires(client, "REPLICAS_ON_ONE_HOST")).remedy
        return
    await until(lambda: all(place.handle in one.chunks for one in others))
    await until(lambda: sum(place.handle in one.chunks for one in servers) == 1)
    await clears(client, "REPLICAS_ON_ONE_HOST")


async def test_low_space_is_reported_before_a_disk_is_full(tmp_path, nursery):
    server = await Metaserver(tmp_path, nursery).start()
    servers, client = await chunkservers(server), await server.client()
    for one in servers:
        one.free_bytes = 1500 * MIB
    await fires(client, "LOW_SPACE")
    assert "CHUNKSERVER_FULL" not in await alerts(client)
    servers[0].free_bytes = MIB
    assert "host11" in (await fires(client, "CHUNKSERVER_FULL")).cause


async def test_the_clock_of_a_chunkserver_is_compared(tmp_path, nursery):
    group = await LiveGroup(tmp_path, nursery, 1, **PATIENT).start()
    server = await group.leader()
    one, client = await FakeChunkserver(server, 11).start(), await server.client()
    await one.peer.call(chunk.Heartbeat(GIB, GIB, wall_ns=SetClock().wall_ns() + 7_200 * 10**9))
    assert "on host11 is 2 hours ahead" in (await fires(client, "CLOCK_SKEW")).cause
    await one.peer.call(chunk.Heartbeat(GIB, GIB, wall_ns=SetClock().wall_ns()))
    assert "CLOCK_SKEW" not in await alerts(client)


def clone_of(server, one):
    clone = FakeChunkserver(server, one.number)
    clone.place = ServerAddress(one.number, one.place.host, ["unix:/clone"])
    return clone


async def is_accepted(one):
    try:
        await one.start()
    except TideError as error:
        if error.code is not Code.IN_USE:
            raise
        return False
    return True


async def test_a_duplicate_is_refused_even_while_the_real_server_restarts(tmp_path, nursery):
    server = await Metaserver(tmp_path, nursery, **PATIENT).start()
    real, client = await FakeChunkserver(server, 11).start(), await server.client()
    clone = clone_of(server, real)
    assert "duplicate id" in (await refused(Code.IN_USE, clone.start())).detail

    async def is_reported():
        assert not await is_accepted(clone)
        return "DUPLICATE_ID" in await alerts(client)

    await eventually(is_reported)
    assert not real.peer.closed
    real.stop()
    await fires(client, "CHUNKSERVER_DOWN")
    assert not await is_accepted(clone)
    real.place = ServerAddress(11, "renamed", ["unix:/moved"])
    assert await is_accepted(real)


async def test_a_server_that_lost_power_returns_at_another_address(tmp_path, nursery):
    server = await Metaserver(tmp_path, nursery).start()
    before = await FakeChunkserver(server, 11).start()
    before.silent = True
    moved = clone_of(server, before)
    await eventually(lambda: is_accepted(moved))


async def test_real_server_regains_its_id_after_a_failover(tmp_path, nursery):
    server = await Metaserver(tmp_path, nursery, **PATIENT).start()
    real = await FakeChunkserver(server, 11).start()
    await server.client()  # the session's entry follows the admission in the log
    await server.stop()
    await server.start()
    clone = await clone_of(server, real).start()
    assert await is_accepted(real)
    assert not await is_accepted(clone)


async def test_a_cloned_metaserver_is_reported(tmp_path, nursery):
    group = await LiveGroup(tmp_path, nursery, 3).start()
    leader = await group.leader()
    follower = group.others(leader)[0]
    await group.agree()
    clone = group._member(follower.server)
    clone.config = replace(clone.config, listen=[f"unix:{tmp_path}/clone.sock"])
    await (await clone.format()).start()

    async def is_reported():
        found = (await group.ask_leader(meta.GetStatus())).alerts
        return any(one.name == "DUPLICATE_ID" for one in found)

    await eventually(is_reported)
