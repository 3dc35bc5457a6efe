"""What a living leader does about chunks for a snapshot: chunkservers are what a test says."""

import pytest
from tidefs.fs.errors import Code
from tidefs.fs.limits import MIB
from tidefs.fs.messages import chunk, meta
from tidefs.fs.messages.snapshots import CreateSnapshot
from tidefs.tests.metaserver.live import FakeChunkserver, Metaserver
from tidefs.tests.metaserver.placing import again, refused, written_file


@pytest.fixture
async def server(tmp_path, nursery):
    return await Metaserver(tmp_path, nursery).start()


@pytest.fixture
async def servers(server):
    return [await FakeChunkserver(server, number).start() for number in (11, 12, 13)]


def cuts(one):
    return [asked.cut for asked in one.asked if isinstance(asked, chunk.SetVersion)]


@pytest.mark.parametrize("is_new_leader", [False, True])
async def test_bytes_that_were_cut_off_are_dropped_before(server, servers, is_new_leader):
    client, inode, _ = await written_file(server, servers)
    for size in (1_000, MIB):
        await client.change(meta.SetAttributes(inode, size=size))
    if is_new_leader:
        await server.stop()
        await server.start()
        servers = [await again(server, one) for one in servers]
        await client.resume()
    await client.call(CreateSnapshot(1, b"one"))
    assert all(1_000 in cuts(one) for one in servers)


async def test_bytes_behind_the_end_are_no_reason_to_wait(server, servers):
    client, inode, _ = await written_file(server, servers)
    for size in (1_000, MIB, 500):
        await client.change(meta.SetAttributes(inode, size=size))
    for one in servers:
        one.failing.add(chunk.SetVersion)
    await client.call(CreateSnapshot(1, b"one"))


async def test_none_is_made_that_would_show_bytes_that_were_cut_off(server, servers):
    client, inode, _ = await written_file(server, servers)
    for size in (1_000, MIB):
        await client.change(meta.SetAttributes(inode, size=size))
    for one in servers:
        one.failing.add(chunk.SetVersion)
    error = await refused(Code.UNAVAILABLE, client.call(CreateSnapshot(1, b"one")))
    assert f"inode {inode}" in error.detail
