"""Read-ahead: its coherence, its budget, and its cost in round trips and bytes."""

import os
import random

import pytest
import trio
from tidefs.client.servers.counters import Counters
from tidefs.fs.limits import (
    CHECKSUM_BLOCK_BYTES,
    KIB,
    MIB,
    READ_AHEAD_IDLE_MS,
    READ_HEDGE_MS,
)
from tidefs.fs.messages.chunk import ReadChunk

from ..harness.slow_link import SlowLink
from ..harness.stage import play

pytestmark = pytest.mark.full

PATH = (b"large",)
STEP = 128 * KIB
DATA = random.Random(0).randbytes(12 * MIB)

each_reader = pytest.mark.parametrize(
    ("mode", "flags"), [("strict", os.O_RDONLY), ("strict", os.O_RDWR), ("nfs", os.O_RDONLY)]
)
in_flight_or_not = pytest.mark.parametrize("has_arrived", [False, True])


class Site:
    """A file that the office has written, and that the laptop has open."""

    async def begin(self, stage, mode, flags, size, bytes_per_s, round_trip_s):
        self.stage, self.model, self.at = stage, bytearray(DATA[:size]), 0
        network = stage.cluster.network
        self.link = network.slow_links["laptop"] = SlowLink(network, "laptop", MIB << 10)
        self.office = await stage.mount("office")
        self.theirs = await self.office.create(PATH, 0o644)
        for at in range(0, size, MIB):
            await self.theirs.write(at, DATA[at : at + MIB])
        await self.theirs.fsync()
        self.link.down.bytes_per_s, self.link.round_trip_s = bytes_per_s, round_trip_s
        self.laptop = await stage.mount("laptop", mode)
        self.file = await self.open(flags)
        self.ahead = self.laptop.vfs.core.reader.ahead
        self.cached = self.laptop.vfs.core.files.peek(self.file.inode)
        self.chunkserver = next(one.host for one in stage.cluster.servers() if one.chunks())

    async def open(self, flags):
        """A reader bypasses the block cache, as it does below a kernel or the Python API."""
        file = await self.laptop.open(PATH, flags)
        if flags == os.O_RDONLY:
            self.laptop.vfs.core.open_files.handles.get(file.handle).stream.bypass_min_bytes = 0
        return file

    async def check(self, at, length=STEP, file=None):
        is_equal = await (file or self.file).read(at, length) == self.model[at : at + length]
        assert is_equal, f"wrong data at {at}"

    async def read(self, end=None, step=STEP):
        while self.at < (end or len(self.model)):
            await self.check(self.at, step)
            self.at += step

    async def write(self, file, at):
        await file.write(at, b"changed")
        self.model[at : at + 7] = b"changed"

    def pieces(self):
        return self.cached.data.pieces.within(0, len(DATA))

    async def piece_ahead(self, has_arrived):
        """The offset of a piece that the chunkserver has sent. Unless it ``has_arrived``, it is
        held until ``deliver``."""
        await self.read(2 * STEP)
        await trio.sleep(0.1)
        if not has_arrived:
            self.stage.cluster.network.block(self.chunkserver, "laptop", hold=True)
        await self.read(3 * STEP)
        await trio.sleep(0.1)
        piece = self.pieces()[-1]
        assert (piece.data is not None) == has_arrived
        return piece.start

    def deliver(self):
        self.stage.cluster.network.open(self.chunkserver, "laptop")


def run(scene, mode="strict", flags=os.O_RDONLY, mib=3, link=(MIB << 10, 0.02), **options):
    async def whole(stage):
        site = Site()
        await site.begin(stage, mode, flags, mib * MIB, *link)
        await scene(site)
        await site.file.close()
        await trio.sleep(1)
        assert (site.ahead.used_bytes, len(site.ahead.shares)) == (0, 0)

    play(whole, **options)


@pytest.fixture
def requested(monkeypatch):
    """The length of each request to read a chunk."""
    found, count = [], Counters.count_request

    def note(counters, request):
        if isinstance(request, ReadChunk):
            found.append(request.length)
        count(counters, request)

    monkeypatch.setattr(Counters, "count_request", note)
    return found


# --- cost


@each_reader
def test_a_sequential_reader_waits_for_few_round_trips(mode, flags, requested):
    async def scene(site):
        began_s = trio.current_time()
        await site.read()
        assert (trio.current_time() - began_s) // site.link.round_trip_s <= 9
        assert sum(requested) == len(site.model)
        assert site.cached.data.valid.bytes == (STEP if flags == os.O_RDONLY else len(site.model))

    run(scene, mode, flags, mib=12, link=(MIB << 10, 0.1))


def test_reordered_reads_are_sequential(requested):
    async def scene(site):
        for index in range(len(site.model) // STEP):
            await site.check((index ^ 1) * STEP)
        assert sum(requested) == len(site.model)
        assert len(requested) < 20

    run(scene, mib=6)


@each_reader
@pytest.mark.parametrize(("length", "count"), [(4 * KIB, 1), (STEP, 1), (STEP, 8)])
def test_random_reads_fetch_only_their_checksum_blocks(mode, flags, length, count, requested):
    """The kernel splits each read into ``count`` requests."""

    async def scene(site):
        starts = [7 * MIB, 2 * MIB, 5 * MIB, MIB, 4 * MIB]
        if count == 1:
            starts = random.Random(1).sample(range(STEP, len(site.model), STEP), 40)
        for start in starts:
            for at in range(start, start + count * length, length):
                await site.check(at, length)
        assert requested == [max(length, CHECKSUM_BLOCK_BYTES)] * len(starts) * count

    run(scene, mode, flags, mib=8)


def test_a_slow_link_carries_little_ahead_and_nothing_twice(requested):
    async def scene(site):
        await site.read(MIB, 32 * KIB)
        for end in range(MIB, 3 * MIB + 1, STEP):
            await site.read(end, 32 * KIB)
            assert site.ahead.used_bytes <= 256 * KIB
        assert sum(requested) == len(site.model)

    run(scene, link=(250_000, 0.05), chunkservers=2, replicas=2)


def test_streams_share_the_budget_and_an_idle_one_gives_its_part_back():
    async def scene(site):
        site.ahead.capacity_bytes = MIB
        await site.read(4 * MIB)
        idle = site.pieces()
        assert site.ahead.used_bytes > MIB // 2
        other = await site.open(os.O_RDONLY)
        for at in range(0, 2 * MIB, STEP):
            if at == MIB:
                assert set(idle) <= set(site.pieces())
                await trio.sleep(READ_AHEAD_IDLE_MS / 1000)
            await site.check(at, file=other)
            assert site.ahead.used_bytes <= MIB
        assert site.pieces()
        assert set(idle).isdisjoint(site.pieces())
        await other.close()
        await site.read()

    run(scene, mib=6)


# --- coherence


@in_flight_or_not
@pytest.mark.parametrize("flags", [os.O_RDONLY, os.O_RDWR])
def test_a_recall_drops_the_pieces_and_does_not_wait_for_them(flags, has_arrived):
    async def scene(site):
        at = await site.piece_ahead(has_arrived)
        await site.write(site.theirs, at)
        assert not site.pieces()
        await site.file.attributes()  # a new lease, before the old piece arrives
        site.deliver()
        await site.read()

    run(scene, flags=flags)


def test_a_recall_waits_for_a_read_that_waits_for_a_piece():
    async def scene(site):
        at = await site.piece_ahead(has_arrived=False)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(site.check, at)
            nursery.start_soon(site.write, site.theirs, at)
            await trio.sleep(1)
            assert site.model[at : at + 7] != b"changed"
            site.deliver()
        assert not site.pieces()
        await site.read()

    run(scene)


@in_flight_or_not
@pytest.mark.parametrize("mode", ["strict", "nfs"])
@pytest.mark.parametrize("change", ["write", "truncate", "punch"])
def test_a_local_change_drops_the_pieces(change, mode, has_arrived):
    async def scene(site):
        own, size = await site.laptop.open(PATH), len(site.model)
        await site.write(own, size - 7)  # acquires the write lease
        await own.fsync()
        at = await site.piece_ahead(has_arrived)
        site.stage.cluster.network.postman.after(1, site.deliver)
        if change == "write":
            await site.write(own, at)
        elif change == "truncate":
            await own.truncate(at + 1)
            await own.truncate(size)
            site.model[at + 1 :] = bytes(size - at - 1)
        else:
            await own.make_hole(0, 64 * MIB, extend=False)
            site.model[:] = bytes(size)
        await own.fsync()
        site.cached.data.evicted(0, size)
        await site.read()

    run(scene, mode)


def test_a_piece_lacks_the_bytes_that_were_dirty_when_it_was_requested():
    async def scene(site):
        await site.write(site.file, 4 * STEP + 100)
        assert await site.piece_ahead(has_arrived=True) > 4 * STEP
        await site.file.fsync()
        site.cached.data.evicted(0, len(site.model))
        await site.read()

    run(scene, "nfs", os.O_RDWR)


def test_a_failover_of_the_leader_drops_the_pieces():
    async def scene(site):
        at = await site.piece_ahead(has_arrived=True)
        site.stage.leader().stop(machine=False)
        await site.laptop.create((b"needs the next leader",), 0o644)
        assert not site.pieces()
        await site.write(site.theirs, at)
        await site.read()

    run(scene, members=3)


@each_reader
@pytest.mark.parametrize("is_silent", [False, True])
def test_a_read_outlasts_the_chunkserver_of_its_piece(mode, flags, is_silent):
    async def scene(site):
        while not any(piece.data is None for piece in site.pieces()):
            assert site.at < MIB
            await site.read(site.at + STEP)
        serving(site).stop(machine=is_silent)
        await site.read()

    run(scene, mode, flags, chunkservers=2, replicas=2)


def test_a_read_that_turns_to_another_replica_still_delays_recalls():
    async def scene(site):
        await site.check(MIB)
        network, servers = site.stage.cluster.network, site.stage.cluster.servers()
        hosts = [one.host for one in servers if one.chunks()]
        for host in hosts:
            network.block(host, "laptop", hold=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(site.check, 2 * MIB)
            await trio.sleep(3 * READ_HEDGE_MS / 1000)
            assert site.cached.data.reading == 1
            for host in hosts:
                network.open(host, "laptop")

    run(scene, chunkservers=2, replicas=2)


def serving(site):
    """The chunkserver from which the laptop reads."""
    exchange = site.laptop.vfs.core.backend.chunks._exchange
    replica = exchange.in_order(site.cached.layout.readable(0))[0]
    return next(one for one in site.stage.cluster.servers() if one.host == replica.host)
