"""Synced ends over real sockets: on each route of a write, in copies, and with bad values."""

import pytest
from tidefs.chunkserver.storage.chunk_format import DATA_START, chunk_path
from tidefs.fs.chunk_blocks import BLOCK_BYTES
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CHUNK_BYTES, KIB, MIB
from tidefs.fs.messages.chunk import (
    CloneChunk,
    CopyChunk,
    FetchAhead,
    GetSyncedEnd,
    ReadChunk,
    SetVersion,
    SyncedEnd,
    WriteChunk,
)

CHUNK = 7
DATA = b"a" * 2 * BLOCK_BYTES
END = SyncedEnd(1, len(DATA), 5)


def leader(house, server):
    return house.metaserver.peers[server.server]


async def write(house, server, end, data=DATA, offset=0, *, chain=(), serial=0, version=1, **more):
    places = [one.place for one in chain]
    more = {"sync": True, **more}
    request = WriteChunk(CHUNK, version, offset, True, serial, places, end=end, **more)
    return await (await house.client(server)).call(request, payload=[data])


async def end_of(house, server, handle=CHUNK):
    return (await leader(house, server).call(GetSyncedEnd(handle, 1))).end


async def end_after_kill(house, server):
    await server.kill()
    await server.start_registered()
    return await end_of(house, server)


async def refusal(call):
    with pytest.raises(TideError) as caught:
        await call
    return caught.value.code


@pytest.mark.parametrize("length", [4 * KIB, 100 * KIB, MIB], ids=["parallel", "chain", "by file"])
async def test_the_primary_passes_the_end_to_all_replicas(open_house, length):
    async with open_house(3) as house:
        primary, *others = house.servers
        end = SyncedEnd(2**64 - 1, length, -(2**63))
        await write(house, primary, end, b"a" * length, chain=others)
        for server in house.servers:
            assert await end_after_kill(house, server) == end


async def test_a_direct_write_without_data_stores_an_end(open_house):
    async with open_house(1) as house:
        (server,) = house.servers
        await write(house, server, None, serial=1, sync=False)
        assert await end_of(house, server) is None
        await write(house, server, END, b"", serial=2)
        assert await end_after_kill(house, server) == END


async def test_a_bad_end_is_refused_before_anything_is_written(open_house):
    async with open_house(2) as house:
        primary, other = house.servers
        assert await refusal(write(house, primary, END, b"short", chain=[other])) is Code.INVALID
        assert await refusal(end_of(house, primary)) is Code.NO_CHUNK
        await write(house, primary, END, chain=[other])
        bad = [END._replace(token=-1), END._replace(mtime_ns=2**63)]
        bad += [END._replace(length=one) for one in (-1, len(DATA) + 1, CHUNK_BYTES + 1, 2**64 - 1)]
        for end in bad:
            assert await refusal(write(house, primary, end, b"b", chain=[other])) is Code.INVALID
        assert await refusal(write(house, primary, END, b"b", sync=False)) is Code.INVALID
        later = SyncedEnd(1, MIB + 1, 0)
        assert await refusal(write(house, primary, later, b"", 2 * MIB)) is Code.INVALID
        written = await write(house, primary, later, b"bc", 1, chain=[other], also=((MIB, 1),))
        assert written.serial == 2
        for server in house.servers:
            _, data = await (await house.client(server)).exchange(ReadChunk(CHUNK, 1, 0, 3))
            assert (bytes(data), await end_of(house, server)) == (b"aba", later)


async def test_only_the_leader_gets_the_end_of_a_current_replica(open_house):
    async with open_house(1) as house:
        (server,) = house.servers
        await write(house, server, END)
        client = await house.client(server)
        assert await refusal(client.call(GetSyncedEnd(CHUNK, 1))) is Code.WRONG_ROLE
        asking = leader(house, server).call(GetSyncedEnd(CHUNK, 2))
        assert await refusal(asking) is Code.STALE_VERSION


@pytest.mark.parametrize("end", [None, END])
@pytest.mark.parametrize("is_fetched_ahead", [False, True])
async def test_a_copy_has_exactly_the_end_of_its_source(open_house, end, is_fetched_ahead):
    async with open_house(2) as house:
        source, target = house.servers
        await write(house, target, SyncedEnd(9, 1, 0))
        await write(house, source, end and SyncedEnd(1, 1, 0), b"a")
        if is_fetched_ahead:
            await leader(house, target).call(FetchAhead(CHUNK, [source.place], 1 << 40))
        await write(house, source, end)
        await leader(house, source).call(SetVersion(CHUNK, 1, 2, -1))
        await leader(house, target).call(CopyChunk(CHUNK, 2, [source.place]))
        assert await end_of(house, target) == end
        assert await end_after_kill(house, target) == end


@pytest.mark.parametrize("ahead", [0, 1])
async def test_a_copy_from_damaged_replicas_has_their_earliest_end(open_house, ahead):
    async with open_house(2) as house:
        for number, server in enumerate(house.servers):
            await write(house, server, END._replace(token=2) if number == ahead else END)
            await server.stop()
            with (server.directory / chunk_path(CHUNK)).open("r+b") as file:
                file.seek(DATA_START + number * BLOCK_BYTES)
                file.write(b"damage")
            await server.start_registered()
        source, target = house.servers
        await leader(house, target).call(CopyChunk(CHUNK, 1, [source.place]))
        assert await end_of(house, target) == END


async def test_a_clone_has_no_end(open_house):
    async with open_house(1) as house:
        (server,) = house.servers
        await write(house, server, END)
        await leader(house, server).call(CloneChunk(8, 1, CHUNK, 1, len(DATA), [server.place]))
        assert await end_of(house, server, 8) is None
