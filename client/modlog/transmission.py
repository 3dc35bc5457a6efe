"""Sends the next batch of the write-back log, and applies its outcome to the log.

`write_back.py` decides when, and repeats the attempts that fail.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Container, Iterable, Sequence
from typing import NamedTuple, Protocol

import trio
from msgspec.structs import replace

from ...fs.errors import Code, TideError
from ...fs.internal_errors import log_bug
from ...fs.messages.meta import (
    Link,
    Rename,
    SetAttributes,
)
from ...fs.messages.modlog import (
    Ancestor,
    BatchedChange,
    Guard,
    Refused,
    Reintegrated,
)
from ..leases import LeaseTable
from ..servers.interface import LockOwner, MetaServers
from .in_place_sync import InPlaceSyncs
from .log import Detached, LoggedCloses, Record, Stage, Staged, WriteBackLog
from .replay import Replay
from .sender import BatchSender
from .single_flight import end_if_stopped
from .stage import Staging

log = logging.getLogger(__name__)

_UNANSWERED = frozenset({Code.SESSION_EXPIRED, Code.TIMED_OUT, Code.NOT_CACHED, Code.ACCESS_DENIED})
"""After these errors a batch may have been executed."""

Mispredicted = Callable[[list[int], TideError | None], None]
"""Called when inodes differ from the prediction; with the error, if a change of them is lost."""


class WriteBackUsers(Protocol):
    """The calls of write-back to the components that are built on it."""

    @property
    def stage(self) -> Stage: ...

    @property
    def detached(self) -> Detached: ...

    def accepted(self, records: Iterable[Record]) -> None:
        """Called when the servers have applied changes as predicted."""

    def report_closes(self, inodes: list[int]) -> None:
        """Called with the closed files that no batch will report."""

    def lost(self, record: Record, cause: TideError) -> bool:
        """Report a change that was not applied. Returns whether anybody can miss it."""

    async def store_parked(self, request: Rename | Link) -> None:
        """Store the parked data of the file that a request names, or raise TideError."""


class _Batch(NamedTuple):
    """``staged``: the Commits of buffered data, by position. ``guards``: of a transaction."""

    records: Sequence[Record]
    staged: dict[int, Staged]
    guards: list[Guard] | None

    def changes(self, *, is_exclusive: bool) -> list[BatchedChange]:
        """The wire form. Of parked data, it has only the mtime."""
        found = []
        for at, record in enumerate(self.records):
            request = self.staged[at].request if at in self.staged else record.request
            if request is None:
                request = SetAttributes(record.file.inode, mtime_ns=record.after[0].mtime_ns)
            made = record.made(request, is_exclusive=is_exclusive)
            found.append(replace(made, payload_bytes=len(self.payload(at))))
        return found

    def payload(self, at: int) -> bytes:
        return self.staged[at].payload if at in self.staged else self.records[at].payload

    def give_up(self) -> None:
        """Report that the Commits were not executed, or are in doubt."""
        for one in self.staged.values():
            one.done(None)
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
        users: WriteBackUsers,
        mispredicted: Mispredicted,
        uses_space: Callable[[], None],
        *,
        only_whole_files: bool,
    ) -> None:
        """``uses_space`` is called before a batch uses space on the chunkservers."""
        self.replay: Replay | None = None
        self.losses = 0
        """The number of changes that were reported as lost."""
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
        self._users = users
        self._mispredicted = mispredicted
        self._uses_space = uses_space
        self._only_whole_files = only_whole_files
        self._in_doubt: _Batch | None = None
        """The batch that was sent, until its outcome is known."""

    async def attempt(self) -> None:
        """Take one step towards an empty log."""
        replay = self.replay
        try:
            await (self._send_next() if self._in_doubt is None else self._probe(self._in_doubt))
        finally:
            if replay is not None:
                replay.return_lease()

    async def _send_next(self) -> None:
        session, replay = self._meta.session, self.replay
        records = self._log.next_batch()
        if not records:
            return
        selected = records if replay is None else await replay.select(records, session)
        await end_if_stopped()
        if replay is not None and not selected:
            self._drop_lost(replay, records)
            return
        guards = None if replay is None else replay.conditions(selected)
        batch, parked = _Batch(selected, {}, guards), len(self._log.parked)
        try:
            if replay is not None and replay.guards.moves(selected[0]):
                if moved := await replay.move_append(selected[0], self._users.detached, session):
                    batch.staged[0] = moved
            else:
                await self._stage(batch, session)
            await end_if_stopped()
            if len(self._log.parked) > parked or any(one.loss for one in selected):
                self.begin_replay()
            else:
                await self._send_batch(batch, session)
        finally:
            if self._in_doubt is not batch:
                batch.give_up()

    async def _stage(self, batch: _Batch, session: int) -> None:
        if any(record.request is None for record in batch.records):
            self._uses_space()
            again, stage = self.writes_again or self._log.is_late, self._users.stage
            found = await self.staging.run(stage, batch.records, session=session, again=again)
            batch.staged.update(found)

    async def _send_batch(self, batch: _Batch, session: int) -> None:
        """Send a batch once. ``session``: the session in which its data was staged. If that has
        ended, other clients may have written since."""
        records = batch.records
        changes = batch.changes(is_exclusive=self.replay is None)
        if not self._only_whole_files:  # mode coda has its own inode numbers and versions
            _state_ancestors(records, changes, is_exclusive=not self._log.is_late)
        overwritten = self._in_place.next_batch(more=len(records) < self._log.count)
        self._closes.begin_batch(self._log.taken, len(records))
        closes = [one for one in self._closes.for_request() if one.inode not in self._log.parked]
        request = replace(self._sender.request(changes, overwritten, closes), guards=batch.guards)
        payload = [data for data in map(batch.payload, range(len(records))) if data]
        self._in_doubt = batch
        try:
            reply = await self._meta.call(request, payload, session=session)
        except TideError as error:
            if error.code not in _UNANSWERED and self._in_doubt is batch:
                self._in_doubt = None
            raise
        self._sender.answered(request.log, request.batch)
        self._answered(batch, reply)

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

    def begin_replay(self) -> Replay:
        self.replay = self.replay or Replay(self._meta, self._log, self._leases)
        return self.replay

    def late_lease_among(self, inodes: Collection[int]) -> trio.Event | None:
        """See ``Replay.lease_among``."""
        return None if self.replay is None else self.replay.lease_among(inodes)

    def end_doubt(self) -> int:
        """Stop waiting for the outcome of a batch. Returns the number of its changes."""
        batch, self._in_doubt = self._in_doubt, None
        if batch is None:
            return 0
        batch.give_up()
        return len(batch.records)

    def lose_all(self, error: TideError) -> None:
        """Report all changes as lost, with one error."""
        inodes = self._log.touched()
        while records := self._log.next_batch():
            for record in records:
                record.loss, record.is_reported = error, True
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
            return
        self._in_place.done()
        if reply.is_disk_full:
            self._sender.is_disk_full = True
        if batch.guards is not None and reply.refused:
            batch.give_up()
            self._transaction_refused(batch, reply.refused[0])
        else:
            self.writes_again = False
            self._applied(batch, reply)

    def _transaction_refused(self, batch: _Batch, refused: Refused) -> None:
        if refused.at == len(batch.records):
            self.begin_replay().guards.outdated()
        elif refused.code == Code.LAYOUT_CHANGED and not self.writes_again:
            self.writes_again = True
        else:
            batch.records[refused.at].loss = TideError(Code(refused.code), refused.detail)

    def _applied(self, batch: _Batch, reply: Reintegrated) -> None:
        records, was_exact = batch.records, self.replay is None
        refused = {one.at: TideError(Code(one.code), one.detail) for one in reply.refused}
        versions = {inode: (change, data) for inode, change, data in reply.versions}
        if self.replay is not None:
            self.replay.guards.applied(records, versions)
            if records[0].request is None and (
                error := self._log.parked.get(records[0].file.inode)
            ):
                self.replay.guards.parked(records[0].file.inode, error)
        self._log.done(records)
        for at, one in batch.staged.items():
            one.done(None if at in refused else records[at].after[0])
        batch.staged.clear()
        for at, error in refused.items():
            if records[at].request is not None or not was_exact:  # else a flush writes it again
                self._lose(records[at], error)
        predicted = {seen.inode: seen for record in records for seen in record.after}
        differ = {
            inode
            for inode, version in versions.items()
            if (predicted[inode].change, predicted[inode].data_version) != version
        }
        if differ and was_exact and not refused:
            log_bug(log, f"inodes {sorted(differ)} are not as predicted")
        differ.update(one.inode for at in refused for one in records[at].after)
        self._after_batch(differ, {records[at].after[0].inode for at in refused})
        self._users.accepted(
            one for one in records if differ.isdisjoint(seen.inode for seen in one.after)
        )

    def _drop_lost(self, replay: Replay, records: Sequence[Record]) -> None:
        """Remove the lost changes at the front of the log."""
        self._closes.begin_batch(self._log.taken, 0)
        inodes: set[int] = set()
        for record in records:
            if (error := replay.guards.judge(record)) is None:
                break
            self._log.done([record])
            self._lose(record, error)
            inodes.update(one.inode for one in record.after)
        self._after_batch(inodes, {one.inode for one in self._closes.for_request()})

    def _lose(self, record: Record, cause: TideError) -> None:
        """Report a change that has left the log without being applied."""
        if self._users.lost(record, cause):
            self.losses += 1
            self.begin_replay().guards.lost(record, cause)

    def _after_batch(self, differ: set[int], incomplete: set[int]) -> None:
        """``differ``: the inodes that are not as predicted. Applications see the predictions until
        the log has no change of an inode. ``incomplete``: see ``LoggedCloses.end_batch``."""
        if (replay := self.replay) is not None:
            replay.mispredicted |= differ
            differ = {one for one in replay.mispredicted if not self._log.touches(one)}
            replay.mispredicted -= differ
        if not self._log.count:
            self.replay = None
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
        if seen and (news := [one for one in seen if stated.get(one.inode) != one]):
            stated.update((one.inode, one) for one in news)
            changes[at] = replace(changes[at], ancestors=tuple(news))
