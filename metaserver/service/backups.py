"""Answers the requests of `tidefs backup` and `tidefs cluster recover` on one member."""

import logging
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import KIB
from ...fs.messages.base import Done
from ...fs.messages.recovery import (
    BackupPiece,
    BackupRecorded,
    LogEnd,
    ReadBackup,
    RecordBackup,
    ReleaseBackup,
)
from ...fs.rpc.peer import Incoming, Peer
from ..replication.driver import Driver, perform_with_retry
from ..state.entries import EndHold, EndPins, NoteBackup
from ..state.keys import TOTALS
from ..state.tables.catalog import applied_index_in
from .term import Term

PIECE_PAIRS = 1_000
PIECE_BYTES = 256 * KIB
"""A piece ends after this many records or bytes, which is about a millisecond of work."""
ABANDONED_S = 30
PIN_TIMEOUT_MAX_MS = 120_000

log = logging.getLogger(__name__)


class _Backup:
    """One reader of the state. While it is open, the store cannot reuse freed pages."""

    def __init__(self, run: int, peer: Peer, driver: Driver) -> None:
        self.run = run
        self.peer = peer
        self.next_piece = 0
        self.requested_s = trio.current_time()
        self._stack = ExitStack()
        self._pairs: Iterator[tuple[bytes, bytes]] = self._stack.enter_context(
            driver.store.all_pairs()
        )

    def read(self) -> BackupPiece:
        self.next_piece += 1
        self.requested_s = trio.current_time()
        pairs = []
        size = 0
        for pair in self._pairs:
            pairs.append(pair)
            size += len(pair[0]) + len(pair[1])
            if len(pairs) == PIECE_PAIRS or size >= PIECE_BYTES:
                break
        return BackupPiece(pairs)

    def close(self) -> None:
        self._stack.close()


class Backups:
    """Serves one backup at a time."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._backup: _Backup | None = None
        self._begun = trio.Event()

    async def run(self) -> None:
        """End the backups that their commands have abandoned, until cancelled."""
        try:
            while True:
                await self._begun.wait()
                self._begun = trio.Event()
                while (backup := self._backup) is not None:
                    if backup.peer.closed or trio.current_time() - backup.requested_s > ABANDONED_S:
                        self._end()
                    await trio.sleep(1)
        finally:
            self._end()

    async def read(self, incoming: Incoming, term: Term | None) -> None:
        """Answer a ``ReadBackup``. ``term``: the term that this member leads."""
        request = incoming.request
        assert isinstance(request, ReadBackup)
        if request.piece == 0:
            await self._driver.confirm()
            self._check_free(incoming.peer)
            if term is None or not await self._begin_pinned(request, incoming.peer, term):
                self._begin(request.run, incoming.peer)
        backup = self._backup
        if backup is None or (backup.peer, backup.run, backup.next_piece) != (
            incoming.peer,
            request.run,
            request.piece,
        ):
            raise TideError(Code.STALE_SEQUENCE, "the metaserver has abandoned this backup")
        piece = backup.read()
        if not piece.pairs:
            self._end()
        incoming.reply(piece)

    async def _begin_pinned(self, request: ReadBackup, peer: Peer, term: Term) -> bool:
        """Return False if no pin can be created: a cluster in trouble needs its backup most."""
        if not term.leader.config.backup_pin:
            return False
        timeout_s = min(max(request.pin_timeout_ms, 0), PIN_TIMEOUT_MAX_MS) / 1000
        begin = partial(self._begin, request.run, peer)
        try:
            await term.during(term.leader.snapshots.pin(request.run, timeout_s, begin))
        except TideError as error:
            if error.code is Code.NOT_LEADER:
                raise
            log.warning("the backup cannot pin its chunks: %s", error)
            return False
        return True

    def _check_free(self, peer: Peer) -> None:
        other = self._backup
        if other is not None and other.peer is not peer and not other.peer.closed:
            raise TideError(Code.BUSY, "another backup is in progress: try again when it is done")

    def _begin(self, run: int, peer: Peer) -> None:
        self._check_free(peer)
        self._end()
        self._driver.commit()
        with self._driver.store.pairs([TOTALS]) as pairs:
            committed_index = applied_index_in(next(pairs)[1])
        if committed_index < self._driver.state.totals.applied_index:
            raise TideError(
                Code.BUSY, "the metaserver cannot write its state at the moment: see its log"
            )
        self._backup = _Backup(run, peer, self._driver)
        self._begun.set()

    def _end(self) -> None:
        backup = self._backup
        self._backup = None
        if backup is not None:
            backup.close()

    async def change(self, incoming: Incoming, term: Term) -> None:
        """Answer a ``RecordBackup``, ``ReleaseBackup`` or ``AcceptRecovery``, as the leader."""
        request = incoming.request
        totals = self._driver.state.totals
        entry: NoteBackup | EndPins | EndHold = EndHold()
        if isinstance(request, RecordBackup):
            entry = NoteBackup(request.run)
        elif isinstance(request, ReleaseBackup):
            entry = EndPins(totals.applied_index, 0)
        await perform_with_retry(self._driver, entry)
        recorded = BackupRecorded(bool(term.leader.config.backup_pin))
        incoming.reply(recorded if isinstance(request, RecordBackup) else Done())

    def answer_log_end(self, incoming: Incoming) -> None:
        """Answer a ``GetLogEnd``."""
        incoming.reply(LogEnd(self._driver.oplog.last_term, self._driver.oplog.last_index))
