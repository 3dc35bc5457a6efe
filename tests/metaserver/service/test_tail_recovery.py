"""The leader logs a synced end only when each current replica is known to have its data."""

import pytest
from tidefs.fs.limits import MIB
from tidefs.fs.messages import meta
from tidefs.fs.messages.chunk import CopyChunk, GetSyncedEnd, SyncedEnd
from tidefs.fs.messages.tails import OpenTail
from tidefs.fs.process.config import Duration

from ..live import Metaserver
from ..placing import chunkservers, numbers, written_file


@pytest.mark.parametrize("last", ["has the end", "has an earlier end", "does not answer"])
async def test_only_replicas_that_state_the_end_stay_current(tmp_path, nursery, last):
    patient = dict.fromkeys(("chunkserver_dead", "repair_after"), Duration(600_000))
    server = await Metaserver(tmp_path, nursery, **patient).start()
    servers = await chunkservers(server)
    writer, inode, place = await written_file(server, servers)
    chunk = meta.NewChunk(0, place.handle, place.version)
    token = (await writer.change(OpenTail(inode, chunk, sorted(numbers(place))))).token
    for one in servers:
        one.chunks[place.handle].end = SyncedEnd(token, MIB + 2, 7)
        one.failing.add(CopyChunk)  # a repair would hide the result
    if last == "has an earlier end":
        servers[2].chunks[place.handle].end = SyncedEnd(token, MIB + 1, 6)
    elif last == "does not answer":
        servers[2].failing.add(GetSyncedEnd)
    await writer.call(meta.CloseSession(writer.session))

    reader = await server.client()
    assert (await reader.call(meta.GetAttributes(inode))).attributes.size == MIB + 2
    current = servers if last == "has the end" else servers[:2]
    assert numbers(*await reader.layout(inode)) == {one.number for one in current}
