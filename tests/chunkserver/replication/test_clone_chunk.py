"""Clones of chunks: over real sockets, and on a disk that crashes."""

from contextlib import nullcontext

import pytest
import trio
from tidefs.chunkserver.replication.clone_chunk import clone_chunk
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CHUNK_BYTES, KIB, MIB
from tidefs.fs.messages.chunk import CloneChunk, ReadChunk, SetVersion, SetWriteFloor, WriteChunk
from tidefs.fs.messages.locations import ServerAddress
from tidefs.tests.chunkserver.store_bench import BLOCK, Bench, content, refused_later, write
from tidefs.tests.sim.harness import determinism

V = 1 << 32
SEEDS = range(30)


SERVER = 0x100
HERE = ServerAddress(SERVER, "here", [])


def clone(length, *, handle=8, version=V + 5, source=7, source_version=V, sources=(HERE,)):
    return CloneChunk(handle, version, source, source_version, length, list(sources))


def put(offset, *, handle=7, version=V, create=True):
    return WriteChunk(handle, version, offset, create, 0, [])


async def read(peer, handle, length, version=V, offset=0):
    _, data = await peer.exchange(ReadChunk(handle, version, offset, length))
    return bytes(data)


async def refused(call) -> Code:
    with pytest.raises(TideError) as caught:
        await call
    return caught.value.code


async def test_a_local_clone_is_durable_and_writable(open_house):
    async with open_house(1) as house:
        server = house.servers[0]
        client = await house.client(server)
        data = bytes(range(251)) * 20_000
        await client.call(put(100), payload=[data[: 4 * MIB]])
        await client.call(put(9 * MIB + 5), payload=[b"end"])
        await client.call(clone(9 * MIB + 7))
        await server.kill()
        await server.start()
        await house.metaserver.until(lambda: house.metaserver.complete)
        client = await house.client(server)
        found = await read(client, 8, 4 * MIB, V + 5)
        assert found == bytes(100) + data[: 4 * MIB - 100]
        assert await read(client, 8, 4 * MIB, V + 5, 8 * MIB) == bytes(MIB + 5) + b"en"
        peer = house.metaserver.peers[server.server]
        await peer.call(SetVersion(8, V + 5, V + 6, -1))
        await client.call(put(0, handle=8, version=V + 6), payload=[b"new"])
        assert await read(client, 8, 4, V + 6) == b"new\0"
        assert await read(client, 7, 101) == bytes(100) + data[:1], "the source is as it was"


async def test_only_the_leader_clones_below_the_write_floor(open_house):
    async with open_house(1) as house:
        server = house.servers[0]
        client, leader = await house.client(server), house.metaserver.peers[server.server]
        await client.call(put(0), payload=[b"source"])
        await client.call(put(0, handle=8), payload=[b"in a snapshot"])
        await leader.call(SetWriteFloor(V + 1))
        for version in (V, V + 2):
            assert await refused(client.call(clone(0, version=version))) is Code.STALE_VERSION
        impostor = await house.client(server, "metaserver")
        assert await refused(impostor.call(clone(0, version=V))) is Code.NOT_LEADER
        await leader.call(clone(20, handle=9, version=V + 1, source=8))
        assert await read(client, 8, 20) == await read(client, 9, 20) == b"in a snapshot"


async def test_the_first_write_after_a_clone(open_house):
    """The write uses the version at which the clone was created, on every replica."""
    async with open_house(2) as house:
        first, second = house.servers
        clients = [await house.client(server) for server in house.servers]
        await clients[0].call(put(0), payload=[b"x" * 100_000])
        for client in clients:
            await client.call(clone(70_000, sources=[first.place]))
        written = WriteChunk(8, V + 5, 1, True, 0, [second.place])
        assert (await clients[0].call(written, payload=[b"y"])).serial == 1
        for client in clients:
            assert await read(client, 8, 100_000, V + 5) == b"xy" + b"x" * 69_998


async def test_a_clone_from_another_server(open_house):
    async with open_house(2) as house:
        first = house.servers[0]
        client, other = [await house.client(server) for server in house.servers]
        await client.call(put(0), payload=[b"a" * MIB])
        nowhere = first.place.__class__(0x999, "here", ["unix:/nowhere"])
        await other.call(clone(MIB // 2 + 1, sources=[nowhere, first.place]))
        assert await read(other, 8, MIB, V + 5) == b"a" * (MIB // 2 + 1)


async def test_a_stale_replica_of_the_source_is_not_used(open_house):
    async with open_house(2) as house:
        first, second = house.servers
        client, other = [await house.client(server) for server in house.servers]
        await client.call(put(0), payload=[b"old"])
        await other.call(put(0, version=V + 1), payload=[b"new"])
        await client.call(clone(3, source_version=V + 1, sources=[first.place, second.place]))
        assert await read(client, 8, 3, V + 5) == b"new"
        stale = clone(3, handle=9, source_version=V + 1, sources=[first.place])
        assert await refused(client.call(stale)) is Code.STALE_VERSION


async def test_clones_of_equal_bytes_have_equal_digests(open_house):
    async with open_house(2) as house:
        clients = [await house.client(server) for server in house.servers]
        content = b"a" * 200_000
        await clients[0].call(put(0), payload=[content + bytes(300_000)])
        await clients[1].call(put(0), payload=[content])
        first, second = (server.place for server in house.servers)

        async def digest(handle, client, source, length=400_000):
            request = clone(length, handle=handle, sources=[source])
            return (await client.call(request)).digest

        one = await digest(8, clients[0], first)
        assert one == await digest(8, clients[1], first) == await digest(9, clients[0], second)
        assert one != await digest(10, clients[0], second, 199_999)
        await clients[1].call(put(0), payload=[b"b"])
        assert one != await digest(11, clients[1], second)


async def test_an_unlisted_replica_is_not_used(open_house):
    """An unlisted replica may have lost data in a crash."""
    async with open_house(2) as house:
        clients = [await house.client(server) for server in house.servers]
        for client, stored in zip(clients, (b"lost", b"kept"), strict=True):
            await client.call(put(0), payload=[stored])
        await clients[0].call(clone(4, sources=[house.servers[1].place]))
        assert await read(clients[0], 8, 4, V + 5) == b"kept"


async def test_a_damaged_block_is_not_cloned(open_house):
    async with open_house(2) as house:
        first, second = house.servers
        clients = [await house.client(server) for server in house.servers]
        for client in clients:
            await client.call(put(0), payload=[b"x" * 200_000])
        await first.stop()
        path = first.directory / "chunks/07/0000000000000007"
        damaged = bytearray(path.read_bytes())
        damaged[64 * KIB + 70_000] ^= 4
        path.write_bytes(damaged)
        await first.start()
        await house.metaserver.until(lambda: first.server in house.metaserver.complete)
        client = await house.client(first)
        assert await refused(client.call(clone(200_000))) is Code.BAD_CHECKSUM
        assert await refused(read(client, 8, 1, V + 5)) is Code.NO_CHUNK
        await client.call(clone(200_000, sources=[first.place, second.place]))
        assert await read(client, 8, 200_000, V + 5) == b"x" * 200_000


async def test_invalid_clone_requests_are_refused(open_house):
    async with open_house(1) as house:
        client = await house.client(house.servers[0])
        await client.call(put(0), payload=[b"x"])
        await client.call(put(0, handle=8, version=V + 9), payload=[b"y"])
        for request, code in [
            (clone(1, handle=9, source=6), Code.NO_CHUNK),
            (clone(CHUNK_BYTES + 1), Code.INVALID),
            (clone(-1), Code.INVALID),
            (clone(1, handle=7), Code.INVALID),
            (clone(1, handle=0), Code.INVALID),
            (clone(1), Code.STALE_VERSION),
        ]:
            assert await refused(client.call(request)) is code
        assert await read(client, 8, 1, V + 9) == b"y"


async def test_a_clone_replaces_what_an_earlier_attempt_left():
    bench = Bench()
    await bench.format()
    async with bench.store() as store:
        store.create(7, V)
        write(store, 7, 0, b"a" * 2 * BLOCK, V)
        await clone_chunk(store, None, SERVER, clone(2 * BLOCK), nullcontext)
        await clone_chunk(store, None, SERVER, clone(BLOCK + 1), nullcontext)
        assert await content(store, 8) == b"a" * (BLOCK + 1)
        await clone_chunk(store, None, SERVER, clone(0), nullcontext)
        assert await content(store, 8) == b""
    async with bench.store() as store:
        assert await content(store, 8) == b""


async def test_a_concurrent_clone_of_the_same_chunk_is_busy():
    bench = Bench(latency_s=0.01)
    await bench.format()
    async with bench.store() as store, trio.open_nursery() as nursery:
        store.create(7, V)
        write(store, 7, 0, b"a", V)
        nursery.start_soon(clone_chunk, store, None, SERVER, clone(1), nullcontext)
        await trio.testing.wait_all_tasks_blocked()
        assert (
            await refused_later(clone_chunk(store, None, SERVER, clone(1), nullcontext))
            is Code.BUSY
        )


async def test_a_clone_on_a_full_disk_fails_and_leaves_nothing():
    bench = Bench()
    await bench.format()
    async with bench.store() as store:
        store.create(7, V)
        for offset in range(0, 16 * MIB, 4 * MIB):
            write(store, 7, offset, b"a" * 4 * MIB, V)
        await store.sync(7)
        bench.settings = bench.settings._replace(capacity_bytes=30 * MIB)
    async with bench.store() as store:
        assert (
            await refused_later(clone_chunk(store, None, SERVER, clone(16 * MIB), nullcontext))
            is Code.NO_SPACE
        )
        assert store.version(8) is None
        assert bench.disk.names("incoming") == []


@pytest.mark.full
@pytest.mark.parametrize("seed", SEEDS)
def test_a_crash_leaves_the_whole_clone_or_none(seed):
    async def main():
        bench = Bench(seed, latency_s=0.01)
        await bench.format()
        answered = False
        async with bench.store("crash") as store, trio.open_nursery() as nursery:
            store.create(7, V)
            write(store, 7, 0, b"a" * BLOCK, V)
            write(store, 7, 2 * BLOCK, b"b" * 100, V)
            await store.sync(7)
            write(store, 7, 5, b"B", V)  # in the page cache only

            async def make():
                nonlocal answered
                await clone_chunk(store, None, SERVER, clone(2 * BLOCK + 50), nullcontext)
                answered = True

            nursery.start_soon(make)
            await trio.sleep(bench.random.random() * 0.08)
            nursery.cancel_scope.cancel()
        async with bench.store() as store:
            if store.version(8) is None:
                assert not answered
            else:
                wanted = b"aaaaaB" + b"a" * (BLOCK - 6) + bytes(BLOCK) + b"b" * 50
                assert await content(store, 8) == wanted
            assert (await content(store, 7))[BLOCK:] == bytes(BLOCK) + b"b" * 100
            assert bench.disk.names("incoming") == []
        assert not bench.damage

    determinism.run(main, seed)
