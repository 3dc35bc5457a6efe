"""Write-back: applies changes locally, and sends them to the servers in batches.

An inode under a write lease can be changed without a request. `predict.py` computes the reply that
the servers would send, and the change goes into the write-back log. The log is sent

- within WRITE_BACK_MS (`schedule.py`);
- before fsync(2) of any file or directory returns, and before the mount ends;
- before a ``Recall`` of an inode in it, or of a directory above a deletion in it, is answered;
- before any other change is sent, and any query about an inode in it (`ordering.py`).

`flusher.py` sends the whole log each time, in order. So no client sees an effect before its cause,
and if this client dies the servers have a prefix of its changes. Chunk data of new files is on the
chunkservers before the batch that refers to it is sent.

Under a quota, a change is applied locally only if this mount's budgets cover it (`budgets.py`), and
with limited access only if the servers will allow it (`own_rights.py`).

The log outlives the session. When the session expires, other clients may change the same inodes.
The log is then *replayed*: `rule.py` decides about each change. A change that cannot be applied is
lost. It is reported to the open files, and its data is saved. So that little is at risk, the log
accepts no changes while it is overdue.

A mount stores each change in its journal before the call returns (`journaling.py`).

In mode ``coda`` the offline log takes over the changes when emulation starts (``hand_over``). Until
the mount is connected again, there is no write-back log and nothing is sent.
"""

from collections.abc import Awaitable, Callable, Collection, Container, Coroutine, Sequence
from typing import TYPE_CHECKING, Any

import trio
from msgspec.structs import replace

from ...fs.attributes import Attributes, Kind
from ...fs.codec import Buffer
from ...fs.errors import TideError
from ...fs.ids import ROOT
from ...fs.imports import on_demand
from ...fs.limits import (
    BUFFERED_DELETION_DEPTH_MAX,
    BUFFERED_FILE_MAX_BYTES,
    WRITE_BACK_FREE_MIN_BYTES,
    WRITE_BACK_LOG_MAX_BYTES,
)
from ...fs.messages.base import Message, Request
from ...fs.messages.leases import Scope
from ...fs.messages.meta import (
    Change,
    Commit,
    Create,
    GetLayout,
    Layout,
    Node,
    Publish,
    Punch,
    RemoveDirectory,
    Rename,
    SetAttributes,
    ShareData,
    Unlink,
)
from ...fs.messages.modlog import JournalResumed
from ...fs.ports.clock import Clock
from ..leases.table import LeaseTable
from ..servers.interface import LockOwner, MetaServers
from ..servers.known_access import KnownAccess
from ..servers.write_window import WriteWindow
from .budgets import Budgets, Charges, charges_of
from .chunks_ahead import ChunksAhead
from .cluster_space import ClusterSpace
from .flusher import Flusher, Renumbered
from .in_place_sync import InPlaceSyncs
from .journaling import Journaling
from .log import BufferedFile, LoggedCloses, Record, SentBatch, WriteBackLog
from .ordering import RequestOrder
from .own_rights import OwnRights
from .predict import PREDICTORS, ExclusiveView, Prediction
from .schedule import SendSchedule
from .sender import BatchSender
from .tails import Tails
from .transmission import Mispredicted, Transmission, WriteBackUsers

if TYPE_CHECKING:
    from . import openings
else:
    openings = on_demand(".openings", __package__)


class WriteBack:
    """Applies the changes of one mount locally, and is the other packages' only way to have them
    sent. They read the ``WriteBackLog`` directly. Created by ``new_write_back``."""

    def __init__(
        self,
        *,
        meta: MetaServers,
        clock: Clock,
        view: ExclusiveView,
        changes: WriteBackLog,
        closes: LoggedCloses,
        sender: BatchSender,
        transmission: Transmission,
        flusher: Flusher,
        schedule: SendSchedule,
        order: RequestOrder,
        tails: Tails,
        ahead: ChunksAhead,
        in_place: InPlaceSyncs,
        space: ClusterSpace,
        budgets: Budgets,
        rights: OwnRights,
        journal: Journaling | None,
        watched: Container[int],
        enabled: bool,
        only_whole_files: bool,
    ) -> None:
        self.enabled = enabled
        self.rights = rights
        self._journal = journal
        self.streams: Collection[int] = () if journal is None else journal.streams
        """The files with buffered data that the journal lacks: see ``secure``."""
        self._log = changes
        self._closes = closes
        self._transmission = transmission
        self._flusher = flusher
        self.start_flush = flusher.start_flush  # a method would add a call to each fsync(2)
        self._schedule = schedule
        self._order = order
        self._tails = tails
        self._ahead = ahead
        self.window = WriteWindow(clock, space.round_trip_ms)
        self._meta = meta
        self._clock = clock
        self._view = view
        self._sender = sender
        self._stale_locks = transmission.stale_locks
        self.on_lost_claim = transmission.stale_locks.on_loss
        self._in_place = in_place
        self._space = space
        self._budgets = budgets
        self._watched = watched
        self._only_whole_files = only_whole_files
        self._bypassing: list[int] = []
        """The inodes of the calls of ``bypass`` in progress."""

    # --- making changes

    def do[R: Message](
        self,
        request: Change[R],
        payload: Sequence[Buffer] = (),
        *,
        is_plain_write: bool = False,
        appends: bool = False,
    ) -> R | None:
        """Apply a change locally and return the predicted reply; None if it must be sent
        instead. ``is_plain_write``: see ``WriteBackLog.merge_write``. ``appends``: see
        ``Record.is_append``."""
        predictor = PREDICTORS.get(type(request))
        is_excluded = self._only_whole_files and _is_partial(request)
        is_stale = self._stale_locks.unseen and self._stale_locks.concern(request)
        if predictor is None or is_excluded or is_stale or not self._flusher.accepts():
            return None
        now_ns = self._clock.wall_ns()
        predicted = predictor(self._view, request, now_ns, self._sender.next_inode)
        # A change in flight will raise the versions of its inode, so a prediction would be wrong.
        busy = self._bypassing
        if predicted is None or (busy and any(after.inode in busy for after in predicted.after)):
            return None
        record = _record_of(request, payload, now_ns, predicted)
        record.is_append = appends
        is_leased = predicted.before is None or self._add_surroundings(record, predicted.before)
        is_allowed = not self.rights.is_limited or self.rights.allows(request, predicted.before)
        # The change must not survive without the data that was written before it.
        if not (is_leased and is_allowed) or (self.streams and not self._catch_up(0)):
            return None
        journal = self._journal
        creates = record.before is None
        scope = self._view.scope(record.parent.inode if creates else record.result.inode)
        if scope.quotas:
            charges = self._charges(scope, record)
            if not self._is_covered(charges):
                return None
            self._spend(charges)
        elif (is_plain_write and (merged := self._log.merge_write(record))) or (
            type(request) is SetAttributes and (merged := self._log.merge(request, record))
        ):
            if journal is not None and not journal.changed(merged, record.payload):
                self._schedule.hurry()
            return Node(merged.result)  # type: ignore[return-value]
        if creates and not self._sender.take_inodes(1):
            self._schedule.wake()  # it begins a log with a new range of inode numbers
        self._log.add(record)
        if journal is not None and not journal.changed(record, record.payload):
            self._schedule.hurry()
        self._schedule.wake_if_due()
        if scope.volume in self._watched:
            self._schedule.send_soon()
        return predicted.reply  # type: ignore[return-value]  # cast() would cost a call

    def _add_surroundings(self, record: Record, before: Attributes) -> bool:
        """Record the inodes that a change concerns without naming them. Return whether it may be
        buffered, for which leases must guarantee them all."""
        request = record.request
        if before.inode in self._log.kept and self._saves_unstored_data(record):
            return False
        if type(request) is SetAttributes:
            if before.kind is not Kind.DIRECTORY:
                return True
            if not openings.opens_directory(before, record.result):
                return True
            below = self._view.below(before)
            record.opened = below or ()
            return below is not None and not any(inner.inode in self._bypassing for inner in below)
        if directory := record.deletes_in:
            record.ancestors, unleased = self._view.ancestors(directory)
            return not unleased
        return True

    def _saves_unstored_data(self, record: Record) -> bool:
        """Whether a change puts a file with buffered data in the place of another file. It must not
        be applied without that data, so its caller waits, and gets any error."""
        if record.target is None or not self.may_park(record.result.inode):
            return False
        return bool(record.deletes_in) or any(one.source == record.target for one in self._log)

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
        self._closes.add(self._log.end, inode)
        self._schedule.send_soon()

    @property
    def close_count(self) -> int:
        return len(self._closes)

    def take_closes(self) -> list[int]:
        """Remove the closes that the log was to report."""
        return self._closes.take_all()

    async def early_layout(self, request: GetLayout, session: int | None) -> Layout | None:
        """New chunks for a write, if they are reserved already or can share a request with those
        of other files. None: the caller must send ``request`` itself."""
        staging = self._transmission.staging
        reply = None
        is_new = session is None and self._log.is_new(request.inode)
        if not request.first:
            is_alone = is_new and staging.inodes == {request.inode}
            reply = await self._ahead.layout(request, is_alone=is_alone)
        return await staging.layout(request) if is_new and reply is None else reply

    def _charges(self, scope: Scope, record: Record) -> Charges:
        """The quota charges of a change."""
        first = record.result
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
            self._schedule.wake()
        return False

    def _spend(self, charges: Charges) -> None:
        if charges:
            self._budgets.spend(charges)
            if self._budgets.is_wanted:
                self._schedule.wake()

    def may_buffer(self, file: BufferedFile, start: int, end: int) -> Attributes | None:
        """The attributes of a file, if data that needs chunks may be buffered: the file is under a
        write lease, the cluster has space, and the space that the data will take is known."""
        if not self._flusher.accepts() or self._space.free_bytes < WRITE_BACK_FREE_MIN_BYTES:
            return None
        known = self._view.attributes(file.inode)
        if known is None or (self.rights.is_limited and not self.rights.may_modify(known)):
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
        offset: int,
        data: Buffer,
        length: int,
        now_ns: int,
        mtime_ns: int | None,
        *,
        appends: bool,
    ) -> Attributes:
        """Record a buffered write that counts as ``length`` bytes, and return the file's new
        attributes. ``known``: the result of ``may_buffer``. ``mtime_ns``: the time of the write, if
        that is not now."""
        inode = file.inode
        size = file.size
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
            record = Record(None, b"", now_ns, known, after, (), file, is_append=appends)
            self._log.add(record)
            self._schedule.wake_if_due()
        else:
            self._log.rewrite(record, after, now_ns)
            record.is_append &= appends
        if self._journal is not None and not self._journal.wrote(record, offset, data):
            self._schedule.hurry()
        if length:
            self._log.grow(record, length)
            if self._log.is_large:
                self._schedule.wake()
        return after

    def has_journal_space(self, length: int) -> bool:
        """Whether ``journal_data`` will find space for this much data."""
        return self._journal is None or self._journal.prepare(length)

    def journal_data(self, inode: int) -> None:
        """Like ``secure``, for a caller that cannot wait."""
        if not self._catch_up(inode):
            self._schedule.hurry()

    def _catch_up(self, inode: int) -> bool:
        """A replay takes the data out of the cache."""
        assert self._journal is not None
        return self._transmission.replay is None and self._journal.catch_up(inode)

    def secure(self, inode: int) -> Coroutine[Any, Any, None] | None:
        """Make the buffered data of one of the ``streams`` survive this process. Its writer is
        about to close it, and then cannot be told of a loss."""
        return None if self._catch_up(inode) else self._flusher.flush()

    # --- the content of the log

    def may_push(self, inode: int) -> bool:
        """Whether a file's buffered data may go to the chunkservers before its batch: the file
        exists on the servers, and no other client can have changed it."""
        return self._transmission.replay is None and not (
            self._log.is_new(inode) or inode in self._log.parked
        )

    def may_park(self, inode: int) -> bool:
        """Whether the log has data of the file, and so must not wait for its replicas.
        Mode ``coda`` moves such data to its offline log."""
        return inode in self._log.kept and not self._only_whole_files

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
            and self._flusher.accepts()
            # Or a replay would put the older data of the journal over the synced data.
            and (inode not in self.streams or self._catch_up(inode))
        )

    def may_sync_early(self, inode: int) -> bool:
        """Whether a file's data may be synced ahead of its Commit. After a power loss, the journal
        cannot tell whether it has the latest data of such a file."""
        is_early = inode in self._in_place.announced or inode in self._tails.open
        return is_early and self._journal is not None

    def extension(self, inode: int) -> tuple[int, Attributes] | None:
        """See ``WriteBackLog.extension``. None also if the log is not certain to be applied, or has
        unsynced writes to other files: an fsync(2) makes all earlier changes of the mount survive
        the loss of the client."""
        if self._transmission.replay is not None or self._view.attributes(inode) is None:
            return None
        if len(self._log.kept) > 1 and not self._tails.are_complete(self._log.kept, but=inode):
            return None
        if self._log.parked or (inode in self.streams and not self._catch_up(inode)):
            return None
        return self._log.extension(inode)

    @property
    def is_any(self) -> bool:
        """Whether there are unsent changes."""
        return self._log.count > 0

    @property
    def is_full(self) -> bool:
        """Whether the log takes no more file data until it has been sent."""
        if self._log.bytes >= WRITE_BACK_LOG_MAX_BYTES:
            return True
        return self._log.count > 0 and self._flusher.is_overdue

    def is_ahead_of_link(self, unwritten_bytes: int) -> bool:
        """Whether several files have more data together than one file may have unsent."""
        is_spread = len(self._log.kept) > 1 and not self._only_whole_files
        return is_spread and unwritten_bytes >= self.window.unsent_max_bytes

    @property
    def session_has_expired(self) -> bool:
        """See ``WriteBackLog.session_has_expired``."""
        return self._log.session_has_expired

    def unsent(self) -> tuple[int, list[int]]:
        """The number of logged changes, and their inodes."""
        return self._log.count, self._log.touched()

    # --- sending: see `schedule.py`, `flusher.py` and `ordering.py`

    async def run(self) -> None:
        await self._schedule.run()

    def hurry(self) -> None:
        self._schedule.hurry()

    def flush(self) -> Coroutine[Any, Any, None]:
        return self._flusher.flush()

    def precedes(self, request: Request[Any]) -> bool:
        return self._order.precedes(request)

    @property
    def log_id(self) -> int:
        """The id of the log on the servers; 0: none was begun."""
        return self._sender.log

    def inherit_log(self, log_id: int) -> None:
        """Adopt the empty log of a predecessor, only to end it when the next log is begun."""
        self._sender.log = log_id

    # --- the journal

    def leave_in_journal(self) -> bool:
        """Return whether the next mount will find all changes of the log."""
        journal = self._journal
        if journal is None:
            return False
        journal.check()
        if journal.streams:
            self._catch_up(0)
        return journal.has_all

    def resume_journal(self, resumed: JournalResumed, records: Sequence[Record]) -> None:
        """Like ``resume_changes``, in the log on the servers that belongs to their journal."""
        self._sender.resume(resumed)
        self.resume_changes(records)

    def resume_changes(self, records: Sequence[Record]) -> None:
        """Take the unsent changes of a mount that has ended, as if this session had expired.
        Write-back must not be ``enabled``."""
        self._log.taken = records[0].position if records else 0
        for record in records:
            self._log.add(record)
        self.end_exclusivity()

    async def end_journal(self) -> None:
        """See ``BatchSender.end_journal``. Call this when the journal is durably removed."""
        await self._sender.end_journal()

    # --- changes that need a replay: see `transmission.py`

    def void(self, owners: Collection[LockOwner], files: Container[int]) -> list[Record]:
        return self._transmission.void(owners, files)

    def park(self, inode: int, error: TideError) -> list[Record]:
        return self._transmission.park(inode, error)

    def is_set_aside(self, inode: int) -> bool:
        """See ``Replay.set_aside``."""
        replay = self._transmission.replay
        return replay is not None and inode in replay.set_aside

    def replay_lease_among(self, inodes: Collection[int]) -> trio.Event | None:
        """See ``Replay.lease_among``."""
        replay = self._transmission.replay
        return None if replay is None else replay.lease_among(inodes)

    # --- events

    def lease_granted(self) -> None:
        """Prepare a log on the servers if necessary, because changes can follow."""
        self._schedule.wanted()

    def give_up_budgets(self) -> bool:
        """Drop the budgets after a recall. Return whether the log must be sent before the reply."""
        self._budgets.void()
        return self.is_any

    def unpark(self, inode: int, *, is_lost: bool) -> None:
        """Record that the parked data of a file is stored or dropped."""
        if self._journal is not None and not is_lost:
            self._journal.unparked(inode)
        self._log.unpark(inode)
        self._space.is_wrong = True
        self._schedule.wake()

    def end_exclusivity(self) -> None:
        """Record that the session and its budgets have ended, so that other clients may have
        changed the inodes in the log."""
        self._budgets.void()
        self._tails.expired()
        if self._log.count:
            self._log.session_has_expired = True
            self._transmission.begin_replay()

    def hand_over(self) -> tuple[list[Record], SentBatch, Callable[[], Awaitable[None]]]:
        """See ``Flusher.hand_over``. Nothing is sent until ``resume``."""
        self._budgets.void()
        self._schedule.pause()
        return self._flusher.hand_over()

    def resume(self) -> None:
        self._schedule.resume()


def new_write_back(
    meta: MetaServers,
    clock: Clock,
    nursery: trio.Nursery,
    view: ExclusiveView,
    leases: LeaseTable,
    changes: WriteBackLog,
    closes: LoggedCloses,
    tails: Tails,
    mispredicted: Mispredicted,
    renumbered: Renumbered,
    users: WriteBackUsers,
    journal: Journaling | None,
    access: KnownAccess,
    *,
    watched: Container[int],
    enabled: bool,
    only_whole_files: bool,
) -> WriteBack:
    """Unless ``enabled``, the log stays empty. ``only_whole_files``: it takes no partial changes of
    file data. ``watched``: the volumes that have a change feed."""
    space = ClusterSpace(meta, clock, nursery)
    budgets = Budgets(clock)
    in_place = InPlaceSyncs()
    sender = BatchSender(meta)
    sender.journal = 0 if journal is None else journal.id
    transmission = Transmission(
        meta,
        leases,
        changes,
        closes,
        sender,
        in_place,
        tails,
        users,
        mispredicted,
        space.refresh,
        access,
        journal,
        only_whole_files=only_whole_files,
    )

    def wake() -> None:
        schedule.wake()

    flusher = Flusher(
        meta=meta,
        clock=clock,
        nursery=nursery,
        view=view,
        changes=changes,
        closes=closes,
        sender=sender,
        transmission=transmission,
        in_place=in_place,
        space=space,
        mispredicted=mispredicted,
        renumbered=renumbered,
        wake=wake,
        journal=journal,
        enabled=enabled,
    )
    schedule = SendSchedule(meta, changes, flusher, space, budgets, journal, enabled=enabled)
    order = RequestOrder(meta, changes, flusher, transmission, tails, users)
    if enabled:
        meta.send_first(order)
    return WriteBack(
        meta=meta,
        clock=clock,
        view=view,
        changes=changes,
        closes=closes,
        sender=sender,
        transmission=transmission,
        flusher=flusher,
        schedule=schedule,
        order=order,
        tails=tails,
        # Mode coda does not translate the inode numbers within a Compound.
        ahead=ChunksAhead(meta, nursery, sender, enabled=not only_whole_files),
        in_place=in_place,
        space=space,
        budgets=budgets,
        rights=OwnRights(access, view),
        journal=journal,
        watched=watched,
        enabled=enabled,
        only_whole_files=only_whole_files,
    )


def _record_of(
    request: Change[Any], payload: Sequence[Buffer], now_ns: int, predicted: Prediction
) -> Record:
    result, *others = predicted.after
    may_open = False
    if type(request) is Create:  # the open is reported when the lease ends
        may_open = not request.exclusive
        request = replace(request, open=False, exclusive=True)
    elif isinstance(request, Commit | Publish):  # gives this ctime
        now_ns = result.ctime_ns
    data = b"".join(payload)
    return Record(request, data, now_ns, predicted.before, result, tuple(others), may_open=may_open)


def _is_partial(request: Change[Any]) -> bool:
    """Whether a request changes part of a file's data."""
    is_truncation = isinstance(request, SetAttributes) and request.size is not None
    return is_truncation or isinstance(request, Commit)
