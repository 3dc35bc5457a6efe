"""File data with concurrent or crashed writers, on a metaserver and a real chunkserver."""

import contextlib

import pytest
import trio
from tidefs.chunkserver.config import ChunkserverConfig
from tidefs.chunkserver.node import run_node
from tidefs.chunkserver.storage.store import Store
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CHUNK_BYTES, FRAME_PAYLOAD_MAX_BYTES, KIB
from tidefs.fs.messages import chunk, meta
from tidefs.fs.ports import Ports
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.fs.ports.network_real import RealNetwork
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.fs.process.config import Duration
from tidefs.fs.rpc.handshake import Identity
from tidefs.fs.rpc.peer import connect, no_requests
from tidefs.tests.patient_clock import PatientClock

from ..live import CLUSTER, TIMEOUT_S, Metaserver, eventually
from ..sessions.waiting_requests import kept_alive

OLD = b"old" * KIB
NEW = b"new" * KIB
BEHIND = 20 * KIB


class House:
    """One metaserver, one chunkserver, and writers that the test drives directly."""

    def __init__(self, directory, nursery):
        self.nursery = nursery
        self.meta = Metaserver(
            directory,
            nursery,
            replicas=1,
            session_lease=Duration(300),
            chunkserver_dead=Duration(10_000),  # the chunkserver may have to wait for a busy disk
            repair_after=Duration(10_000),
        )
        self.address = f"unix:{directory}/chunk.sock"
        data = directory / "chunks"
        data.mkdir()
        self.config = ChunkserverConfig(
            cluster=CLUSTER,
            server=11,
            data=str(data),
            listen=[self.address],
            metaservers=[self.meta.address],
            host="here",
            scrub=0,
        )
        self.ports = Ports(PatientClock(), RealRandomness(), RealDisk(str(data)), RealNetwork())

    async def start(self):
        await self.meta.start()
        await self.nursery.start(self._run)
        hello = Identity(CLUSTER, "client", 0).hello()
        self.peer = await connect(self.ports, self.address, hello, no_requests, self.nursery)
        return self

    async def _run(self, *, task_status):
        await run_node(self.config, self.ports, task_status=task_status)

    async def client(self):
        """Return a client whose session is renewed, however slow the disk is."""
        client = await self.meta.client()
        self.nursery.start_soon(self._keep_alive, client)
        return client

    async def _keep_alive(self, client):
        while True:
            with contextlib.suppress(TideError):  # the metaserver is restarting
                await client.call(meta.KeepAlive(client.session))
            await trio.sleep(0.05)

    async def write(self, place, offset, data):
        request = chunk.WriteChunk(place.handle, place.version, offset, place.fresh, 0, [])

        async def is_taken():
            """Try the write, which fails until the chunkserver has processed its registration
            reply."""
            try:
                await self.peer.call(request, payload=[data])
            except TideError as error:
                if error.code != Code.UNAVAILABLE:
                    raise
                return False
            return True

        await eventually(is_taken)

    async def expire(self, witness):
        """Wait until all sessions but one have expired."""

        async def is_over():
            return (await witness.call(meta.GetStatus())).sessions == 1

        await eventually(is_over)

    async def readable(self, client, inode, count):
        """Return the first chunks of a file, once all of them are readable.

        The layout lists no replica for a chunk whose pending truncation could not be applied yet.
        """
        places = []

        async def are_all():
            places[:] = await client.layout(inode, 0, count)
            return all(place.replicas for place in places)

        await eventually(are_all)
        return places

    async def content(self, client, inode):
        """Return the contents that a new reader sees."""
        reply, inline = await client.peer.exchange(meta.GetContent(inode, 0))
        size = reply.attributes.size
        if reply.inline:
            return bytes(inline).ljust(size, b"\0")
        found = bytearray(size)
        for place in await self.readable(client, inode, size // CHUNK_BYTES + 1):
            start = place.index * CHUNK_BYTES
            end = min(size - start, CHUNK_BYTES)
            for offset in range(0, end, FRAME_PAYLOAD_MAX_BYTES):
                length = min(end - offset, FRAME_PAYLOAD_MAX_BYTES)
                request = chunk.ReadChunk(place.handle, place.version, offset, length)
                _, data = await self.peer.exchange(request)
                found[start + offset : start + offset + len(data)] = data
        return bytes(found)


@pytest.fixture
async def house(tmp_path, nursery):
    return await House(tmp_path, nursery).start()


async def small_file(client, content):
    """An inline file, and its data version."""
    inode = await client.create("file")
    patches = [meta.Patch(0, len(content))]
    request = meta.Commit(inode, len(content), None, patches, [], 0, False)
    reply = await client.change(request, [content])
    return inode, reply.attributes.data_version


async def placed(client, inode):
    with trio.fail_after(TIMEOUT_S):
        (place,) = await client.layout(inode, write=True)
    return place


async def test_concurrent_conversions_of_an_inline_file_do_not_undo_each_other(house):
    """The second writer carries over inline data that the first writer has already replaced."""
    one, two = await house.client(), await house.client()
    inode, base = await small_file(one, OLD)
    first, second = await placed(one, inode), await placed(two, inode)
    await house.write(first, 0, NEW)
    await one.commit(inode, [first], len(NEW), base=base)
    await house.write(second, 0, OLD)
    await house.write(second, BEHIND, b"more")
    with pytest.raises(TideError) as failed:
        await two.commit(inode, [second], BEHIND + 4, base=base)
    assert failed.value.code is Code.LAYOUT_CHANGED
    assert await house.content(one, inode) == NEW
    third = await placed(two, inode)
    assert (third.handle, third.fresh) == (first.handle, False)
    await house.write(third, BEHIND, b"more")
    await two.commit(inode, [third], BEHIND + 4)
    assert await house.content(one, inode) == NEW.ljust(BEHIND, b"\0") + b"more"


# --- uncommitted data -----------------------------------------------------------------------------


async def file_with_a_tail(house, client):
    """Create a file whose only chunk has data of a crashed writer beyond the end of the file."""
    inode, base = await small_file(client, OLD)
    place = await placed(client, inode)
    await house.write(place, 0, NEW)
    await client.commit(inode, [place], len(NEW), base=base)
    dying = await house.meta.client()
    async with kept_alive(dying):
        await house.write(await placed(dying, inode), BEHIND, b"never committed")
    dying.peer.close("it died")
    return inode


async def test_uncommitted_data_reads_as_zeros_when_the_file_is_extended(house):
    client = await house.client()
    inode = await file_with_a_tail(house, client)
    await client.change(meta.SetAttributes(inode, size=2 * BEHIND))
    assert await house.content(client, inode) == NEW.ljust(2 * BEHIND, b"\0")


async def test_uncommitted_data_is_not_read_while_it_cannot_be_dropped(house, monkeypatch):
    client = await house.client()
    inode = await file_with_a_tail(house, client)
    await client.change(meta.SetAttributes(inode, size=2 * BEHIND))
    asked = refuse_versions(monkeypatch, 2)
    (place,) = await client.layout(inode)
    assert place.replicas == []
    assert await house.content(client, inode) == NEW.ljust(2 * BEHIND, b"\0")
    assert len(asked) == 3


def refuse_versions(monkeypatch, count):
    """Make chunkservers refuse the next ``count`` versions. Return a list of all requested
    versions."""
    asked = []
    take = Store.set_version

    async def refuse(self, handle, version_min, version, cut):
        asked.append(version)
        if len(asked) <= count:
            raise TideError(Code.DEVICE_ERROR, "told to fail")
        await take(self, handle, version_min, version, cut)

    monkeypatch.setattr(Store, "set_version", refuse)
    return asked


async def test_uncommitted_data_reads_as_zeros_when_another_chunk_is_written(house):
    client = await house.client()
    inode = await file_with_a_tail(house, client)
    (place,) = await client.layout(inode, 1, write=True)
    await house.write(place, 0, b"next")
    await client.commit(inode, [place], CHUNK_BYTES + 4)
    content = await house.content(client, inode)
    assert content == NEW.ljust(CHUNK_BYTES, b"\0") + b"next"


async def test_uncommitted_data_reads_as_zeros_before_a_later_write(house):
    """The session of the crashed writer has expired by then."""
    client = await house.client()
    inode = await file_with_a_tail(house, client)
    await house.expire(client)
    place = await placed(client, inode)
    await house.write(place, 2 * BEHIND, b"later")
    await client.commit(inode, [place], 2 * BEHIND + 5)
    assert await house.content(client, inode) == NEW.ljust(2 * BEHIND, b"\0") + b"later"


async def test_uncommitted_data_reads_as_zeros_after_a_failover(house):
    client = await house.client()
    inode = await file_with_a_tail(house, client)
    await house.meta.stop()
    await house.meta.start()
    await client.resume()
    place = await placed(client, inode)
    await house.write(place, 2 * BEHIND, b"later")
    await client.commit(inode, [place], 2 * BEHIND + 5)
    assert await house.content(client, inode) == NEW.ljust(2 * BEHIND, b"\0") + b"later"


async def test_live_writer_learns_that_its_uncommitted_data_was_dropped(house):
    one, two = await house.client(), await house.client()
    inode, base = await small_file(one, OLD)
    place = await placed(one, inode)
    await house.write(place, 0, NEW)
    await one.commit(inode, [place], len(NEW), base=base)
    await house.write(place, BEHIND, b"mine")
    await two.change(meta.SetAttributes(inode, size=2 * BEHIND))
    with pytest.raises(TideError) as failed:
        await one.commit(inode, [place], BEHIND + 4)
    assert failed.value.code is Code.LAYOUT_CHANGED
    again = await placed(one, inode)
    await house.write(again, BEHIND, b"mine")
    await one.commit(inode, [again], BEHIND + 4)
    content = NEW.ljust(BEHIND, b"\0") + b"mine"
    assert await house.content(one, inode) == content.ljust(2 * BEHIND, b"\0")


async def test_appending_costs_no_grant(house):
    client = await house.client()
    inode, base = await small_file(client, OLD)
    place = first = await placed(client, inode)
    await house.write(place, 0, OLD)
    await client.commit(inode, [place], len(OLD), base=base)
    for count in range(1, 10):
        place = await placed(client, inode)
        await house.write(place, count * len(OLD), NEW)
        await client.commit(inode, [place], (count + 1) * len(OLD))
    assert place.version == first.version
    assert await house.content(client, inode) == OLD + 9 * NEW
