"""The chunkserver client: reads with failover, chained writes, and syncs of all replicas.

A failed write or sync is reported to the metaserver, so that its next grant excludes the failed
servers, and raises REPLICA_FAILED. The caller then fetches a new layout and retries. A server is
not reported for its silence while this client was itself stopped or cut off.

A write whose connection broke is resent once, with the same id, on a new connection. The primary
recognises the id if it received the first attempt. If it has restarted meanwhile, it knows neither
the id nor the preceding writes, and refuses. So nothing is written twice, and a broken connection
to a running server does not cost a replica.

``ChunkClient`` assembles a ``ChunkReader`` and a ``ChunkWriter``, which share a ``ChunkExchange``.
"""

from __future__ import annotations

import logging
from array import array
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TypeVar

import trio
from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from ...fs.chunk_blocks import BLOCK_BYTES
from ...fs.codec import Buffer
from ...fs.errors import TABLE, Code, ErrorData, TideError
from ...fs.ids import ServerId, server_name
from ...fs.limits import (
    BACKOFF_MAX_MS,
    CALL_TIMEOUT_MS,
    DIRECT_MAX_BYTES,
    FRAME_PAYLOAD_MAX_BYTES,
    READ_HEDGE_MS,
    SYNC_TIMEOUT_MS,
    WRITE_TIMEOUT_MS,
)
from ...fs.messages.base import Message, Request
from ...fs.messages.chunk import (
    AssembleChunk,
    ChunkData,
    ChunkFile,
    ChunkPart,
    ChunkSource,
    CloneChunk,
    GetChunkRanges,
    GetFingerprints,
    GetReceipts,
    LocateChunk,
    ReadChunk,
    SyncChunk,
    SyncedEnd,
    WriteChunk,
    Written,
)
from ...fs.messages.locations import ChunkLocation, ServerAddress
from ...fs.messages.meta import Layout, ReportFailure
from ...fs.ports import Ports
from ...fs.ports.happy_eyeballs import AllFailedError, first_success
from ...fs.ports.rounds import at_end_of_round
from ...fs.round_trip import FIRST_CALL_ROUND_TRIPS
from ...fs.rpc.backoff import Backoff
from ...fs.rpc.peer import Mutation, Peer
from .cached_reads import CachedReads
from .connection_pool import Connections
from .counters import LOCAL_READ, TransferMeter
from .direct_write import Failures, ReplicaReplies, Serials
from .disk_cache import DiskCache
from .future import Future, resolved
from .interface import MetaServers
from .local_chunks import LocalChunks
from .maybe_awaitable import MaybeAwaitable
from .pace import NS_PER_MS, Paces

log = logging.getLogger(__name__)

R = TypeVar("R", bound=Message)

BUSY_TRIES = 20
CAPABILITIES_MAX = 100_000
SUSPECT_NS = 5_000_000_000
"""For this long after a server was slow or unreachable, other replicas are tried first."""

UNANSWERED = frozenset({Code.DISCONNECTED, Code.TIMED_OUT})
UNREACHABLE = UNANSWERED | {Code.BUSY}
NO_SERVER = 0
"""In a report, it ends the grant and excludes no replica. An empty report would also release a
reserved chunk."""

Rest = Callable[[], Awaitable[None]]
"""Completes an operation that was started without a task."""


class _CutOffError(TideError):
    """A request was not answered while this client was stopped or cut off."""


class ChunkClient:
    """The chunkservers, accessed one chunk at a time. Offsets are relative to the chunk.

    After a placement error (STALE_VERSION, NO_CHUNK, REPLICA_FAILED, BAD_CHECKSUM, OUT_OF_ORDER,
    UNAVAILABLE) the caller fetches a new layout and retries. Other errors are final.
    """

    def __init__(
        self,
        ports: Ports,
        metaservers: MetaServers,
        connections: Connections,
        host: str,
        *,
        paces: bool = False,
        meter: TransferMeter | None = None,
        disk_cache: DiskCache | None = None,
        cluster: str = "",
    ) -> None:
        """With ``paces``, transfers to and from other machines follow the rate of the link
        (`pace.py`). Pacing splits writes, so it suits only clients whose writes become visible to
        others after a Commit. ``cluster`` names the directory in the ``disk_cache``."""
        meter = meter or TransferMeter(ports.clock, metaservers.counters)
        self._metaservers = metaservers
        self._watch = connections.watch
        self._uplinks = Paces(ports.clock, host, is_on=paces)
        downlinks = Paces(ports.clock, host, is_on=paces)
        self._exchange = exchange = ChunkExchange(ports, metaservers, connections, host, meter)
        self._reader = reader = ChunkReader(
            ports, metaservers, connections, host, meter, exchange, downlinks, disk_cache, cluster
        )
        self._writer = writer = ChunkWriter(
            metaservers, connections, meter, exchange, self._uplinks, reader.changing
        )
        # Bound methods, because a forwarding method would add a call to each transfer.
        self.read = reader.read
        self.start_read = reader.start_read
        self.checksums = reader.checksums
        self.fingerprints = reader.fingerprints
        self.stored_ranges = reader.stored_ranges
        self.write = writer.write
        self.start_write = writer.start_write
        self.have_applied = writer.have_applied
        self.sync = writer.sync
        self.clone = writer.clone
        self.assemble = writer.assemble

    @property
    def sequence(self) -> int:
        """See ``ChunkWriter.sequence``."""
        return self._writer.sequence

    @sequence.setter
    def sequence(self, sequence: int) -> None:
        self._writer.sequence = sequence

    @property
    def paced_bytes(self) -> int:
        """How many bytes paced writes have delivered."""
        return self._uplinks.delivered_bytes

    def learn(self, layout: Layout, *, write: bool) -> None:
        """Drop the checksums of the disk cache that a layout outdates, and store its capabilities,
        if it has any. Call this for every layout before it is used. Evicted capabilities come back
        with the next layout."""
        self._reader.learn(layout, write=write)
        if layout.capabilities:
            self._exchange.store_capabilities(layout, write=write)

    async def run(self) -> None:
        """Close the files of deleted chunks, and watch for stalled calls, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._reader.close_deleted_forever)
            await self._watch.run(self._metaservers.call, self._metaservers.round_trip)

    def close(self) -> None:
        """Close the local chunk files."""
        self._reader.close()


class ChunkExchange:
    """Sends one request to one chunkserver, and handles what a failure shows about that server."""

    def __init__(
        self,
        ports: Ports,
        metaservers: MetaServers,
        connections: Connections,
        host: str,
        meter: TransferMeter,
    ) -> None:
        self._clock = ports.clock
        self._randomness = ports.randomness
        self._metaservers = metaservers
        self._counters = metaservers.counters
        self._connections = connections
        self._watch = connections.watch
        self._host = host
        self._meter = meter
        self.capabilities: dict[tuple[int, bool], bytes] = {}
        """By chunk handle, and by whether they permit writing. A capability for writing also
        permits reading. Entries leave only all at once, when the table is full."""
        self._suspect_until_ns: dict[int, int] = {}
        """By server. An entry is never removed, and has no effect after its time."""

    # --- capabilities

    def store_capabilities(self, layout: Layout, *, write: bool) -> None:
        """Store the capabilities of a layout."""
        if len(self.capabilities) > CAPABILITIES_MAX:
            self.capabilities.clear()
        for location, capability in zip(layout.chunks, layout.capabilities, strict=False):
            self.capabilities[location.handle, write] = capability

    def capability(self, handle: int, *, write: bool = False) -> bytes:
        """The capability for a chunk; empty if there is none."""
        found = self.capabilities
        return (not write and found.get((handle, False))) or found.get((handle, True), b"")

    # --- one request

    async def send(
        self,
        replica: ServerAddress,
        request: Request[R],
        buffers: Sequence[Buffer] = (),
        mutation: Mutation | None = None,
        *,
        timeout_ms: int,
        broken_max: int = 1,
        failure: TideError | None = None,
    ) -> tuple[R, memoryview]:
        """Send a request, and return the reply and its payload. The request is resent after a
        broken connection and while the server is BUSY, up to a limit, after which the caller may
        try other replicas. ``failure`` is the error of the first attempt, if any."""
        backoff = Backoff(self._randomness, max_ms=BACKOFF_MAX_MS)
        broken = busy = 0
        since_ns = self._clock.monotonic_ns()
        if failure is not None:
            since_ns -= timeout_ms * NS_PER_MS
        while True:
            if failure is not None:
                if failure.code is Code.DISCONNECTED:
                    broken += 1
                if failure.code is Code.BUSY:
                    busy += 1
                is_transient = failure.code in (Code.DISCONNECTED, Code.BUSY)
                if not is_transient or broken > broken_max or busy > BUSY_TRIES:
                    raise self._give_up(replica, failure, since_ns)
                await trio.sleep(backoff.next_ms(failure.delay_ms) / 1000)
            try:
                peer = await self._connections.to(replica)
            except TideError as error:
                raise self._give_up(replica, error, since_ns) from None
            try:
                self._counters.count_request(request)
                began_ns = self._meter.begin()
                answer = await peer.exchange(
                    request, payload=buffers, mutation=mutation, timeout_ms=timeout_ms
                )
                if began_ns is not None:
                    self._meter.answered(began_ns, request, buffers, answer[1])
                return answer
            except TideError as error:
                failure = error

    def _give_up(self, replica: ServerAddress, error: TideError, since_ns: int) -> TideError:
        """The final error of a request that began at ``since_ns``."""
        if error.code not in UNANSWERED or not self._watch.was_cut_off(since_ns):
            return error
        if error.code is Code.TIMED_OUT and (peer := self._connections.now(replica)):
            # TCP doubles its timeout with each retransmission (RFC 6298, section 5.5), so the
            # connection could stay silent long after the outage.
            peer.close("this client was stopped or cut off")
        return _CutOffError(error.code, error.detail)

    # --- suspect servers

    def in_order(self, location: ChunkLocation) -> list[ServerAddress]:
        """The replicas in the order to try them: local first, suspect servers last, and otherwise
        by rendezvous hashing (Thaler and Ravishankar 1998), which spreads chunks and clients."""
        now_ns, session = self._clock.monotonic_ns(), self._metaservers.session
        return sorted(
            location.replicas,
            key=lambda replica: (
                self._suspect_until_ns.get(replica.server, now_ns) > now_ns,
                replica.host != self._host,
                xxh3_64_intdigest(b"%d %d %d" % (session, location.handle, replica.server)),
            ),
        )

    def note_failure(self, replica: ServerAddress, error: TideError) -> None:
        """Suspect a server that is unreachable, and log any other error."""
        if error.code in UNREACHABLE:
            self.suspect(replica)  # the connection pool has logged it
        else:
            log.info("chunkserver %s: %s", server_name(ServerId(replica.server)), error)

    def suspect(self, replica: ServerAddress) -> None:
        """Prefer the other replicas for SUSPECT_NS."""
        now_ns = self._clock.monotonic_ns()
        if self._suspect_until_ns.get(replica.server, now_ns) <= now_ns:
            self._watch.suspect(replica.server)  # a hedged read never stalls
        self._suspect_until_ns[replica.server] = now_ns + SUSPECT_NS

    # --- reports to the metaserver

    async def report(
        self, location: ChunkLocation, what: str, failures: dict[int, TideError]
    ) -> None:
        """Report the failures to the metaserver, then raise REPLICA_FAILED."""
        for server, error in failures.items():
            replica = next(r for r in location.replicas if r.server == server)
            self.note_failure(replica, error)
            if error.code is Code.REPLICA_FAILED:  # the primary may have waited for it
                self._watch.suspect(server)
        capability = self.capability(location.handle, write=True)
        failed = await self._at_fault(failures) or [NO_SERVER]
        await self._metaservers.call(
            ReportFailure(location.handle, location.version, failed, capability)
        )
        reasons = "; ".join(dict.fromkeys(str(error) for error in failures.values()))
        is_disk_full = any(error.is_disk_full for error in failures.values())
        is_damaged = any(error.is_damaged for error in failures.values())
        data = ErrorData(
            failed_servers=tuple(failures), is_disk_full=is_disk_full, is_damaged=is_damaged
        )
        detail = f"{what} of chunk {location.handle:x} ({reasons})"
        raise TideError(Code.REPLICA_FAILED, detail, data=data)

    async def _at_fault(self, failures: dict[int, TideError]) -> list[int]:
        """The servers whose failures an outage of this client does not explain."""
        failed = {
            address for address, error in failures.items() if not isinstance(error, _CutOffError)
        }
        silent = {address for address in failed if failures[address].code in UNANSWERED}
        # Without a route, a request fails too soon for the watch to notice the outage.
        if silent and not await self._watch.reaches_leader():
            failed -= silent
        return sorted(failed)


class ChunkReader:
    """Reads a chunk from the disk cache, a local chunk file, or the first replica that answers."""

    def __init__(
        self,
        ports: Ports,
        metaservers: MetaServers,
        connections: Connections,
        host: str,
        meter: TransferMeter,
        exchange: ChunkExchange,
        downlinks: Paces,
        disk_cache: DiskCache | None,
        cluster: str,
    ) -> None:
        self._metaservers = metaservers
        self._counters = metaservers.counters
        self._connections = connections
        self._host = host
        self._meter = meter
        self._exchange = exchange
        self._downlinks = downlinks
        self._local = LocalChunks(ports.disk)
        self._cached: CachedReads | None = None
        if disk_cache is not None:
            self._cached = CachedReads(disk_cache, cluster, self._fetch, self._fetch_checksums)

    def learn(self, layout: Layout, *, write: bool) -> None:
        """Drop the checksums of the disk cache that a layout outdates."""
        if self._cached is not None:
            self._cached.learn(layout, self._metaservers.session, write=write)

    def changing(self, handle: int) -> None:
        """Record that this client starts or finishes a write to a chunk."""
        self._local.changing(handle)
        if self._cached is not None:
            self._cached.forget(handle)

    async def close_deleted_forever(self) -> None:
        """Close the local files of deleted chunks, until cancelled."""
        await self._local.close_deleted_forever()

    def close(self) -> None:
        """Close the local chunk files."""
        self._local.close()

    # --- reads by a task

    async def read(self, location: ChunkLocation, offset: int, length: int) -> Sequence[Buffer]:
        """Read exactly ``length`` bytes, with zeros past the end of the chunk. Tries every
        replica."""
        assert 0 < length <= FRAME_PAYLOAD_MAX_BYTES, length
        if self._cached is None or self._cached.is_bypassed:
            return await self._fetch(location, offset, length)
        blocks = await self._cached.read(location, offset, offset + length)
        return _slice(blocks, offset % BLOCK_BYTES, offset % BLOCK_BYTES + length)

    async def checksums(self, location: ChunkLocation) -> array[int]:
        """The current checksums of the whole blocks of a chunk."""
        reply, payload = await self._fetch_checksums(location)
        table = array("Q")
        table.frombytes(payload[: len(payload) - len(payload) % table.itemsize])
        return table[: reply.length // BLOCK_BYTES]

    async def _fetch_checksums(self, location: ChunkLocation) -> tuple[ChunkFile, memoryview]:
        request = LocateChunk(
            location.handle, location.version, self._exchange.capability(location.handle)
        )
        return await self._read_any(location, request, READ_HEDGE_MS)

    async def _fetch(self, location: ChunkLocation, offset: int, length: int) -> Sequence[Buffer]:
        pace = self._downlinks.of(self._exchange.in_order(location))
        if pace is None:
            return await self._read(location, offset, length, READ_HEDGE_MS)
        found: dict[int, Sequence[Buffer]] = {}

        async def read(start: int, end: int) -> None:
            hedge_ms = READ_HEDGE_MS + 2 * pace.latency_ms
            found[start] = await self._read(location, offset + start, end - start, hedge_ms)

        await pace.transfer(length, read)
        return [buffer for start in sorted(found) for buffer in found[start]]

    async def _read(
        self, location: ChunkLocation, offset: int, length: int, hedge_ms: int
    ) -> Sequence[Buffer]:
        capability = self._exchange.capability(location.handle)
        request = ReadChunk(location.handle, location.version, offset, length, capability)
        return _exactly(length, (await self._read_any(location, request, hedge_ms))[1])

    async def _read_any(
        self, location: ChunkLocation, request: Request[R], hedge_ms: int
    ) -> tuple[R, memoryview]:
        """The first reply to a request that takes little time. Slower replicas become suspect."""
        replicas = self._exchange.in_order(location)
        failed: set[int] = set()

        def from_(replica: ServerAddress) -> Callable[[], Awaitable[tuple[R, memoryview]]]:
            async def attempt() -> tuple[R, memoryview]:
                try:
                    return await self._exchange.send(replica, request, timeout_ms=CALL_TIMEOUT_MS)
                except TideError as error:
                    failed.add(replica.server)
                    if error.code is not Code.OUT_OF_ORDER:  # a write is in progress
                        self._exchange.note_failure(replica, error)
                    raise

            return attempt

        hedge_ms = self._hedge_ms(hedge_ms, replicas)
        try:
            winner, reply = await first_success([from_(replica) for replica in replicas], hedge_ms)
        except AllFailedError as all_failed:
            raise _read_failure(location, all_failed.errors) from None
        for slow in replicas[:winner]:
            if slow.server not in failed:
                self._exchange.suspect(slow)
        return reply

    def _hedge_ms(self, allowance_ms: int, replicas: Sequence[ServerAddress]) -> int:
        """How long to wait for the first replica. Only the round trip to the leader is measured
        continuously, so it stands for the client's link."""
        is_open = replicas and self._connections.now(replicas[0]) is not None
        round_trips = 1 if is_open else FIRST_CALL_ROUND_TRIPS
        return self._metaservers.round_trip().timeout_ms(allowance_ms, round_trips)

    # --- reads without a task

    def start_read(
        self, location: ChunkLocation, offset: int, length: int, version: int
    ) -> Future[Sequence[Buffer]] | None:
        """Like ``read``, but sends the request before returning, without a task. Returns None if it
        would have to wait, as for the disk cache.

        Only one replica is tried, with a short timeout: after an error, call ``read``. ``version``
        is the data version of the file. While it is unchanged and this client does not write to the
        chunk, the read may return the chunk's earlier data.
        """
        if self._cached is not None:
            self._cached.see_version(location, version)
            if not self._cached.is_bypassed:
                return None
        began_ns = self._meter.begin()
        wanted = location, offset, length, version
        data = self._local.read(location.handle, version, offset, length, may_wait=False)
        if data is not None:
            return resolved(partial(self._after_local_read, wanted, began_ns, data))
        if not self._local.prefetch(location.handle, offset, length):
            return self._start_server_read(*wanted)
        # The disk is awaited only when all reads of this round have been requested from it.
        result: Future[Buffer | None] = Future()

        def finish() -> None:
            result.resolve(self._local.read(location.handle, version, offset, length))

        if not at_end_of_round(finish):
            finish()
        return result.add_step(partial(self._after_local_read, wanted, began_ns), None)

    def _after_local_read(
        self, wanted: tuple[ChunkLocation, int, int, int], began_ns: int | None, data: Buffer | None
    ) -> MaybeAwaitable[Sequence[Buffer]]:
        location, offset, length, _ = wanted
        if data is None:
            return self._start_server_read(*wanted) or self.read(location, offset, length)
        if began_ns is not None:
            self._meter.end(began_ns, LOCAL_READ, location.handle, len(data))
        return _exactly(length, memoryview(data))

    def _start_server_read(
        self, location: ChunkLocation, offset: int, length: int, version: int
    ) -> Future[Sequence[Buffer]] | None:
        replica = self._exchange.in_order(location)[0] if location.replicas else None
        peer = None if replica is None else self._connections.now(replica)
        if replica is None or peer is None:
            return None
        capability = self._exchange.capability(location.handle)
        request = ReadChunk(location.handle, location.version, offset, length, capability)
        result: Future[memoryview] = Future()

        def completed(outcome: ChunkData | TideError, data: memoryview) -> None:
            if isinstance(outcome, TideError):
                self._exchange.note_failure(replica, outcome)
                result.resolve(outcome)
            else:
                if replica.host == self._host and self._local.is_wanted(location.handle):
                    self._locate(peer, location, version)
                result.resolve(data)

        self._counters.count_request(request)
        timeout_ms = CALL_TIMEOUT_MS if len(location.replicas) == 1 else READ_HEDGE_MS
        # The link may have become slower than this connection has measured.
        timeout_ms += max(
            0, self._metaservers.round_trip().estimate_ms - peer.round_trip.estimate_ms
        )
        peer.post(request, timeout_ms=timeout_ms, done=self._meter.timed(request, (), completed))
        return result.add_step(lambda data: _exactly(length, data), None)

    def _locate(self, peer: Peer, location: ChunkLocation, version: int) -> None:
        """Ask a server on this machine where the file of a chunk is."""
        changes = self._local.changes

        def located(outcome: ChunkFile | TideError, sums: memoryview) -> None:
            if isinstance(outcome, ChunkFile) and self._local.changes == changes:
                self._local.found(location.handle, version, outcome, sums)

        request = LocateChunk(
            location.handle, location.version, self._exchange.capability(location.handle)
        )
        self._counters.count_request(request)
        peer.post(request, timeout_ms=CALL_TIMEOUT_MS, done=located)

    # --- descriptions of the contents

    async def fingerprints(
        self, location: ChunkLocation, offset: int, length: int, seed: int
    ) -> Buffer:
        """The packed segments of a range, from any replica: see GetFingerprints."""
        capability = self._exchange.capability(location.handle)
        request = GetFingerprints(
            location.handle, location.version, offset, length, seed, capability
        )
        return (await self._request_any(location, request, CALL_TIMEOUT_MS))[1]

    async def stored_ranges(self, location: ChunkLocation) -> list[tuple[int, int]]:
        """The ranges of a chunk that are not holes, from any replica."""
        request = GetChunkRanges(
            location.handle, location.version, self._exchange.capability(location.handle)
        )
        return (await self._request_any(location, request, READ_HEDGE_MS))[0].ranges

    async def _request_any(
        self, location: ChunkLocation, request: Request[R], hedge_ms: int
    ) -> tuple[R, memoryview]:
        """The reply of the first replica that responds successfully."""

        async def ask(replica: ServerAddress) -> tuple[R, memoryview]:
            return await self._exchange.send(replica, request, timeout_ms=SYNC_TIMEOUT_MS)

        try:
            replicas = self._exchange.in_order(location)
            attempts = [partial(ask, replica) for replica in replicas]
            return (await first_success(attempts, self._hedge_ms(hedge_ms, replicas)))[1]
        except AllFailedError as all_failed:
            raise _read_failure(location, all_failed.errors) from None


class ChunkWriter:
    """Writes, syncs and creates a chunk on all its replicas."""

    def __init__(
        self,
        metaservers: MetaServers,
        connections: Connections,
        meter: TransferMeter,
        exchange: ChunkExchange,
        uplinks: Paces,
        changing: Callable[[int], None],
    ) -> None:
        """``changing`` is called with the handle of a chunk when a write starts, and when it ends:
        in between, a read may have cached the old data."""
        self._metaservers = metaservers
        self._counters = metaservers.counters
        self._connections = connections
        self._meter = meter
        self._exchange = exchange
        self._capabilities = exchange.capabilities
        self._uplinks = uplinks
        self._changing = changing
        self.sequence = 0
        """The number of the last write. The chunkservers take a repeated number of a session for a
        retransmission, so a takeover passes it on. It also supplies the identities of writes."""
        self._serials = Serials()

    # --- writes

    async def write(
        self,
        location: ChunkLocation,
        offset: int,
        buffers: Sequence[Buffer],
        fence: int = 0,
        *,
        sync: bool = False,
        also: Sequence[tuple[int, int]] = (),
        identity: int = 0,
    ) -> None:
        """Write to all replicas. If ``location`` is ``fresh``, the write creates the chunk. See
        WriteChunk for ``fence``, ``sync``, ``also`` and ``identity``.

        Raises FENCED, or REPLICA_FAILED after reporting the failure to the metaserver. The buffers
        must not change before this returns, and must never change after a failure.
        """
        if not location.replicas:
            raise TideError(
                Code.UNAVAILABLE, f"chunk {location.handle:x} has no replica at present"
            )
        pace = self._uplinks.of(location.replicas)
        if pace is None or identity or not buffers:
            await self._write_once(location, offset, buffers, fence, sync, also, identity)
            return
        length = sum(map(len, buffers))
        is_split = False
        created = trio.Event()

        async def write(start: int, end: int) -> None:
            nonlocal is_split
            if end - start == length:
                await self._write_once(location, offset, buffers, fence, sync, also)
                return
            is_split, target = True, location
            if start and location.fresh:  # only the first piece may create the chunk
                await created.wait()
                target = replace(location, fresh=False)
            piece = _slice(buffers, start, end)
            await self._write_once(target, offset + start, piece, fence, False, ())
            created.set()

        await pace.transfer(length, write, splits=not also)
        if sync and is_split:
            await self.sync(location, location.version)

    async def _write_once(
        self,
        location: ChunkLocation,
        offset: int,
        buffers: Sequence[Buffer],
        fence: int,
        sync: bool,
        also: Sequence[tuple[int, int]],
        identity: int = 0,
    ) -> None:
        self._serials.forget(location.handle)
        request, mutation = self._begin_write(location, offset, fence, sync, also, 0)
        if identity:
            request = replace(request, identity=identity)
        await self._write(location, request, buffers, mutation, None)

    def start_write(
        self,
        location: ChunkLocation,
        offset: int,
        buffers: Sequence[Buffer],
        fence: int,
        also: Sequence[tuple[int, int]],
        done: Callable[[Rest | None], None],
        end: SyncedEnd | None = None,
    ) -> bool:
        """Like ``write`` with ``sync``, but sends the request before returning, without a task.
        Returns False, having sent nothing, if it would have to wait.

        ``done`` is called once: with None if all replicas have synced the data and ``end``.
        Otherwise the first attempt has failed, and the argument must be called and awaited; it ends
        as ``write`` does.
        """
        serial = self._serials.next(location)
        if serial and len(location.replicas) > 1 and sum(map(len, buffers)) <= DIRECT_MAX_BYTES:
            peers = self._connections.all_now(location.replicas)
            if peers is not None:
                request, mutation = self._begin_write(
                    location, offset, fence, True, also, serial, end
                )
                self._start_direct(location, peers, request, buffers, mutation, done)
                return True
        peer = self._connections.now(location.replicas[0]) if location.replicas else None
        if peer is None:
            return False
        request, mutation = self._begin_write(location, offset, fence, True, also, 0, end)

        def completed(outcome: Written | TideError, _: memoryview) -> None:
            if isinstance(outcome, TideError):
                self._serials.forget(location.handle)
                done(partial(self._write, location, request, buffers, mutation, outcome))
            else:
                self._serials.written(location, outcome.serial)
                self._changing(location.handle)
                done(None)

        self._counters.count_request(request)
        timed = self._meter.timed(request, buffers, completed)
        peer.post(
            request, payload=buffers, mutation=mutation, timeout_ms=WRITE_TIMEOUT_MS, done=timed
        )
        return True

    def _start_direct(
        self,
        location: ChunkLocation,
        peers: Sequence[Peer],
        request: WriteChunk,
        buffers: Sequence[Buffer],
        mutation: Mutation,
        done: Callable[[Rest | None], None],
    ) -> None:
        """Write to all replicas directly (`direct_write.py`). This counts as one round trip."""

        def completed(failures: Failures) -> None:
            self._changing(location.handle)
            if failures:
                self._serials.forget(location.handle)
                done(partial(self._finish_direct, location, request, buffers, mutation, failures))
            else:
                self._serials.written(location, request.serial)
                done(None)

        self._counters.count_request(request)
        take = ReplicaReplies(len(peers), self._meter.timed(request, buffers, completed)).take
        for replica, peer in zip(location.replicas, peers, strict=True):
            peer.post(
                request,
                payload=buffers,
                mutation=mutation,
                timeout_ms=CALL_TIMEOUT_MS,
                done=partial(take, replica),
            )

    async def _finish_direct(
        self,
        location: ChunkLocation,
        request: WriteChunk,
        buffers: Sequence[Buffer],
        mutation: Mutation,
        failures: Failures,
    ) -> None:
        """Finish a direct write on the replicas that did not accept the first attempt."""
        failed: dict[int, TideError] = {}
        try:
            for replica, failure in failures:
                try:
                    await self._exchange.send(
                        replica,
                        request,
                        buffers,
                        mutation,
                        timeout_ms=CALL_TIMEOUT_MS,
                        failure=failure,
                    )
                except TideError as error:
                    failed[replica.server] = error
        finally:
            self._changing(location.handle)
        if len(failed) == len(location.replicas):
            if all(error.code is Code.OUT_OF_ORDER for error in failed.values()):
                offset, fence, also = request.offset, request.fence, request.also
                await self.write(location, offset, buffers, fence, sync=True, also=also)
                return
            _refuse_if_final(location, failed[location.replicas[0].server])
        if failed:
            await self._exchange.report(location, "write", failed)

    def _begin_write(
        self,
        location: ChunkLocation,
        offset: int,
        fence: int,
        sync: bool,
        also: Sequence[tuple[int, int]],
        serial: int,
        end: SyncedEnd | None = None,
    ) -> tuple[WriteChunk, Mutation]:
        """Build a write request. With ``serial`` 0, the write is for the primary."""
        request = WriteChunk(
            location.handle,
            location.version,
            offset,
            location.fresh,
            serial,
            [] if serial else location.replicas[1:],
            fence,
            sync,
            tuple(also),
            self._capabilities.get((location.handle, True), b""),
            end=end,
        )
        self.sequence += 1
        self._changing(location.handle)
        return request, Mutation(self._metaservers.session, 0, self.sequence)

    async def _write(
        self,
        location: ChunkLocation,
        request: WriteChunk,
        buffers: Sequence[Buffer],
        mutation: Mutation,
        failure: TideError | None,
    ) -> None:
        """Write through the primary. ``failure`` is the error of the first attempt, if any."""
        try:
            await self._exchange.send(
                location.replicas[0],
                request,
                buffers,
                mutation,
                timeout_ms=WRITE_TIMEOUT_MS,
                failure=failure,
            )
        except TideError as error:
            failed = failed_servers(location, error)
            _refuse_if_final(location, error)
            await self._exchange.report(location, "write", {server: error for server in failed})
        finally:
            self._changing(location.handle)

    async def have_applied(
        self, location: ChunkLocation, identity: int, session: int
    ) -> list[bool | None]:
        """Whether each replica has applied a write; None: in doubt. Fails as ``write`` does."""
        capability = self._exchange.capability(location.handle, write=True)
        request = GetReceipts(location.handle, session, capability)
        found: list[bool | None] = []
        for replica in location.replicas:
            try:
                reply, _ = await self._exchange.send(replica, request, timeout_ms=CALL_TIMEOUT_MS)
                doubts = {
                    receipt.in_doubt for receipt in reply.receipts if receipt.identity == identity
                }
                found.append(None if doubts == {True} else bool(doubts))
            except TideError as error:
                _refuse_if_final(location, error)
                await self._exchange.report(location, "write", {replica.server: error})
                found.append(False)
        return found

    # --- syncs

    async def sync(self, location: ChunkLocation, since: int) -> None:
        """Put all data written to the chunk on stable storage on every replica of ``location``.

        ``since`` is the version of this client's oldest unsynced write, or 0 if it wrote nothing.
        Raises OUT_OF_ORDER if every replica has crashed since then and may have lost data. Other
        failures are reported to the metaserver and raise REPLICA_FAILED.
        """
        request = SyncChunk(
            location.handle, location.version, since, self._exchange.capability(location.handle)
        )
        failures: dict[int, TideError] = {}

        async def sync_one(replica: ServerAddress) -> None:
            try:
                await self._exchange.send(replica, request, timeout_ms=SYNC_TIMEOUT_MS)
            except TideError as error:
                failures[replica.server] = error

        if len(location.replicas) == 1:
            await sync_one(location.replicas[0])
        else:
            async with trio.open_nursery() as nursery:
                for replica in location.replicas:
                    nursery.start_soon(sync_one, replica)
        if failures:
            for error in failures.values():
                _refuse_if_final(location, error)
            lost = [error for error in failures.values() if error.code is Code.OUT_OF_ORDER]
            if len(lost) == len(location.replicas):
                raise lost[0]
            await self._exchange.report(location, "sync", failures)

    # --- chunks that the servers build

    async def clone(self, location: ChunkLocation, source: ChunkLocation, length: int) -> None:
        """Copy a chunk to stable storage on all replicas of ``location``. Raises LAYOUT_CHANGED if
        the source was written meanwhile. No request is resent, since a delayed duplicate
        would overwrite later writes. After a failure, replicas may have the data or receive it
        later."""
        request = CloneChunk(
            location.handle,
            location.version,
            source.handle,
            source.version,
            length,
            source.replicas,
            self._exchange.capability(location.handle, write=True),
            self._exchange.capability(source.handle),
        )
        if len({done.digest for done in await self._create(location, request)}) > 1:
            raise TideError(Code.LAYOUT_CHANGED, f"chunk {source.handle:x} was being written")

    async def assemble(
        self,
        location: ChunkLocation,
        sources: Sequence[ChunkLocation],
        parts: list[ChunkPart],
        seed: int,
        digest: bytes,
    ) -> None:
        """Build a fresh chunk from parts of several chunks, with the guarantees of ``clone``."""
        named = [
            ChunkSource(
                source.handle,
                source.version,
                source.replicas,
                self._exchange.capability(source.handle),
            )
            for source in sources
        ]
        capability = self._exchange.capability(location.handle, write=True)
        request = AssembleChunk(
            location.handle, location.version, named, parts, seed, digest, capability
        )
        await self._create(location, request)

    async def _create(self, location: ChunkLocation, request: Request[R]) -> list[R]:
        """Send a request that creates a chunk to each replica, once."""
        if not location.replicas:
            raise TideError(
                Code.UNAVAILABLE, f"chunk {location.handle:x} has no replica at present"
            )
        self._changing(location.handle)
        failures: list[TideError] = []
        replies: list[R] = []

        async def create_on(replica: ServerAddress) -> None:
            try:
                done, _ = await self._exchange.send(
                    replica, request, timeout_ms=SYNC_TIMEOUT_MS, broken_max=0
                )
                replies.append(done)
            except TideError as error:
                self._exchange.note_failure(replica, error)
                failures.append(error)
            finally:
                self._changing(location.handle)

        async with trio.open_nursery() as nursery:
            for replica in location.replicas:
                nursery.start_soon(create_on, replica)
        if failures:
            raise failures[0]
        return replies


def _refuse_if_final(location: ChunkLocation, error: TideError) -> None:
    """Raise an error that no other server would avoid."""
    if error.code is Code.NO_SPACE:
        # Other servers may have space, if the chunk can be placed elsewhere.
        if len(location.replicas) == 1 and not location.fresh:
            raise error
    elif error.code is Code.NO_CAPABILITY:
        raise error  # no server failed
    elif error.code not in (Code.DEVICE_ERROR, Code.CORRUPT) and not TABLE[error.code].retryable:
        raise error


def _slice(buffers: Sequence[Buffer], start: int, end: int) -> list[Buffer]:
    """A range of the concatenated buffers, without a copy."""
    found: list[Buffer] = []
    for buffer in buffers:
        if start < len(buffer) and end > 0:
            found.append(memoryview(buffer)[max(start, 0) : end])
        start, end = start - len(buffer), end - len(buffer)
    return found


def _exactly(length: int, data: memoryview) -> list[Buffer]:
    """Pad the data with zeros to ``length``, for a chunk that ends earlier."""
    if len(data) > length:
        raise TideError(Code.MALFORMED, f"{len(data)} bytes in reply to a read of {length}")
    missing = length - len(data)
    return [data, bytes(missing)] if missing else [data]


def failed_servers(location: ChunkLocation, error: TideError) -> list[int]:
    """The replicas that caused a failed write: those that the primary names, else the primary."""
    named = [r.server for r in location.replicas if r.server in error.data.failed_servers]
    return named or [location.replicas[0].server]


def _read_failure(location: ChunkLocation, errors: list[TideError]) -> TideError:
    """One error for all replicas: retryable if one of them may answer later."""
    detail = f"no replica of chunk {location.handle:x} can be read: " + (
        "; ".join(map(str, errors)) or "none is known"
    )
    codes = [error.code for error in errors]
    if not codes or any(code in UNREACHABLE for code in codes):
        return TideError(Code.UNAVAILABLE, detail)
    for code in codes:
        if TABLE[code].retryable:
            return TideError(code, detail)
    return TideError(codes[0], detail)
