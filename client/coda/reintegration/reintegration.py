"""Sends the offline log when the servers are reachable again.

Changes leave the log once the servers have applied them (`sender.py`), so an interruption at any
point is harmless.

On a weak connection, changes are sent only after they have aged. Most files are soon changed again
or deleted, so less has to be sent.

Reintegration uses a separate client with its own session (``OpenReintegrationSession``). The mount
continues to work from its cache meanwhile.
"""

import logging
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress

import trio

from ....fs.attributes import Kind
from ....fs.errors import Code, TideError, first_error
from ....fs.limits import WRITE_BACK_MS
from ....fs.messages.meta import (
    CloseSession,
    Create,
)
from ....fs.round_trip import LINK_ROUND_TRIPS
from ...vfs.core import Core
from ...wholefile.store import Containers
from ..disconnected.connectivity import AGEING_MS, NS_PER_MS
from ..disconnected.local import Local
from ..disconnected.offline_log import Barrier
from ..disconnected.phases import State
from ..disconnected.servers import DisconnectableServers
from ..disconnected.wording import Planned
from ..planner.plan import Setting
from ..resolution.digests import complete_records
from ..tree.records import LoggedChange, request_of
from . import in_doubt
from .causes import RETRY_MIN_S
from .channel import Channel, Ledger
from .open_files import OpenFileReview
from .pauses import Pauses
from .prediction import ConflictForecast
from .queries import Queries
from .repositories import Repositories
from .resuming import ResumingUploader
from .sender import Sender
from .survey import Survey
from .upload import Uploads

log = logging.getLogger(__name__)

OpenReintegrationSession = Callable[[], AbstractAsyncContextManager[Core]]
"""Opens a client that talks directly to the servers."""

LINGER_S = 5
PLAN_TIMEOUT_MS = 10_000


class Reintegration:
    """Reintegrates the offline log of one mount."""

    def __init__(
        self,
        local: Local,
        servers: DisconnectableServers,
        containers: Containers,
        mount: Core,
        host: str,
        open_session: OpenReintegrationSession,
    ) -> None:
        """``mount``: the mount's own client, whose cache is invalidated when versions change."""
        self._send_progress = local.parts.send_progress
        self._local = local
        self._journal = local.journal
        self._log = local.log
        self._conflicts = local.conflicts
        self._servers = servers
        self._connection = servers.connection
        self._connectivity = servers.connectivity
        self._exclusive = servers.exclusive
        self._revalidation = servers.revalidation
        self._locks = servers.locks
        self._clock = servers.clock
        self._containers = containers
        self._metadata = mount.metadata
        self._host = host
        self._open_session = open_session
        self._uploader = ResumingUploader(local, servers, containers)
        self._sent = 0
        self.pauses = Pauses(local)
        self._causes = self.pauses.causes
        self._prediction: ConflictForecast | None = None
        self._has_warned = False
        self._ageing: tuple[Barrier, float] | None = None
        self.is_suspended = False
        """Whether sending stops after the current change, for a takeover."""
        self.review = OpenFileReview(local, servers, containers)
        self._closes = mount.closes
        self._reported_for: set[int] = set()
        self.failure = ""
        """Why the last attempt to send has failed; empty once a change has left the log."""

    @property
    def progress(self) -> tuple[int, int]:
        """The numbers of changes that were sent in this pass, and that remain."""
        return self._sent, len(self._log)

    async def plan(self, after: int, count: int) -> list[Planned]:
        """Predict the outcome of ``count`` changes, skipping the first ``after``. Raises
        DISCONNECTED if no server is reachable to check for conflicts."""
        round_trips = 2 * LINK_ROUND_TRIPS  # half of them for the queries
        with trio.move_on_after(self._servers.round_trip().timeout_s(PLAN_TIMEOUT_MS, round_trips)):
            async with self._open_session() as core:
                numbers = self._servers.numbers
                prediction = self._prediction
                if prediction is None or not after:
                    prediction = ConflictForecast(self._local, self._setting())
                self._prediction = prediction if after + count < len(self._log) else None
                survey = Survey(
                    Queries(core.meta), Uploads(core, self._uploader), self._local, numbers
                )
                return await prediction.describe(survey, after, count)
        raise TideError(Code.DISCONNECTED, "a plan needs the servers, to check for conflicts")

    def _setting(self) -> Setting:
        return Setting(
            self._host,
            self._servers.numbers,
            self._containers.newest,
            exclusive=self._exclusive.awaited,
        )

    async def run(self) -> None:
        """Send changes whenever possible, forever."""
        while True:
            self._warn()
            if not self.is_suspended:
                await self._locks.update(self._connectivity)
            if not self._log:
                self._connectivity.is_flushing = False
                self.failure = ""
            if not self._may_send():
                if self._servers.state is State.CONNECTED:
                    with suppress(TideError):  # it is retried
                        await self._uploader.partial.discard_obsolete(self._servers)
                await self._complete_copies()
                # Changes also become due by ageing, which sets no event.
                with trio.move_on_after(WRITE_BACK_MS / 1000):
                    await self._servers.changed.wait()
                continue
            try:
                # An abandoned request of the mount may still be applied, and precedes the log.
                await self._servers.settled()
                async with self._open_session() as core:
                    await self._run_session(core)
                # Only after a clean end: after a failure, the next session must close this one.
                self._send_progress.set_sender(0)
            except Exception as error:  # even a bug must not end the mount
                self._report_failure(first_error(error))
                await trio.sleep(WRITE_BACK_MS / 1000)
                self._connection.decide()

    async def _run_session(self, core: Core) -> None:
        local = self._local
        queries = Queries(core.meta)
        ledger = Ledger(queries, local, self._servers, self._containers, self._metadata.forget)
        channel = Channel(queries, local, ledger, self._revalidation.listing)
        setting = self._setting()
        withdraw = self._exclusive.withdraw
        repositories = Repositories(
            queries, local, self._servers, self._containers, ledger, setting
        )
        uploads = Uploads(core, self._uploader)
        sender = Sender(core, local, setting, uploads, channel, repositories, self.pauses, withdraw)
        # The servers could still apply the last request of a process that died while sending.
        if (earlier := self._send_progress.sender) not in (
            0,
            core.meta.session,
            self._servers.remote_session,
        ):
            await channel.recover()
            await core.meta.call(CloseSession(earlier))
        self._sent = 0
        log.info("%d changes are sent", len(self._log))
        async with sender.running():
            is_awaited = False
            while self._may_send() or (is_awaited and await self._expect_more()):
                is_awaited = self._servers.awaited_until > self._first_sendable()
                self._report_closes()
                await self._record_sender(core.meta.session)
                # Outcomes in doubt are settled before any plan, or a change could apply twice.
                await channel.recover()
                ledger.settle(await in_doubt.settle(core.meta, local, self._servers.numbers))
                # In each pass: other clients wait for locks, and a busy log may never be empty.
                await self._locks.update(self._connectivity)
                await self._causes.retry_due(queries)
                await self._causes.follow_moves(self._servers.gate)
                is_busy = await sender.send(self._is_due)
                self._sent = ledger.done
                self.failure = self._causes.moving if self.pauses.blocked else ""
                await self._uploader.partial.discard_obsolete(core.meta)
                if not self._log:
                    # Open files can have unlogged writes, whose conflicts must be known before the
                    # mount connects.
                    await self.review.run(queries, sender, uploads)
                if is_busy:
                    # Remote changes that were hidden for the sake of sent changes can be shown now.
                    self._revalidation.unpin()
                if not (is_busy and self._log and self._may_send()):
                    await self._finish(core)
                # No await after ``_finish``: its agreement is void once a program changes a lock.
                self._connection.decide()
                if self._log and not is_busy:
                    await self._connection.wait_for_work(RETRY_MIN_S)

    async def _expect_more(self) -> bool:
        """Retain the session of a weakly connected mount for a moment, and return whether a change
        is due. A program that has waited for one change, as in fsync(2), soon waits for another,
        and a new session costs more round trips than a transaction."""
        until_s = trio.current_time() + LINGER_S
        while self._servers.state is State.WEAK and trio.current_time() < until_s:
            if self.is_suspended or self._connectivity.is_flushing:
                return False
            await self._locks.update(self._connectivity)
            if self._may_send():
                return True
            await self._connection.wait_for_work(RETRY_MIN_S)
        return False

    async def _finish(self, core: Core) -> None:
        """Complete a run of transactions, and prepare to connect if nothing is left."""
        local = self._local
        await complete_records(core.meta, local, self._servers.numbers)
        await self._journal.tidy()
        if self._containers.ancestors is not None:
            self._containers.ancestors.tidy(self._conflicts.bases())
        if self._servers.state is State.REINTEGRATING and not self._log:
            await self._locks.agree()

    async def _complete_copies(self) -> None:
        """Complete the conflicts of repositories whose last transaction was followed by an
        interruption. They cannot be resolved until then."""
        local = self._local
        if self._log or self.is_suspended or self._servers.state is State.DISCONNECTED:
            return
        pending = map(self._conflicts.get, self._conflicts.pending())
        if any(conflict and conflict.is_repository for conflict in pending):
            try:
                async with self._open_session() as core:
                    await complete_records(core.meta, local, self._servers.numbers)
            except Exception as error:  # it is retried
                log.debug("a conflict is not complete yet: %s", first_error(error))

    async def _record_sender(self, session: int) -> None:
        """Durably record the session before anything is sent in it. After a crash, the next mount
        closes that session, so that none of its requests is applied late."""
        if session != self._send_progress.sender:
            self._send_progress.set_sender(session)
            await self._journal.sync()

    def _report_failure(self, error: BaseException) -> None:
        """Report why changes could not be sent. They stay in the log."""
        text = "%d changes cannot be sent yet: %s"
        count = len(self._log)
        self.failure = str(error) if isinstance(error, TideError) else f"internal error: {error!r}"
        if isinstance(error, TideError):
            log.warning(text, count, error)
        else:
            log.error(text, count, "this is a bug in TideFS", exc_info=error)

    def _warn(self) -> None:
        """Warn once when the log is nearly full."""
        warning = self._log.fill.warning
        if warning and not self._has_warned:
            log.warning("%s", warning)
        self._has_warned = bool(warning)

    def _may_send(self) -> bool:
        """Whether the first change can be sent now."""
        state = self._servers.state
        if state not in (State.REINTEGRATING, State.WEAK):
            return False
        # A takeover waits for the calls in progress, so those that wait for the log must end.
        if self.is_suspended and not (
            self._servers.arrivals.awaited_until or self._exclusive.awaited
        ):
            return False
        first = next(self._log.all(), None)
        return state is State.REINTEGRATING if first is None else self._is_due(*first)

    def _is_due(self, number: int, change: LoggedChange) -> bool:
        """Whether a change is old enough to send. It also is if the clock was set back."""
        if self._servers.state is not State.WEAK or self._connectivity.is_flushing:
            return True
        if number < max(self._servers.awaited_until, self._overdue_until()):
            return True
        age_ns = self._clock.wall_ns() - (change.since_ns or change.time_ns)
        return not 0 <= age_ns < AGEING_MS * NS_PER_MS

    def _first_sendable(self) -> int:
        return self._log.first(skipping=self.pauses.blocked)

    def _overdue_until(self) -> int:
        """The changes below this number stand for a state that has aged. A file that is replaced
        again and again has only young changes."""
        if self._ageing is None or self._first_sendable() >= self._ageing[0].end:
            self._ageing = self._log.barrier(), trio.current_time() + AGEING_MS / 1000
        barrier, due_s = self._ageing
        return barrier.end if trio.current_time() >= due_s else 0

    def _report_closes(self) -> None:
        """Have the logged files reported to change feeds once they are sent, including those that
        were closed in an earlier mount, or before this mount knew of a feed."""
        if self._closes is None or self._closes.volumes == self._reported_for:
            return
        self._reported_for = set(self._closes.volumes)
        logged = ((change, request_of(change)) for _, change in self._log.all())
        created = [
            change.made
            for change, request in logged
            if isinstance(request, Create) and request.kind is Kind.FILE
        ]
        self._closes.all_closed([*created, *self._log.stored()])
