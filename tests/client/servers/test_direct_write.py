"""Small synced writes sent directly to all replicas: when they are used, and partial failures."""

from contextlib import asynccontextmanager

import pytest
import trio
from tidefs.client.servers import direct_write
from tidefs.client.servers.direct_write import Serials
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CALL_TIMEOUT_MS, DIRECT_MAX_BYTES
from tidefs.fs.messages.chunk import WriteChunk, Written
from tidefs.fs.messages.locations import ChunkLocation
from tidefs.tests.client.fake_servers import CUT, SILENCE, always, once

from .scripted_chunkservers import DATA, cluster

OUT_OF_ORDER = TideError(Code.OUT_OF_ORDER)


async def synced(c, data=DATA):
    """Perform one write as an fsync does."""
    send, receive = trio.open_memory_channel(1)
    assert c.client.start_write(c.place(), 0, [data], 0, (), send.send_nowait)
    rest = await receive.receive()
    if rest is not None:
        await rest()


def sent(c):
    """Return the serial number and chain length of each server's writes since the previous call."""
    found = [[(one.serial, len(one.chain)) for one in s.of(WriteChunk)] for s in c.servers]
    for server in c.servers:
        server.requests.clear()
        server.mutations.clear()
    return found


def reported(c):
    known = [server.server for server in c.servers]
    return [[known.index(server) for server in report.servers] for report in c.reports.reports]


@asynccontextmanager
async def only_writer():
    """Yield a cluster of three replicas whose next write has serial number 3."""
    async with cluster(3) as c:
        await c.client.sync(c.place(), 0)  # connects to all replicas
        for serial in (1, 2):
            c.servers[0].rules.append(once(WriteChunk, Written(serial)))
            await synced(c)
        assert sent(c) == [[(0, 2), (0, 2)], [], []]
        yield c


async def test_the_only_writer_numbers_its_writes_itself(autojump_clock):
    async with only_writer() as c:
        await synced(c)
        await synced(c)
        assert all(one.sync for server in c.servers for one in server.of(WriteChunk))
        assert [server.payloads[-1] for server in c.servers] == [DATA] * 3
        assert sent(c) == [[(3, 0), (4, 0)]] * 3


async def test_large_writes_take_the_chain(autojump_clock):
    async with only_writer() as c:
        await synced(c, bytes(DIRECT_MAX_BYTES + 1))
        assert sent(c) == [[(0, 2)], [], []]


async def test_after_any_other_write_the_chain_is_used(autojump_clock):
    async with only_writer() as c:
        await c.client.write(c.place(), 0, [DATA])
        await synced(c)
        assert sent(c) == [[(0, 2), (0, 2)], [], []]


@pytest.mark.parametrize("is_up", [True, False])
async def test_a_write_does_not_wait_for_a_connection_to_a_replica(autojump_clock, is_up):
    async with only_writer() as c:
        c.servers[2].cut()
        if not is_up:
            c.servers[2].stop()
        for serial in (3, 4):
            await trio.sleep(1)
            c.servers[0].rules.append(once(WriteChunk, Written(serial)))
            await synced(c)
        later = [[(0, 2), (4, 0)], [(4, 0)], [(4, 0)]] if is_up else [[(0, 2), (0, 2)], [], []]
        assert sent(c) == later
        assert not reported(c)


async def test_a_wrong_serial_number_fails_no_replica(autojump_clock):
    async with only_writer() as c:
        c.servers[0].rules.append(once(WriteChunk, Written(9)))
        for server in c.servers:
            server.rules.append(once(WriteChunk, OUT_OF_ORDER))
        await synced(c)
        guessed, again = c.servers[0].mutations_of(WriteChunk)
        assert guessed != again
        assert c.servers[0].of(WriteChunk)[1].sync
        assert sent(c) == [[(3, 0), (0, 2)], [(3, 0)], [(3, 0)]]
        assert not reported(c)


@pytest.mark.parametrize("which", [0, 2])
async def test_a_broken_connection_fails_no_replica(autojump_clock, which):
    async with only_writer() as c:
        c.servers[which].rules.append(once(WriteChunk, CUT))
        await synced(c)
        first, second = c.servers[which].mutations_of(WriteChunk)
        assert first == second
        assert sent(c) == [[(3, 0)] * (1 + (number == which)) for number in range(3)]
        assert not reported(c)


@pytest.mark.parametrize("which", [[0], [2], [0, 1]], ids=str)
@pytest.mark.parametrize(
    "trouble",
    [SILENCE, OUT_OF_ORDER, *map(TideError, (Code.NO_SPACE, Code.FENCED, Code.DEVICE_ERROR))],
    ids=str,
)
async def test_replicas_that_reject_a_partly_accepted_write_are_reported(
    autojump_clock, trouble, which
):
    """The reason does not matter, because the replicas have diverged."""
    async with only_writer() as c:
        for number in which:
            c.servers[number].rules.append(always(WriteChunk, trouble))
        with trio.fail_after(CALL_TIMEOUT_MS / 1000 + 1), pytest.raises(TideError) as failed:
            await synced(c)
        assert failed.value.code is Code.REPLICA_FAILED
        assert reported(c) == [which]
        assert sent(c) == [[(3, 0)]] * 3


async def test_a_lost_lock_is_no_failure_of_replicas(autojump_clock):
    async with only_writer() as c:
        for server in c.servers:
            server.rules.append(always(WriteChunk, TideError(Code.FENCED)))
        with pytest.raises(TideError) as failed:
            await synced(c)
        assert failed.value.code is Code.FENCED
        assert not reported(c)


def place(handle=1, version=5):
    return ChunkLocation(0, handle, version, [], fresh=False)


def test_a_number_is_guessed_after_two_in_a_row_at_one_version():
    serials = Serials()
    guessed = []
    for version, serial in ((5, 1), (5, 2), (5, 4), (5, 5), (6, 6), (6, 7)):
        serials.written(place(version=version), serial)
        guessed.append(serials.next(place(version=version)))
    assert guessed == [0, 3, 0, 6, 0, 8]
    assert serials.next(place(version=7)) == serials.next(place(handle=2, version=6)) == 0


def test_the_least_recently_written_chunk_is_evicted(monkeypatch):
    monkeypatch.setattr(direct_write, "CHUNKS_MAX", 2)
    serials = Serials()
    for handle, serial in ((1, 1), (2, 1), (2, 2), (1, 2), (3, 1)):
        serials.written(place(handle), serial)
    assert [serials.next(place(handle)) for handle in (1, 2)] == [3, 0]
