"""Applies committed entries to the state, in slices, and commits its working copy now and then."""

import logging
from collections.abc import Callable, Sequence

import trio

from ...fs.errors import TideError
from ...fs.messages.base import Message
from ...fs.ports.clock import Clock
from ..raft.contract import Record
from ..state.effects import Effect
from ..state.machine import State
from ..storage.log import Log
from ..storage.log_entries import entry_of
from ..storage.store import Store
from .log_tail import LogTail

SLICE_ENTRIES = 256
"""At most so many are applied before messages are read again: a member that has much to catch up
with must not look dead."""
SLICE_NS = 10 * 10**6
"""And no further one after this time: an entry that deletes many chunks takes as long as most
slices."""
COMMIT_ENTRIES = 2_000
"""After so many applied entries the working copy is committed, even within a slice."""
COMMIT_IDLE_MS = 200
"""And so long after the first entry that is not committed to it, whatever happens."""

log = logging.getLogger(__name__)


class Applier:
    """Applies records of ``oplog``, from memory where ``tail`` has them."""

    def __init__(
        self,
        store: Store,
        state: State,
        oplog: Log,
        tail: LogTail,
        clock: Clock,
        answer: Callable[[int, Message | TideError], None],
        follow: Callable[[int, Sequence[Effect]], None],
    ) -> None:
        """``answer`` gets the index of each entry and its reply. Before that ``follow`` gets the
        term of the entry and its effects, if it has any."""
        self.store = store
        self.state = state
        self._log = oplog
        self._tail = tail
        self._clock = clock
        self._committed_index = state.totals.applied_index
        self._answer = answer
        self._follow = follow
        self._half_applied = False
        self._uncommitted = 0
        self._some_uncommitted = trio.Event()
        self.applied_count = 0
        """Entries since the start."""
        self.replaced_count = 0
        """How often the state was replaced since the start."""

    @property
    def applied_index(self) -> int:
        return self.state.totals.applied_index

    @property
    def is_behind(self) -> bool:
        """Whether there is something to apply."""
        return self.state.totals.applied_index < self._committed_index

    def committed(self, index: int) -> None:
        """Entries up to ``index`` are committed, and in the log."""
        self._committed_index = max(self._committed_index, index)

    async def apply_slice(self) -> None:
        """Apply what is committed, or as much of it as may be done at once."""
        first = self.applied_index + 1
        last = min(self._committed_index, first + SLICE_ENTRIES - 1)
        if first > last:
            return
        records = self._tail.get(first, last) or await self._log.read(first, last)
        until_ns = self._clock.monotonic_ns() + SLICE_NS
        for record in records:
            self._apply(record)
            self.applied_count += 1
            if self._clock.monotonic_ns() >= until_ns:
                break

    def _apply(self, record: Record) -> None:
        # From the bytes, as at a replay: what was logged is what is applied.
        entry = entry_of(record, self.state.totals.time_ns)
        assert entry.index == record.index, (entry.index, record.index)
        self._half_applied = True
        applied = self.state.apply(entry)
        self._half_applied = False
        if applied.effects:
            self._follow(record.term, applied.effects)
        self._answer(record.index, applied.reply)
        self._uncommitted += 1
        if self._uncommitted >= COMMIT_ENTRIES:
            self.commit()
        elif self._uncommitted == 1:
            self._some_uncommitted.set()

    def replace(self, store: Store, state: State) -> None:
        """Continue with these, of which all is committed. The old store is closed."""
        self.store.close()
        self.store, self.state = store, state
        self.replaced_count += 1
        self._uncommitted = 0
        self.committed(state.totals.applied_index)

    def commit(self) -> None:
        """Let the working copy keep what was applied. A failure loses nothing: the log has it."""
        if self._half_applied:
            return  # an entry could not be applied to its end: this process is about to end
        try:
            self.store.commit()
        except TideError as error:
            log.warning("the working copy of the state cannot be written: %s", error)
        self._uncommitted = 0

    async def keep_committing(self) -> None:
        """For ever."""
        while True:
            await self._some_uncommitted.wait()
            self._some_uncommitted = trio.Event()
            await trio.sleep(COMMIT_IDLE_MS / 1000)
            if self._uncommitted:
                self.commit()
