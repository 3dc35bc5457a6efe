"""The single chunkserver of the vfs tests: chunks in a dict, with injected faults."""

import random
from functools import partial

import trio
from tidefs.chunkserver.replication.write_chain import extents
from tidefs.client.file_io import read as read_module
from tidefs.client.servers.future import Future
from tidefs.fs.chunk_blocks import BLOCK_BYTES, block_sum
from tidefs.fs.errors import Code, ErrorData, TideError
from tidefs.fs.messages.chunk import WriteChunk


class Chunk:
    """One chunk on the only chunkserver."""

    def __init__(self, version):
        self.version = version
        self.data = bytearray()
        self.synced = b""
        self.lost = 0
        self.receipts = set()
        self.fence = 0  # the highest token seen at this version


class Weather:
    """Simulated latencies and injected failures."""

    def __init__(self, seed=0):
        self.random = random.Random(seed)
        self.slowest_s = 0.01
        self.write_failures = []  # errors for the next writes; None means success
        self.sync_failures = []
        self.clone_failures = []
        self.read_failures = []
        self.call_failures = {}  # request class -> errors for the next calls
        self.lost_write_acknowledgements = 0

    async def delay(self):
        await trio.sleep(self.random.random() * self.slowest_s)


class FakeChunks:
    """The ``ChunkClient`` of one mount. Asserts that a payload does not change in flight."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.writing = {}
        self.sequence = 0
        self.in_flight = 0
        self.in_flight_max = 0
        self.before_write = lambda: None

    def learn(self, layout, *, write):
        """These chunks need no capabilities."""

    async def read(self, place, offset, length):
        weather = self.cluster.weather
        await weather.delay()
        if weather.read_failures and (failure := weather.read_failures.pop(0)) is not None:
            raise failure
        chunk = self.cluster.chunks.get(place.handle)
        if chunk is None:
            raise TideError(Code.NO_CHUNK, f"chunk {place.handle}")
        if chunk.version < place.version:
            raise TideError(Code.STALE_VERSION, f"chunk {place.handle}")
        piece = bytes(chunk.data[offset : offset + length])
        await weather.delay()
        return [piece, bytes(length - len(piece))]

    async def checksums(self, place):
        chunk = self.cluster.chunks.get(place.handle)
        data = b"".join(await self.read(place, 0, 0 if chunk is None else len(chunk.data)))
        starts = range(0, len(data) - BLOCK_BYTES + 1, BLOCK_BYTES)
        return [block_sum(data[at : at + BLOCK_BYTES]) for at in starts]

    def start_read(self, place, offset, length, version):
        """Randomly decline the fast path, as when the read would have to wait first."""
        if self.cluster.weather.random.random() < 0.3:
            return None
        answer = Future(lambda: None)

        async def land():
            try:
                found = await self.read(place, offset, length)
            except TideError as error:
                found = error
            answer.resolve(found)

        trio.lowlevel.spawn_system_task(land)
        return answer

    def start_write(self, place, offset, buffers, fence, also, done, end=None):
        """Randomly decline the fast path, as when the write would have to wait first."""
        if self.cluster.weather.random.random() < 0.3:
            return False

        async def fail(error):
            raise error

        async def land():
            try:
                await self.write(place, offset, buffers, fence, sync=True, also=also)
            except TideError as error:
                done(partial(fail, error))
            else:
                done(None)

        trio.lowlevel.spawn_system_task(land)
        return True

    async def have_applied(self, place, identity, session):
        chunk = self.cluster.chunks.get(place.handle)
        return [chunk is not None and (self, identity) in chunk.receipts]

    async def write(self, place, offset, buffers, fence=0, *, sync=False, also=(), identity=0):
        cluster, weather = self.cluster, self.cluster.weather
        self.before_write()
        data = b"".join(buffers)
        assert len(data) <= 4 << 20
        request = WriteChunk(place.handle, place.version, offset, place.fresh, 0, [], 0, sync, also)
        pieces = [(at, bytes(piece)) for at, piece in extents(request, memoryview(data))]
        keys = [(place.handle, at, at + len(piece)) for at, piece in pieces]
        for _, start, end in keys:
            assert end <= read_module.CHUNK_BYTES
            assert not any(
                handle == place.handle and first < end and start < last
                for handle, first, last in self.writing
            ), "two writes of one byte are in flight"
        self.writing.update(dict.fromkeys(keys))
        self.in_flight += 1
        self.in_flight_max = max(self.in_flight, self.in_flight_max)
        try:
            await weather.delay()
            assert b"".join(buffers) == data, "the bytes changed on their way"
            failure = weather.write_failures.pop(0) if weather.write_failures else None
            if failure is not None and not failure.detail.startswith("after"):
                raise failure
            chunk = cluster.chunks.get(place.handle)
            if chunk is None:
                if not place.fresh or place.handle not in cluster.reserved.values():
                    raise TideError(Code.NO_CHUNK, f"chunk {place.handle}")
                chunk = cluster.chunks[place.handle] = Chunk(place.version)
            if chunk.version != place.version:
                raise TideError(Code.STALE_VERSION, f"chunk {place.handle}")
            if 0 < fence < chunk.fence:
                raise TideError(Code.FENCED, data=ErrorData(token=chunk.fence))
            chunk.fence = max(chunk.fence, fence)
            for at, piece in pieces:
                end = at + len(piece)
                if len(chunk.data) < end:
                    chunk.data.extend(bytes(end - len(chunk.data)))
                chunk.data[at:end] = piece
                cluster.writes.append((place.handle, at, piece))
            chunk.receipts.add((self, identity))
            if failure is not None:
                raise failure
            if sync:
                chunk.synced = bytes(chunk.data)
            await weather.delay()
            assert b"".join(buffers) == data, "the bytes changed on their way"
        finally:
            self.in_flight -= 1
            for key in keys:
                del self.writing[key]

    async def sync(self, place, since):
        cluster, weather = self.cluster, self.cluster.weather
        await weather.delay()
        if weather.sync_failures and (failure := weather.sync_failures.pop(0)) is not None:
            raise failure
        chunk = cluster.chunks.get(place.handle)
        if chunk is None:
            raise TideError(Code.NO_CHUNK, f"chunk {place.handle}")
        if 0 < since <= chunk.lost:
            raise TideError(Code.OUT_OF_ORDER, f"chunk {place.handle}")
        if chunk.version < place.version:
            raise TideError(Code.STALE_VERSION, f"chunk {place.handle}")
        chunk.synced = bytes(chunk.data)
        cluster.syncs.append(place.handle)

    async def fingerprints(self, place, offset, length, seed):
        raise TideError(Code.UNKNOWN_METHOD, "GetFingerprints")

    async def assemble(self, place, sources, parts, seed, digest):
        raise TideError(Code.UNKNOWN_METHOD, "AssembleChunk")

    async def stored_ranges(self, place):
        raise TideError(Code.UNKNOWN_METHOD, "GetChunkRanges")

    async def clone(self, place, source, length):
        cluster, weather = self.cluster, self.cluster.weather
        await weather.delay()
        failure = weather.clone_failures.pop(0) if weather.clone_failures else None
        if failure is not None and not failure.detail.startswith("after"):
            raise failure
        found = cluster.chunks.get(source.handle)
        if found is None:
            raise TideError(Code.NO_CHUNK, f"chunk {source.handle}")
        if found.version < source.version:
            raise TideError(Code.STALE_VERSION, f"chunk {source.handle}")
        assert place.fresh
        if place.handle not in cluster.reserved.values():
            raise TideError(Code.STALE_VERSION, f"chunk {place.handle}")
        assert place.handle not in cluster.chunks
        chunk = cluster.chunks[place.handle] = Chunk(place.version)
        chunk.data[:] = found.data[:length]
        chunk.synced = bytes(chunk.data)
        cluster.clones.append((source.handle, place.handle, length))
        await weather.delay()
        if failure is not None:
            raise failure
