"""Recovers the sizes of files whose writers have not closed their tails.

`metaserver/chunks/tail_phases.py` has the phases. Each file has its own task, so a file without a
reachable replica delays no other.
"""

import logging
import math
from collections.abc import Iterable

import trio

from ...fs.errors import Code, TideError
from ..chunks import tail_phases
from ..chunks.chunk_manager import ChunkManager
from ..chunks.tail_phases import Phase, Recovery
from ..replication.driver import Driver
from ..sessions.coherence import Coherence
from ..sessions.leases import NO_SESSION
from ..sessions.session_manager import SessionManager
from ..sessions.tail_gate import TailGate, stuck_reason
from ..state.entries import KeepTail
from ..state.operations.tails import growing_file
from ..state.tables.tails import TailRecord

RETRY_S = 1.0
BEFORE_BUDGETS_S = 2.0
"""How long the end of a session with quota budgets waits for its recoveries."""

log = logging.getLogger(__name__)


class TailRecovery:
    """The recoveries of one leader."""

    def __init__(
        self,
        driver: Driver,
        gate: TailGate,
        sessions: SessionManager,
        coherence: Coherence,
        chunks: ChunkManager,
    ) -> None:
        self._driver = driver
        self._tables = driver.state.tables
        self._gate = gate
        self._sessions = sessions
        self._coherence = coherence
        self._chunks = chunks
        self._attempts: dict[tuple[int, bool], trio.Event] = {}
        """The attempts in progress, by token and by whether they begin with a recall."""
        self._queue, self._queued = trio.open_memory_channel[tuple[TailRecord, bool]](math.inf)

    async def run(self) -> None:
        """Make the attempts, until cancelled."""
        self.after_session_end()
        async with trio.open_nursery() as nursery:
            async for tail, may_hold_lease in self._queued:
                nursery.start_soon(self._attempt, tail, may_hold_lease)

    async def attempt(self, tails: Iterable[TailRecord]) -> None:
        """Wait until each of these tails is closed or stuck."""
        for ended in [self._start(tail) for tail in tails]:
            await ended.wait()

    async def before_expiry(self, session: int) -> None:
        """Log the sizes while the budgets that cover them are still reserved. Afterwards other
        sessions could use up the quota, which the recovery would then exceed."""
        if self._tables.quotas.budgets.of(session):
            with trio.move_on_after(BEFORE_BUDGETS_S):
                await self.attempt(
                    one for one in self._gate.open.values() if one.session == session
                )

    def after_session_end(self) -> None:
        """Start to recover the tails of all ended sessions."""
        for tail in self._gate.open.values():
            if self._tables.sessions.get(tail.session) is None:
                self._start(tail)

    def _start(self, tail: TailRecord) -> trio.Event:
        """An attempt that recalls a lease waits for the end of a silent session, and that end may
        wait for ``before_expiry``. So a second attempt, without the recall, runs beside it."""
        has_ended = self._tables.sessions.get(tail.session) is None
        may_hold_lease = not (has_ended or tail.session in self._sessions.session_leases.expired())
        key = tail.token, may_hold_lease
        if key not in self._attempts:
            self._attempts[key] = trio.Event()
            self._queue.send_nowait((tail, may_hold_lease))
        return self._attempts[key]

    async def _attempt(self, tail: TailRecord, may_hold_lease: bool) -> None:
        """Make one attempt. The first that fails also repeats the attempts until one succeeds."""
        reason, stuck = stuck_reason(tail), self._gate.stuck
        try:
            await self._recover(tail, may_hold_lease)
        except TideError as error:
            if error.code is Code.NOT_LEADER:
                raise
            reason = f"{reason} ({error})"
        self._attempts.pop((tail.token, may_hold_lease)).set()
        if self._is_open(tail) and tail.token not in stuck:
            log.warning("%s", reason)
            stuck.add(tail.token)
            while self._is_open(tail):
                await trio.sleep(RETRY_S)
                await self.attempt([tail])
            stuck.remove(tail.token)

    def _is_open(self, tail: TailRecord) -> bool:
        return self._tables.tails.named(tail.inode, tail.token) is not None

    async def _recover(self, tail: TailRecord, may_hold_lease: bool) -> None:
        recovery = tail_phases.begin(tail.token, may_hold_lease=may_hold_lease)
        with self._coherence.changing(NO_SESSION, KeepTail(tail.inode, tail.token)) as pending:
            if recovery.phase is Phase.RECALLING and self._is_open(tail):
                await self._coherence.wait_free(pending)  # most writers close the tail meanwhile
                recovery = tail_phases.recalled(recovery)
            if self._is_open(tail):
                await self._chunks.wait_settled()
                await self._recover_size(tail, recovery)

    async def _recover_size(self, tail: TailRecord, recovery: Recovery) -> None:
        grants = self._chunks.grants
        is_lost = await grants.search(tail.handle) and grants.is_lost(tail.handle)
        # Under this lock, no replica is copied, deleted or granted between the phases.
        async with grants.exclusively(tail.handle):
            if not self._is_open(tail):
                return
            if is_lost or growing_file(self._tables, tail) is None:
                recovery = tail_phases.obsolete(recovery)
            if recovery.phase is Phase.SETTLING:
                version, servers = await grants.settle_locked(tail.handle)
                recovery = tail_phases.settled(recovery, servers)
            if recovery.phase is Phase.READING:
                ends = await grants.replicas.synced_ends(tail.handle, version, recovery.servers)
                recovery = tail_phases.read(recovery, ends)
            if recovery.phase is Phase.EXCLUDING:
                servers = await grants.exclude_others(tail.handle, version, recovery.servers)
                recovery = tail_phases.excluded(recovery, servers)
            if recovery.phase is Phase.KEEPING:
                await self._driver.perform(tail_phases.entry(recovery, tail))
