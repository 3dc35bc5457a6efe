"""WriteChunk: chain replication. Each write passes from replica to replica, in one order per chunk.
A small synced one goes from the primary to all others (``routes.py``).

When a write arrives, the server decides without waiting: is it a repetition, is it in order, is
there room? Then it forwards the write to the next replica and writes the bytes here; no later write
can come in between. Only when a block must first be read from disk, the local write waits, and all
later writes to that chunk wait behind it.
"""

from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TypeAlias

import trio

from ...fs.errors import Code, TideError
from ...fs.ids import ChunkHandle, ChunkVersion, ServerId, server_name
from ...fs.limits import CHUNK_BYTES, FRAME_PAYLOAD_MAX_BYTES, KIB
from ...fs.messages.base import Message
from ...fs.messages.chunk import WriteChunk, Written
from ...fs.messages.places import ServerPlace
from ...fs.rpc.frames import EMPTY
from ...fs.rpc.peer import Incoming, Mutation
from ..storage.store import Store, stale_version
from .peers import PeerPool
from .routes import Routes
from .write_order import ReplyCache, WriteOrder

DIRECT_MAX_BYTES = 64 * KIB
"""A larger write takes the chain also when it is to be synced."""

Extent: TypeAlias = tuple[int, memoryview]
"""An offset in the chunk, and the bytes for it."""


class _Write:
    """One write in progress: what is left to do, who waits for the reply, and how it ended."""

    __slots__ = (
        *("data", "failed", "failure", "left", "needed", "parts", "reason", "request", "serial"),
        *("under_way", "waiting"),
    )

    def __init__(self, incoming: Incoming, request: WriteChunk, serial: int) -> None:
        self.request = request
        self.data = incoming.payload
        self.left = extents(request, self.data)  # not yet written on this server
        self.serial = serial
        self.needed = 0  # the journal record that must be synced before the write is acknowledged
        self.waiting = [incoming]
        self.parts = 1
        self.under_way = 0  # how many servers have been sent the write and have not answered
        self.failed: list[int] = []  # the servers of the chain that failed
        self.reason = ""
        self.failure: TideError | None = None  # of the local write

    def part_done(self, server: int) -> None:
        """The local write or the rest of the chain is done. After both, everybody gets a reply."""
        self.parts -= 1
        if not self.parts:
            if self.failed and self.failure is not None:
                self.failed_at([server], str(self.failure))
            self.data = EMPTY
            self.left.clear()
            waiting, self.waiting = self.waiting, []
            for incoming in waiting:
                self.answer(incoming)

    def answer(self, incoming: Incoming) -> None:
        """Reply to one request, now or when the write is done."""
        if self.parts:
            self.waiting.append(incoming)
            return
        error = self.error()
        if error is None:
            incoming.reply(Written(self.serial))
        else:
            incoming.fail(error)

    def error(self) -> TideError | None:
        """How the write failed; None: it did not.

        The error names all servers of the chain that failed: each replica passes the names on.
        """
        if not self.failed:
            return self.failure
        names = ",".join(server_name(ServerId(server)) for server in self.failed)
        return TideError(Code.REPLICA_FAILED, f"{self.reason}: {names}")

    def failed_at(self, servers: list[int], reason: str) -> None:
        """These servers of the chain did not store the write."""
        self.failed += servers
        self.reason = f"{self.reason}; {reason}" if self.reason else reason


class WriteChain:
    """Takes the writes to all chunks."""

    def __init__(
        self,
        server: int,
        store: Store,
        write_order: WriteOrder,
        peers: PeerPool,
        tasks: trio.Nursery,
        check_version: Callable[[int, int], None],
    ) -> None:
        """``check_version`` raises when a chunk must not be written at a version."""
        self._server = server
        self._check_version = check_version
        self._tasks = tasks
        self._store = store
        self._write_order = write_order
        self._peers = peers
        self._replies: ReplyCache[_Write] = ReplyCache()
        self._queues: dict[int, deque[_Write]] = {}
        self._routes = Routes()

    def handle(self, incoming: Incoming) -> Awaitable[None] | None:
        """Answer a WriteChunk, now or later; an awaitable must be awaited."""
        request = incoming.request
        assert isinstance(request, WriteChunk)
        key = (*incoming.mutation, request.handle) if incoming.mutation is not None else None
        known = self._replies.get(key) if key is not None else None
        if known is not None:
            known.answer(incoming)
            return None
        _check_extents(request, len(incoming.payload))
        serial = self._admit(request, len(incoming.payload))
        write = _Write(incoming, request, serial)
        if key is not None:
            self._replies.put(key, write)
        if request.chain:
            self._forward(write, incoming)
        return self._write_here(write)

    # --- admission -----------------------------------------------------------------------------

    def _admit(self, request: WriteChunk, length: int) -> int:
        """The serial number of the write. After a TideError nothing has changed."""
        self._check_version(request.handle, request.version)
        self._write_order.check_fence(request.handle, request.version, request.fence)
        version = self._store.version(request.handle)
        if version is None:
            self._admit_first(request, length)
        elif version > request.version:
            raise stale_version(request.handle, version, f"{request.version:x}")
        elif version < request.version:
            # The sender is up to date: this replica missed a grant and needs a new one.
            raise TideError(
                Code.OUT_OF_ORDER,
                f"chunk {request.handle:016x} has only version {version:x} here, the write is"
                f" for {request.version:x}",
            )
        else:
            self._write_order.check(request.handle, request.version, request.serial)
            self._store.check_room(length)
        return self._write_order.take(request.handle, request.version, request.fence)

    def _admit_first(self, request: WriteChunk, length: int) -> None:
        if not request.create:
            raise TideError(Code.NO_CHUNK, f"chunk {request.handle:016x}")
        if request.serial > 1:
            raise TideError(
                Code.OUT_OF_ORDER,
                f"chunk {request.handle:016x}: write {request.serial} came first",
            )
        self._store.check_room(length)
        self._store.create(ChunkHandle(request.handle), ChunkVersion(request.version))
        self._write_order.begin(request.handle, request.version)

    # --- the rest of the chain -----------------------------------------------------------------

    def _forward(self, write: _Write, incoming: Incoming) -> None:
        request = write.request
        chains = [request.chain]
        if request.serial == 0:  # this is the primary
            small = request.sync and len(write.data) <= DIRECT_MAX_BYTES
            if self._routes.begin(request.handle, direct=small):
                chains = [[place] for place in request.chain]
        write.parts += len(chains)
        write.under_way = len(chains)
        for chain in chains:
            self._send(write, chain, incoming.mutation)

    def _send(self, write: _Write, places: list[ServerPlace], mutation: Mutation | None) -> None:
        """Send the write to the first of ``places``, which passes it on to the others."""
        request = write.request
        successor, *chain = places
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
        )
        done = partial(self._forwarded, write, successor.server)
        self._peers.post(successor, onward, [write.data], mutation, done)

    def _forwarded(
        self, write: _Write, server: int, outcome: Message | TideError, _: object
    ) -> None:
        if isinstance(outcome, TideError):
            named = failed_servers(outcome)
            if named:
                write.failed_at(named, outcome.detail.rpartition(":")[0])
            else:
                write.failed_at([server], f"{server_name(ServerId(server))}: {outcome}")
        write.under_way -= 1
        if not write.under_way and write.request.serial == 0:
            self._routes.end(write.request.handle)
        write.part_done(self._server)

    # --- the local write -----------------------------------------------------------------------

    def _write_here(self, write: _Write) -> Awaitable[None] | None:
        """Write at once if possible; otherwise the awaitable does it, in order."""
        handle = write.request.handle
        if handle in self._queues:
            self._queues[handle].append(write)
            return None
        try:
            sequence = self._try_write(write)
        except TideError as error:
            self._failed_here(write, error)
            return None
        if sequence is None:
            self._queues[handle] = deque([write])
            return self._drain_queue(handle)
        return None if self._settle(write, sequence) else self._acknowledge(write, sequence)

    def _try_write(self, write: _Write) -> int | None:
        """Do what ``Store.write_nowait`` does, for all extents that are left."""
        request = write.request
        while write.left:
            offset, data = write.left[0]
            needed = self._store.write_nowait(request.handle, request.version, offset, data)
            if needed is None:
                return None
            write.needed = max(write.needed, needed)
            write.left.popleft()
        return write.needed

    def _failed_here(self, write: _Write, error: TideError) -> None:
        """This replica missed a write: it takes no more writes at this version."""
        self._write_order.end(write.request.handle)
        write.failure = error
        write.part_done(self._server)

    def _settle(self, write: _Write, sequence: int) -> bool:
        """Have the write acknowledged by the next sync of the journal, or at once, if that is all
        it waits for. False: ``_acknowledge`` must do it."""
        request = write.request
        synced_by: int | None = 0
        try:
            if request.sync:
                synced_by = self._store.sync_nowait(request.handle, request.version)
        except TideError as error:
            self._acknowledged(write, error)
            return True
        if synced_by is None or self._store.checkpointer.overloaded:
            return False
        needed = max(sequence, synced_by)
        self._store.journal.when_synced(needed, partial(self._acknowledged, write))
        return True

    def _acknowledged(self, write: _Write, error: TideError | None) -> None:
        write.failure = error
        write.part_done(self._server)

    async def _acknowledge(self, write: _Write, sequence: int) -> None:
        """Wait until the journal record is synced and the disk keeps up, then acknowledge."""
        try:
            await self._store.wait_synced(sequence)
            await self._store.checkpointer.wait_not_overloaded()
            if write.request.sync:
                await self._store.sync(write.request.handle, write.request.version)
        except TideError as error:
            write.failure = error
        write.part_done(self._server)

    async def _drain_queue(self, handle: int) -> None:
        """Do the queued writes to a chunk one after the other, with the reads that each needs."""
        queue = self._queues[handle]
        try:
            while queue:
                await self._write_after_reads(queue[0])
                queue.popleft()
        finally:
            del self._queues[handle]

    async def _write_after_reads(self, write: _Write) -> None:
        try:
            while (sequence := self._try_write(write)) is None:
                offset, data = write.left[0]
                await self._store.preload(write.request.handle, offset, len(data))
        except TideError as error:
            self._failed_here(write, error)
        else:
            if not self._settle(write, sequence):
                self._tasks.start_soon(self._acknowledge, write, sequence)


def extents(request: WriteChunk, payload: memoryview) -> deque[Extent]:
    """The extents of a write: which bytes of the payload belong where."""
    if not request.also:
        return deque([(request.offset, payload)])
    first = len(payload) - sum(length for _, length in request.also)
    found, at = deque([(request.offset, payload[:first])]), first
    for offset, length in request.also:
        found.append((offset, payload[at : at + length]))
        at += length
    return found


def _check_extents(request: WriteChunk, total: int) -> None:
    """INVALID when an extent is outside the chunk, or when they do not match the payload."""
    if not request.also and 0 <= request.offset <= CHUNK_BYTES - total:
        return  # the frame has limited its length
    first = total - sum(length for _, length in request.also)
    for offset, length in ((request.offset, first), *request.also):
        if not 0 <= length <= FRAME_PAYLOAD_MAX_BYTES or not 0 <= offset <= CHUNK_BYTES - length:
            raise TideError(
                Code.INVALID,
                f"{length} bytes at {offset} are not within a chunk of {CHUNK_BYTES}",
            )


def failed_servers(error: TideError) -> list[int]:
    """The servers that a REPLICA_FAILED names behind its last colon; none for other errors."""
    if error.code is not Code.REPLICA_FAILED:
        return []
    try:
        return [int(name, 16) for name in error.detail.rpartition(":")[2].split(",")]
    except ValueError:
        return []
