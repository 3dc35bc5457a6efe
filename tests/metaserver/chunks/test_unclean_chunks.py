"""Chunks whose replicas are all unclean, as after a power loss of all chunkservers."""

from tidefs.fs.messages.check import CheckCopies
from tidefs.fs.messages.chunk import CopyChunk

from ..live import Metaserver, eventually
from ..placing import chunkservers, written_file


async def test_unclean_replicas_become_identical_and_count_as_intact(tmp_path, nursery):
    server = await Metaserver(tmp_path, nursery).start()
    servers = await chunkservers(server)
    client, _, place = await written_file(server, servers)
    servers[2].chunks[place.handle].digest = 7
    for one in servers:
        one.chunks[place.handle].clean = False
        await one.report()

    async def is_intact():
        return not (await client.call(CheckCopies(0, [place.handle]))).found

    await eventually(is_intact)
    copied = [any(isinstance(asked, CopyChunk) for asked in one.asked) for one in servers]
    assert copied == [False, False, True]
    assert len({one.chunks[place.handle].version for one in servers}) == 1
