"""Pushes changed data to all replicas of its chunks, under write grants.

Until its grants are returned, a session is a recorded writer of the chunks. If it expires, the
leader settles these chunks and invalidates the cached data of their files.

A *synced push* is the fast path for a database's typical fsync: one request pushes a little data
and syncs it. It needs no task: the request is sent by the code that reads the kernel's request, and
the kernel is answered by the code that reads the reply. This is only a first attempt at the common
case. A flush (`writer.py`) does any remaining work.
"""

from collections.abc import Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING

import trio

from ...fs.errors import Code, TideError
from ...fs.ids import ROOT
from ...fs.limits import (
    CALL_TIMEOUT_MS,
    CHUNK_BYTES,
    GRANTS_RETURNED_AFTER_MS,
    GRANTS_RETURNED_MAX,
    INLINE_MAX_BYTES,
)
from ...fs.messages.base import Message, Request
from ...fs.messages.chunk import SyncedEnd
from ...fs.messages.locations import ChunkLocation
from ...fs.messages.locks import GetSessionLocks
from ...fs.messages.meta import (
    GetContent,
    GetSpace,
    Layout,
    ReportFailure,
    ReturnGrants,
)
from ..cache.blocks import Loan
from ..cache.intervals import IntervalSet, Range
from ..servers.chunks.writer import Rest
from ..servers.future import Future
from ..servers.interface import MetaServers
from ..servers.retry import Retry
from .backend import Backend, chunk_runs, fetch_layout, under_locks
from .dirty_ranges import only_batch, write_batches, write_offsets
from .file import File
from .layout import PLACEMENT_ERRORS, Slot
from .write_state import Reservation

if TYPE_CHECKING:
    from ..modlog.tail import Tail


class HeldGrants:
    """The files for which a mount has requested write grants."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._files: dict[int, File] = {}
        self._failed: set[int] = set()
        self._sending: dict[int, trio.Event] = {}

    async def before_request(self, file: File) -> None:
        """Order a request for a grant after all reports about the file's earlier grants."""
        await self.reported(file)
        self._files[file.inode] = file

    async def reported(self, file: File) -> None:
        """Wait until the leader has all reports about the file's grants."""
        while file.inode in self._sending or file.inode in self._failed:
            if file.inode in self._sending:
                await self._sending[file.inode].wait()
            else:
                await self._send([file.inode], failed=True)

    def abandoned(self, file: File) -> None:
        """Have the chunks of a file settled, because some replicas may have discarded changes."""
        if file.inode in self._files:
            self._backend.tails.retire(file.inode)  # no grant cuts an open tail
            self._failed.add(file.inode)
            self._backend.nursery.start_soon(self._report_failed)

    async def run(self) -> None:
        """Return the grants of closed files, until cancelled."""
        while True:
            await trio.sleep(GRANTS_RETURNED_AFTER_MS / 1000)
            await self._report_failed()
            with suppress(TideError):
                while idle := list(islice(filter(self._is_idle, self._files), GRANTS_RETURNED_MAX)):
                    for inode in idle:
                        # Before the request: it promises that the grants are not used again, so a
                        # write that begins meanwhile must request a new one.
                        self._files[inode].layout.forget_granted()
                        self._backend.tails.retire(inode)
                    await self._send(idle, failed=False)
                    for inode in idle:
                        del self._files[inode]

    def _is_idle(self, inode: int) -> bool:
        file = self._files[inode]
        is_used = file.writers or file.has_uncommitted or file.is_busy or file.layout.lock.locked()
        return not (is_used or inode in self._failed)

    async def _report_failed(self) -> None:
        with suppress(TideError):  # ``run`` tries again
            while inodes := sorted(self._failed - self._sending.keys()):
                await self._send(inodes[:GRANTS_RETURNED_MAX], failed=True)

    async def _send(self, inodes: list[int], *, failed: bool) -> None:
        done = trio.Event()
        self._sending.update(dict.fromkeys(inodes, done))
        try:
            await self._backend.meta.call(ReturnGrants(inodes, failed))
            self._failed.difference_update(inodes)
        finally:
            for inode in inodes:
                del self._sending[inode]
            done.set()


async def release_reservation(
    backend: Backend, handle: int, timeout_ms: int = CALL_TIMEOUT_MS
) -> None:
    """Have an unused reserved chunk deleted. It may hold, or later receive, data that must never be
    read, and the next client to write at that offset would get the same chunk."""
    await send_quietly(backend, ReportFailure(handle, 0, []), timeout_ms)


async def send_quietly[R: Message](
    backend: Backend, request: Request[R], timeout_ms: int = CALL_TIMEOUT_MS
) -> R | None:
    """Send a best-effort request after a failure, with a short timeout. Errors are ignored."""
    timeout_s = backend.meta.round_trip().timeout_s(timeout_ms)
    with trio.move_on_after(timeout_s, shield=True), suppress(TideError):
        return await backend.meta.call(request)
    return None


class Pusher:
    """Pushes data for all files of a mount, and maintains their ``written`` and ``unsynced``."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._window = backend.window
        self.grants = HeldGrants(backend)

    async def push(self, file: File, ranges: Sequence[Range], *, is_last: bool = False) -> None:
        """Push ranges of one chunk, already marked as ``pushing``, to all its replicas.
        ``is_last``: the caller excludes all other pushes, and a Commit follows."""
        index = ranges[0][0] // CHUNK_BYTES
        if file.writes.once is None:
            await self._push(file, index, ranges, is_last)
        else:
            async with file.writes.once.turns[index]:
                await self._push(file, index, ranges, is_last)

    async def _push(self, file: File, index: int, ranges: Sequence[Range], is_last: bool) -> None:
        retry = self._backend.retry(file)
        await self.prepare(file)
        while True:
            slot = None
            file.check_not_lost()
            try:
                if _exposes_tail(file):
                    # A new grant cuts the uncommitted data past the end of the file.
                    await self.granted(file, file.server_size // CHUNK_BYTES)
                slot = await self._slot(file, index)
                # The session may have expired during the wait for the grant.
                self._check_session(file)
                # The Commit of growth waits for a sync, which this request can carry.
                sync = _is_all_to_sync(file, ranges) or (
                    is_last and ranges[-1][1] > file.growth_start(index)
                )
                good = await self._send(file, slot, ranges, sync=sync)
            except TideError as error:
                await self.before_retry(file, slot, error, retry)
            else:
                # Data that went to a chunk or version that is no longer current is sent again.
                if good:
                    file.writes.note_written(slot.location)
                    for start, end in ranges:
                        if not sync:
                            file.writes.unsynced.note(slot.location, start, end)
                        file.writes.changes.arrived(start, end)
                    if sync and file.writes.unsynced.chunks:
                        file.writes.unsynced.note_synced(slot.location, ranges)
                        if is_last:
                            file.writes.unsynced.synced_at(slot.location)
                    return

    async def resend(self, file: File, slot: Slot, retry: Retry) -> list[Range] | None:
        """Write the committed, unsynced data of a chunk again, as far as it is cached. Returns the
        ranges, or None if another attempt is needed.

        The data never becomes dirty, and must not overwrite later writes of other clients. The
        reply to a request for an exclusive grant empties the cache if such a write is committed.
        The request fails if one may be uncommitted, and the grant ends before the next one begins.
        """
        sent: list[Range] = []
        try:
            if _has_unsynced_data(file, slot.location.index):
                exclusive = await self._exclusive_slot(file, slot)
                if exclusive is None:
                    return None
                slot = exclusive
            self._check_session(file)
            for ranges, loan in _lend_unsynced(file, slot.location.index):
                file.writes.unsynced.was_resent = True
                await self._send_now(file, slot.location, ranges, sync=False, loan=loan)
                if slot.location.fresh:
                    slot.mark_created()
                sent += ranges
        except TideError as error:
            if error.code is not Code.IN_USE:
                await self.before_retry(file, slot, error, retry)
                return None
        self.unreserve(file, slot.location.index)  # a chunk that was created again needs no Commit
        return sent

    async def _exclusive_slot(self, file: File, shared: Slot) -> Slot | None:
        """Exchange a grant for an exclusive one. None: the chunk or the session has changed."""
        location = shared.location
        session = self._backend.meta.session
        if location.fresh:  # a newer version fences only a chunk that exists
            await self._backend.chunks.write(location, 0, [], file.locks.fence)
            shared.mark_created()
        await self.granted(file, location.index, exclusive=True)
        slot = file.layout.writable(location.index)
        if slot is None or slot.location.handle != location.handle:
            return None
        was_lost_again = slot.location.fresh and slot.location.version != location.version
        return None if was_lost_again or session != self._backend.meta.session else slot

    async def before_retry(
        self, file: File, slot: Slot | None, error: TideError, retry: Retry
    ) -> None:
        """Return when a failed write may be repeated, or raise TideError."""
        if error.code is Code.FENCED:
            await _raise_fence(self._backend.meta, file, error)
            return
        classified = retry.classify(error)
        is_final = not (classified.code in PLACEMENT_ERRORS or await self._gets_space(classified))
        if slot is not None and (error.code in PLACEMENT_ERRORS or not is_final):
            # The next grant may name other replicas or another chunk, so the chunk's earlier pushes
            # are repeated too.
            self.lose(file, slot)
        if is_final:
            raise classified from None
        await retry.pause(classified)

    async def _gets_space(self, error: TideError) -> bool:
        """Whether a write was refused only because the trash has not yet released its space."""
        if error.code is not Code.NO_SPACE:
            return False
        space = await send_quietly(self._backend, GetSpace(ROOT, was_refused=True))
        return space is not None and space.grows_soon

    def _check_session(self, file: File) -> None:
        """Raise SESSION_EXPIRED if another client may have written to the file meanwhile, since its
        data must not be overwritten."""
        file.check_prepared()
        if file.is_in_doubt(self._backend.meta.session):
            raise TideError(
                Code.SESSION_EXPIRED, f"another session held the lease on inode {file.inode}"
            )

    async def prepare(self, file: File) -> None:
        """Move a file's inline data to chunk 0, before its first chunk is written."""
        if _has_chunks(file):
            return
        async with file.layout.lock:
            # Another push may have moved the data during the wait for the lock.
            if _has_chunks(file):
                return
            inline_size = min(file.server_size, INLINE_MAX_BYTES)
            if file.inline is None or not file.data.valid.covers(0, inline_size):
                reply, content = await self._backend.meta.exchange(GetContent(file.inode, 0))
                self._backend.absorb(reply.attributes)
                file.inline = reply.inline
                if not reply.inline:
                    return
                file.store_content(content)
                # The file may have grown meanwhile, but has no data past ``content``.
                inline_size = min(file.server_size, len(content))
            used_before = 0 in file.writes.reserved
            size = min(file.size, INLINE_MAX_BYTES) if used_before else inline_size
            file.unsaved.promote_inline(size, file.version)

    def redo_all(self, file: File) -> None:
        """Mark all uncommitted data for another push, as after the session has expired."""
        file.writes.redo_all()
        file.forget_layout()

    def void_reservations(self, file: File, *, all_sessions: bool = False) -> None:
        """Mark for another push the data in chunks that an expired session reserved; with
        ``all_sessions``, the data in all reserved chunks."""
        session = self._backend.meta.session
        for index, reservation in list(file.writes.reserved.items()):
            if all_sessions or reservation.session != session:
                slot = file.layout.writable(index)
                if slot is not None:
                    file.layout.forget_slot(slot)
                self.redo(file, index)
                self.unreserve(file, index)

    # --- layouts

    async def _slot(self, file: File, index: int) -> Slot:
        """The granted slot of a chunk."""
        reservation = file.writes.reserved.get(index)
        if reservation is not None and reservation.session != self._backend.meta.session:
            self.void_reservations(file)
        slot = file.layout.writable(index)
        if slot is None:
            await self.granted(file, index)
            slot = file.layout.writable(index)
            if slot is None:
                detail = f"chunk {index} of inode {file.inode} was not granted"
                raise TideError(Code.UNAVAILABLE, detail)
        return slot

    async def granted(
        self, file: File, index: int, *, exclusive: bool = False
    ) -> ChunkLocation | None:
        """Request a write grant for a chunk, and return its location. See GetLayout."""
        async with file.layout.lock:
            # Concurrent pushes to a chunk share the grant that the first of them has requested.
            slot = file.layout.writable(index)
            grows_to = file.writes.changes.end if _exposes_tail(file) else 0
            if slot is not None and not (grows_to or exclusive):
                return slot.location
            await self.grants.before_request(file)
            once = file.writes.once
            # Read before the request: if the session changes meanwhile, the reservation counts as
            # void, and is not mistaken for one of the new session.
            session = self._backend.meta.session
            reply = await fetch_layout(
                self._backend,
                file.inode,
                index,
                1,
                write=True,
                grows_to=grows_to,
                exclusive=exclusive,
            )
            if grows_to:
                file.writes.tail_was_cut()
            self._backend.absorb(reply.attributes)
            _check_still_inline(file, reply)
            file.layout.put(index, 1, reply.chunks, granted=True)
            location = next(
                (location for location in reply.chunks if location.index == index), None
            )
            if location is None:
                return None
            # Only a layout that was requested during the write(2) tells which of its data other
            # clients can see.
            if once is file.writes.once and (slot := file.layout.writable(index)):
                slot.visible_end = 0 if location.fresh else reply.attributes.size
            self._reserve(file, location, session)
            written = file.writes.written.get(index)
            # The earlier pushes went to a chunk that the Commit will not name.
            if written is not None and written.handle != location.handle:
                self.redo(file, index)
            return location

    def _reserve(self, file: File, location: ChunkLocation, session: int) -> None:
        reserved = file.writes.reserved.get(location.index)
        if reserved is not None and reserved.handle != location.handle:
            self.unreserve(file, location.index)
        if location.fresh:
            file.writes.reserve(location.index, Reservation(location.handle, session))
            self._backend.meta.reserved(file.inode, location.index, location.handle)

    def unreserve(self, file: File, index: int) -> None:
        """End the reservation, if any, of a chunk that was committed or given up."""
        reserved = file.writes.unreserve(index)
        if reserved is not None:
            self._backend.meta.committed(file.inode, index, reserved.handle)

    # --- data

    async def _send(self, file: File, slot: Slot, ranges: Sequence[Range], *, sync: bool) -> bool:
        """Send ranges. Returns whether the chunk's location is still current.

        Meanwhile the index may have been given another chunk, or the chunk another grant. A server
        that is outside that grant and lacks the chunk would create a fresh one at the old version.
        """
        index = slot.location.index
        once = file.writes.once
        identity = 0 if once is None else await once.begin(slot, ranges, self._backend.meta.session)
        if slot.creating is not None:
            async with slot.creating:
                if slot.location.fresh:
                    return await self._create(file, slot, ranges, sync=sync)
        await self._send_now(file, slot.location, ranges, sync=sync, identity=identity)
        if once is not None and identity:
            once.confirm(index)
            return True
        current = file.layout.writable(index)
        return current is None or current.is_same(slot)

    async def _create(self, file: File, slot: Slot, ranges: Sequence[Range], *, sync: bool) -> bool:
        """Send the first write to a fresh chunk. Returns whether its location is still current."""
        index = slot.location.index
        # The slot may have been replaced during the wait for ``creating``.
        if file.layout.writable(index) is not slot:
            return False
        await self._send_now(file, slot.location, ranges, sync=sync)
        if file.layout.writable(index) is not slot:
            return False
        slot.mark_created()
        return True

    async def _send_now(
        self,
        file: File,
        location: ChunkLocation,
        ranges: Sequence[Range],
        *,
        sync: bool,
        identity: int = 0,
        loan: Loan | None = None,
    ) -> None:
        offset, also = write_offsets(ranges)

        # The wait for the window can be long, so the checks come after it. So does the loan: the
        # request then carries the latest data.
        async def send() -> None:
            meta = self._backend.meta
            is_bound = file.inode in self._backend.bound
            if is_bound and self._backend.clock.monotonic_ns() >= meta.lease_until_ns:
                await meta.renew(meta.session)  # the writer may have lost its lock unnoticed
            file.check_not_lost()
            self._check_session(file)
            file.writes.note_push()
            lent = loan or file.data.lend(ranges)
            await self._backend.chunks.write(
                location,
                offset,
                lent.buffers,
                file.locks.fence,
                sync=sync,
                also=also,
                identity=identity,
            )
            # Not after a failure: a queued frame may still refer to the buffers.
            lent.give_back()

        await self._window.push(sum(end - start for start, end in ranges), send)

    async def renew_grants(self, file: File) -> None:
        """Get new grants for all chunks of the file, which voids the grants of an expired
        session."""
        retry = self._backend.retry()
        while True:
            try:
                await self.grants.before_request(file)
                for first, count in await chunk_runs(self._backend, file):
                    chunks = self._backend, file.inode, first, count
                    reply = await under_locks(file, partial(fetch_layout, *chunks, write=True))
                    file.layout.put(first, count, reply.chunks, granted=True)
            except TideError as error:
                if error.code not in PLACEMENT_ERRORS:
                    raise
                await retry.pause(error)
            else:
                return

    def lose(self, file: File, slot: Slot) -> None:
        """After a replica failed, drop the slot and mark the chunk's uncommitted data dirty
        again."""
        file.layout.forget_slot(slot)
        self.redo(file, slot.location.index)

    def give_up_grant(self, file: File, index: int) -> None:
        """Like ``lose``, for whichever slot the chunk has."""
        if (slot := file.layout.writable(index)) is not None:
            file.layout.forget_slot(slot)
        self.redo(file, index)

    def redo(self, file: File, index: int) -> None:
        """Mark the uncommitted data of a chunk for another push."""
        file.writes.redo(index, index * CHUNK_BYTES, (index + 1) * CHUNK_BYTES)


def _has_unsynced_data(file: File, index: int) -> bool:
    """Whether ``_lend_unsynced`` would find data."""
    retained = IntervalSet((at, at + len(data)) for at, data in file.writes.unsynced.retained)
    return any(
        file.data.valid.intersects(*unsynced) or retained.intersects(*unsynced)
        for unsynced in file.unsaved.committed_unsynced(index)
    )


def _lend_unsynced(file: File, index: int) -> list[tuple[list[Range], Loan]]:
    """The requests for the committed, unsynced data of a chunk that is cached."""
    if file.unsaved.restore_unsynced(index):
        file.kernel_version = 0
    valid = file.data.valid
    cached = [
        piece
        for unsynced in file.unsaved.committed_unsynced(index)
        for piece in valid.within(*unsynced)
    ]
    # Lend all data first: blocks that are unpinned may be evicted.
    loans = [(ranges, file.data.lend(ranges)) for ranges in write_batches(cached)]
    file.unsaved.settle(index * CHUNK_BYTES, (index + 1) * CHUNK_BYTES)
    return loans


async def _raise_fence(meta: MetaServers, file: File, refusal: TideError) -> None:
    """Handle a chunkserver's refusal of a fencing token that is lower than one it has seen. Returns
    when the write may be retried; raises TideError if the lock is lost.

    A higher token alone does not prove that the lock is lost: shared locks, and locks on different
    ranges, are held concurrently, each with its own token. So the metaservers are queried. While
    the session is alive and holds locks on the file, its writes carry the higher token. This is
    equally safe: if the session ends before such a write arrives, the next holder of a lock on the
    same range gets a still higher token.
    """
    session = file.locks.session
    if session is None:
        return  # unlocked meanwhile: further writes need no lock
    held = await meta.call(GetSessionLocks(session), session=session)
    # The loss of the lock may have been noticed during the query.
    file.check_not_lost()
    if file.inode not in dict(held.tokens) or not refusal.data.token:
        raise refusal
    file.locks = file.locks.raised(refusal.data.token)


def _is_all_to_sync(file: File, ranges: Sequence[Range]) -> bool:
    """Whether an fsync waits for exactly these ranges, so that their write can also sync them. (The
    ``Syncer`` detects whether a crash has lost data that was sent earlier.)"""
    changes = file.writes.changes
    return (
        file.writes.syncing > 0
        and not (changes.dirty or file.writes.unsynced or file.sync_all)
        and changes.pushing.bytes == sum(end - start for start, end in ranges)
    )


def _exposes_tail(file: File) -> bool:
    """Whether the next Commit could expose what other clients have written past the end of the
    file: in a hole, or before a ``WriteOnce`` expects it. The servers cut the last chunk themselves
    only if the Commit does not name it."""
    writes = file.writes
    end = file.server_size
    first = end - end % CHUNK_BYTES
    stop = min(writes.changes.end, first + CHUNK_BYTES)
    if not first < end < stop or writes.is_tail_cut or first // CHUNK_BYTES in writes.reserved:
        return False
    changed = file.unsaved.pinned_ranges(first, stop)
    return bool(changed) and (writes.once is not None or not changed.covers(end, stop))


def _check_still_inline(file: File, layout: Layout) -> None:
    """Raise LAYOUT_CHANGED if another client changed the file after its inline data was moved."""
    if file.writes.inline_base is None:
        return
    fresh = all(location.fresh for location in layout.chunks)
    if not fresh or layout.attributes.data_version != file.writes.inline_base:
        raise TideError(Code.LAYOUT_CHANGED, f"inode {file.inode} was changed elsewhere")


def _has_chunks(file: File) -> bool:
    return file.inline is False or file.writes.inline_base is not None


class SyncedParts(Enum):
    """What a synced push has put on stable storage."""

    NOT_ALL = auto()
    DATA = auto()
    DATA_AND_SIZE = auto()


def start_synced_push(backend: Backend, pusher: Pusher, file: File) -> Future[SyncedParts] | None:
    """Push and sync the deferred data of a file, without committing it. Returns None if that needs
    several requests or must wait.

    The push continues if the caller is cancelled.
    """
    if not _is_ready(backend, file):
        return None
    ranges = only_batch(file.writes.changes.dirty)
    slot = file.layout.writable(ranges[0][0] // CHUNK_BYTES) if ranges else None
    # A grant needs a request, and the first write to a fresh chunk may wait for ``creating``.
    if slot is None or slot.location.fresh:
        return None
    # The request syncs only this chunk, so unsynced data elsewhere needs a flush.
    if file.writes.unsynced.chunks and not file.writes.unsynced.are_all_at(slot.location):
        return None
    push = _SyncedPush(backend, pusher, file, slot, ranges)
    return push.outcome if push.send() else None


def _is_ready(backend: Backend, file: File) -> bool:
    """Whether nothing else is in progress, and the data may be written to existing chunks."""
    return (
        file.inline is False
        and not (file.writes.failure or file.lost or file.sync_all or file.writes.reserved)
        and not (file.writes.changes.pushing.bytes or file.is_busy)
        and file.writes.lease_session == backend.meta.session
        and backend.write_back.may_push(file.inode)
    )


class _SyncedPush:
    """One push with a sync. Like a flush, it holds the file's lock and excludes other pushes."""

    __slots__ = ("_backend", "_file", "_loan", "_pusher", "_ranges", "_slot", "_tail", "outcome")

    def __init__(
        self, backend: Backend, pusher: Pusher, file: File, slot: Slot, ranges: list[Range]
    ) -> None:
        self.outcome: Future[SyncedParts] = Future()
        self._tail: Tail | None = None
        self._backend = backend
        self._pusher = pusher
        self._file = file
        self._slot = slot
        self._ranges = ranges
        self._loan = file.data.lend(ranges)

    def send(self) -> bool:
        """Send the request. Returns False if nothing was sent."""
        file = self._file
        # ``_is_ready`` found the file idle, and nothing has run since.
        file.writes.lock.acquire_nowait()
        file.writes.suspend_pushes()
        for start, end in self._ranges:
            file.writes.changes.take(start, end)
        offset, also = write_offsets(self._ranges)
        location = self._slot.location
        buffers = self._loan.buffers
        synced_end = self._offer() if file.size > file.server_size else None
        if self._backend.chunks.start_write(
            location, offset, buffers, file.locks.fence, also, self._answered, synced_end
        ):
            return True
        self._end(arrived=False)
        return False

    def _offer(self) -> SyncedEnd | None:
        """The end to send with the data, if the file has an open tail for it."""
        file = self._file
        location = self._slot.location
        write_back = self._backend.write_back
        logged = write_back.extension(file.inode)
        if logged is None:
            return None
        (base_version, after) = logged
        tail = self._backend.tails.open.get(file.inode)
        if tail is None or not tail.covers(
            location.handle, location.version, base_version, after.size
        ):
            if after.size // CHUNK_BYTES == file.server_size // CHUNK_BYTES == location.index:
                self._backend.tails.wanted(file.inode, location)
            return None
        self._tail = tail
        file.writes.set_tail(tail)
        # The end also covers what earlier requests have written past the logged size.
        ranges = [(file.server_size, after.size)]
        is_append = self._ranges[0][0] >= file.server_size
        return tail.offer(ranges if is_append else ranges + self._ranges, after)

    def _answered(self, rest: Rest | None) -> None:
        if rest is None:
            self._end(arrived=True)
        else:
            self._give_up_tail()  # a repetition may be another request, without the end
            self._backend.nursery.start_soon(self._finish, rest)

    def _give_up_tail(self) -> None:
        if self._tail is not None:
            self._backend.tails.retire(self._tail.inode)
            self._tail = None

    async def _finish(self, rest: Rest) -> None:
        """Finish the write in a task. An error is left to the flush, which hits it again if it
        persists."""
        arrived = False
        try:
            await rest()
            arrived = True
        except TideError as error:
            if error.code in PLACEMENT_ERRORS:
                self._pusher.lose(self._file, self._slot)
        finally:
            self._end(arrived=arrived)

    def _end(self, *, arrived: bool) -> None:
        file = self._file
        changes = self._file.writes.changes
        if arrived:
            self._loan.give_back()
            # As in ``Pusher._send``, the write counts only if its location is still current.
            current = file.layout.writable(self._slot.location.index)
            arrived = current is self._slot or current is None or current.is_same(self._slot)
        if arrived:
            file.writes.note_written(self._slot.location)
            if file.writes.unsynced.chunks:
                file.writes.unsynced.synced_at(self._slot.location)
        for start, end in self._ranges:
            (changes.arrived if arrived else changes.failed)(start, end)
        file.writes.resume_pushes()
        file.writes.lock.release()
        is_all = arrived and not (changes.dirty.bytes or file.writes.unsynced.chunks)
        if not arrived:
            self._give_up_tail()
        # Resolve last: the steps run immediately, and must find the file unlocked and its ranges up
        # to date.
        if self._tail is not None and self._tail.acknowledged(is_complete=is_all):
            self.outcome.resolve(SyncedParts.DATA_AND_SIZE)
        else:
            self.outcome.resolve(SyncedParts.DATA if is_all else SyncedParts.NOT_ALL)
