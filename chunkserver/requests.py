"""Dispatches the requests that a chunkserver serves.

Clients and other chunkservers send reads, writes and syncs. The leader sends version changes,
deletions and copies.
"""

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from typing import Any

import trio

from ..fs.errors import Code, TideError
from ..fs.fingerprints import pack_segments
from ..fs.ids import ChunkHandle, ChunkVersion
from ..fs.limits import CHUNK_BYTES, FRAME_PAYLOAD_MAX_BYTES
from ..fs.messages.base import Done, Message, Request
from ..fs.messages.chunk import (
    VERSION_MAX,
    AssembleChunk,
    BlockSums,
    ChunkData,
    ChunkDigest,
    ChunkEnd,
    ChunkFile,
    ChunkRanges,
    ChunkReceipts,
    ChunksRead,
    CloneChunk,
    Cloned,
    CopyChunk,
    DeleteChunks,
    DescribeReplica,
    DigestChunk,
    Echo,
    FetchAhead,
    GetBlockSums,
    GetChunkRanges,
    GetFingerprints,
    GetOrigin,
    GetReceipts,
    GetSyncedEnd,
    LocateChunk,
    NoteMoves,
    NoteOrigin,
    Origin,
    ReadAll,
    ReadChunk,
    ReplicaFacts,
    SetKeys,
    SetVersion,
    SetWriteFloor,
    SyncAllChunks,
    SyncChunk,
    Together,
    WriteChunk,
)
from ..fs.messages.disks import ApplyToDisk, Disks, GetDisks
from ..fs.messages.hello import CHUNKSERVER, METASERVER
from ..fs.messages.parity import BuildParity, KeepRoom, RebuildPart, ServeDecoded, VerifyStripe
from ..fs.messages.steering import Dismiss
from ..fs.metrics.request_meter import RequestMeter
from ..fs.rpc.peer import Incoming, Peer
from ..fs.rpc.together import answer_together
from .capabilities import CapabilityCheck
from .disks.administration import DiskAdministration
from .disks.stores import Stores
from .fences import TermFence, WriteFloor
from .generation import Generation
from .parity.coder import StripeCoder
from .parity.decoded_chunks import DecodedChunks
from .replication.clone_chunk import Committing, assemble_chunk, clone_chunk
from .replication.copy_chunk import FetchedAhead, pace_copy
from .replication.copy_replica import ReplicaCopier, add_receipts, newest_write
from .replication.peers import PeerPool
from .replication.write_chain import WriteChain
from .replication.write_order import WriteOrder
from .revocations import Revocations
from .storage.chunk import Chunk
from .storage.chunk_format import DATA_START, digest_of
from .storage.origins import read_origin, write_origin
from .storage.store import stale_version
from .storage.verification import damaged_blocks
from .summaries import fingerprints, stored_ranges
from .validation import outside_chunk

_Handler = Callable[[Incoming, Any], Awaitable[None] | None]
_LeaderHandler = Callable[[Any], Awaitable[Message | None]]
"""Returns the reply to a request; None stands for ``Done``."""

CLONES_MAX = 4
FINGERPRINTINGS_MAX = 4

log = logging.getLogger(__name__)


class Service:
    """Dispatches requests. ``on_chunk_changed`` is called for a chunk that must be reported."""

    def __init__(
        self,
        server: int,
        disks: DiskAdministration,
        store: Stores,
        fence: TermFence,
        floor: WriteFloor,
        generation: Generation,
        revocations: Revocations,
        peers: PeerPool,
        tasks: trio.Nursery,
        on_chunk_changed: Callable[[int], None],
        capabilities: CapabilityCheck | None,
        meter: RequestMeter | None,
        dismiss: Callable[[], Awaitable[None]],
    ) -> None:
        self._meter = meter
        self._server = server
        self._disks = disks
        self._store = store
        self._fence = fence
        self._floor = floor
        self._generation = generation
        self._revocations = revocations
        self._peers = peers
        self._write_order = WriteOrder()
        self._on_chunk_changed = on_chunk_changed
        self._capabilities = capabilities
        self._tasks = tasks
        self._ahead = FetchedAhead(store, peers, tasks)
        self._copier = ReplicaCopier(store, peers, self._ahead)
        self._decoded = DecodedChunks(server, store, peers)
        coder = StripeCoder(server, store, peers, on_chunk_changed)
        self._clones = trio.CapacityLimiter(CLONES_MAX)
        self._leader_clones = trio.CapacityLimiter(CLONES_MAX)
        """A separate limiter, because a client can stall its clones by naming unresponsive
        sources."""
        self._fingerprintings = trio.CapacityLimiter(FINGERPRINTINGS_MAX)
        write_chain = WriteChain(server, store, self._write_order, peers, tasks, floor.check)
        self._handlers: dict[type[Request[Any]], _Handler] = {
            Echo: lambda incoming, _: incoming.reply(Done(), [bytes(incoming.payload)]),
            ReadChunk: self._read,
            WriteChunk: write_chain.handle,
            SyncChunk: self._sync,
            GetReceipts: self._get_receipts,
            CloneChunk: self._clone,
            LocateChunk: self._locate,
            GetBlockSums: self._get_block_sums,
            DescribeReplica: self._describe,
            Together: self._together,
            GetFingerprints: self._get_fingerprints,
            GetChunkRanges: self._get_chunk_ranges,
            AssembleChunk: self._assemble,
        }
        self._leader_handlers: dict[type[Request[Any]], _LeaderHandler] = {
            SetVersion: self._set_version,
            DeleteChunks: self._delete,
            CopyChunk: self._copy,
            CloneChunk: self._copy_on_write,
            FetchAhead: self._fetch_ahead,
            BuildParity: coder.build_parity,
            RebuildPart: coder.rebuild,
            VerifyStripe: coder.verify,
            ServeDecoded: self._decoded.serve,
            KeepRoom: self._keep_room,
            DigestChunk: self._digest,
            GetSyncedEnd: self._get_synced_end,
            NoteOrigin: self._note_origin,
            GetOrigin: self._get_origin,
            ReadAll: partial(read_all, store),
            SetKeys: self._set_keys,
            SetWriteFloor: self._set_write_floor,
            NoteMoves: lambda request: revocations.retain_moves(request.moves),
            SyncAllChunks: lambda request: store.sync_all(),
            GetDisks: self._get_disks,
            ApplyToDisk: disks.apply,
            Dismiss: lambda request: dismiss(),
        }

    def handle(self, incoming: Incoming) -> Awaitable[None] | None:
        """The request handler of all connections."""
        if self._meter is not None:
            self._meter.begin(incoming)
        request = incoming.request
        if not self._generation.is_confirmed and incoming.peer.remote.role != METASERVER:
            raise TideError(Code.UNAVAILABLE, "this chunkserver has not registered yet")
        if type(request) is WriteChunk:
            self._generation.written()
        elif self._decoded.parts and (decoding := self._decoded.answer(incoming)):
            return decoding
        if self._store.has_unread and any(
            map(self._store.is_unread, _handles_of(request, self._store))
        ):
            return self._dispatch_when_read(incoming, request)
        return self._handlers.get(type(request), self._from_leader)(incoming, request)

    async def _dispatch_when_read(self, incoming: Incoming, request: Request[Any]) -> None:
        """Read the headers of the chunks that the request names, then dispatch it."""
        await self._read_headers(request)
        answer = self._handlers.get(type(request), self._from_leader)(incoming, request)
        if answer is not None:
            await answer

    async def _read_headers(self, request: Request[Any]) -> None:
        for handle in _handles_of(request, self._store):
            was_known = self._store.entry(handle) is not None
            await self._store.read_header(handle)
            if not was_known and self._store.entry(handle) is not None:
                self._on_chunk_changed(handle)  # the leader may be waiting for this replica

    async def _together(self, incoming: Incoming, request: Together) -> None:
        answer = partial(self._answer_part, incoming.peer)
        incoming.reply(await answer_together(request, answer, self._tasks))

    async def _answer_part(self, peer: Peer, request: Request[Any]) -> Message:
        is_from_leader = isinstance(request, SetVersion | CopyChunk)
        is_allowed = is_from_leader or isinstance(request, DescribeReplica)
        if not is_allowed or peer.remote.role != (METASERVER if is_from_leader else CHUNKSERVER):
            raise TideError(Code.WRONG_ROLE, f"{type(request).__name__} in a Together")
        if self._store.has_unread and any(
            map(self._store.is_unread, _handles_of(request, self._store))
        ):
            await self._read_headers(request)
        if isinstance(request, DescribeReplica):
            return await self._facts_of(request)
        return await self._answer_leader(peer, request)

    def _from_leader(self, incoming: Incoming, request: Request[Any]) -> Awaitable[None] | None:
        kind = type(request)
        if kind not in self._leader_handlers:
            raise TideError(Code.UNKNOWN_METHOD, kind.__name__)
        if incoming.peer.remote.role != METASERVER:
            raise TideError(Code.WRONG_ROLE, f"only a metaserver may send {kind.__name__}")
        return self._handle_leader_request(incoming, request)

    async def _handle_leader_request(self, incoming: Incoming, request: Request[Any]) -> None:
        incoming.reply(await self._answer_leader(incoming.peer, request))

    async def _answer_leader(self, peer: Peer, request: Request[Any]) -> Message:
        await self._fence.check(peer)
        reply = await self._leader_handlers[type(request)](request)
        return Done() if reply is None else reply

    async def _set_keys(self, request: SetKeys) -> None:
        if self._capabilities is not None:
            self._capabilities.set_keys(request.keys, request.retired)
        await self._revocations.retain(request.keys)

    async def _set_write_floor(self, request: SetWriteFloor) -> None:
        await self._floor.set(request.version)

    async def _keep_room(self, request: KeepRoom) -> None:
        self._store.keep_room()

    async def _get_disks(self, request: GetDisks) -> Disks:
        return self._disks.listing()

    # --- data ----------------------------------------------------------------------------------

    def _read(self, incoming: Incoming, request: ReadChunk) -> Awaitable[None] | None:
        length = request.length
        if not (
            0 <= length <= FRAME_PAYLOAD_MAX_BYTES and 0 <= request.offset <= CHUNK_BYTES - length
        ):
            raise outside_chunk(request.offset, length)
        version = self._store.served_version(request.handle, request.version)
        self._write_order.check_readable(request.handle, request.offset, request.length)
        data = self._store.read_nowait(request.handle, request.offset, request.length)
        if data is None:
            return self._read_slowly(incoming, request)
        incoming.reply(ChunkData(version, self._store.lost(request.handle)), [data])
        return None

    async def _read_slowly(self, incoming: Incoming, request: ReadChunk) -> None:
        data = await self._store.read(request.handle, request.offset, request.length)
        self._write_order.check_readable(request.handle, request.offset, request.length)
        version = self._store.served_version(request.handle, request.version)
        incoming.reply(ChunkData(version, self._store.lost(request.handle)), [data])

    async def _locate(self, incoming: Incoming, request: LocateChunk) -> None:
        self._store.served_version(request.handle, request.version)
        async with self._store.loaded(request.handle) as chunk:
            path = f"{self._store.of(request.handle).path}/{chunk.path}"
            found = ChunkFile(path, DATA_START, chunk.length)
            incoming.reply(found, [chunk.sums.tobytes()])

    async def _sync(self, incoming: Incoming, request: SyncChunk) -> None:
        self._store.recent_version(request.handle, request.version)
        await self._store.sync(request.handle, request.since)
        incoming.reply(Done())

    def _get_receipts(self, incoming: Incoming, request: GetReceipts) -> None:
        found = self._store.receipts(request.handle)
        incoming.reply(
            ChunkReceipts([receipt for receipt in found if request.session in (0, receipt.session)])
        )

    def _clone(self, incoming: Incoming, request: CloneChunk) -> Awaitable[None]:
        """Handle CloneChunk. A client's clone counts as a write; the leader's is a
        copy-on-write."""
        if incoming.peer.remote.role == METASERVER:
            return self._handle_leader_request(incoming, request)
        return self._clone_for_client(incoming, request, self._admit(request))

    def _admit(self, request: CloneChunk | AssembleChunk) -> Committing:
        """Check the write floor for a new chunk now, and again at its commit."""
        self._floor.check(request.handle, request.version)
        return partial(self._floor.committing, request.handle, request.version, self._floor.version)

    async def _clone_for_client(
        self, incoming: Incoming, request: CloneChunk, committing: Committing
    ) -> None:
        async with self._clones:
            digest = await clone_chunk(self._store, self._peers, self._server, request, committing)
        # The new chunk has received no write yet.
        self._write_order.begin(request.handle, request.version)
        incoming.reply(Cloned(digest))

    async def _copy_on_write(self, request: CloneChunk) -> Cloned:
        async with self._leader_clones:
            digest = await clone_chunk(self._store, self._peers, self._server, request, nullcontext)
        add_receipts(self._store, request.handle, self._store.receipts(request.source_handle))
        self._write_order.begin(request.handle, request.version)
        return Cloned(digest)

    async def _assemble(self, incoming: Incoming, request: AssembleChunk) -> None:
        committing = self._admit(request)
        async with self._clones:
            await assemble_chunk(self._store, self._peers, self._server, request, committing)
        self._write_order.begin(request.handle, request.version)
        incoming.reply(Done())

    async def _get_fingerprints(self, incoming: Incoming, request: GetFingerprints) -> None:
        self._store.served_version(request.handle, request.version)
        async with self._fingerprintings:
            segments = await fingerprints(partial(self._store.read, request.handle), request)
        incoming.reply(Done(), [pack_segments(segments)])

    async def _get_chunk_ranges(self, incoming: Incoming, request: GetChunkRanges) -> None:
        self._store.served_version(request.handle, request.version)
        # Once the lock is held, all writes at older versions are complete.
        async with self._store.loaded(request.handle) as chunk, chunk.lock:
            incoming.reply(ChunkRanges(stored_ranges(chunk.sums)))

    # --- chunks --------------------------------------------------------------------------------

    async def _set_version(self, request: SetVersion) -> None:
        if request.cut > CHUNK_BYTES:
            raise TideError(Code.INVALID, f"truncation at {request.cut} exceeds the chunk size")
        entry = self._store.entry(request.handle)
        is_unclean = entry is not None and entry.suspect and request.only_if_clean
        if entry and is_unclean and request.version_min <= entry.version < request.version:
            self._on_chunk_changed(request.handle)
            detail = f"chunk {request.handle:016x} may have lost writes in a crash of the machine"
            raise TideError(Code.OUT_OF_ORDER, detail)
        await self._store.set_version(
            request.handle, request.version_min, request.version, request.cut
        )
        self._write_order.begin_unless_known(request.handle, request.version)
        if entry is not None and entry.suspect:
            self._on_chunk_changed(request.handle)

    async def _get_block_sums(self, incoming: Incoming, request: GetBlockSums) -> None:
        async with self._fenced(request.handle, request.version) as chunk:
            lost = self._store.lost(request.handle)
            incoming.reply(BlockSums(chunk.length, lost, chunk.end), [chunk.sums.tobytes()])

    async def _describe(self, incoming: Incoming, request: DescribeReplica) -> None:
        incoming.reply(await self._facts_of(request))

    async def _facts_of(self, request: DescribeReplica) -> ReplicaFacts:
        await pace_copy(self._store, request.handle)
        async with self._fenced(request.handle, request.version) as chunk:
            return ReplicaFacts(chunk.length, chunk.end, self._store.receipts(request.handle))

    @asynccontextmanager
    async def _fenced(self, handle: int, version: int) -> AsyncIterator[Chunk]:
        """Lock a replica that has exactly this version. All writes at older ones are complete."""
        found = self._store.served_version(handle, version)
        if found != version:
            raise stale_version(handle, found, f"{version:x}")
        async with self._store.loaded(handle) as chunk, chunk.lock:
            yield chunk

    async def _fetch_ahead(self, request: FetchAhead) -> None:
        if not request.sources or request.bytes_per_s < 1:
            raise TideError(Code.INVALID, "FetchAhead needs a source and a rate")
        handle = ChunkHandle(request.handle)
        await self._ahead.fetch(handle, request.sources, request.bytes_per_s)

    async def _digest(self, request: DigestChunk) -> ChunkDigest:
        self._store.recent_version(request.handle, request.version)
        # Once the lock is held, all writes at older versions are complete.
        async with self._store.loaded(request.handle) as chunk, chunk.lock:
            newest = newest_write(self._store.receipts(request.handle))
            return ChunkDigest(digest_of(chunk.sums), newest)

    async def _get_synced_end(self, request: GetSyncedEnd) -> ChunkEnd:
        self._store.served_version(request.handle, request.version)
        async with self._store.using(request.handle) as store:
            return ChunkEnd(await store.synced_end(request.handle))

    async def _note_origin(self, request: NoteOrigin) -> None:
        async with self._store.using(request.handle) as store:
            await write_origin(store, request.handle, request.origin)

    async def _get_origin(self, request: GetOrigin) -> Origin:
        async with self._store.using(request.handle) as store:
            return await read_origin(store, request.handle)

    async def _delete(self, request: DeleteChunks) -> None:
        for handle in await self._store.delete(request.chunks):
            self._write_order.end(handle)
        for handle, version_max in request.chunks:
            # After a SetVersion that timed out, the leader would take the replica for deleted.
            if (entry := self._store.entry(handle)) is not None and entry.version > version_max:
                self._on_chunk_changed(handle)

    async def _copy(self, request: CopyChunk) -> None:
        handle = ChunkHandle(request.handle)
        version = ChunkVersion(request.version)
        with self._store.using_room(handle, if_so=request.uses_room):
            await self._copier.copy(handle, version, request.sources)
        # The leader grants no writes while a chunk is copied, so the next write is the first.
        self._write_order.begin(handle, version)
        self._on_chunk_changed(handle)


def _handles_of(request: Request[Any], stores: Stores) -> Iterable[int]:
    """Return the chunks whose headers decide the answer to a request."""
    if isinstance(request, DeleteChunks):
        return [
            handle
            for handle, version_max in request.chunks
            if version_max < VERSION_MAX or stores.entry(handle) is None
        ]
    if isinstance(request, CloneChunk):
        return request.handle, request.source_handle
    if isinstance(request, AssembleChunk):
        return request.handle, *(source.handle for source in request.sources)
    return (getattr(request, "handle", 0),)


# --- ReadAll: verification at full disk speed ----------------------------------------------------

READ_S = 1.0
"""A request starts no further chunk after this time."""


async def read_all(stores: Stores, request: ReadAll) -> ChunksRead:
    """Verify the next batch of replicas: see ``ReadAll``."""
    for disk in stores.disks:
        await disk.store.inventory.complete.wait()
    until = trio.current_time() + READ_S
    after = request.after
    candidates = request.only or stores.handles()
    handles = sorted(handle for handle in candidates if handle > after)
    damaged: list[tuple[int, int, int]] = []
    unread: list[tuple[int, str]] = []
    count = read_bytes = 0
    for handle in handles:
        entry = stores.entry(handle)
        if entry is not None:
            try:
                async with stores.using(handle) as store:
                    found = await damaged_blocks(store, handle)
            except TideError as error:
                if error.code is not Code.NO_CHUNK:  # NO_CHUNK: deleted meanwhile
                    unread.append((handle, str(error)))
            else:
                damaged += [(handle, entry.version, offset) for offset in found]
                read_bytes += entry.stored_bytes
        count += 1
        after = handle
        if trio.current_time() >= until:
            break
    stored_bytes = sum(disk.store.table.stored_bytes for disk in stores.disks)
    return ChunksRead(
        after, count, read_bytes, stored_bytes, damaged, unread, count == len(handles)
    )
