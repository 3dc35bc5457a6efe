"""Retains deferred data that has no space or no reachable replica, and stores it later.

Such data is *parked*: it leaves the write-back log, so that deletions and the changes of other
files are not queued behind it. The log carries at most its mtime, and accepts no changes until
nothing is parked. The file still counts as having deferred writes. Any call that needs them on the
servers makes an attempt to store them. It fails for lack of space, but waits for a replica.

The mount retains the file's write lease (`stuck_files.py`), so other clients wait for the data
too. If it lacks space they wait only for a limited time, because one of them may want to truncate
the file. The data is then treated as after the expiry of a session: it is stored under a new write
lease, unless another client has changed the file. If fsync(2) has reported the error, the data is
dropped instead, so that all mounts read the same.

The salvage store has a copy of the data while it is parked, so that later changes may be applied
(`client/modlog/rule.py`). If the mount dies, the next one stores that copy
(`client/journal/parked_writes.py`).
"""

import logging
import math
from contextlib import suppress

import trio
from msgspec.structs import replace

from ...fs.attributes import Attributes, was_rewritten
from ...fs.errors import Code, TideError
from ...fs.limits import PARKED_LEASE_MS, PARKED_NAMED_AFTER_MS, PARKED_RETRY_MS
from ...fs.messages.meta import GetAttributes, Link, Lookup, Rename, RenameFlags
from ...fs.messages.tails import GetKeptTail
from ..file_io.backend import Backend
from ..file_io.file import File
from ..file_io.file_table import FileTable
from ..file_io.write_state import Quiesced
from ..file_io.writer import HANDLED_BY_FLUSH, Writer
from ..modlog.views import LastSeen
from ..salvage.changes import Basis, LostChange, Outcome
from ..servers.interface import MetaServers
from ..servers.retry import Retry
from .leases import Leases
from .metadata import Metadata

log = logging.getLogger(__name__)

_RETURNED = -1
"""A ``WriteState.lease_session`` that is no session."""
_FINAL = frozenset({Code.STALE_HANDLE, Code.STALE_VERSION, Code.FENCED, Code.READ_ONLY})
_PERMANENT = frozenset({Code.NO_SPACE, Code.OVER_QUOTA, Code.BAD_CHECKSUM, Code.DEVICE_ERROR})
"""The errors that the return of a chunkserver does not end."""


class ParkedData:
    """Parks the deferred data of one file. Implements ``Parked``."""

    def __init__(
        self,
        backend: Backend,
        metadata: Metadata,
        leases: Leases,
        writer: Writer,
        file: File,
        error: TideError,
        last_seen: LastSeen,
    ) -> None:
        self._backend = backend
        self._metadata = metadata
        self._table = metadata.attributes.leases
        self._leases = leases
        self._writer = writer
        self._file = file
        records = backend.write_back.park(file.inode, error)
        assert records[0].before is not None, "only existing files have such records"
        self.error, self.size = error, records[-1].result.size
        self.over = trio.Event()
        self.is_reported = False
        self._base = records[0].before
        """The last attributes under the write lease."""
        is_set_aside = backend.write_back.is_set_aside(file.inode)
        self._mtime_ns = records[-1].result.mtime_ns if is_set_aside else None
        """None: the log carries the mtime."""
        self.owners = frozenset(owner for record in records for owner in record.owners)
        self._name_at = trio.current_time() + PARKED_NAMED_AFTER_MS / 1000
        self._return_at = math.inf
        self._failed(error)
        file.parked = self
        waiting = LostChange(file.inode, "write", error, file.unsaved.changed_data(), file.size)
        # Data under a lock may be a part of a transaction, and so must not outlive the lock.
        # Mode coda has its own inode numbers and versions.
        is_resumable = not self.owners and backend.write_back.may_park(file.inode)
        basis = _basis(self._base, last_seen) if is_resumable else None
        backend.salvage.add(waiting._replace(outcome=Outcome.WAITING, basis=basis))
        log.warning("the last writes to inode %d cannot be stored yet: %s", file.inode, error)
        backend.nursery.start_soon(self._store_eventually)

    async def _store_eventually(self) -> None:
        while not self.over.is_set():
            await trio.sleep(PARKED_RETRY_MS / 1000)
            with suppress(TideError):
                await self.store()

    def _failed(self, error: TideError) -> None:
        """The lease lasts for a limited time after the first error other than NO_REPLICA."""
        if error.code is not Code.NO_REPLICA and self._return_at == math.inf:
            self.error = error
            self._return_at = trio.current_time() + PARKED_LEASE_MS / 1000

    async def before_naming(self) -> None:
        """Linux locks the directories during a rename, so the wait for replicas is limited. The
        call then fails: if this client died, the name would have a file without the data."""
        if self.error.code is Code.NO_REPLICA:
            with trio.move_on_at(self._name_at):
                await self.over.wait()
        if self.over.is_set():
            return
        if self.error.code is Code.NO_REPLICA:
            detail = (
                f"inode {self._file.inode} gets no other name until its data is stored: start the"
                " chunkservers that are down"
            )
            log.warning("a rename or link is refused: %s", detail)
            raise TideError(Code.NO_REPLICA, detail)
        await self.store()

    async def before_return(self) -> None:
        while not self.over.is_set() and trio.current_time() < self._return_at:
            # The deadline may be set meanwhile.
            with trio.move_on_after(PARKED_RETRY_MS / 1000):
                await self.over.wait()
        file = self._file
        async with file.writes.lock:  # an attempt needs the lease to its end
            if self.over.is_set():
                return
            file.writes.set_lease_session(_RETURNED)
            overwrites = not file.inline and file.unsaved.overwrites(self._base.size)
        if self.is_reported:
            await self._drop(self.error)
        if overwrites:  # a failed attempt may have changed data that other clients have cached
            after = await self._writer.committer.invalidate_others(file)
            self._base = after or self._base  # the new version is no change by another client

    async def store(self, size: int | None = None) -> None:
        file = self._file
        retry = self._backend.retry()
        await self._backend.write_back.flush()
        if not file.modified or (size is not None and not file.unsaved.pinned_ranges(0, size)):
            await self._drop(None)
        while not self.over.is_set():
            try:
                await self._attempt(retry)
            except TideError as error:
                if error.code in _FINAL:
                    is_synced = file.writes.tail is not None and file.writes.tail.is_complete
                    is_missed = (file.openings or not error.is_deleted) and not is_synced
                    await self._drop(error if is_missed else None)
                elif error.code in HANDLED_BY_FLUSH:
                    await retry.pause(error)
                else:
                    if error.code in _PERMANENT:
                        self._failed(error)
                    raise

    async def _attempt(self, retry: Retry) -> None:
        file = self._file
        meta = self._backend.meta
        if not meta.is_linked:
            raise TideError(self.error.code, self.error.detail)
        if not self._table.may_finish(file.inode):
            file.writes.set_lease_session(_RETURNED)
            await self._leases.acquire_write_lease(file)
        async with file.writes.lock, Quiesced(file.writes):
            if self.over.is_set() or not self._table.may_finish(file.inode):
                return
            try:
                await self._send(meta.session, retry)
            except BaseException:
                self._writer.pusher.redo_all(file)  # the servers may discard what has arrived
                raise

    async def _send(self, session: int, retry: Retry) -> None:
        file = self._file
        await self._revalidate(session)
        redone = file.writes.changes.redone
        self._writer.pusher.void_reservations(file)
        await self._writer.push_all(file)
        await self._revalidate(session)
        if file.writes.changes.redone != redone:
            return
        staged = await self._writer.committer.stage(file, self._base.data_version, retry)
        stored = None
        if staged is None:
            return
        request = replace(staged.request, mtime_ns=self._mtime_ns or self._base.mtime_ns)
        try:
            stored = (await self._backend.meta.call(request, session=session)).attributes
        finally:
            staged.done(stored)
        self._end()

    async def _revalidate(self, session: int) -> None:
        """Raise an error of ``_FINAL`` if the data must never be stored."""
        file = self._file
        base = self._base
        file.check_not_lost()
        now = (await self._backend.meta.call(GetAttributes(file.inode), session=session)).attributes
        if not (now.links or file.openings):
            raise TideError(Code.STALE_HANDLE, f"inode {file.inode} was deleted")
        if file.writes.lease_session != session:
            tail = file.writes.tail
            if tail is not None and tail.kept is None and tail.session != session:
                request = GetKeptTail(file.inode, tail.token)
                tail.closed(await self._backend.meta.call(request, session=session))
            if was_rewritten(base if tail is None else tail.rebased(base), now):
                detail = f"inode {file.inode} was changed by another client meanwhile"
                raise TideError(Code.STALE_VERSION, detail)
            self._writer.pusher.redo_all(file)
            file.writes.set_lease_session(session)
        self._base = now

    async def _drop(self, error: TideError | None) -> None:
        """Discard the data. ``error``: the loss to report."""
        file = self._file
        async with file.writes.lock, Quiesced(file.writes):
            if self.over.is_set():
                return
            if error is not None:
                log.warning("the last writes to inode %d are lost: %s", file.inode, error)
                self._writer.save(file, error)
            await self._writer.committer.discard(file)
            self._end(is_lost=error is not None)
            self._metadata.mispredicted([file.inode], error)

    def _end(self, *, is_lost: bool = False) -> None:
        self._file.parked = None
        self._file.writes.clear_failure()
        self._backend.salvage.withdraw(self._file.inode)
        self._backend.write_back.unpark(self._file.inode, is_lost=is_lost)
        self.over.set()


def _basis(before: Attributes, last_seen: LastSeen) -> Basis | None:
    """The later changes in the log overtake the data, so their permissions count as seen."""
    seen: dict[int, tuple[Attributes, int]] = {}
    inode = before.inode
    while inode not in seen and (found := last_seen(inode)) is not None:
        seen[inode] = found
        inode = found[1]
    if not seen:
        return None
    last = seen[before.inode][0]
    return Basis(replace(before, mode=last.mode, uid=last.uid, gid=last.gid), [*seen.values()])


async def store_named(meta: MetaServers, files: FileTable, request: Rename | Link) -> None:
    """Wait for the parked data of the files that a request would name, or raise TideError."""
    if isinstance(request, Link):
        inodes = [request.inode]
    else:
        lookups = [Lookup(request.parent, request.name)]
        if request.flags & RenameFlags.EXCHANGE:
            lookups.append(Lookup(request.new_parent, request.new_name))
        inodes = [(await meta.call(lookup)).attributes.inode for lookup in lookups]
    for file in map(files.peek, inodes):
        if file is not None and file.parked is not None:
            await file.parked.before_naming()
