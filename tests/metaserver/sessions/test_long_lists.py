"""Chunkservers that are slow to report all their chunks."""

import trio
from tidefs.fs.messages import chunk
from tidefs.fs.process.config import Duration
from tidefs.tests.metaserver.live import FakeChunkserver, Metaserver
from tidefs.tests.metaserver.placing import again, chunkservers, written_file


async def test_grant_after_a_failover_waits_for_incomplete_reports(tmp_path, nursery):
    """Otherwise the slow server would be excluded, and all new data would be copied to it later."""
    server = await Metaserver(tmp_path, nursery, repair_after=Duration(60_000)).start()
    servers = await chunkservers(server)
    client, inode, place = await written_file(server, servers)
    await server.stop(crash=True)
    await server.start()
    slow = FakeChunkserver(server, servers[2].number)
    slow.chunks = servers[2].chunks
    await again(server, servers[0])
    await again(server, servers[1])
    await slow.start(report=False)
    await client.resume()
    found = []

    async def ask():
        found.extend(await client.layout(inode, write=True))

    async with trio.open_nursery() as asking:
        asking.start_soon(ask)
        await trio.sleep(2 * server.config.chunkserver_dead / 1000)
        assert not found
        held = [chunk.ChunkReport(place.handle, place.version, True)]
        await slow.peer.call(chunk.ReportChunks(held, True))
    assert len(found[0].replicas) == 3
