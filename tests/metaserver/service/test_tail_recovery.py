"""The leader logs a synced end only when each current replica is known to have its data."""

import pytest
from tidefs.fs.limits import MIB
from tidefs.fs.messages import meta
from tidefs.fs.messages.chunk import CopyChunk, GetSyncedEnd, SyncedEnd
from tidefs.fs.messages.snapshots import CreateSnapshot
from tidefs.fs.messages.tails import GetKeptTail, OpenTail
from tidefs.fs.process.config import Duration

from ..live import Metaserver, eventually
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


@pytest.mark.parametrize("is_written", [False, True])
async def test_a_lost_chunk_that_returns_brings_its_size(tmp_path, nursery, is_written):
    server = await Metaserver(tmp_path, nursery).start()
    servers = await chunkservers(server)
    writer, inode, place = await written_file(server, servers)
    chunk = meta.NewChunk(0, place.handle, place.version)
    token = (await writer.change(OpenTail(inode, chunk, sorted(numbers(place))))).token
    replica, *_ = (one.chunks.pop(place.handle) for one in servers)
    replica.end = SyncedEnd(token, MIB + 2, 7)
    for one in servers:
        one.stop()
        await one.start()
    await writer.call(meta.CloseSession(writer.session))
    other = await server.client()

    async def size():
        return (await other.call(meta.GetAttributes(inode))).attributes.size

    assert await size() == MIB
    await other.call(CreateSnapshot(1, b"s"))
    if is_written:
        await other.change(meta.SetAttributes(inode, size=MIB + 1))
    servers[0].chunks[place.handle] = replica
    await servers[0].report()

    async def is_closed():
        return is_written or (await other.call(GetKeptTail(inode, token))).size

    await eventually(is_closed)
    assert await size() == (MIB + 1 if is_written else MIB + 2)
