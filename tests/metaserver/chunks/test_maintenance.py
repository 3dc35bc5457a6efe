"""Which chunks the leader checks, and when. The tests use its tables and a virtual clock."""

import pytest
import trio
from tidefs.fs.codec import pack, unpack
from tidefs.fs.limits import CHUNK_BYTES, GIB
from tidefs.fs.messages.chunk import ChunkReport
from tidefs.fs.messages.hello import CHUNKSERVER
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.messages.meta import Commit, NewChunk, SetAttributes
from tidefs.fs.messages.volumes import Settings, SetVolume
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.metaserver.chunks import maintenance
from tidefs.metaserver.chunks.chunk_manager import ChunkManager
from tidefs.metaserver.chunks.locations import Damage
from tidefs.metaserver.chunks.maintenance import Maintenance
from tidefs.metaserver.chunks.rereplication import UnderReplicated, UnderReplicatedChunks
from tidefs.metaserver.replication.pause_aware_clock import PauseAwareClock
from tidefs.metaserver.state.entries import AdmitServer, ReserveHandles

from ..drivers import FakeClock, config_of

CHUNKS = 20
VERSION = 1 << 32
MINUTE = 60


class LoneDriver:
    """The driver of the leader of a single-member group."""

    async def confirm(self):
        await trio.lowlevel.checkpoint()

    def has_lease(self, term):
        return True


class Leader:
    """A leader's chunk components, with one file that is replicated on three chunkservers."""

    def __init__(self, cluster):
        self.cluster = cluster
        clock, driver = PauseAwareClock(FakeClock(), 10**15), LoneDriver()
        self.now_ns = clock.now_ns
        config = config_of(1)
        cluster.do(ReserveHandles(CHUNKS + 1))
        self.inode = inode = cluster.file()
        chunks = [NewChunk(index, index + 1, VERSION) for index in range(CHUNKS)]
        cluster.do(Commit(inode, CHUNKS * CHUNK_BYTES, None, [], chunks, 1, True))
        for server in (1, 2, 3):
            cluster.do(AdmitServer(server, CHUNKSERVER, f"h{server}", []))
        self.chunks = ChunkManager(config, cluster.state, driver, clock, RealRandomness(), 1)
        for server in (1, 2, 3):
            self.register(server)
        self.sites = {server: f"h{server}" for server in (1, 2, 3)}
        self.maintenance = Maintenance(
            config,
            cluster.state,
            driver,
            self.chunks,
            clock,
            RealRandomness(),
            lambda: True,
            self.sites.copy,
        )

    def register(self, server):
        place = ServerAddress(server, f"h{server}", [])
        self.chunks.servers.register(place, 1, 20 * GIB, 10 * GIB, self.now_ns())
        reports = [ChunkReport(handle, VERSION, True) for handle in range(1, CHUNKS + 1)]
        self.chunks.report(server, unpacked(reports), last=True)

    def lose(self, server):
        self.chunks.servers.disconnected(server, self.now_ns())
        self.chunks.changed()


def unpacked(reports):
    return [ChunkReport(*unpack(pack(report))) for report in reports]


@pytest.fixture
async def leader(cluster, nursery):
    leader = Leader(cluster)
    nursery.start_soon(leader.maintenance.run, lambda: None)
    await trio.sleep(MINUTE)
    assert leader.maintenance.summary.chunks == 0
    return leader


def looked_at(leader, monkeypatch):
    """Return a list that records the handles of all further lookups."""
    found, look_up = [], leader.cluster.state.tables.chunks.record

    def record(handle):
        found.append(handle)
        return look_up(handle)

    monkeypatch.setattr(leader.cluster.state.tables.chunks, "record", record)
    return found


async def test_the_census_never_counts_a_replica_that_is_gone(autojump_clock, cluster, nursery):
    leader = Leader(cluster)
    census, servers = leader.maintenance.census, leader.chunks.servers
    assert not census.is_complete
    nursery.start_soon(leader.maintenance.run, lambda: None)
    await trio.sleep(MINUTE)
    assert (census.is_complete, census.fewest_sites()) == (True, 3)
    leader.lose(3)
    assert census.fewest_sites() == 2, "before the next pass"
    await trio.sleep(MINUTE)
    assert census.fewest_sites() == 2
    servers.damaged(2, 7, Damage(VERSION, 0))
    assert census.fewest_sites() == 1, "before the next pass"
    leader.register(2)
    leader.register(3)
    await trio.sleep(MINUTE)
    assert census.fewest_sites() == 3
    leader.sites[3] = "h2"
    await trio.sleep(MINUTE)
    assert census.fewest_sites() == 2


async def test_unchanged_chunks_are_not_checked(autojump_clock, leader, monkeypatch):
    seen = looked_at(leader, monkeypatch)
    monkeypatch.setattr(leader.cluster.state.tables.chunks, "some", pytest.fail)
    await trio.sleep(10 * MINUTE)
    assert seen == []
    leader.chunks.servers.drops(2, 7)
    await trio.sleep(MINUTE)
    assert set(seen) == {7}
    assert leader.maintenance.summary.chunks == 1


async def test_a_lost_server_is_noticed_soon_and_its_return_as_well(autojump_clock, leader):
    leader.lose(2)
    await trio.sleep(1.1)
    assert leader.maintenance.summary[:4] == (CHUNKS, 0, 0, [])
    leader.register(2)
    await trio.sleep(1.1)
    assert leader.maintenance.summary[:4] == (0, 0, 0, [])


async def test_summary_never_counts_more_chunks_than_exist(autojump_clock, leader):
    for server in (1, 2, 3):
        leader.lose(server)
    await trio.sleep(1.1)
    assert leader.maintenance.summary[:4] == (CHUNKS, CHUNKS, 0, [])
    for left in (2, 0):
        leader.cluster.do(SetAttributes(leader.inode, size=left * CHUNK_BYTES))
        assert leader.cluster.state.totals.chunks == left
        assert leader.maintenance.summary[:4] == (left, left, 0, [])


async def test_chunks_that_cannot_gain_replicas_are_not_rechecked(
    autojump_clock, leader, monkeypatch
):
    leader.lose(2)
    await trio.sleep(MINUTE)
    seen = looked_at(leader, monkeypatch)
    await trio.sleep(10 * MINUTE)
    assert seen == []
    assert leader.maintenance.summary.chunks == CHUNKS
    assert leader.maintenance.repair_progress() is None


async def test_volume_is_checked_when_its_replica_count_changes(autojump_clock, leader):
    leader.cluster.do(SetVolume(1, Settings(copies=4)))
    await trio.sleep(11)
    assert leader.maintenance.summary.chunks == CHUNKS


async def test_chunks_deleted_just_before_a_scan_are_not_under_replicated(autojump_clock, leader):
    leader.lose(2)
    await trio.sleep(MINUTE)
    leader.cluster.do(SetAttributes(leader.inode, size=CHUNK_BYTES))
    for handle in range(2, CHUNKS + 1):
        leader.chunks.servers.drops(1, handle)
        leader.chunks.servers.drops(3, handle)
    leader.cluster.do(SetVolume(1, Settings(copies=2)))
    await trio.sleep(MINUTE)
    assert leader.maintenance.summary.chunks == 0


async def test_all_chunks_are_scanned_periodically(autojump_clock, leader, monkeypatch):
    monkeypatch.setattr(maintenance, "FULL_SCAN_INTERVAL_MS", 20 * MINUTE * 1000)
    leader.chunks.servers.drops(2, 7)
    leader.chunks.servers.changed.clear()
    await trio.sleep(10 * MINUTE)
    assert leader.maintenance.summary.chunks == 0, "nobody has said that it has changed"
    await trio.sleep(20 * MINUTE)
    assert leader.maintenance.summary.chunks == 1


def lack(handle, copies):
    holders = tuple(range(1, copies + 1))
    return UnderReplicated(copies, handle, 3 - copies, (), holders)


def tried(under_replicated, servers=3):
    found = []
    for rank in under_replicated.ranks(servers):
        while handle := under_replicated.take(rank):
            found.append(handle)
    return found


def test_chunks_with_fewest_replicas_are_tried_first_and_only_once():
    under_replicated = UnderReplicatedChunks()
    for handle, copies in ((10, 2), (11, 1), (12, 0), (13, 2), (11, 1)):
        under_replicated.put(lack(handle, copies))
    assert (
        len(under_replicated),
        under_replicated.unavailable,
        under_replicated.without_replicas,
    ) == (4, 1, {12: None})
    assert tried(under_replicated, servers=2) == [11], "the others have a copy on each server"
    assert tried(under_replicated) == [10, 13]
    under_replicated.try_again(13)
    assert tried(under_replicated) == [13]
    under_replicated.discard(13)
    under_replicated.try_again(13)
    under_replicated.try_all_again()
    assert tried(under_replicated) == [11, 10]
    under_replicated.discard(12)
    assert (
        len(under_replicated),
        under_replicated.unavailable,
        under_replicated.without_replicas,
    ) == (2, 0, {})
