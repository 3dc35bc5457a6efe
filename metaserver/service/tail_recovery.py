"""Recovers the sizes of files whose writers have not closed their tails.

`metaserver/chunks/tail_phases.py` has the phases. Each file has its own task, so a file without a
reachable replica delays no other.
"""

import logging
import math
from collections.abc import Iterable
from typing import NamedTuple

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


class _Attempt(NamedTuple):
    """``gives_up``: close the tail even if its chunk is lost."""

    tail: TailRecord
    recalls: bool
    gives_up: bool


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
        self._servers = chunks.servers
        self._replicas = chunks.replicas
        self._locks = chunks.locks
        self._lost = chunks.lost
        self._settler = chunks.settler
        self._attempts: dict[_Attempt, trio.Event] = {}
        self._queue, self._queued = trio.open_memory_channel[_Attempt](math.inf)
        self._repeated: set[int] = set()
        """The tokens of the tails for which a task repeats the attempts."""

    async def run(self) -> None:
        """Make the attempts, until cancelled."""
        self.after_session_end()
        async with trio.open_nursery() as nursery:
            async for attempt in self._queued:
                nursery.start_soon(self._attempt, attempt)

    async def attempt(self, tails: Iterable[TailRecord]) -> None:
        """Wait until each of these tails is closed, stuck or lost. A tail that is lost already
        obstructs only requests to write, and is given up for them."""
        for ended in [self._start(tail, gives_up=tail.token in self._gate.lost) for tail in tails]:
            await ended.wait()

    async def before_expiry(self, session: int) -> None:
        """Log the sizes while the budgets that cover them are still reserved. Afterwards other
        sessions could use up the quota, which the recovery would then exceed."""
        if self._tables.quotas.budgets.of(session):
            tails = [tail for tail in self._gate.open.values() if tail.session == session]
            with trio.move_on_after(BEFORE_BUDGETS_S):
                for ended in [self._start(tail) for tail in tails]:
                    await ended.wait()

    def after_session_end(self) -> None:
        """Start to recover the tails of all ended sessions."""
        for tail in self._gate.open.values():
            if self._tables.sessions.get(tail.session) is None:
                self._start(tail)

    def _start(self, tail: TailRecord, *, gives_up: bool = False) -> trio.Event:
        """An attempt that recalls a lease waits for the end of a silent session, and that end may
        wait for ``before_expiry``. So a second attempt, without the recall, runs beside it."""
        is_expiring = tail.session in self._sessions.session_leases.expired()
        return self._enqueue(_Attempt(tail, not is_expiring, gives_up))

    def _enqueue(self, attempt: _Attempt) -> trio.Event:
        if attempt not in self._attempts:
            self._attempts[attempt] = trio.Event()
            self._queue.send_nowait(attempt)
        return self._attempts[attempt]

    async def _attempt(self, attempt: _Attempt) -> None:
        """Make one attempt. The first that fails also repeats the attempts until one succeeds."""
        tail = attempt.tail
        reason = stuck_reason(tail)
        is_lost = False
        try:
            is_lost = await self._recover(attempt)
        except TideError as error:
            if error.code is Code.NOT_LEADER:
                raise
            reason = f"{reason} ({error})"
        self._gate.clear(tail.token)
        if self._is_open(tail):
            self._gate.mark_unrecovered(tail.token, is_lost=is_lost)
        self._attempts.pop(attempt).set()
        if self._is_open(tail) and tail.token not in self._repeated:
            log.warning("%s", _lost_reason(tail) if is_lost else reason)
            await self._repeat(tail)

    async def _repeat(self, tail: TailRecord) -> None:
        gate = self._gate
        self._repeated.add(tail.token)
        while self._is_open(tail):
            await trio.sleep(RETRY_S)
            # Each attempt recalls the leases that the readers of a lost file may have.
            is_needed = tail.token not in gate.lost or growing_file(self._tables, tail) is None
            if is_needed or self._servers.holders(tail.handle):
                await self._start(tail).wait()
        self._repeated.discard(tail.token)
        gate.clear(tail.token)

    def _is_open(self, tail: TailRecord) -> bool:
        return self._tables.tails.named(tail.inode, tail.token) is not None

    async def _recover(self, attempt: _Attempt) -> bool:
        """Return whether the tail stays open because its chunk is lost."""
        tail = attempt.tail
        recovery = tail_phases.begin(tail.token, may_hold_lease=attempt.recalls)
        with self._coherence.changing(NO_SESSION, KeepTail(tail.inode, tail.token)) as pending:
            if recovery.phase is Phase.RECALLING and self._is_open(tail):
                await self._coherence.wait_free(pending)  # most writers close the tail meanwhile
                recovery = tail_phases.recalled(recovery)
            if not self._is_open(tail):
                return False
            await self._chunks.wait_settled()
            is_lost = await self._lost.search(tail.handle) and self._servers.is_lost(tail.handle)
            if is_lost and growing_file(self._tables, tail) is not None:
                if not attempt.gives_up:
                    return True
                log.warning("inode %d is written, so its lost end cannot return", tail.inode)
            await self._recover_size(tail, tail_phases.obsolete(recovery) if is_lost else recovery)
            return False

    async def _recover_size(self, tail: TailRecord, recovery: Recovery) -> None:
        # Under this lock, no replica is copied, deleted or granted between the phases.
        async with self._locks.exclusively(tail.handle):
            if not self._is_open(tail):
                return
            if growing_file(self._tables, tail) is None:
                recovery = tail_phases.obsolete(recovery)
            if recovery.phase is Phase.SETTLING:
                version, servers = await self._settler.settle_locked(tail.handle)
                recovery = tail_phases.settled(recovery, servers)
            if recovery.phase is Phase.READING:
                ends = await self._replicas.synced_ends(tail.handle, version, recovery.servers)
                recovery = tail_phases.read(recovery, ends)
            if recovery.phase is Phase.EXCLUDING:
                servers = await self._settler.exclude_others(tail.handle, version, recovery.servers)
                recovery = tail_phases.excluded(recovery, servers)
            if recovery.phase is Phase.KEEPING:
                await self._driver.perform(tail_phases.entry(recovery, tail))


def _lost_reason(tail: TailRecord) -> str:
    return (
        f"chunk {tail.handle:016x} is lost, so inode {tail.inode} may lack its last synced appends."
        " It gets them if a disk with that chunk returns before the file is changed"
    )
