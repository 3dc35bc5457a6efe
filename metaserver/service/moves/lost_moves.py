"""Keeps a restored cluster from serving a volume whose move its metadata has lost.

Each chunkserver stores which volumes have left or entered the cluster, and reports them when it
registers. After a recovery, the changes of all volumes that can move wait for those reports.
"""

import logging
import math
from collections.abc import Sequence

import trio

from ....fs.errors import Code, TideError
from ....fs.limits import MEMBER_ANSWER_TIMEOUT_MS
from ....fs.messages.chunk import NoteMoves
from ....fs.replicated_limits import MOVED_MAX
from ...chunks.replicas import ChunkserverConnections
from ...replication.driver import Driver
from ...sessions.coherence import Coherence, perform_own
from ...state.entries import ConfirmVolumes, RepeatMove
from ...state.operations.moves import is_lost
from ..revocations import RETRY_MS, LostRevocations

log = logging.getLogger(__name__)


class LostMoves:
    """One leader's exchange with the chunkservers. A *subject* is as in ``NoteMoves``."""

    def __init__(
        self,
        driver: Driver,
        coherence: Coherence,
        connections: ChunkserverConnections,
        revocations: LostRevocations,
    ) -> None:
        self._driver = driver
        self._tables = driver.state.tables
        self._coherence = coherence
        self._connections = connections
        self._revocations = revocations
        self._unlogged: set[tuple[int, int]] = set()
        self._reported = trio.Event()

    async def announce(self) -> None:
        """Have the chunkservers store the moves. One that does not reply is disconnected, and
        receives them when it registers again."""
        request = NoteMoves(tuple(self._tables.recoveries.moves.items()))
        servers = self._connections.servers()
        outcomes = await self._connections.call_all(servers, request, MEMBER_ANSWER_TIMEOUT_MS)
        for server, outcome in outcomes.items():
            if isinstance(outcome, TideError) and (peer := self._connections.get(server)):
                peer.close(f"it did not store the move of a volume: {outcome}")

    def reported(self, moves: Sequence[tuple[int, int]]) -> None:
        """Take the report of a chunkserver. A cluster that was never recovered has lost nothing."""
        if self._tables.recoveries.last is not None:
            self._unlogged.update(one for one in moves[-MOVED_MAX:] if is_lost(self._tables, *one))
            self._reported.set()

    async def run(self) -> None:
        """Log the consequences of the reports, until cancelled."""
        while True:
            self._reported = trio.Event()
            try:
                await self._log_reports()
            except TideError as error:
                if error.code is Code.NOT_LEADER:
                    raise
                log.info("the reported moves are not logged yet: %s", error)
            is_done = not (self._unlogged or self._tables.volume_states.are_unconfirmed)
            with trio.move_on_after(math.inf if is_done else RETRY_MS / 1000):
                await self._reported.wait()

    async def _log_reports(self) -> None:
        while self._unlogged:
            subject, _ = move = max(self._unlogged)
            if is_lost(self._tables, *move):
                name = self._tables.volumes.get(abs(subject)).name
                log.warning("volume %s had moved before the recovery", name)
                await perform_own(self._driver, self._coherence, RepeatMove(*move))
                await self._coherence.recall_volume(abs(subject))
            self._unlogged.remove(move)
        if self._tables.volume_states.are_unconfirmed and self._revocations.has_reports():
            await self._driver.perform(ConfirmVolumes())
