"""Sends the next batch of the write-back log, and applies its outcome to the log.

`schedule.py` decides when, and `flusher.py` repeats the attempts that fail.
"""

import logging
from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence, Set
from itertools import takewhile
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from msgspec.structs import replace

from ...fs.attributes import Attributes
from ...fs.errors import Code, TideError
from ...fs.imports import on_demand
from ...fs.internal_errors import log_bug
from ...fs.limits import REINTEGRATED_AT_ONCE_MAX
from ...fs.messages.base import to_wire
from ...fs.messages.meta import Link, Publish, Rename, SetAttributes
from ...fs.messages.modlog import Ancestor, BatchedChange, Guard, Refused, Reintegrated
from ..cache.dentries import CachedNames, Places
from ..leases.table import LeaseTable
from ..salvage.changes import LostChange, Outcome, Salvage
from ..servers.interface import LockOwner, MetaServers
from ..servers.known_access import KnownAccess
from .aftermath import Aftermath
from .decisions import Detach, Drop, MakeCopy, Merge, Send, Write
from .in_place_sync import InPlaceSyncs
from .journaling import Journaling
from .log import Detached, EntryKey, LoggedCloses, Record, SentBatch, Stage, Staged, WriteBackLog
from .sender import BatchSender
from .single_flight import end_if_stopped
from .stage import Staging
from .stale_locks import StaleLocks
from .tails import Tails

if TYPE_CHECKING:
    from . import replay as replaying
    from .replay import Replay
else:
    replaying = on_demand(".replay", __package__)

log = logging.getLogger(__name__)

_UNANSWERED = frozenset({Code.SESSION_EXPIRED, Code.TIMED_OUT, Code.NOT_CACHED, Code.ACCESS_DENIED})
"""After these errors a batch may have been executed."""
_OUT_OF_LIMITS = frozenset({Code.READ_ONLY, Code.STALE_HANDLE, Code.ACCESS_DENIED})
"""With these errors the leader refuses a whole batch of a limited machine, or its chunks."""

Mispredicted = Callable[[list[int], TideError | None], None]
"""Called when inodes differ from the prediction; with the error, if a change of them is lost."""


class WriteBackUsers(Protocol):
    """The calls of write-back to the components that are built on it."""

    @property
    def stage(self) -> Stage: ...

    @property
    def detached(self) -> Detached: ...

    @property
    def salvage(self) -> Salvage: ...

    @property
    def host(self) -> str: ...

    def places(self, without: Container[EntryKey]) -> Places:
        """See ``DentryCache.places``."""

    def cached_names(self, directory: int) -> CachedNames:
        """See ``DentryCache.copy_of``."""

    def last_seen(self, inode: int) -> tuple[Attributes, int] | None:
        """See ``LastSeen``."""

    def cached_links(self, files: Set[int]) -> Mapping[int, list[int]]:
        """See ``CachedLinks``."""

    def diverted(self, inode: int) -> None:
        """Called when the changes of a file begin to go to a conflict copy."""

    def yielded(self, record: Record) -> None:
        """Called when a change has made a conflict copy instead of the name that it creates."""

    def sending(self, records: Sequence[Record], sent: SentBatch) -> None:
        """Called before a batch is sent."""

    def accepted(self, records: Iterable[Record]) -> None:
        """Called when the outcome of a batch is known, with the changes that the servers have
        applied as predicted."""

    def report_closes(self, inodes: list[int]) -> None:
        """Called with the closed files that no batch will report."""

    def lost(self, record: Record, cause: TideError) -> None:
        """Report a change that was not applied."""

    def park(self, file: Any, error: TideError) -> None:
        """Retain the buffered data of a file outside the log."""

    async def store_parked(self, request: Rename | Link) -> None:
        """Store the parked data of the file that a request names, or raise TideError."""


class _Batch(NamedTuple):
    """``staged``: the Commits of buffered data, by position. ``guards``: of a transaction.
    ``decision``: what is sent instead of the only record. ``users``: see ``Reintegrate``."""

    records: Sequence[Record]
    staged: dict[int, Staged]
    guards: list[Guard] | None
    is_of_replay: bool = True
    decision: Send | Write | None = None
    users: tuple[int, ...] | None = None

    def changes(self, *, is_exclusive: bool) -> list[BatchedChange]:
        """The wire form. Of parked data, it has only the mtime."""
        changes = []
        for at, record in enumerate(self.records):
            request = self.staged[at].request if at in self.staged else record.request
            if request is None:
                request = SetAttributes(record.file.inode, mtime_ns=record.result.mtime_ns)
            changes.append(record.made(request, is_exclusive=is_exclusive))
        return changes

    def decided(self, made: BatchedChange) -> tuple[list[BatchedChange], list[bytes]]:
        """The changes of the decision and their payload. ``made``: the record's own wire form."""
        if not isinstance(self.decision, Send):
            data = self.staged[0].payload
            return [replace(made, payload_bytes=len(data))], [data]
        changes = [
            replace(
                made,
                method=request.METHOD,
                fields=list(to_wire(request)),
                inode=self.decision.inode,
                payload_bytes=made.payload_bytes if isinstance(request, Publish) else 0,
            )
            for request in self.decision.requests
        ]
        has_payload = any(change.payload_bytes for change in changes)
        return changes, [self.records[0].payload] if has_payload else []

    def give_up(self) -> None:
        """Report that the Commits were not executed, or are in doubt."""
        for commit in self.staged.values():
            commit.done(None)
        self.staged.clear()


class Transmission:
    """The batch in flight of one mount, and the replay, if there is one."""

    def __init__(
        self,
        meta: MetaServers,
        leases: LeaseTable,
        changes: WriteBackLog,
        closes: LoggedCloses,
        sender: BatchSender,
        in_place: InPlaceSyncs,
        tails: Tails,
        users: WriteBackUsers,
        mispredicted: Mispredicted,
        uses_space: Callable[[], None],
        access: KnownAccess,
        journal: Journaling | None,
        *,
        only_whole_files: bool,
    ) -> None:
        """``uses_space`` is called before a batch uses space on the chunkservers."""
        self.replay: Replay | None = None
        self.aftermath = Aftermath()
        """That of the last replay that has ended."""
        self.merged: set[int] = set()
        """The new directories that were never created, because they were merged."""
        self.stale_locks = StaleLocks()
        self.writes_again = False
        """Whether the data of the next batch must be pushed once more."""
        # Mode coda does not translate the inode numbers within a Compound.
        self.staging = Staging(meta, may_compound=not only_whole_files)
        self._meta = meta
        self._leases = leases
        self._log = changes
        self._closes = closes
        self._sender = sender
        self._in_place = in_place
        self._tails = tails
        self._users = users
        self._mispredicted = mispredicted
        self._uses_space = uses_space
        self._access = access
        self._journal = journal
        access.on_change.append(self._access_changed)
        self._only_whole_files = only_whole_files
        self._in_doubt: _Batch | None = None
        """The batch that was sent, until its outcome is known."""
        self._unsaved_writes = 0
        """``Salvage.unsaved_writes`` when the replay began."""

    async def attempt(self) -> None:
        """Take one step towards an empty log."""
        replay = self.replay
        try:
            # A batch in doubt comes first: its outcome decides which changes are still to be sent.
            await (self._send_next() if self._in_doubt is None else self._probe(self._in_doubt))
        except TideError as error:
            if not self._is_out_of_limits(error):
                raise
            await self._forbid(error)
        finally:
            # Also after a failure: another client's recall may be waiting for this lease.
            if replay is not None:
                replay.return_lease()
        while replay is not None and self.must_review:
            self._notify(await replay.review_next(self.stale_locks, self._meta.session))

    def _access_changed(self) -> None:
        """The servers may now refuse a change on which later ones depend."""
        if self._log.count:
            self.begin_replay()

    def _is_out_of_limits(self, error: TideError) -> bool:
        """A machine whose access is revoked has no link. It retains its changes."""
        is_limited = self._access.now.is_limited and self._meta.is_linked
        return is_limited and error.code in _OUT_OF_LIMITS and self._log.count > 0

    async def _forbid(self, error: TideError) -> None:
        """Handle a refusal that names no change. The leader may have refused only the repetition of
        a batch that it had applied."""
        first = next(iter(self._log))
        if self._in_doubt is not None:
            await self._probe(self._in_doubt)
        if next(iter(self._log), None) is first:
            self.begin_replay().forbidden(first, error)

    @property
    def must_review(self) -> bool:
        """Whether a replay has emptied the log, and has claims left to review (`lock_files.py`)."""
        replay = self.replay
        return replay is not None and not self._log.count and replay.has_unreviewed_claims

    async def wait_saved(self, replay: Replay) -> None:
        """Wait until the losses of a replay are durable, and end it if the log is empty. No change
        may be applied earlier: it could be the removal of the original of a lost copy."""
        salvage = self._users.salvage
        await salvage.wait_saved()
        await end_if_stopped()
        is_given_up = salvage.unsaved_writes > self._unsaved_writes
        if is_given_up:
            detail = "an earlier change was neither applied nor saved on the local disk"
            self._log.give_up(TideError(Code.DEVICE_ERROR, detail))
        if not self._log.count and self.replay is replay and not self.must_review:
            self.replay, self.aftermath = None, replay.aftermath(is_given_up=is_given_up)

    async def _send_next(self) -> None:
        # The session is read before any wait, and the batch is sent only in it. A batch that was
        # prepared under its leases must not be applied in the next session.
        session = self._meta.session
        replay = self.replay
        if replay is not None:
            await self.wait_saved(replay)
        records = self._log.next_batch()
        if not records:
            return
        if replay is None:
            access = self._access.now
            users = access.ids if access.is_limited else None
            batch = _Batch(records, {}, None, is_of_replay=False, users=users)
            await self._send_plain(batch, session)
        elif replay.loss(records[0]):
            self._drop_lost(replay, records)
        elif records[0].request is None and records[0].file.inode in replay.set_aside:
            self._drop(replay, [(records[0], None)])
        else:
            await self._send_replayed(replay, records, session)

    async def _send_replayed(self, replay: Replay, records: Sequence[Record], session: int) -> None:
        try:
            selected = await replay.select(records, session)
        except TideError as error:
            if error.code is not Code.NO_REPLICA:
                raise
            await end_if_stopped()
            if records[0].loss is None:  # its lock may have been lost meanwhile
                replay.set_aside.add(records[0].file.inode)
                self._users.park(records[0].file, error)
            return
        if selected:
            await end_if_stopped()
            await self._send_plain(_Batch(selected, {}, replay.guards(selected)), session)
        else:
            await self._send_decided(replay, records[0], session)

    async def _send_plain(self, batch: _Batch, session: int) -> None:
        """Send changes as they were made."""
        parked = len(self._log.parked)
        try:
            await self._stage(batch, session)
            await end_if_stopped()
            # Data was parked or lost during the staging. Later changes may depend on it, such as a
            # rename over the old version, so a replay must decide about each.
            if len(self._log.parked) > parked or any(record.loss for record in batch.records):
                self.begin_replay()
            else:
                await self._send_batch(batch, session)
        finally:
            # A batch in doubt retains its Commits, because the probe may find it executed.
            if self._in_doubt is not batch:
                batch.give_up()

    async def _send_decided(self, replay: Replay, record: Record, session: int) -> None:
        """Take one step for the first change, which is not plain."""
        decision = await replay.decide(record, self._users.detached, session)
        await end_if_stopped()
        match decision:
            case None:
                await self._send_plain(_Batch([record], {}, replay.guards([record])), session)
            case Drop():
                self._drop(replay, [(record, decision.error)])
            case Detach():
                self._log.detach(record.file.inode, await self._users.detached.detach(record.file))
            case Merge():
                self._merge(replay, record, decision)
            case MakeCopy():
                if await replay.make_copy(record, decision, session):
                    self._notify(decision.notices)
                    self._users.diverted(record.result.inode)
                    self._after_batch({decision.request.parent}, set())
            case Send() | Write():
                batch = _Batch([record], {}, replay.guards([record]), decision=decision)
                await self._send_instead(replay, batch, session)

    async def _send_instead(self, replay: Replay, batch: _Batch, session: int) -> None:
        record = batch.records[0]
        detached = self._users.detached
        try:
            if isinstance(batch.decision, Write):
                staged = await replay.stage(record, batch.decision, detached, session)
                if staged is None:
                    return
                batch.staged[0] = staged
                await end_if_stopped()
            if record.loss is None:  # its lock may have been lost meanwhile
                await self._send_batch(batch, session)
        finally:
            if self._in_doubt is not batch:
                batch.give_up()

    def _merge(self, replay: Replay, record: Record, decision: Merge) -> None:
        self._notify(decision.notices)
        self._closes.begin_batch(self._log.taken, 0)
        self._log.done([record])
        replay.merge(record, decision.directory)
        self.merged.add(record.created_inode)
        self.stale_locks.lost(filter(None, [record.target]), is_taken=True)
        self._after_batch(
            {after.inode for after in record.after} | {decision.directory.inode}, set()
        )

    def _notify(self, notices: Iterable[LostChange]) -> None:
        for notice in notices:
            self._users.salvage.add(notice)

    async def _stage(self, batch: _Batch, session: int) -> None:
        if any(record.request is None for record in batch.records):
            self._uses_space()
            again = self.writes_again or self._log.session_has_expired
            stage = self._users.stage
            staged = await self.staging.run(stage, batch.records, session=session, again=again)
            batch.staged.update(staged)

    async def _send_batch(self, batch: _Batch, session: int) -> None:
        """Send a batch once. ``session``: the session in which its data was staged. If that has
        ended, other clients may have written since."""
        records = batch.records
        changes = batch.changes(is_exclusive=self.replay is None)
        if not self._only_whole_files:  # mode coda has its own inode numbers and versions
            _state_ancestors(records, changes, is_exclusive=not self._log.session_has_expired)
        payload = [record.payload for record in records if record.payload]
        if batch.decision is not None:
            changes, payload = batch.decided(changes[0])
        overwritten = self._in_place.next_batch(more=len(records) < self._log.count)
        self._closes.begin_batch(self._log.taken, len(records))
        closes = [
            close for close in self._closes.for_request() if close.inode not in self._log.parked
        ]
        if batch.decision is not None:  # positions count changes, which are not the records here
            closes = [replace(close, before=close.before * len(changes)) for close in closes]
        request = self._sender.request(changes, overwritten, closes)
        request = replace(request, guards=batch.guards, users=batch.users)
        if self._sender.journal:
            ends = self._ends(batch) if len(records) < self._log.count else []
            request = replace(request, position=self._log.taken + len(records), ends=ends)
        # Set before the request, so that a cancellation or a hand-over finds the batch in doubt.
        self._in_doubt = batch
        self._users.sending(records, SentBatch(request.log, request.batch, len(records)))
        try:
            reply = await self._meta.call(request, payload, session=session)
        except TideError as error:
            is_unanswered = error.code in _UNANSWERED or self._is_out_of_limits(error)
            if not is_unanswered and self._in_doubt is batch:
                self._in_doubt = None
                self._users.accepted(())
            raise
        self._sender.answered(request.log, request.batch)
        self._answered(batch, reply)

    def _ends(self, batch: _Batch) -> list[tuple[int, int]]:
        """See ``JournalProgress.ends``. A Commit takes all data that its file has by then."""
        if self.replay is not None:  # the size on the servers may be the work of another client
            return []
        commits = (staged.request for staged in batch.staged.values())
        sizes = {commit.inode: commit.size for commit in commits if commit.size}
        ends = [
            (file.inode, end)
            for file, start in self._log.later_appends(len(batch.records)).items()
            if (end := max(file.server_size, sizes.get(file.inode, 0))) > start
        ]
        return ends[:REINTEGRATED_AT_ONCE_MAX]

    async def _probe(self, batch: _Batch) -> None:
        """Learn the outcome of a batch. Its data must not be written a second time where other
        clients may have written since."""
        self._in_place.forget()
        self._answered(batch, await self._sender.probe(self._sender.log, self._sender.batch))

    def void(self, owners: Collection[LockOwner], files: Container[int]) -> list[Record]:
        """See ``WriteBackLog.void``."""
        records = self._log.void(owners, files)
        if records:
            self.begin_replay()
        return records

    def park(self, inode: int, error: TideError) -> list[Record]:
        """See ``WriteBackLog.park``."""
        self.begin_replay()
        records = self._log.park(inode, error)
        if self._journal is not None:
            for record in records:
                self._journal.unapplied(record, is_parked=True)
        return records

    def begin_replay(self) -> Replay:
        if self.replay is None:
            users = self._users
            self.replay = replaying.Replay(
                self._meta,
                self._log,
                self._leases,
                self._tails,
                users.host,
                users.places,
                users.cached_names,
                users.last_seen,
                users.cached_links,
            )
            self._unsaved_writes = users.salvage.unsaved_writes
        return self.replay

    def end_doubt(self) -> int:
        """Stop waiting for the outcome of a batch. Returns the number of its changes."""
        batch = self._in_doubt
        self._in_doubt = None
        if batch is None:
            return 0
        batch.give_up()
        return len(batch.records)

    def lose_all(self, error: TideError) -> None:
        """Report all changes as lost, with one error."""
        inodes = self._log.touched()
        while records := self._log.next_batch():
            for record in records:
                record.loss = error
                record.is_reported = True
            self._drop_lost(self.begin_replay(), records)
        self._mispredicted(inodes, error)

    # --- the outcome ---------------------------------------------------------------------

    def _answered(self, batch: _Batch, reply: Reintegrated | None) -> None:
        """Apply the reply to a batch. None: it was not executed, and never will be."""
        if self._in_doubt is not batch:  # it was taken over just before this task could run
            return
        self._in_doubt = None
        if reply is None:
            batch.give_up()
            self._users.accepted(())
            return
        self._in_place.done()
        if reply.is_disk_full:
            self._sender.is_disk_full = True
        # Without transactions, a replay sends one record at a time.
        if self.replay is not None and reply.refused and batch.is_of_replay:
            batch.give_up()
            self._refused(self.replay, batch, reply.refused[0])
            self._users.accepted(())
        else:
            self.writes_again = False
            self._applied(batch, reply)

    def _refused(self, replay: Replay, batch: _Batch, refused: Refused) -> None:
        """Handle a transaction that was not applied."""
        changes = batch.decision.requests if isinstance(batch.decision, Send) else batch.records
        if refused.at == len(changes):  # a guard
            replay.guard_failed()
        # The chunks are out of date, which is no conflict. The data is pushed again, but only once,
        # so that the replay makes progress.
        elif refused.code == Code.LAYOUT_CHANGED and not self.writes_again:
            self.writes_again = True
        else:
            at = 0 if batch.decision else refused.at
            replay.refused(batch.records[at], TideError(Code(refused.code), refused.detail), at)

    def _applied(self, batch: _Batch, reply: Reintegrated) -> None:
        records = batch.records
        was_exact = self.replay is None
        refused = {
            refusal.at: TideError(Code(refusal.code), refusal.detail) for refusal in reply.refused
        }
        versions = {inode: (change, data) for inode, change, data in reply.versions}
        if self.replay is not None:
            self._notify(self.replay.applied(records, versions, batch.decision))
        notices = batch.decision.notices if isinstance(batch.decision, Send) else ()
        if any(notice.outcome is Outcome.COPIED for notice in notices) and records[0].claims_name:
            self._users.yielded(records[0])
        self._log.done(records)
        if batch.staged or self._tails.open or self._tails.of_expired_sessions:
            self._update_tails(batch, refused)
        for at, commit in batch.staged.items():
            commit.done(None if at in refused else records[at].result)
        batch.staged.clear()
        for at, error in refused.items():
            if records[at].request is not None or not was_exact:  # else a flush writes it again
                self._lose(self.begin_replay(), records[at], error)
        predicted = {
            seen.inode: seen for record in records for seen in (record.result, *record.others)
        }
        differ = {
            inode
            for inode, version in versions.items()
            if batch.decision or (predicted[inode].change, predicted[inode].data_version) != version
        }
        if batch.decision is not None:
            differ.update(predicted)
        # Under write leases no other client can have changed the inodes. But the leader closes a
        # recalled tail itself if this batch has waited for a new replica.
        if differ and was_exact and not refused and not differ <= self._tails.retired.keys():
            log_bug(log, f"inodes {sorted(differ)} are not as predicted")
        differ.update(after.inode for at in refused for after in records[at].after)
        self._after_batch(differ, {records[at].result.inode for at in refused})
        self._users.accepted(
            record for record in records if differ.isdisjoint(seen.inode for seen in record.after)
        )

    def _update_tails(self, batch: _Batch, refused: Container[int]) -> None:
        """Buffered writes that leave the log without their Commit may have a synced end."""
        for at, record in enumerate(batch.records):
            if record.request is not None:
                continue
            if at in batch.staged and at not in refused and batch.decision is None:
                self._tails.committed(record)
            else:
                self._tails.retire(record.result.inode)

    def _drop_lost(self, replay: Replay, records: Sequence[Record]) -> None:
        """Remove the lost changes at the front of the log."""
        # Each verdict is computed after the previous change has been dropped.
        verdicts = ((record, replay.loss(record)) for record in records)
        self._drop(replay, takewhile(lambda verdict: verdict[1] is not None, verdicts))

    def _drop(self, replay: Replay, verdicts: Iterable[tuple[Record, TideError | None]]) -> None:
        """Remove the first changes, each with the error to report."""
        self._closes.begin_batch(self._log.taken, 0)
        inodes: set[int] = set()
        for record, error in verdicts:
            self._log.done([record])
            self._lose(replay, record, error)
            inodes.update(after.inode for after in record.after)
        self._after_batch(inodes, {close.inode for close in self._closes.for_request()})

    def _lose(self, replay: Replay, record: Record, cause: TideError | None) -> None:
        """Report a change that has left the log without being applied."""
        if record.request is None:
            self._tails.retire(record.result.inode)
        self._notify(replay.dropped(record, cause))
        if cause is not None:
            self._users.lost(record, cause)
            if self._journal is not None:
                self._journal.unapplied(record)

    def _after_batch(self, differ: set[int], incomplete: set[int]) -> None:
        """``differ``: the inodes that are not as predicted. Applications see the predictions until
        the log has no change of an inode. ``incomplete``: see ``LoggedCloses.end_batch``."""
        if (replay := self.replay) is not None:
            replay.mispredicted |= differ
            differ = {inode for inode in replay.mispredicted if not self._log.touches(inode)}
            replay.mispredicted -= differ
        if self._tails.of_expired_sessions:
            self._tails.after_batch()
        if differ:
            self._mispredicted(sorted(differ), None)
        closed = self._closes.end_batch(
            incomplete | self._log.parked.keys(), is_last=not self._log.count
        )
        self._users.report_closes(closed)


def _state_ancestors(
    batch: Sequence[Record], changes: list[BatchedChange], *, is_exclusive: bool
) -> None:
    """Add the ancestors to the deletions: their leases end with the connection. The lease on a
    deleted inode ends only with the session."""
    stated: dict[int, Ancestor] = {}
    for at, record in enumerate(batch):
        seen = record.ancestors
        if seen and not is_exclusive:
            seen += (record.deleted,)
        if seen and (
            news := [ancestor for ancestor in seen if stated.get(ancestor.inode) != ancestor]
        ):
            stated.update((ancestor.inode, ancestor) for ancestor in news)
            changes[at] = replace(changes[at], ancestors=tuple(news))
