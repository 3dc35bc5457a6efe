"""The replica table, compared with a plain dictionary."""

import random

import pytest
from tidefs.fs.limits import GIB
from tidefs.fs.messages.chunk import ChunkReport
from tidefs.fs.messages.locations import ServerAddress
from tidefs.metaserver.chunks.locations import Chunkservers, Damage, Replica
from tidefs.tests.metaserver.chunks.facts import ALL_KNOWN

SERVERS = (1, 2, 3, 4)
HANDLES = (*range(60, 70), 1 << 40)


def known():
    servers = Chunkservers(ALL_KNOWN, dead_ns=100)
    for number in SERVERS:
        servers.register(ServerAddress(number, f"h{number}", []), 1, 20 * GIB, 10 * GIB, 0)
        servers.report(number, [], last=True)
    return servers


def check(servers, wanted):
    """Compare the table with ``wanted``, which maps (server, handle) to a replica."""
    for handle in HANDLES:
        holders = [server for server in SERVERS if (server, handle) in wanted]
        assert [found.server for found in servers.holders(handle)] == holders
        for server in SERVERS:
            held = servers.get(server).replicas
            assert held.get(handle) == wanted.get((server, handle))
            assert (handle in held) == ((server, handle) in wanted)
    for server in SERVERS:
        assert len(servers.get(server).replicas) == sum(one == server for one, _ in wanted)


@pytest.mark.parametrize("seed", range(20))
def test_single_updates_are_recorded(seed):
    chance, servers, wanted = random.Random(seed), known(), {}
    for _ in range(200):
        server, handle = chance.choice(SERVERS), chance.choice(HANDLES)
        if chance.random() < 0.3:
            servers.drops(server, handle)
            wanted.pop((server, handle), None)
        else:
            replica = Replica(chance.choice((5, 5, 5, 6, 7)), chance.random() < 0.8)
            servers.holds(server, handle, replica)
            wanted[server, handle] = replica
        check(servers, wanted)


@pytest.mark.parametrize("seed", range(20))
def test_batch_reports_are_recorded(seed):
    chance, servers, wanted = random.Random(seed), known(), {}
    for _ in range(60):
        server = chance.choice(SERVERS)
        if chance.random() < 0.3:
            servers.register(ServerAddress(server, "", []), 1, 0, 0, 0)
        gone = chance.sample(HANDLES, chance.randrange(5))
        servers.drops_all(server, gone)
        wanted = {
            place: found
            for place, found in wanted.items()
            if place not in {(server, one) for one in gone}
        }
        reports = [
            ChunkReport(handle, chance.choice((5, 5, 5, 6)), chance.random() < 0.9)
            for handle in chance.sample(HANDLES, chance.randrange(len(HANDLES)))
        ]
        before = {handle: replica for (one, handle), replica in wanted.items() if one == server}
        servers.changed.clear()
        servers.report(server, reports, last=False)
        wanted |= {(server, one.handle): Replica(one.version, one.clean) for one in reports}
        check(servers, wanted)
        assert all(
            one.handle in servers.changed
            for one in reports
            if wanted[server, one.handle] != before.get(one.handle)
        )


def test_a_usual_chunk_has_no_record_of_its_own():
    servers = known()
    for version in (5, 6):
        for server in SERVERS[:3]:
            servers.holds(server, 60, Replica(version, clean=True))
    assert not any(servers.get(server).replicas.unusual for server in SERVERS)


def changes(servers):
    return sorted(servers.changed.take(100))


def test_chunks_whose_replica_count_may_be_wrong_are_marked():
    servers = known()
    for server in (1, 2):
        servers.holds(server, 60, Replica(5, clean=True))
        servers.holds(server, 61, Replica(5, clean=True))
    servers.holds(3, 62, Replica(5, clean=True))
    assert changes(servers) == [60, 61, 62]
    servers.holds(1, 60, Replica(5, clean=True))
    servers.drops(3, 60)
    assert changes(servers) == [], "nothing is new"
    servers.holds(1, 60, Replica(6, clean=True))
    assert changes(servers) == [60]
    servers.damaged(1, 61, Damage(5, 0))
    assert changes(servers) == [61]
    servers.drops(1, 61)
    assert changes(servers) == [61]
    servers.disconnected(3, 50)
    assert changes(servers) == [62]
    servers.register(ServerAddress(2, "h2", []), 1, 0, 0, 60)
    assert changes(servers) == [60, 61]
    servers.report(2, [], last=True)
    assert changes(servers) == [60, 61]


def test_handles_are_grouped_by_available_holder():
    servers = known()
    for server, handle in ((1, 60), (2, 60), (1, 61), (3, 61), (4, 62)):
        servers.holds(server, handle, Replica(5, clean=True))
    servers.disconnected(3, 50)
    assert servers.stored_by_each([60, 61, 63]) == {1: [60, 61], 2: [60]}


def test_fully_replicated_chunk_is_recognised():
    servers = known()
    for server in (1, 2, 3):
        servers.holds(server, 60, Replica(5, clean=True))
    assert servers.is_fully_replicated(60, 5, 3)
    assert not servers.is_fully_replicated(60, 6, 3), "they are stale"
    assert not servers.is_fully_replicated(60, 5, 2), "one is too many"
    servers.damaged(1, 60, Damage(5, 0))
    assert not servers.is_fully_replicated(60, 5, 3)
    servers.drops(1, 60)
    servers.holds(1, 60, Replica(5, clean=False))
    assert not servers.is_fully_replicated(60, 5, 3)
    servers.holds(1, 60, Replica(5, clean=True))
    assert servers.is_fully_replicated(60, 5, 3)
    servers.disconnected(1, 50)
    assert not servers.is_fully_replicated(60, 5, 3)
