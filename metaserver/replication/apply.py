"""Applies committed entries to the state in slices, and periodically commits its working copy."""

import logging
from collections import deque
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
from ..upgrade.opening import after_entry, is_upgrading
from .log_suffix import LogSuffix

SLICE_ENTRIES = 256
"""The most entries to apply before reading messages again, so that a member with a long backlog
does not appear dead."""
SLICE_NS = 10 * 10**6
"""The time after which a slice ends: one entry that deletes many chunks takes as long as a typical
slice."""
COMMIT_ENTRIES = 2_000
"""The number of applied entries after which the working copy is committed, even within a slice."""
COMMIT_IDLE_MS = 200
"""The longest time for which an applied entry stays uncommitted in the working copy."""
LANDMARK_NS = 10**9
"""A landmark is the first entry whose logged time lies in a new period of this length."""

log = logging.getLogger(__name__)


class Applier:
    """Applies records of ``oplog``, from memory where ``suffix`` has them."""

    def __init__(
        self,
        store: Store,
        state: State,
        oplog: Log,
        suffix: LogSuffix,
        clock: Clock,
        answer: Callable[[int, Message | TideError], None],
        follow: Callable[[int, Sequence[Effect]], None],
    ) -> None:
        """``answer`` is called with the index and the reply of each entry. If the entry has
        effects, ``follow`` is called first, with its term and the effects."""
        self.store = store
        self._changed = store.changed
        self.state = state
        self.is_upgrading = is_upgrading(state)
        self._log = oplog
        self._suffix = suffix
        self._clock = clock
        self._committed_index = state.totals.applied_index
        self._answer = answer
        self._follow = follow
        self._unapplied: deque[Record] = deque()
        """The records after ``applied_index`` that a slice has read, but had no time to apply. They
        are committed, so no later record replaces them."""
        self._half_applied = False
        self._uncommitted = 0
        self._some_uncommitted = trio.Event()
        self._landmark = trio.lowlevel.ParkingLot()
        self.applied_count = 0
        """The number of entries applied since the process started."""
        self.applied_ns = 0
        """The time that was spent on applying them."""
        self.replaced_count = 0
        """How often the state was replaced since the process started."""

    @property
    def applied_index(self) -> int:
        return self.state.totals.applied_index

    @property
    def is_behind(self) -> bool:
        """Whether committed entries remain to be applied."""
        return self.state.totals.applied_index < self._committed_index

    def committed(self, index: int) -> None:
        """Record that the entries up to ``index`` are committed and in the log."""
        self._committed_index = max(self._committed_index, index)

    async def apply_slice(self) -> None:
        """Apply the committed entries, up to the limits of one slice."""
        records = self._unapplied
        if not records:
            first = self.applied_index + 1
            last = min(self._committed_index, first + SLICE_ENTRIES - 1)
            if first > last:
                return
            records += self._suffix.get(first, last) or await self._log.read(first, last)
        now_ns = began_ns = self._clock.monotonic_ns()
        while records and now_ns < began_ns + SLICE_NS:
            self._apply(records[0])
            del records[0]
            self.applied_count += 1
            now_ns = self._clock.monotonic_ns()
        self.applied_ns += now_ns - began_ns

    def _apply(self, record: Record) -> None:
        # Decode the logged bytes, as a replay does, so that exactly what was logged is applied.
        before_ns = self.state.totals.time_ns
        entry = entry_of(record, before_ns)
        assert entry.index == record.index, (entry.index, record.index)
        self._changed.index = record.index
        self._half_applied = True
        applied = self.state.apply(entry)
        self._half_applied = False
        if self.is_upgrading:
            self.state = after_entry(self.state)
            self.is_upgrading = is_upgrading(self.state)
        if applied.effects:
            self._follow(record.term, applied.effects)
        self._answer(record.index, applied.reply)
        self._uncommitted += 1
        if self._landmark and self.state.totals.time_ns // LANDMARK_NS != before_ns // LANDMARK_NS:
            self.commit()
            self._landmark.unpark_all()
        elif self._uncommitted >= COMMIT_ENTRIES:
            self.commit()
        elif self._uncommitted == 1:
            self._some_uncommitted.set()

    def replace(self, store: Store, state: State) -> None:
        """Close the old store, and continue with this fully committed store and state."""
        self.store.close()
        self.store = store
        self.state = state
        self.is_upgrading = is_upgrading(state)
        self._changed = store.changed
        self.replaced_count += 1
        self._unapplied.clear()
        self._uncommitted = 0
        self.committed(state.totals.applied_index)

    def commit(self) -> None:
        """Commit the applied entries to the working copy. A failure loses nothing: they are
        logged."""
        if self._half_applied:
            return  # an entry was only partly applied, and the process is about to exit
        try:
            self.store.commit()
        except TideError as error:
            log.warning("the working copy of the state cannot be written: %s", error)
        self._uncommitted = 0

    async def commit_at_landmark(self) -> None:
        """Commit the working copy after the next landmark, which is the same entry on all members
        that are nearly current. An idle member commits after a timeout."""
        with trio.move_on_after(2 * LANDMARK_NS / 10**9):
            await self._landmark.park()
            return
        self.commit()

    async def keep_committing(self) -> None:
        """Commit the working copy shortly after each change, until cancelled."""
        while True:
            await self._some_uncommitted.wait()
            self._some_uncommitted = trio.Event()
            await trio.sleep(COMMIT_IDLE_MS / 1000)
            if self._uncommitted:
                self.commit()
