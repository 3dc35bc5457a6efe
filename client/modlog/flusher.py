"""Sends the write-back log, and keeps a log open for it on the servers.

One task sends all batches for all callers, so a cancelled caller leaves nothing half done.

Metaservers forget a log that is unused for WRITE_BACK_LOG_RETENTION_MS; some do so even while its
session lives. So a log that has been unused for hours is replaced before it takes more changes. If
a log with changes is forgotten anyway, as after the machine was suspended, its changes are sent in
a new log.
"""

import logging
from collections.abc import Awaitable, Callable, Mapping

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import (
    WRITE_BACK_LOG_MAX_BYTES,
    WRITE_BACK_LOG_MAX_CHANGES,
    WRITE_BACK_LOG_RETENTION_MS,
    WRITE_BACK_MS,
)
from ...fs.ports.clock import Clock
from ..servers.future import Future
from ..servers.interface import MetaServers
from ..servers.retry import NS_PER_MS
from .cluster_space import ClusterSpace
from .in_place_sync import InPlaceSyncs
from .journaling import Journaling
from .log import LoggedCloses, Record, SentBatch, WriteBackLog
from .predict import ExclusiveView
from .sender import BatchSender
from .single_flight import SingleFlight, end_if_stopped
from .transmission import Mispredicted, Transmission

log = logging.getLogger(__name__)

_SENT_AGAIN = frozenset({Code.SESSION_EXPIRED, Code.LAYOUT_CHANGED})
"""After these errors a batch is resent: in another session, or with other chunks."""

SEND_AGAIN_MS = 100
"""The pause before the third attempt, and before each later one."""
OVERDUE_MS = WRITE_BACK_MS + 500
"""The age, beyond OVERDUE_ROUND_TRIPS, at which an unanswered change makes further ones wait."""
OVERDUE_ROUND_TRIPS = 4
"""A batch with new chunks takes three."""
RENEWED_MS = WRITE_BACK_LOG_RETENTION_MS // 8
"""A log that is unused for this long is replaced."""

Renumbered = Callable[[Mapping[int, int]], None]
"""Called with the old and new numbers when unsent inodes are renumbered."""


class Flusher:
    """Empties the write-back log of one mount, and knows whether it can take further changes."""

    def __init__(
        self,
        *,
        meta: MetaServers,
        clock: Clock,
        nursery: trio.Nursery,
        view: ExclusiveView,
        changes: WriteBackLog,
        closes: LoggedCloses,
        sender: BatchSender,
        transmission: Transmission,
        in_place: InPlaceSyncs,
        space: ClusterSpace,
        mispredicted: Mispredicted,
        renumbered: Renumbered,
        wake: Callable[[], None],
        journal: Journaling | None,
        enabled: bool,
    ) -> None:
        """``wake``: makes the schedule see that ``needs_log`` has become true."""
        self._meta = meta
        self._clock = clock
        self._view = view
        self._log = changes
        self._closes = closes
        self._sender = sender
        self._transmission = transmission
        self._in_place = in_place
        self._space = space
        self._mispredicted = mispredicted
        self._renumbered = renumbered
        self._wake = wake
        self._journal = journal
        self._enabled = enabled
        self._batches = SingleFlight(nursery)
        self._begun_in = 0
        """The session in which the log was begun; 0: the servers may have forgotten the log."""
        self._used_ns = 0
        """A lower bound for the servers' last use of the log, by the wall clock: CLOCK_MONOTONIC
        stops while the machine is suspended (clock_gettime(2))."""
        self._is_new_log = False
        """Whether the same changes were in a previous log, which the servers forgot."""
        self._overdue_ns = 0
        """When the log is overdue, by the wall clock, if it has changes."""

    def accepts(self) -> bool:
        """Whether the log accepts changes. It does not without a connection, because a recall would
        not arrive, nor after the session lease, nor if the servers would not wait for this session
        to send the log, nor while it is overdue or its journal is unusable. If they may have
        forgotten the log, a new one is begun."""
        accepts = (
            self._enabled
            and self._begun_in == self._meta.session
            and self._batches.last_error is None
            and not self._sender.is_disk_full
            and self._transmission.replay is None
            and not self._log.parked
            and self._log.count < WRITE_BACK_LOG_MAX_CHANGES
            and self._log.bytes < WRITE_BACK_LOG_MAX_BYTES
            and self._meta.is_linked
        )
        journal = self._journal
        if not accepts or (journal is not None and not (journal.is_ready or journal.prepare())):
            return False
        now_ns = self._clock.wall_ns()
        # If the clock was set back, the age of the log is unknown.
        if not 0 <= now_ns - self._used_ns < RENEWED_MS * NS_PER_MS:
            self._begun_in = 0
            self._wake()
            return False
        if not self._log.count:  # the caller may add the first change
            self._expect_answer(now_ns)
        return now_ns <= self._overdue_ns and self._view.is_valid()

    def _expect_answer(self, since_ns: int) -> None:
        patience_ms = OVERDUE_MS + OVERDUE_ROUND_TRIPS * self._space.query_ms
        self._overdue_ns = since_ns + patience_ms * NS_PER_MS

    @property
    def is_overdue(self) -> bool:
        """Whether the servers should have answered. Valid only while the log has changes."""
        return self._clock.wall_ns() > self._overdue_ns

    # --- sending

    async def flush(self) -> None:
        """Wait until all earlier changes are on stable storage on the servers, and the review that
        ends their replay is complete."""
        # The end is fixed now, so that a program that keeps writing cannot starve the caller. A run
        # that is joined may have begun before the caller's changes, hence the loop.
        end = self._log.end
        while self._log.taken < end or (
            self._transmission.replay and self._transmission.must_review
        ):
            await self._batches.start(self._send)

    def start_flush(self) -> Future[bool]:
        """Start ``flush`` without a task for the caller. The result is whether one batch
        sufficed."""
        end = self._log.end
        return self._batches.start(self._send).add_step(lambda _: self._log.taken >= end, None)

    def send_batch(self) -> Future[None]:
        """Join the attempt in progress, or start one."""
        return self._batches.start(self._send)

    def begin_log(self) -> Future[None]:
        """Begin a log in the task that sends the batches, so that none is in flight meanwhile."""
        return self._batches.start(self._begin)

    @property
    def needs_log(self) -> bool:
        """Whether the numbers for new inodes are used up, there is a new session, or the
        metaserver's disk was full."""
        return (
            self._sender.is_disk_full
            or not self._sender.next_inode
            or self._begun_in != self._meta.session
        )

    async def _begin(self) -> None:
        """Begin a log in this session, unless a batch has just done so."""
        while self.needs_log:
            space = self._space.start_query()
            # Session and time are read before the request. If the session changes meanwhile, the
            # loop begins another log; and ``_used_ns`` must be a lower bound.
            session = self._meta.session
            if not self._sender.log or self._begun_in != session:
                self._in_place.forget()
            began_ns = self._clock.wall_ns()
            await self._sender.begin(position=self._log.taken)
            # The log accepts changes from here on, and ``may_buffer`` needs the free space.
            await space
            await end_if_stopped()
            self._begun_in = session
            self._used_ns = began_ns

    async def _send(self) -> None:
        """Make one attempt to send the next batch. Its number ensures that it is executed once,
        however often it is sent."""
        if not self._sender.log:
            await self._begin()
        batch = self._sender.batch
        began_ns = self._clock.wall_ns()
        try:
            await self._transmission.attempt()
        except TideError as error:
            if not self._sender.log:  # the log was taken over
                raise
            if error.code is Code.INVALID:
                await self._move_to_new_log(error)
            elif error.code not in _SENT_AGAIN:
                raise
            elif self._transmission.writes_again:
                await trio.sleep(SEND_AGAIN_MS / 1000)
            # The reservations or versions under which the data was pushed may be void.
            self._transmission.writes_again = True
        else:
            if self._sender.batch != batch:
                self._used_ns = began_ns
                self._is_new_log = False
                self._expect_answer(began_ns)
            if self._sender.is_disk_full:
                self._wake()
        if self._transmission.replay is not None:
            await self._transmission.wait_saved(self._transmission.replay)
        # Only now, when each change that has left the log is applied or saved.
        if self._journal is not None and self._sender.log and self._journal.sent():
            await self._journal.sync()  # after the next batch, the servers count them as sent

    async def _move_to_new_log(self, error: TideError) -> None:
        """Move the changes of a log that the servers have forgotten to a new log, in which new
        inodes have different numbers."""
        self._transmission.end_doubt()
        # The changes are moved only once, or a batch that is always INVALID would never end.
        if self._is_new_log:
            self._give_up(error)
            return
        log.warning("%s: its %d changes are sent in a new one", error.detail, self._log.count)
        session = self._meta.session
        began_ns = self._clock.wall_ns()
        self._in_place.forget()
        try:
            shift = await self._sender.replace_forgotten(self._log.taken)
        except TideError as refusal:
            if refusal.code is not Code.READ_ONLY:
                raise
            self._give_up(refusal)  # this machine has become read-only
            return
        await end_if_stopped()
        self._begun_in = session
        self._used_ns = began_ns
        self._is_new_log = True
        numbers = {inode: inode + shift for inode in self._log.made()}
        # Before the renumbering, because the caches know the inodes by their old numbers.
        self._mispredicted(self._log.touched(), None)
        self._log.renumber(numbers)
        self._closes.renumber(numbers)
        if self._transmission.replay is not None:
            self._transmission.replay.renumbered(numbers)
        self._renumbered(numbers)

    def _give_up(self, error: TideError) -> None:
        """Discard all changes as lost, because the servers accept none of them."""
        self._transmission.lose_all(error)
        self._sender.abandon()
        self._is_new_log = False

    def hand_over(self) -> tuple[list[Record], SentBatch, Callable[[], Awaitable[None]]]:
        """Remove all changes from the log, because emulation starts. Callers that wait for the log
        see it as sent. The returned function waits until all sending has stopped."""
        stopped = self._batches.stop()
        self._space.stop()
        # Before ``abandon``: with these numbers the offline log can ask whether the batch in flight
        # was executed.
        sent = SentBatch(self._sender.log, self._sender.batch, self._transmission.end_doubt())
        self._sender.abandon()
        self._begun_in = 0
        self._is_new_log = False
        self._transmission.replay = None
        self._in_place.forget()
        return self._log.take_all(), sent, stopped
