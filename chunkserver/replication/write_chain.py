"""WriteChunk: chain replication, with one order of writes per chunk.

A write passes from replica to replica. A small synchronous write instead goes from the primary to
all other replicas (``Routes``), or arrives from the client with a serial number and no chain.

On arrival, the server checks without waiting whether the write is a retransmission, is in order,
and fits on the disk. It then forwards the write and applies it locally, before any later write. The
local write waits only if a block must first be read from disk; later writes to that chunk then
queue behind it.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from operator import itemgetter

import msgspec
import trio

from ...fs.errors import Code, ErrorData, TideError
from ...fs.ids import ChunkHandle, ChunkVersion, ServerId, server_name
from ...fs.limits import (
    CHUNK_BYTES,
    DIRECT_MAX_BYTES,
    FRAME_PAYLOAD_MAX_BYTES,
    JOURNAL_SYNC_MAX_BYTES,
)
from ...fs.messages.base import Message
from ...fs.messages.chunk import Receipt, SyncedEnd, WriteChunk, Written
from ...fs.messages.locations import ServerAddress
from ...fs.rpc.frames import EMPTY
from ...fs.rpc.peer import Incoming, Mutation
from ..disks.stores import Stores
from ..storage.chunk import Extent
from ..storage.store import Store, end_beyond_data, stale_version
from ..validation import check_end, check_locations, check_new_chunk
from .peers import PeerPool
from .write_order import ReplyCache, Routes, WriteOrder

_LENGTH = itemgetter(1)


class _Write(msgspec.Struct, eq=False):
    """A write in progress: its remaining work, the requests that await its reply, and its
    outcome."""

    server: int
    """The id of this server."""
    request: WriteChunk
    data: memoryview
    extents: Sequence[Extent]
    serial: int
    waiting: list[Incoming]
    session: int
    done: int = 0
    """How many of its extents are written on this server."""
    store: Store | None = None
    """The store to which the last of the written extents went."""
    needed: int = 0
    """The journal record of ``store`` that must be synced before the write is acknowledged."""
    parts: int = 1
    in_flight: int = 0
    """How many servers have been sent the write and have not answered."""
    failed: tuple[tuple[int, TideError], ...] = ()
    """The servers to which the write was forwarded in vain, with their errors."""
    failure: TideError | None = None
    """The error of the local write."""

    def local_done(self, failure: TideError | None) -> None:
        """Record the outcome of the local write."""
        self.failure = failure
        self.part_done()

    def part_done(self) -> None:
        """Count the end of the local write or of one forwarded write. After the last, reply."""
        self.parts -= 1
        if not self.parts:
            self.data = EMPTY
            self.extents = ()
            for incoming in self.waiting:
                self.answer(incoming)
            self.waiting.clear()

    def answer(self, incoming: Incoming) -> None:
        """Reply to one request, now or when the write is done."""
        if self.parts:
            self.waiting.append(incoming)
        elif self.failed:
            incoming.fail(self._error())
        elif self.failure is not None:
            incoming.fail(self.failure)
        else:
            incoming.reply(Written(self.serial))

    def _error(self) -> TideError:
        """Build the error that names all failed servers. Each replica passes the names upstream."""
        own = () if self.failure is None else ((self.server, self.failure),)
        servers: list[int] = []
        reasons = []
        is_disk_full = False
        for server, error in self.failed + own:
            named = error.data.failed_servers
            servers += named or [server]
            reasons.append(error.detail if named else f"{server_name(ServerId(server))}: {error}")
            is_disk_full |= error.is_disk_full
        is_damaged = any(error.is_damaged for _, error in self.failed + own)
        data = ErrorData(
            failed_servers=tuple(servers), is_disk_full=is_disk_full, is_damaged=is_damaged
        )
        return TideError(Code.REPLICA_FAILED, "; ".join(reasons), data=data)


class WriteChain:
    """Handles the writes to all chunks."""

    def __init__(
        self,
        server: int,
        stores: Stores,
        write_order: WriteOrder,
        peers: PeerPool,
        tasks: trio.Nursery,
        check_version: Callable[[int, int], None],
    ) -> None:
        """``check_version`` raises when a chunk must not be written at a version."""
        self._server = server
        self._check_version = check_version
        self._tasks = tasks
        self._stores = stores
        self._write_order = write_order
        self._peers = peers
        self._replies: ReplyCache[_Write] = ReplyCache()
        self._queues: dict[int, deque[_Write]] = {}
        self._routes = Routes()

    def handle(self, incoming: Incoming, request: WriteChunk) -> Awaitable[None] | None:
        """Answer a WriteChunk, now or later. The caller must await a returned awaitable."""
        data = incoming.payload
        mutation = incoming.mutation
        key = (*mutation, request.handle) if mutation is not None else None
        known = self._replies.get(key) if key is not None else None
        if known is not None:
            known.answer(incoming)
            return None
        session = 0 if mutation is None else mutation.session
        if request.identity < 0 or (request.identity and session < 1):
            raise TideError(Code.INVALID, f"identity {request.identity} of session {session}")
        serial = self._admit(request, data)
        parts = extents(request, data)
        write = _Write(self._server, request, data, parts, serial, [incoming], session)
        if key is not None:
            self._replies.put(key, write)
        if request.chain:
            self._forward(write, incoming)
        return self._write_locally(write)

    # --- admission -----------------------------------------------------------------------------

    def _admit(self, request: WriteChunk, data: memoryview) -> int:
        """Admit a write and return its serial number. A TideError leaves everything unchanged."""
        handle = request.handle
        version = request.version
        length = len(data)
        if request.also or not 0 <= request.offset <= CHUNK_BYTES - length:
            _check_extents(request, length)
        if request.chain:
            check_locations(request.chain)
        self._check_version(handle, version)
        if request.fence:
            self._write_order.check_fence(handle, version, request.fence)
        local_version = self._stores.version(handle)
        if request.end is not None and local_version in (None, version):
            self._admit_end(request, request.end, data)
        if local_version is None:
            self._admit_first(request, length)
        elif local_version > version:
            raise stale_version(handle, local_version, f"{version:x}")
        elif local_version < version:
            # The sender is up to date: this replica missed a grant and needs a new one.
            raise TideError(
                Code.OUT_OF_ORDER,
                f"chunk {handle:016x} has only version {local_version:x} here, the write is for"
                f" {version:x}",
            )
        else:
            self._stores.check_space(handle, length)
        return self._write_order.take(handle, version, request.serial, request.fence)

    def _admit_end(self, request: WriteChunk, end: SyncedEnd, data: memoryview) -> None:
        """Raise INVALID for a bad end. If the length of the chunk is unknown until the disk is
        read, the store refuses an end beyond it after the write."""
        check_end(end)
        if not request.sync:
            raise TideError(Code.INVALID, "a write with a synced end must be synced")
        length = 0
        for offset, part in extents(request, data):
            length = max(length, offset + len(part) if part else 0)
        if end.length <= length or request.handle in self._queues:
            return
        if (disk := self._stores.find(request.handle)) is not None:
            if (chunk := disk.store.table.get(request.handle)) is None:
                return
            length = max(length, chunk.length)
        elif not request.create:
            return  # NO_CHUNK follows
        if end.length > length:
            raise end_beyond_data(request.handle, end, length)

    def _admit_first(self, request: WriteChunk, length: int) -> None:
        if not request.create:
            raise TideError(Code.NO_CHUNK, f"chunk {request.handle:016x}")
        check_new_chunk(request.handle, request.version)
        if request.serial not in (0, 1):
            raise TideError(
                Code.OUT_OF_ORDER,
                f"chunk {request.handle:016x}: write {request.serial} arrived before write 1",
            )
        self._stores.create(ChunkHandle(request.handle), ChunkVersion(request.version), length)
        self._write_order.begin(request.handle, request.version)

    # --- the rest of the chain -----------------------------------------------------------------

    def _forward(self, write: _Write, incoming: Incoming) -> None:
        request = write.request
        chains = [request.chain]
        if request.serial == 0:  # this is the primary
            small = request.sync and not request.identity and len(write.data) <= DIRECT_MAX_BYTES
            if self._routes.begin(request.handle, direct=small):
                chains = [[location] for location in request.chain]
        if request.identity:
            ranges = [(at, at + len(data)) for at, data in write.extents]
            self._write_order.hide(request.handle, write.serial, ranges)
        write.parts += len(chains)
        write.in_flight = len(chains)
        for chain in chains:
            self._send(write, chain, incoming.mutation)

    def _send(
        self, write: _Write, locations: list[ServerAddress], mutation: Mutation | None
    ) -> None:
        """Send the write to the first server of the list, which forwards it to the others."""
        request = write.request
        successor, *chain = locations
        onward = WriteChunk(
            request.handle,
            request.version,
            request.offset,
            request.create,
            write.serial,
            chain,
            request.fence,
            request.sync,
            request.also,
            identity=request.identity,
            end=request.end,
        )
        done = partial(self._forwarded, write, successor.server)
        self._peers.post(successor, onward, [write.data], mutation, done)

    def _forwarded(
        self, write: _Write, server: int, outcome: Message | TideError, _: object
    ) -> None:
        if isinstance(outcome, TideError):
            write.failed += ((server, outcome),)
        elif write.request.identity:
            self._write_order.reveal(write.request.handle, write.request.version, write.serial)
        write.in_flight -= 1
        if not write.in_flight and write.request.serial == 0:
            self._routes.end(write.request.handle)
        write.part_done()

    # --- the local write -----------------------------------------------------------------------

    def _write_locally(self, write: _Write) -> Awaitable[None] | None:
        """Write locally at once if possible. Otherwise return an awaitable that writes in order."""
        handle = write.request.handle
        if handle in self._queues:
            self._queues[handle].append(write)
            return None
        try:
            is_written = self._try_write(write)
        except TideError as error:
            self._fail_local_write(write, error)
            return None
        if not is_written:
            self._queues[handle] = deque([write])
            return self._drain_queue(handle)
        return None if self._settle(write) else self._acknowledge(write)

    def _try_write(self, write: _Write) -> bool:
        """Call ``Store.write_nowait`` for the remaining extents. Return False if a block must be
        read first, or if the chunk is moving to another disk."""
        request = write.request
        store = self._stores.writable(request.handle, request.version)
        if store is None:
            return False
        if store is not write.store:  # a move has synced the earlier extents
            write.store = store
            write.needed = 0
        if not request.identity:
            return self._write_extents(write, store)
        receipt = Receipt(request.version, write.serial, write.session, request.identity)
        # A refusal of this empty write leaves no doubt about the receipt.
        store.write_nowait(request.handle, request.version, [(0, EMPTY)])
        replaced = store.receipts.begin(request.handle, receipt)
        is_written = self._write_extents(write, store)
        if is_written or not write.done:
            store.receipts.add(request.handle, receipt if is_written else replaced)
        return is_written

    def _write_extents(self, write: _Write, store: Store) -> bool:
        request = write.request
        journal_first = request.sync and len(write.data) <= JOURNAL_SYNC_MAX_BYTES
        handle = request.handle
        version = request.version
        while write.done < len(write.extents):
            count, needed = store.write_nowait(
                handle,
                version,
                write.extents,
                write.done,
                journal_first=journal_first,
                is_synced=request.sync,
            )
            if not count:
                return False
            write.needed = max(write.needed, needed)
            write.done += count
        return True

    def _fail_local_write(self, write: _Write, error: TideError) -> None:
        """Fail the local write. Having missed a write, the replica refuses more at this version."""
        self._write_order.end(write.request.handle)
        write.local_done(error)

    def _settle(self, write: _Write) -> bool:
        """Acknowledge the write now or at the next journal sync, if it waits for nothing else.
        Return False if ``_acknowledge`` must be used instead."""
        request = write.request
        store = write.store
        assert store is not None
        synced_by: int | None = 0
        try:
            if request.sync:
                synced_by = store.sync_nowait(request.handle, request.version, request.end)
        except TideError as error:
            write.local_done(error)
            return True
        if synced_by is None or store.checkpointer.is_overloaded():
            return False
        store.journal.when_synced(max(write.needed, synced_by), write.local_done)
        return True

    async def _acknowledge(self, write: _Write) -> None:
        """Wait until the journal record is synced and the disk keeps up, then acknowledge."""
        request = write.request
        assert write.store is not None
        try:
            await write.store.journal.wait_synced(write.needed)
            await write.store.checkpointer.wait_not_overloaded()
            if request.sync:
                await self._stores.sync(request.handle, request.version, request.end)
        except TideError as error:
            write.local_done(error)
        else:
            write.local_done(None)

    async def _drain_queue(self, handle: int) -> None:
        """Apply the queued writes to a chunk in order, reading the blocks that each needs."""
        queue = self._queues[handle]
        try:
            while queue:
                await self._write_after_reads(queue[0])
                queue.popleft()
        finally:
            del self._queues[handle]

    async def _write_after_reads(self, write: _Write) -> None:
        try:
            while not self._try_write(write):
                offset, data = write.extents[write.done]
                await self._stores.preload(write.request.handle, offset, len(data))
        except TideError as error:
            self._fail_local_write(write, error)
        else:
            if not self._settle(write):
                self._tasks.start_soon(self._acknowledge, write)


def extents(request: WriteChunk, payload: memoryview) -> list[Extent]:
    """Split the payload of a write into its extents."""
    if not request.also:
        return [(request.offset, payload)]
    first = len(payload) - sum(map(_LENGTH, request.also))
    found = [(request.offset, payload[:first])]
    at = first
    for offset, length in request.also:
        found.append((offset, payload[at : at + length]))
        at += length
    return found


def _check_extents(request: WriteChunk, total: int) -> None:
    """Raise INVALID if an extent is outside the chunk, or the extents do not match the payload."""
    first = total - sum(map(_LENGTH, request.also))
    for offset, length in ((request.offset, first), *request.also):
        if not 0 <= length <= FRAME_PAYLOAD_MAX_BYTES or not 0 <= offset <= CHUNK_BYTES - length:
            raise TideError(
                Code.INVALID,
                f"{length} bytes at {offset} are not within a chunk of {CHUNK_BYTES}",
            )
