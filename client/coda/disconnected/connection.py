"""Drives the table of `phases.py`: probes the link, watches the log, and makes calls wait."""

import logging
from collections.abc import Callable, Collection
from typing import Protocol

import trio

from ....fs.errors import TideError
from ....fs.limits import KIB
from ....fs.ports.clock import Clock
from ...servers.metaserver import MetaClient
from .connectivity import NS_PER_MS, PROBE_MS, SILENT_WEAK_MS, Connectivity
from .offline_log import Barrier, OfflineLog
from .phases import ConnectionPhase, Detour, Left, LinkQuality, after_detour, next_phase

log = logging.getLogger(__name__)

DELAY_MS = 2_000
"""With ROUND_TRIPS, the longest delay of a call while the log drains."""
STALLED_MS = 8_000
"""With ROUND_TRIPS, the time without progress after which no call waits for the sender."""
LARGE_BYTES = 256 * KIB
"""The sender always waits for an upload of up to this size."""
ROUND_TRIPS = 20
"""Enough for two transactions, and for the transfer of the locks."""


class ConnectionOwner(Protocol):
    """The mount whose connection this is."""

    def blocked_changes(self) -> Collection[int]:
        """The *blocked* changes: they stay in the log while the others are sent, because they wait
        for space, a large upload or a move of a volume (`reintegration/blocked.py`)."""
        ...

    def is_ready(self) -> bool:
        """Whether the locks and open files allow the mount to connect."""
        ...

    def must_stay_offline(self) -> bool: ...

    def switch(self, after: ConnectionPhase, enter: Callable[[], None]) -> None:
        """Perform a transition. ``enter`` changes the phase."""
        ...


class Connection:
    """The only place that changes the phase of a running mount."""

    def __init__(
        self,
        connectivity: Connectivity,
        remote: MetaClient,
        changes: OfflineLog,
        clock: Clock,
        owner: Callable[[], ConnectionOwner],
    ) -> None:
        """``owner`` is a function, because the owner is built on the connection."""
        self._connectivity = connectivity
        self._remote = remote
        self._log = changes
        self._clock = clock
        self._owner = owner
        self._old_until = changes.end
        """The changes below this number count as ``Left.OLD``."""
        self._sent = 0
        self._progress_ns = self._entered_ns = clock.monotonic_ns()
        self._waiters = trio.lowlevel.ParkingLot()
        self._has_work = trio.Event()

    async def run(self) -> None:
        """Probe the servers and decide, forever."""
        async with trio.open_nursery() as nursery:
            while True:
                began = trio.current_time()
                await self._probe(nursery)
                self.decide()
                if not self._connectivity.is_missing or not self._remote.is_linked:
                    began = trio.current_time()  # otherwise the probe's wait counts as the pause
                await trio.sleep_until(began + PROBE_MS / 1000)

    async def _probe(self, nursery: trio.Nursery) -> None:
        """The request outlives its timeout: only its reply tells a slow link from a dead one."""
        connectivity = self._connectivity
        began_ns = self._clock.monotonic_ns()
        if not self._remote.is_linked:
            connectivity.lost()
            return
        ended = trio.Event()

        def record(event: Callable[[int, float], None]) -> None:
            now_ns = self._clock.monotonic_ns()
            event(now_ns, (now_ns - began_ns) / NS_PER_MS)
            ended.set()

        async def ask() -> None:
            try:
                await self._remote.probe(SILENT_WEAK_MS)
            except TideError as error:
                log.debug("no answer from the metaservers: %s", error)
                timeout.cancel()
            else:
                record(connectivity.answered_late if ended.is_set() else connectivity.answered)

        with trio.move_on_after(connectivity.probe_timeout_ms / 1000) as timeout:
            nursery.start_soon(ask)
            await ended.wait()
        if not ended.is_set():
            record(connectivity.missed)

    # --- transitions

    def decide(self) -> None:
        """Enter the phase that the link and the log call for."""
        now_ns = self._clock.monotonic_ns()
        phase = self._connectivity.phase
        first = self._first_sendable()
        is_idle = first == self._log.end and not phase.delays_writers
        if is_idle or self._sent != self._log.done_count:
            self._sent = self._log.done_count
            self._progress_ns = now_ns
        left = self._left(first)
        if left is Left.BLOCKED:  # the blocked changes are old when they are released
            self._old_until = self._log.end
        link = (
            LinkQuality.DOWN
            if self._owner().must_stay_offline()
            else self._connectivity.link(now_ns)
        )
        self._enter(next_phase(phase, link, left))
        self._waiters.unpark_all()

    def detour(self, detour: Detour) -> None:
        """Have the next changes logged."""
        self._enter(after_detour(self._connectivity.phase, detour))

    def expect_long_work(self) -> None:
        """Delay no writer for the changes that are in the log now."""
        self._old_until = self._log.end

    def expect_no_progress(self) -> None:
        """Count the sender as stalled until it has sent a change: an upload has just timed out."""
        self._sent = self._log.done_count
        self._progress_ns = self._clock.monotonic_ns() - 2 * self._allowance_ns(STALLED_MS)

    def _left(self, first: int) -> Left:
        if not self._log and self._owner().is_ready():
            return Left.NOTHING
        if first < self._old_until or self._is_stalled():
            return Left.OLD
        return (
            Left.BLOCKED
            if any(map(self._log.has, self._owner().blocked_changes()))
            else Left.RECENT
        )

    def _first_sendable(self) -> int:
        return self._log.first(skipping=self._owner().blocked_changes())

    def _is_stalled(self) -> bool:
        return self._clock.monotonic_ns() - self._progress_ns > self._allowance_ns(STALLED_MS)

    def _allowance_ns(self, fixed_ms: int) -> int:
        return round(fixed_ms + ROUND_TRIPS * self._connectivity.round_trip_ms) * NS_PER_MS

    def _enter(self, after: ConnectionPhase) -> None:
        before = self._connectivity.phase
        now_ns = self._clock.monotonic_ns()
        if after is before:
            return
        log.debug("phase %s, was %s", after.name, before.name)
        if after.state is not before.state:
            log.info("%s, was %s", after.state.value, before.state.value)
            self._progress_ns = now_ns
        self._owner().switch(after, lambda: self._connectivity.enter(after, now_ns))
        self._entered_ns = now_ns
        if not after.delays_writers:
            self._old_until = self._log.end
        self.wake_sender()

    # --- waiting

    async def admit(self) -> None:
        """Delay a change or a lock while the log drains. All delayed calls continue at the same
        instants, so that the sender has a quiet period however many programs write."""
        period_ns = self._allowance_ns(DELAY_MS)
        passed_ns = (self._clock.monotonic_ns() - self._entered_ns) % period_ns
        with trio.move_on_after((period_ns - passed_ns) / 1e9):
            while self._connectivity.phase.delays_writers:
                await self._waiters.park()

    def has_sent(self, barrier: Barrier) -> bool:
        """Whether each change before a barrier is sent or blocked."""
        return self._first_sendable() >= barrier.end

    async def wait_sent(self, barrier: Barrier) -> None:
        """Wait for ``has_sent``, while other clients rely on it and the sender makes progress."""
        while not (
            self._connectivity.phase.may_be_stale or self.has_sent(barrier) or self._is_stalled()
        ):
            await self._waiters.park()

    def is_unsent(self, number: int) -> bool:
        """Whether a change is in the log, and is not blocked."""
        return self._log.has(number) and number not in self._owner().blocked_changes()

    def is_blocked(self, number: int) -> bool:
        """Whether a change is in the log, and is blocked."""
        return self._log.has(number) and number in self._owner().blocked_changes()

    async def wait_for_decision(self) -> None:
        """Wait for the next ``decide``, which follows each probe and each attempt to send."""
        await self._waiters.park()

    async def wait_for_change(self, number: int) -> None:
        """Wait until a change is sent or blocked, or the mount is disconnected. As in
        ``wait_sent``, the sender must make progress. A backlog can take hours, so there the wait
        has a limit."""
        await self._wait_while(lambda: self.is_unsent(number))

    async def wait_for_barrier(self, barrier: Barrier) -> None:
        """Like ``wait_for_change``, for all changes before a barrier."""
        await self._wait_while(lambda: not self.has_sent(barrier))

    async def _wait_while(self, is_unsent: Callable[[], bool]) -> None:
        due_ns = self._clock.monotonic_ns() + self._allowance_ns(STALLED_MS)
        while is_unsent() and self._connectivity.phase is not ConnectionPhase.DISCONNECTED:
            is_late = self._clock.monotonic_ns() > due_ns
            if is_late if self._connectivity.phase.may_be_stale else self._is_stalled():
                return
            await self._waiters.park()

    def wake_sender(self) -> None:
        """Record that there may be a change to send, or a lock to release."""
        self._has_work.set()

    async def wait_for_work(self, timeout_s: float) -> None:
        """Pause the sender until ``wake_sender``, or the timeout."""
        with trio.move_on_after(timeout_s):
            await self._has_work.wait()
        self._has_work = trio.Event()
