"""Damaged replicas: all damaged blocks are reported, and copies use only intact blocks."""

import pytest
from tidefs.chunkserver.storage.chunk_format import HEADER_OFFSET
from tidefs.fs.chunk_blocks import BLOCK_BYTES
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.chunk import (
    CopyChunk,
    ReadAll,
    ReadChunk,
    SetVersion,
    SyncChunk,
    WriteChunk,
)

CHUNK = 7
BLOCKS = 40
CONTENT = b"".join(bytes([number + 1]) * BLOCK_BYTES for number in range(BLOCKS))[:-100]


def flip(server, offset, handle=CHUNK):
    """Flip one bit of a chunk file, at an offset in the chunk."""
    path = server.directory / f"chunks/{handle % 256:02x}/{handle:016x}"
    with path.open("r+b") as file:
        file.seek(BLOCK_BYTES + offset)
        byte = file.read(1)[0]
        file.seek(BLOCK_BYTES + offset)
        file.write(bytes([byte ^ 4]))


async def fill(house, handle=CHUNK):
    """Store the same chunk on all servers, and flush it to the chunk files."""
    for server in house.servers:
        client = await house.client(server)
        request = WriteChunk(handle, 1, 0, True, 0, [])
        await client.call(request, payload=[CONTENT])
        await client.call(SyncChunk(handle, 1))
        await server.stop()
        await server.start()
    await house.metaserver.until(
        lambda: house.metaserver.complete == {server.server for server in house.servers}
    )


async def test_all_damaged_blocks_of_a_chunk_are_reported_together(open_house):
    async with open_house(1) as house:
        (server,) = house.servers
        await fill(house)
        for block in (3, 4, 39):
            flip(server, block * BLOCK_BYTES + 17)
        client = await house.client(server)
        with pytest.raises(TideError) as caught:
            await client.exchange(ReadChunk(CHUNK, 1, 4 * BLOCK_BYTES, 10))
        assert caught.value.code is Code.BAD_CHECKSUM
        await house.metaserver.until(lambda: house.metaserver.bad)
        (report,) = house.metaserver.bad
        offsets = {report.offset, *report.others}
        assert {offset // BLOCK_BYTES for offset in offsets} == {3, 4, 39}


async def test_read_all_reports_each_damaged_block(open_house):
    async with open_house(1) as house:
        (server,) = house.servers
        await fill(house)
        await fill(house, handle=CHUNK + 1)
        leader = house.metaserver.peers[server.server]
        found = await leader.call(ReadAll(0))
        assert (found.damaged, found.unread, found.is_over) == ([], [], True)
        assert (found.after, found.chunks, found.read_bytes) == (CHUNK + 1, 2, 2 * len(CONTENT))
        assert found.stored_bytes == found.read_bytes
        flip(server, 5)
        flip(server, BLOCK_BYTES)
        flip(server, HEADER_OFFSET + 20, CHUNK + 1)
        found = await leader.call(ReadAll(0))
        expected = [(CHUNK, 1, 0), (CHUNK, 1, BLOCK_BYTES), (CHUNK + 1, 1, HEADER_OFFSET)]
        assert found.damaged == expected
        assert (await leader.call(ReadAll(CHUNK + 1))).chunks == 0


async def test_a_copy_is_assembled_from_damaged_replicas(open_house):
    """Each replica, including the one being replaced, has different damaged blocks."""
    async with open_house(2) as house:
        await fill(house)
        one, other = house.servers
        for block in range(0, BLOCKS, 2):
            flip(one, block * BLOCK_BYTES)
            flip(other, (block + 1) * BLOCK_BYTES)
        for server in house.servers:
            await house.metaserver.peers[server.server].call(SetVersion(CHUNK, 1, 2, -1))
        leader = house.metaserver.peers[one.server]
        await leader.call(CopyChunk(CHUNK, 2, [other.place]))
        assert (await leader.call(ReadAll(0))).damaged == []
        client = await house.client(one)
        _, data = await client.exchange(ReadChunk(CHUNK, 2, 0, len(CONTENT) + 1))
        assert bytes(data) == CONTENT


async def test_a_copy_fails_if_a_block_is_damaged_on_every_replica(open_house):
    async with open_house(2) as house:
        await fill(house)
        for server in house.servers:
            flip(server, 0)
        one, other = house.servers
        leader = house.metaserver.peers[one.server]
        with pytest.raises(TideError) as caught:
            await leader.call(CopyChunk(CHUNK, 1, [other.place]))
        assert caught.value.code is Code.BAD_CHECKSUM
        assert len((await leader.call(ReadAll(0))).damaged) == 1, "the damaged one is still there"


async def test_a_replica_with_a_damaged_header_is_replaced(open_house):
    async with open_house(2) as house:
        await fill(house)
        one, other = house.servers
        flip(one, HEADER_OFFSET + 20)
        leader = house.metaserver.peers[one.server]
        assert (await leader.call(ReadAll(0))).damaged == [(CHUNK, 1, HEADER_OFFSET)]
        await leader.call(CopyChunk(CHUNK, 1, [other.place]))
        assert (await leader.call(ReadAll(0))).damaged == []
