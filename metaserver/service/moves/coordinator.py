"""The home cluster's leader in a move: logs the reports, and aborts when the command is silent."""

import logging
import math
from typing import Any

import trio

from ....fs.errors import Code, TideError
from ....fs.limits import MOVE_POLL_MS, MOVE_SILENCE_MS
from ....fs.messages.meta import Change
from ....fs.messages.referrals import AbortMove, MoveProgress, ReportMove
from ...replication.driver import Driver
from ...sessions.coherence import Coherence, perform_own
from ...state import move_protocol as protocol
from ...state.entries import NoteReport
from ...state.operations.moves import progress_after

log = logging.getLogger(__name__)


class MoveCoordinator:
    """Entries are logged by tasks of their own, because a recall may outlast a request."""

    def __init__(self, driver: Driver, coherence: Coherence) -> None:
        self._tables = driver.state.tables
        self._driver = driver
        self._coherence = coherence
        self._deadlines_s: dict[bytes, float] = {}
        """Of the open moves. A new leader grants the whole time again."""
        self._queued: list[Change[Any]] = []
        """The entries of ``_logging`` that have no task yet."""
        self._logging: set[Change[Any]] = set()
        """The entries from ``_queue`` until their task ends, so that none has two tasks."""
        self._woken = trio.Event()

    def wake(self) -> None:
        self._woken.set()

    async def run(self) -> None:
        """Until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                self._woken = trio.Event()
                self._abort_silent()
                while self._queued:
                    nursery.start_soon(self._log, self._queued.pop(0))
                with trio.move_on_at(min(self._deadlines_s.values(), default=math.inf)):
                    await self._woken.wait()

    def keep(self, move: bytes) -> MoveProgress:
        """Answer a ``KeepMove``."""
        if move in self._deadlines_s:
            self._deadlines_s[move] = trio.current_time() + MOVE_SILENCE_MS / 1000
        return self._progress(move)

    async def report(self, request: ReportMove) -> MoveProgress:
        """Answer a ``ReportMove``."""
        move = self._tables.moves.get(request.id)
        sender = (request.cluster, request.root)
        if move is None or sender not in (move.source.key, move.target.key):
            return protocol.UNKNOWN
        if (state := request.state) is None:
            return move.progress
        entry = NoteReport(move.id, sender == move.source.key, state)
        if progress_after(self._tables, move, entry) != move.progress:
            self._queue(entry)

        def has_news() -> bool:
            return protocol.after_answer(state, self._progress(request.id).phase) != (state, True)

        with trio.move_on_after(MOVE_POLL_MS / 1000):
            await self._driver.until(has_news)
        return self._progress(request.id)

    def _progress(self, move: bytes) -> MoveProgress:
        found = self._tables.moves.get(move)
        return protocol.UNKNOWN if found is None else found.progress

    def _abort_silent(self) -> None:
        now_s = trio.current_time()
        before = self._deadlines_s
        self._deadlines_s = {}
        for move in self._tables.moves.open():
            self._deadlines_s[move.id] = before.get(move.id, now_s + MOVE_SILENCE_MS / 1000)
            if self._deadlines_s[move.id] <= now_s:
                log.warning("the move of volume %s is aborted: its command is silent", move.name)
                self._queue(AbortMove(move.id))
                self.keep(move.id)

    def _queue(self, entry: Change[Any]) -> None:
        if entry not in self._logging:
            self._logging.add(entry)
            self._queued.append(entry)
            self.wake()

    async def _log(self, entry: Change[Any]) -> None:
        try:
            await perform_own(self._driver, self._coherence, entry)
        except TideError as error:
            if error.code is Code.NOT_LEADER:
                raise
            log.warning("a step of a move cannot be logged yet: %s", error)
        finally:
            self._logging.discard(entry)
