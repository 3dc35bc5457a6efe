"""Write-back: applies changes locally, and sends them to the servers in batches.

An inode under a write lease can be changed without a request. `predict.py` computes the reply that
the servers would send, and the change goes into the write-back log. The log is sent

- within WRITE_BACK_MS, or FEED_WRITE_BACK_MS after a change that watchers wait for;
- before fsync(2) of any file or directory returns, and before the mount ends;
- before a ``Recall`` of an inode in it, or of a directory above a deletion in it, is answered;
- before any other change is sent, and any query about an inode in it.

The whole log is sent each time, in order. So no client sees an effect before its cause, and if this
client dies the servers have a prefix of its changes. Chunk data of new files is on the chunkservers
before the batch that refers to it is sent.

Under a quota, a change is applied locally only if this mount's budgets cover it (`budgets.py`).

The log outlives the session. When the session expires, other clients may change the same inodes.
The log is then *late*, and `rule.py` decides about each change. A change that cannot be applied is
lost. It is reported to the open files, and its data is saved. So that little is at risk, the log
accepts no changes while it is overdue.

Metaservers forget a log that is unused for WRITE_BACK_LOG_RETENTION_MS; some do so even while its
session lives. So a log that has been unused for hours is replaced before it takes more changes. If
a log with changes is forgotten anyway, as after the machine was suspended, its changes are sent in
a new log.

One task sends all batches for all callers, so a cancelled caller leaves nothing half done.

In mode ``coda`` the offline log takes over the changes when emulation starts (``hand_over``). Until
the mount is connected again, there is no write-back log and nothing is sent.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Container, Mapping, Sequence
from typing import Any, TypeVar

import trio
from msgspec.structs import replace

from ...fs.attributes import Attributes, Kind
from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.ids import ROOT
from ...fs.limits import (
    BUFFERED_DELETION_DEPTH_MAX,
    BUFFERED_FILE_MAX_BYTES,
    FEED_WRITE_BACK_MS,
    WRITE_BACK_FREE_MIN_BYTES,
    WRITE_BACK_LOG_MAX_BYTES,
    WRITE_BACK_LOG_MAX_CHANGES,
    WRITE_BACK_LOG_RETENTION_MS,
    WRITE_BACK_MS,
)
from ...fs.messages.base import Message, Request
from ...fs.messages.leases import Claim, ClaimFree, Scope
from ...fs.messages.meta import (
    Change,
    Commit,
    Create,
    GetLayout,
    GetSpace,
    Link,
    Lookup,
    Node,
    Publish,
    Punch,
    RemoveDirectory,
    Rename,
    ReportFailure,
    ReturnGrants,
    SetAttributes,
    ShareData,
    Unlink,
)
from ...fs.messages.modlog import (
    BeginLog,
    Reintegrate,
)
from ...fs.messages.tails import CloseTail, OpenTail
from ...fs.ports.clock import Clock
from ...fs.snapshot_inodes import TRASH_NAMES, is_in_trash
from ..leases import LeaseTable
from ..servers.future import Future
from ..servers.interface import MetaServers
from ..servers.retry import NS_PER_MS
from ..servers.write_window import WriteWindow
from .budgets import IDLE_MS, Budgets, Charges, charges_of
from .chunks_ahead import ChunksAhead
from .cluster_space import QUERY, ClusterSpace
from .in_place_sync import InPlaceSyncs
from .log import INODE_FIELDS, BufferedFile, LoggedCloses, Record, SentBatch, WriteBackLog
from .openings import opens_directory
from .predict import PREDICTORS, ExclusiveView, Prediction
from .sender import BatchSender
from .single_flight import SingleFlight, end_if_stopped
from .tails import Tails
from .transmission import Mispredicted, Transmission, WriteBackUsers

log = logging.getLogger(__name__)

R = TypeVar("R", bound=Message)
_INODE_FIELDS = ("inode", "parent")
"""The fields of queries that name inodes. (Changes wait for all of the log.)"""
_NEVER_WAIT = (BeginLog, Reintegrate, ReportFailure, ReturnGrants, OpenTail, CloseTail)
_ABOUT_SPACE = (GetSpace(), QUERY, GetSpace(was_refused=True))
"""Sent while the log is being sent."""
_SENT_AGAIN = frozenset({Code.SESSION_EXPIRED, Code.LAYOUT_CHANGED})
"""After these errors a batch is resent: in another session, or with other chunks."""

SEND_AGAIN_MS = 100
"""The pause before the third attempt, and before each later one."""
GATHER_PAUSES_MAX = 6
"""Each lasts half a round trip. A batch with new chunks takes three round trips."""
GATHER_PAUSE_MIN_MS = 5
"""On a shorter link, it is faster to send while the program writes."""
OVERDUE_MS = WRITE_BACK_MS + 500
"""The age, beyond OVERDUE_ROUND_TRIPS, at which an unanswered change makes further ones wait."""
OVERDUE_ROUND_TRIPS = 4
"""A batch with new chunks takes three."""
RENEWED_MS = WRITE_BACK_LOG_RETENTION_MS // 8
"""A log that is unused for this long is replaced."""

Renumbered = Callable[[Mapping[int, int]], None]
"""Called with the old and new numbers when unsent inodes are renumbered."""


class WriteBack:
    """Applies changes locally, and sends the write-back log of one mount."""

    _overdue_ns = 0
    """When the log is overdue, by the wall clock, if it has changes."""

    def __init__(
        self,
        meta: MetaServers,
        clock: Clock,
        nursery: trio.Nursery,
        view: ExclusiveView,
        leases: LeaseTable,
        changes: WriteBackLog,
        closes: LoggedCloses,
        mispredicted: Mispredicted,
        renumbered: Renumbered,
        users: WriteBackUsers,
        *,
        watched: Container[int],
        enabled: bool,
        only_whole_files: bool,
    ) -> None:
        """Unless ``enabled``, the log stays empty. ``only_whole_files``: it takes no partial
        changes of file data. ``watched``: the volumes that have a change feed."""
        self.enabled = enabled
        self.closes = closes
        self._space = ClusterSpace(meta, clock, nursery)
        self.window = WriteWindow(clock, self._space.round_trip_ms)
        self._users = users
        self._watched = watched
        self._meta = meta
        self._clock = clock
        self._view = view
        self._mispredicted, self._renumbered = mispredicted, renumbered
        self._log = changes
        self.touches, self.relies_on = changes.touches, changes.relies_on
        self.parked = changes.parked
        self.is_new = changes.is_new
        self.note_append, self.note_own_acl = changes.note_append, changes.note_own_acl
        self._in_place = InPlaceSyncs()
        self.tails = Tails(meta, changes, nursery, is_enabled=not only_whole_files)
        self._budgets = Budgets(clock)
        self._sender = BatchSender(meta)
        # Mode coda does not translate the inode numbers within a Compound.
        self.ahead = ChunksAhead(meta, nursery, self._sender, enabled=not only_whole_files)
        self._begun_in = 0
        """The session in which the log was begun; 0: the servers may have forgotten the log."""
        self._used_ns = 0
        """A lower bound for the servers' last use of the log, by the wall clock: CLOCK_MONOTONIC
        stops while the machine is suspended (clock_gettime(2))."""
        self._is_new_log = False
        """Whether the same changes were in a previous log, which the servers forgot."""
        self._transmission = transmission = Transmission(
            meta,
            leases,
            changes,
            closes,
            self._sender,
            self._in_place,
            self.tails,
            users,
            mispredicted,
            self._space.refresh,
            only_whole_files=only_whole_files,
        )
        self.staging, self.void = transmission.staging, transmission.void
        self.park, self.late_lease_among = transmission.park, transmission.late_lease_among
        self._merged, self._stale_locks = transmission.merged, transmission.stale_locks
        self._batches = SingleFlight(nursery)
        self._only_whole_files = only_whole_files
        self._bypassing: list[int] = []
        """The inodes of the calls of ``bypass`` in progress."""
        self._may_send = trio.Event()
        self._may_send.set()
        self._more = trio.Event()
        self._is_timed = False
        """Whether ``run`` is about to send the log, within WRITE_BACK_MS."""
        self._timer = trio.CancelScope()
        self._is_awaited = False
        """Whether the log has a change or a close for a change feed."""
        self._is_urgent = False
        if enabled:
            meta.send_first(self)

    # --- making changes ------------------------------------------------------------------------

    def do(
        self, request: Change[R], payload: Sequence[Buffer] = (), *, is_plain_write: bool = False
    ) -> R | None:
        """Apply a change locally and return the predicted reply; None if it must be sent
        instead. ``is_plain_write``: see ``WriteBackLog.merge_write``."""
        predictor = PREDICTORS.get(type(request))
        is_excluded = self._only_whole_files and _is_partial(request)
        is_stale = self._stale_locks.unseen and self._stale_locks.concern(request)
        if predictor is None or is_excluded or is_stale or not self._accepts():
            return None
        now_ns = self._clock.wall_ns()
        predicted = predictor(self._view, request, now_ns, self._sender.next_inode)
        # A change in flight will raise the versions of its inode, so a prediction would be wrong.
        busy = self._bypassing
        if predicted is None or (busy and any(after.inode in busy for after in predicted.after)):
            return None
        record = _record_of(request, payload, now_ns, predicted)
        if not (predicted.before is None or self._add_surroundings(record, predicted.before)):
            return None
        creates = record.before is None
        scope = self._view.scope(record.after[1 if creates else 0].inode)
        if scope.quotas:
            charges = self._charges(scope, record)
            if not self._is_covered(charges):
                return None
            self._spend(charges)
        elif (is_plain_write and (merged := self._log.merge_write(record))) or (
            type(request) is SetAttributes and (merged := self._log.merge(request, record))
        ):
            return Node(merged)  # type: ignore[return-value]
        if creates:
            self._sender.take_inodes(1)
            if not self._sender.next_inode:
                # The inode numbers are used up: ``run`` begins a log with a new range.
                self._more.set()
        self._log.add(record)
        self._wake_if_due()
        if scope.volume in self._watched:
            self._send_soon()
        return predicted.reply  # type: ignore[return-value]  # cast() would cost a call

    def _add_surroundings(self, record: Record, before: Attributes) -> bool:
        """Record the inodes that a change concerns without naming them. Return whether leases
        guarantee them all."""
        request = record.request
        if type(request) is SetAttributes:
            if before.kind is not Kind.DIRECTORY or not opens_directory(before, record.after[0]):
                return True
            below = self._view.below(before)
            record.opened = below or ()
            return below is not None and not any(inner.inode in self._bypassing for inner in below)
        if directory := record.deletes_in:
            record.ancestors, unleased = self._view.ancestors(directory)
            return not unleased
        if type(request) is Link:
            record.linked_from = self._view.directory_of(request.inode)
        return True

    async def bypass(
        self,
        request: Commit | Punch | ShareData,
        payload: Sequence[Buffer] = (),
        *,
        session: int | None,
    ) -> Node:
        """Send a change of file data, and return the reply. The cached attributes stay readable
        meanwhile, but the versions that another change would get cannot be predicted from them."""
        self._bypassing.append(request.inode)
        try:
            return await self._meta.call(request, payload, session=session)
        finally:
            self._bypassing.remove(request.inode)

    def unleased_above(self, directory: int) -> int:
        """The next directory on which a deletion in a directory under a write lease needs a lease;
        0: none."""
        if self._view.attributes(directory) is None or not self._meta.is_linked:
            return 0
        ancestors, unleased = self._view.ancestors(directory)
        return unleased if len(ancestors) < BUFFERED_DELETION_DEPTH_MAX else 0

    def log_close(self, inode: int) -> None:
        """Report a closed file with the log, which must not be empty."""
        self.closes.add(self._log.end, inode)
        self._send_soon()

    def _send_soon(self) -> None:
        """Shorten the delay for watchers. Buffered writes to chunks do not, because each batch
        interrupts their transfer."""
        if not self._is_awaited:
            self._is_awaited = True
            soon = trio.current_time() + FEED_WRITE_BACK_MS / 1000
            self._timer.deadline = min(self._timer.deadline, soon)
            if not self._is_timed:
                self._more.set()

    def _charges(self, scope: Scope, record: Record) -> Charges:
        """The quota charges of a change."""
        first = record.after[0]
        is_removal = isinstance(record.request, Unlink | RemoveDirectory | Rename)
        if not is_removal:
            return charges_of(scope, record.before, first)
        return charges_of(
            scope, next((after for after in record.after if not after.links), None), None
        )

    def _is_covered(self, charges: Charges) -> bool:
        if not charges or self._budgets.cover(charges):
            return True
        if self._budgets.is_wanted:
            self._more.set()
        return False

    def _spend(self, charges: Charges) -> None:
        if charges:
            self._budgets.spend(charges)
            if self._budgets.is_wanted:
                self._more.set()

    def _wake_if_due(self) -> None:
        """Wake ``run`` after the log has grown, unless ``run`` is waiting for that anyway."""
        if not self._is_timed or self._log.is_large:
            self._more.set()

    def may_buffer(self, file: BufferedFile, start: int, end: int) -> Attributes | None:
        """The attributes of a file, if data that needs chunks may be buffered: the file is under a
        write lease, the cluster has space, and the space that the data will take is known."""
        if not self._accepts() or self._space.free_bytes < WRITE_BACK_FREE_MIN_BYTES:
            return None
        known = self._view.attributes(file.inode)
        if known is None:
            return None
        # The new ``stored_bytes`` must be predictable, which it is not if a write may fill a hole.
        if self._log.is_new(file.inode):
            is_certain = end <= BUFFERED_FILE_MAX_BYTES
        else:
            is_certain = start <= known.size == known.stored_bytes or (
                end <= known.size and file.is_stored(start, end)
            )
        if not is_certain:
            return None
        scope = self._view.scope(file.inode)
        if not scope.quotas:
            return known
        stored_bytes = self._stored_at(known, max(end, file.size))
        charges = charges_of(scope, known, replace(known, stored_bytes=stored_bytes))
        if charges and self._log.is_transferred(file.inode):
            return None  # an earlier Commit would take the data, and charge the previous owner
        return known if self._is_covered(charges) else None

    def _stored_at(self, known: Attributes, size: int) -> int:
        """The stored size of a file after buffered writes have brought it to ``size``."""
        return size if self._log.is_new(known.inode) else known.stored_bytes + size - known.size

    def wrote(
        self,
        file: BufferedFile,
        known: Attributes,
        length: int,
        now_ns: int,
        mtime_ns: int | None,
        *,
        appends: bool,
    ) -> Attributes:
        """Record a buffered write of ``length`` bytes, and return the file's new attributes.
        ``known``: the result of ``may_buffer``. ``mtime_ns``: the time of the write, if that is not
        now."""
        inode, size = file.inode, file.size
        record = self._log.written(inode)
        # All writes of one record share a Commit, which raises the versions once.
        new_versions = 1 if record is None else 0
        after = replace(
            known,
            size=size,
            stored_bytes=self._stored_at(known, size),
            mtime_ns=now_ns if mtime_ns is None else mtime_ns,
            ctime_ns=now_ns,
            change=known.change + new_versions,
            data_version=known.data_version + new_versions,
            content_version=known.data_version + new_versions,
        )
        scope = self._view.scope(inode)
        if scope.quotas:
            self._spend(charges_of(scope, known, after))
        if record is None:
            record = Record(None, b"", now_ns, known, (after,), file, is_append=appends)
            self._log.add(record)
            self._wake_if_due()
        else:
            self._log.rewrite(record, after, now_ns)
            record.is_append &= appends
        if length:
            self._log.grow(record, length)
            if self._log.is_large:
                self._more.set()
        return after

    def may_push(self, inode: int) -> bool:
        """Whether a file's buffered data may go to the chunkservers before its batch: the file
        exists on the servers, and no other client can have changed it."""
        return self._transmission.replay is None and not (
            self._log.is_new(inode) or inode in self.parked
        )

    def volume_of_new(self, inode: int) -> int:
        """The volume of an unsent new inode; the root volume for any other inode."""
        return self._view.scope(inode).volume if self._log.is_new(inode) else ROOT

    def is_prepared(self, inode: int) -> bool:
        """Whether an fsync of the file needs to sync only its data: see `in_place_sync.py`."""
        return (
            self._view.attributes(inode) is not None
            and self._view.is_valid()
            and self._in_place.synced(inode)
            and self._log.is_overwritten(inode)
            and self._accepts()
        )

    def extension(self, inode: int) -> tuple[int, Attributes] | None:
        """See ``WriteBackLog.extension``. None also if the log is not certain to be applied, or has
        unsynced writes to other files: an fsync(2) makes all earlier changes of the mount survive
        the loss of the client."""
        if self._transmission.replay is not None or self._view.attributes(inode) is None:
            return None
        if len(self._log.kept) > 1 and not self.tails.are_complete(self._log.kept, but=inode):
            return None
        return None if self.parked else self._log.extension(inode)

    def _accepts(self) -> bool:
        """Whether the log accepts changes. It does not without a connection, because a recall would
        not arrive, nor after the session lease, nor if the servers would not wait for this session
        to send the log, nor while it is overdue. If they may have forgotten the log, a new one is
        begun."""
        accepts = (
            self.enabled
            and self._begun_in == self._meta.session
            and self._batches.last_error is None
            and not self._sender.is_disk_full
            and self._transmission.replay is None
            and not self.parked
            and self._log.count < WRITE_BACK_LOG_MAX_CHANGES
            and self._log.bytes < WRITE_BACK_LOG_MAX_BYTES
            and self._meta.is_linked
        )
        if not accepts:
            return False
        now_ns = self._clock.wall_ns()
        # If the clock was set back, the age of the log is unknown.
        if not 0 <= now_ns - self._used_ns < RENEWED_MS * NS_PER_MS:
            self._begun_in = 0
            self._more.set()
            return False
        if not self._log.count:  # the caller may add the first change
            self._expect_answer(now_ns)
        return now_ns <= self._overdue_ns and self._view.is_valid()

    def _expect_answer(self, since_ns: int) -> None:
        patience_ms = OVERDUE_MS + OVERDUE_ROUND_TRIPS * self._space.query_ms
        self._overdue_ns = since_ns + patience_ms * NS_PER_MS

    # --- the content of the log ----------------------------------------------------------------

    @property
    def is_any(self) -> bool:
        """Whether there are unsent changes."""
        return self._log.count > 0

    @property
    def is_full(self) -> bool:
        """Whether the log takes no more file data until it has been sent."""
        if self._log.bytes >= WRITE_BACK_LOG_MAX_BYTES:
            return True
        return self._log.count > 0 and self._clock.wall_ns() > self._overdue_ns

    def is_ahead_of_link(self, unwritten_bytes: int) -> bool:
        """Whether several files have more data together than one file may have unsent."""
        is_spread = len(self._log.kept) > 1 and not self._only_whole_files
        return is_spread and unwritten_bytes >= self.window.unsent_max_bytes

    @property
    def is_late(self) -> bool:
        """See ``WriteBackLog.is_late``."""
        return self._log.is_late

    def unsent(self) -> tuple[int, list[int]]:
        """The number of logged changes, and their inodes."""
        return self._log.count, self._log.touched()

    @property
    def log_id(self) -> int:
        """The id of the log on the servers; 0: none was begun."""
        return self._sender.log

    def inherit(self, log_id: int) -> None:
        """Adopt the empty log of a predecessor, only to end it when the next log is begun."""
        self._sender.log = log_id

    def precedes(self, request: Request[Any]) -> bool:
        """Whether the log must be sent, or a tail closed, before this request."""
        is_stale = self._stale_locks.unseen and self._stale_locks.concern(request)
        needs_close = self.tails.retired and self.tails.precede(request)
        if is_stale or needs_close or (self._merged and self._names_merged(request)):
            return True
        if not self._log.count and self._transmission.replay is None:
            return bool(self.parked) and isinstance(request, Rename | Link)
        # Such a request would wait for the log, while the log waits for its reply.
        if self._is_for_sending(request):
            return False
        if self._log.is_late and isinstance(request, Claim | ClaimFree):
            return True  # a recall of that lease could wait for the log
        if isinstance(request, Lookup) and request.name in TRASH_NAMES:
            return True  # it must show this mount's own deletions
        inodes = (getattr(request, name, 0) for name in _INODE_FIELDS)
        return isinstance(request, Change) or any(
            self._log.touches(inode) or is_in_trash(inode) for inode in inodes
        )

    def _is_for_sending(self, request: Request[Any]) -> bool:
        """Whether sending the log may need this request."""
        if isinstance(request, GetLayout):  # data is also written before its batch
            is_early = request.write and not self._log.is_new(request.inode)
            return is_early or request.inode in self.staging.inodes
        replay = self._transmission.replay
        if replay is not None and request in replay.requests:
            return True
        return isinstance(request, _NEVER_WAIT) or request in _ABOUT_SPACE

    def _names_merged(self, request: Request[Any]) -> bool:
        return any(getattr(request, field, 0) in self._merged for field in INODE_FIELDS)

    async def flush_before(self, request: Request[Any]) -> None:
        """Send the log. Raises TideError if the request depends on a change that was not applied as
        predicted (`aftermath.py`) or on a stale lock (`lock_files.py`), and if it would give parked
        data a name."""
        while self.tails.retired and self.tails.precede(request):
            await self.tails.close_retired()
            if not self.precedes(request):  # sending the log may wait for this very request
                return
        transmission = self._transmission
        # Only a replay that ends during this wait can have changed what the request meant.
        earlier = transmission.aftermath
        await self.flush()
        while transmission.replay is not None:  # its losses are being saved
            await self._batches.start(self._send)
        if self.tails.retired:
            await self.tails.close_retired()
        if self._merged and self._names_merged(request):
            # After ESTALE, the kernel resolves the path again (``retry_estale`` in fs/namei.c).
            raise TideError(Code.MERGED)
        if self._stale_locks.unseen:
            self._stale_locks.check(request)
        if (aftermath := transmission.aftermath) is not earlier:
            entry = aftermath.entry_to_resolve(request)
            resolved = (
                0 if entry is None else (await self._meta.call(Lookup(*entry))).attributes.inode
            )
            aftermath.check(request, resolved)
        if self.parked and isinstance(request, Rename | Link):
            await self._users.store_parked(request)

    # --- sending -------------------------------------------------------------------------------

    async def run(self) -> None:
        """Send the log when it is due, forever."""
        while True:
            with trio.move_on_after(IDLE_MS / 1000 if self._budgets.is_any else math.inf) as idle:
                await self._more.wait()
            await self._may_send.wait()
            # Replaced before the conditions are read, so that no wake-up during the work is lost.
            self._more = trio.Event()
            try:
                if self._needs_log:
                    await self.flush()  # the inodes with numbers of the previous range
                    await self._batches.start(self._begin)
                if self._space.is_wrong:
                    await self._space.query()
                if self._budgets.is_wanted or idle.cancelled_caught:
                    await self._reserve(anew=idle.cancelled_caught)
                self._is_timed = True
                delay_ms = FEED_WRITE_BACK_MS if self._is_awaited else WRITE_BACK_MS
                with trio.move_on_after(delay_ms / 1000) as self._timer:
                    while not (self._log.is_large or self._is_urgent or self._needs_servers):
                        await self._more.wait()
                        self._more = trio.Event()
                    await self._gather()
                # Reset before the flush: a change made during it needs a timer of its own.
                self._is_timed = self._is_urgent = self._is_awaited = False
                await self.flush()
                if self._needs_servers:
                    self._more.set()
            except TideError as error:
                if self._log.count:
                    log.warning("%d changes cannot be sent yet: %s", self._log.count, error)
                # The changes stay in the log. The pause keeps a lasting error from causing a busy
                # loop.
                await trio.sleep(WRITE_BACK_MS / 1000)
                self._more.set()

    async def _gather(self) -> None:
        """Delay a large batch while a program adds data of new files, for at most as long as a
        further batch would take. The program must wait once its current file is being sent."""
        before_bytes = 0
        pause_ms, taken = self._space.round_trip_ms() // 2, self._log.taken
        if pause_ms < GATHER_PAUSE_MIN_MS or not any(map(self.is_new, self._log.kept)):
            return
        for _ in range(GATHER_PAUSES_MAX):
            is_growing = self._log.taken == taken and self._log.bytes > before_bytes
            if self._is_urgent or self._needs_servers or not is_growing:
                return
            before_bytes = self._log.bytes
            await trio.sleep(pause_ms / 1000)

    async def _reserve(self, *, anew: bool) -> None:
        """Request the wanted budgets. Like every change, the request is sent after the log."""
        request = self._budgets.request(anew=anew)
        try:
            reply = await self._meta.call(request, session=self._meta.session)
        except TideError as error:
            log.debug("no budget is granted, so changes wait for the servers: %s", error)
            self._budgets.answered({})
        else:
            self._budgets.answered(dict(reply.granted))

    def give_up_budgets(self) -> bool:
        """Drop the budgets after a recall. Return whether the log must be sent before the reply."""
        self._budgets.void()
        return self.is_any

    def unpark(self, inode: int) -> None:
        """Record that the parked data of a file is stored or dropped."""
        self._log.unpark(inode)
        self._space.is_wrong = True
        self._more.set()

    def hurry(self) -> None:
        """Send the log now."""
        self._is_urgent = True
        self._more.set()

    def wanted(self) -> None:
        """Prepare a log if necessary, because a write lease was granted."""
        if self.enabled and self._needs_servers:
            self._more.set()

    async def flush(self) -> None:
        """Wait until all earlier changes are on stable storage on the servers, and the review that
        ends their replay is complete."""
        # The end is fixed now, so that a program that keeps writing cannot starve the caller. A run
        # that is joined may have begun before the caller's changes, hence the loop.
        end, transmission = self._log.end, self._transmission
        while self._log.taken < end or (transmission.replay and transmission.must_review):
            await self._batches.start(self._send)

    def start_flush(self) -> Future[bool]:
        """Start ``flush`` without a task for the caller. The result is whether one batch
        sufficed."""
        end = self._log.end
        return self._batches.start(self._send).add_step(lambda _: self._log.taken >= end, None)

    @property
    def _needs_log(self) -> bool:
        """Whether the numbers for new inodes are used up, there is a new session, or the
        metaserver's disk was full."""
        return (
            self._sender.is_disk_full
            or not self._sender.next_inode
            or self._begun_in != self._meta.session
        )

    @property
    def _needs_servers(self) -> bool:
        """Whether ``run`` has a request to send."""
        return self._needs_log or self._budgets.is_wanted or self._space.is_wrong

    async def _begin(self) -> None:
        """Begin a log in this session, unless a batch has just done so."""
        while self._needs_log:
            space = self._space.start_query()
            # Session and time are read before the request. If the session changes meanwhile, the
            # loop begins another log; and ``_used_ns`` must be a lower bound.
            session = self._meta.session
            if not self._sender.log or self._begun_in != session:
                self._in_place.forget()
            began_ns = self._clock.wall_ns()
            await self._sender.begin()
            # The log accepts changes from here on, and ``may_buffer`` needs the free space.
            await space
            await end_if_stopped()
            self._begun_in, self._used_ns = session, began_ns

    async def _send(self) -> None:
        """Make one attempt to send the next batch. Its number ensures that it is executed once,
        however often it is sent."""
        if not self._sender.log:
            await self._begin()
        batch, began_ns = self._sender.batch, self._clock.wall_ns()
        try:
            await self._transmission.attempt()
        except TideError as error:
            if not self._sender.log:  # the log was taken over
                raise
            if error.code is Code.INVALID:
                await self._move_to_new_log(error)
            elif error.code not in _SENT_AGAIN:
                raise
            elif self._transmission.writes_again:
                await trio.sleep(SEND_AGAIN_MS / 1000)
            # The reservations or versions under which the data was pushed may be void.
            self._transmission.writes_again = True
        else:
            if self._sender.batch != batch:
                self._used_ns, self._is_new_log = began_ns, False
                self._expect_answer(began_ns)
            if self._sender.is_disk_full:
                self._more.set()
        if self._transmission.replay is not None:
            await self._transmission.wait_saved(self._transmission.replay)

    def end_exclusivity(self) -> None:
        """Record that the session and its budgets have ended, so that other clients may have
        changed the inodes in the log."""
        self._budgets.void()
        self.tails.expired()
        if self._log.count:
            self._log.is_late = True
            self._transmission.begin_replay()

    async def _move_to_new_log(self, error: TideError) -> None:
        """Move the changes of a log that the servers have forgotten to a new log, in which new
        inodes have different numbers."""
        self._transmission.end_doubt()
        # The changes are moved only once, or a batch that is always INVALID would never end.
        if self._is_new_log:
            self._give_up(error)
            return
        log.warning("%s: its %d changes are sent in a new one", error.detail, self._log.count)
        session, began_ns = self._meta.session, self._clock.wall_ns()
        self._in_place.forget()
        shift = await self._sender.replace_forgotten()
        await end_if_stopped()
        self._begun_in, self._used_ns, self._is_new_log = session, began_ns, True
        numbers = {inode: inode + shift for inode in self._log.made()}
        # Before the renumbering, because the caches know the inodes by their old numbers.
        self._mispredicted(self._log.touched(), None)
        self._log.renumber(numbers)
        self.closes.renumber(numbers)
        if self._transmission.replay is not None:
            self._transmission.replay.rule.renumbered()
        self._renumbered(numbers)

    def _give_up(self, error: TideError) -> None:
        """Discard all changes as lost, because the servers accept none of them."""
        self._transmission.lose_all(error)
        self._sender.abandon()
        self._is_new_log = False

    # --- going offline -------------------------------------------------------------------

    def hand_over(self) -> tuple[list[Record], SentBatch, Callable[[], Awaitable[None]]]:
        """Remove all changes from the log, because emulation starts. Callers that wait for the log
        see it as sent. The returned function waits until all sending has stopped."""
        stopped = self._batches.stop()
        self._space.stop()
        # Before ``abandon``: with these numbers the offline log can ask whether the batch in flight
        # was executed.
        sent = SentBatch(self._sender.log, self._sender.batch, self._transmission.end_doubt())
        self._sender.abandon()
        self._begun_in = 0
        self._is_new_log, self._transmission.replay = False, None
        self._in_place.forget()
        self._budgets.void()
        self._may_send = trio.Event()
        return self._log.take_all(), sent, stopped

    def resume(self) -> None:
        """Resume sending after the mount has reconnected."""
        self._may_send.set()


def _record_of(
    request: Change[Any], payload: Sequence[Buffer], now_ns: int, predicted: Prediction
) -> Record:
    may_open = False
    if type(request) is Create:  # the open is reported when the lease ends
        may_open, request = not request.exclusive, replace(request, open=False, exclusive=True)
    elif isinstance(request, Commit | Publish):  # gives this ctime at every cluster version
        now_ns = predicted.after[0].ctime_ns
    data = b"".join(payload)
    return Record(request, data, now_ns, predicted.before, predicted.after, may_open=may_open)


def _is_partial(request: Change[Any]) -> bool:
    """Whether a request changes part of a file's data."""
    is_truncation = isinstance(request, SetAttributes) and request.size is not None
    return is_truncation or isinstance(request, Commit)
