"""Recalls budgets from sessions (`fs/messages/quotas.py`).

A change that depends on budgets is answered with BUSY, and its client retries. Meanwhile each
holder receives a Recall, sends its write-back log and replies; then an entry releases its budgets.
These owners get no new budget until the change has had time to be retried. The change holds nothing
while it waits, so it cannot delay the batches that it waits for.
"""

import logging
import math
from typing import Any

import trio
from msgspec.structs import replace

from ...fs.errors import Code, TideError
from ...fs.limits import BACKOFF_MAX_MS, BUSY_DELAY_MS
from ...fs.messages.leases import Recall
from ...fs.messages.meta import Change
from ...fs.messages.modlog import Reintegrate
from ...fs.messages.quotas import BUDGETS, Owner, ReserveBudgets
from ...fs.rpc.peer import Peer
from ..replication.driver import Driver
from ..replication.pause_aware_clock import PauseAwareClock
from ..state.entries import ReleaseBudgets
from ..state.machine import State
from ..state.tables.quotas import ReservedError, Selection
from .coherence import Coherence
from .session_leases import SessionLeases
from .session_manager import SessionConnections

WITHHELD_MS = 2 * BACKOFF_MAX_MS
"""How long an owner gets no budget after a change has had to wait for its budgets."""
RETRY_MS = 100

log = logging.getLogger(__name__)


class BudgetRecalls:
    """The recalls of budgets under one leader."""

    def __init__(
        self,
        state: State,
        driver: Driver,
        clock: PauseAwareClock,
        session_leases: SessionLeases,
        connections: SessionConnections,
        coherence: Coherence,
    ) -> None:
        self._tables = state.tables
        self._driver = driver
        self._clock = clock
        self._session_leases = session_leases
        self._connections = connections
        self._coherence = coherence
        self._recalled: set[int] = set()
        """The sessions whose budgets are being recalled."""
        self._withheld_until_ns: dict[Selection, int] = {}
        self._queue, self._queued = trio.open_memory_channel[int](math.inf)

    async def run(self) -> None:
        """Process the queued recalls, until cancelled."""
        async with trio.open_nursery() as nursery:
            async for session in self._queued:
                nursery.start_soon(self._recall_from, session)

    def admitted(self, change: Change[Any]) -> Change[Any]:
        """Return the change; from a request for budgets, remove the owners whose budgets are
        withheld."""
        if not isinstance(change, ReserveBudgets):
            return change
        return replace(
            change, owners=[owner for owner in change.owners if not self._is_withheld(owner)]
        )

    def check(self, session: int, change: Change[Any]) -> None:
        """Raise an error if budgets prevent the change from being logged now."""
        if isinstance(change, ReserveBudgets) and session in self._recalled:
            raise TideError(Code.WOULD_BLOCK, "the budgets of the session are being recalled")
        if isinstance(change, Reintegrate):
            self._check_late_batch(session, change)

    def recall_budgets(self, error: ReservedError) -> TideError:
        """Start to recall the budgets that caused ``error``. Return the error to send instead."""
        now_ns = self._clock.now_ns()
        before = self._withheld_until_ns.items()
        self._withheld_until_ns = {owners: end_ns for owners, end_ns in before if end_ns > now_ns}
        self._withheld_until_ns[error.owners] = now_ns + WITHHELD_MS * 10**6
        for session in self._tables.quotas.budgets.sessions(error.owners):
            if session not in self._recalled:
                self._recalled.add(session)
                self._queue.send_nowait(session)
        return TideError(Code.BUSY, error.detail, delay_ms=BUSY_DELAY_MS)

    def _is_withheld(self, owner: Owner) -> bool:
        until_ns = max(self._withheld_until_ns.get(scope, 0) for scope in (owner, (owner.volume,)))
        return self._coherence.changes_quotas or self._clock.now_ns() < until_ns

    def _check_late_batch(self, session: int, batch: Reintegrate) -> None:
        """Check a batch from an expired session, whose budgets have ended. Its changes cannot be
        retried individually, so the budgets of other sessions must be released first."""
        tables = self._tables
        found = tables.write_back_logs.get(batch.log)
        if found is None or found.session == session or batch.batch != found.batch + 1:
            return
        requests = (change.request for change in batch.changes)
        numbers = {
            getattr(request, "parent", 0) or getattr(request, "inode", 0) for request in requests
        }
        for volume in sorted({inode.volume for inode in map(tables.inodes.get, numbers) if inode}):
            tables.quotas.check_unreserved(volume)

    async def _recall_from(self, session: int) -> None:
        """Recall and release a session's budgets. Without a connection, wait until it resumes or
        expires."""
        while self._tables.quotas.budgets.of(session):
            peer = self._connections.peer_of(session)
            is_answered = peer is not None and await self._recall(session, peer)
            if not (is_answered and await self._release(session)):
                await trio.sleep(RETRY_MS / 1000)
        self._recalled.discard(session)

    async def _release(self, session: int) -> bool:
        try:
            await self._driver.perform(ReleaseBudgets(session))
        except TideError as error:
            if error.code is Code.NOT_LEADER:
                raise
            log.debug("the budgets of session %d cannot be released yet: %s", session, error)
            return False
        return True

    async def _recall(self, session: int, peer: Peer) -> bool:
        """Send a Recall. Return whether the session has sent all changes that its budgets cover."""
        try:
            await peer.call(Recall([BUDGETS]), timeout_ms=self._session_leases.lease_ms)
        except TideError as error:
            if error.code is not Code.BUSY and not peer.closed:
                log.warning("session %d is revoked: it keeps its budgets (%s)", session, error)
                self._session_leases.revoke(session)
                peer.close("its session is revoked: it did not release its budgets")
            return False
        return self._connections.peer_of(session) is peer
