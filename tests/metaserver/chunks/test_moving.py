"""Replica moves by a running leader, with fake chunkservers."""

import pytest
from tidefs.fs.errors import Code
from tidefs.fs.limits import GIB, MIB
from tidefs.fs.messages import chunk
from tidefs.fs.messages.chunkservers import (
    DrainChunkservers,
    ForgetChunkservers,
    ListChunkservers,
)
from tidefs.fs.messages.meta import GetStatus
from tidefs.fs.messages.replica_count import SetReplicaCount
from tidefs.fs.process.config import Size
from tidefs.tests.metaserver.live import FakeChunkserver, Metaserver, eventually, until
from tidefs.tests.metaserver.placing import again, numbers, refused, written_file
from tidefs.tests.metaserver.service.alerts import alerts, clears, says


@pytest.fixture
async def server(tmp_path, nursery, monkeypatch):
    monkeypatch.setattr("tidefs.metaserver.chunks.maintenance.BUSY_INTERVAL_MS", 10)
    monkeypatch.setattr("tidefs.metaserver.chunks.maintenance.IDLE_INTERVAL_MS", 50)
    return await Metaserver(tmp_path, nursery, move_rate=Size(GIB)).start()


async def in_racks(server, racks, first=11):
    """Start one chunkserver per item of ``racks``."""
    return [
        await FakeChunkserver(server, number, "here", (f"rack={rack}",)).start()
        for number, rack in enumerate(racks, start=first)
    ]


def racks_of(servers, handle):
    return sorted(one.labels[0][-1] for one in servers if handle in one.chunks)


async def test_drain_empties_a_server_without_reducing_the_replica_count(server):
    servers = await in_racks(server, "aabbcc")
    client, _, place = await written_file(server, servers)
    (leaving,) = [one for one in servers if one.number == place.replicas[0].server]
    copies = []
    for one in servers:
        answer = one._answer

        def counting(incoming, answer=answer):
            answer(incoming)
            copies.append(sum(place.handle in other.chunks for other in servers))

        one._answer = counting
    await client.call(DrainChunkservers([leaving.number]))
    await until(lambda: not leaving.chunks)
    assert set(copies) == {3, 4}
    assert racks_of(servers, place.handle) == ["a", "b", "c"]

    async def is_shown():
        listed = (await client.call(ListChunkservers())).servers
        return [one.chunks for one in listed if one.draining] == [0]

    await eventually(is_shown)
    (new,) = await client.layout(await client.create("other"), write=True)
    assert leaving.number not in numbers(new)
    await client.call(DrainChunkservers([leaving.number], undo=True))
    assert not any(one.draining for one in (await client.call(ListChunkservers())).servers)


async def test_next_leader_continues_draining(server):
    servers = await in_racks(server, "abcd")
    client, _, place = await written_file(server, servers)
    leaving = next(one for one in servers if one.number in numbers(place))
    for one in servers:
        one.failing.add(chunk.CopyChunk)
    await client.call(DrainChunkservers([leaving.number]))
    await server.stop(crash=True)
    assert leaving.chunks
    await server.start()
    back = [await returned(server, one) for one in servers]
    await until(lambda: not back[leaving.number - 11].chunks)
    assert len(racks_of(back, place.handle)) == 3


async def returned(server, one):
    """Reconnect a chunkserver with the same chunks and labels."""
    found = FakeChunkserver(server, one.number, one.place.host, one.labels)
    found.chunks = one.chunks
    return await found.start()


async def test_replicas_move_apart_when_a_rack_is_added(server):
    servers = await in_racks(server, "aab")
    _, _, place = await written_file(server, servers)
    assert racks_of(servers, place.handle) == ["a", "a", "b"]
    servers += await in_racks(server, "c", first=21)
    await until(lambda: racks_of(servers, place.handle) == ["a", "b", "c"])


async def test_chunks_move_to_a_server_with_more_space(server):
    servers = await in_racks(server, "abc")
    for one in servers:
        one.free_bytes = 2 * GIB
    _, _, place = await written_file(server, servers)
    servers += await in_racks(server, "d", first=21)
    await until(lambda: place.handle in servers[-1].chunks)
    await until(lambda: len(racks_of(servers, place.handle)) == 3)


async def test_drain_that_cannot_finish_is_refused_with_a_reason(server):
    servers = await in_racks(server, "abcd")
    client, _, _ = await written_file(server, servers)
    both = [servers[0].number, servers[1].number]
    error = await refused(Code.IN_USE, client.call(DrainChunkservers(both)))
    assert "2 chunkservers that are up would be left for 3 replicas" in error.detail
    await client.call(DrainChunkservers(both[:1]))
    error = await refused(Code.IN_USE, client.call(DrainChunkservers(both[1:])))
    assert "would be left for 3 replicas" in error.detail
    await refused(Code.NO_ENTRY, client.call(DrainChunkservers([99])))


async def test_a_drain_without_space_is_refused(server):
    servers = await in_racks(server, "abcd")
    client, _, place = await written_file(server, servers, size=60 * MIB)
    for one in servers:
        one.free_bytes = MIB
    holder = next(one for one in servers if one.number in numbers(place))

    async def are_full():
        known = (await client.call(ListChunkservers())).servers
        return all(one.free_bytes == MIB for one in known)

    await eventually(are_full)
    error = await refused(Code.IN_USE, client.call(DrainChunkservers([holder.number])))
    assert "60 MiB must be moved, and the others have 0 B free" in error.detail


async def test_a_drain_needs_space_on_the_servers_that_lack_the_chunks(server):
    servers = await in_racks(server, "abc")
    client, _, _ = await written_file(server, servers, size=60 * MIB)
    small = FakeChunkserver(server, 21, "here")
    small.free_bytes = (64 + 50) * MIB
    await small.start()
    error = await refused(Code.IN_USE, client.call(DrainChunkservers([11])))
    assert "60 MiB must be moved, and the others have 50 MiB free for it" in error.detail


async def test_a_drain_says_why_it_waits(server):
    servers = await in_racks(server, "abc")
    client, _, _ = await written_file(server, servers)
    target = FakeChunkserver(server, 21, "here")
    target.failing.add(chunk.CopyChunk)
    await target.start()
    await client.call(DrainChunkservers([11]))
    await says(client, "DRAIN_BLOCKED", "the last moves have all failed")
    target.free_bytes = MIB
    await says(client, "DRAIN_BLOCKED", "the others have 0 B free for it")
    assert any("waits to be drained" in note for note in (await client.call(GetStatus())).notes)
    target.free_bytes = 10 * GIB
    target.failing.clear()
    await until(lambda: not servers[0].chunks)
    await clears(client, "DRAIN_BLOCKED")


async def test_a_dead_server_whose_chunks_were_copied_can_be_drained(server):
    servers = await in_racks(server, "abcd")
    client, _, place = await written_file(server, servers)
    dead = next(one for one in servers if place.handle in one.chunks)
    dead.stop()
    await until(lambda: all(place.handle in one.chunks for one in servers))
    await client.call(DrainChunkservers([dead.number]))
    assert "DRAIN_BLOCKED" not in await alerts(client)


async def test_repair_and_separation_say_when_the_only_target_is_full(server):
    servers = await in_racks(server, "aab")
    client, _, _ = await written_file(server, servers)
    full = FakeChunkserver(server, 21, "there", ("rack=c",))
    full.free_bytes = MIB
    await full.start()
    await says(client, "REPLICAS_ON_ONE_HOST", "that would separate them are full")
    (note,) = [note for note in (await client.call(GetStatus())).notes if "same rack" in note]
    assert "that would separate them are full" in note
    warnings = (await client.call(SetReplicaCount(4))).warnings
    assert "the chunkservers that lack them have 0 B free" in warnings[-1]
    await says(client, "REPLICAS_MISSING", "cannot finish, because the missing replicas need 1")


async def test_only_unneeded_chunkservers_can_be_forgotten(server):
    servers = await in_racks(server, "abcd")
    client, _, place = await written_file(server, servers)
    holders = [one for one in servers if one.number in numbers(place)]
    spare = next(one for one in servers if one not in holders)
    check = ForgetChunkservers([holders[0].number], check_only=True)
    error = await refused(Code.IN_USE, client.call(check))
    assert "1 chunks: drain it first" in error.detail
    error = await refused(Code.IN_USE, client.call(ForgetChunkservers([spare.number])))
    assert "still runs" in error.detail
    for one in servers:
        one.stop()
    await until(lambda: all(one.peer.closed for one in servers))

    async def all_are_down():
        listed = (await client.call(ListChunkservers())).servers
        return {one.state for one in listed} == {"down"}

    await eventually(all_are_down)
    lost = ForgetChunkservers([one.number for one in holders])
    error = await refused(Code.IN_USE, client.call(lost))
    assert "1 files (/file)" in error.detail
    await client.call(ForgetChunkservers([spare.number]))
    assert len((await client.call(ListChunkservers())).servers) == 3
    await again(server, holders[0])
    await client.call(ForgetChunkservers([holders[1].number, holders[2].number]))
    assert len((await client.call(ListChunkservers())).servers) == 1
