"""The sender: plans the first units of the log, uploads their data, and applies the transaction.

| the servers refuse | reaction |
|---|---|
| a later unit | the units before it are sent first |
| a guard, or a name or version that a step expects | the remote state is read again |
| for lack of space or quota | the volume is paused |
| for any other reason | the planner lists the change as refused |

A slow upload continues in the background, and its units are planned again (`background.py`).
"""

import logging
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from typing import Any

import trio

from ....fs.errors import Code, TideError
from ....fs.limits import (
    INLINE_MAX_BYTES,
    KIB,
    MIB,
    REINTEGRATED_AT_ONCE_MAX,
    REINTEGRATED_BYTES_MAX,
)
from ....fs.messages.meta import Publish, SetXattr
from ....fs.messages.modlog import CREATING_CHANGES
from ....fs.replicated_limits import GUARDS_MAX
from ....fs.rpc.backoff import exact_delay
from ...vfs.core import Core
from ...wholefile.container import Container
from ..disconnected.connection import LARGE_BYTES
from ..disconnected.file_sets import FileSet
from ..disconnected.local import Local
from ..planner.facts import Facts
from ..planner.plan import Plan, Setting, plan, plan_open_set
from ..planner.units import LocalState, Unit, units_of
from ..planner.working_copy import PlannedEffects, Step
from ..tree.records import LoggedChange, inodes_of
from ..tree.tree import DEPTH_MAX
from .background import Background, DeferredError
from .channel import Channel
from .owners import limited_owner
from .pauses import Pauses
from .queries import UNREACHABLE, Queries
from .repositories import Repositories
from .resuming import StepSize
from .survey import Survey
from .upload import BACKGROUND_AFTER_MS, UPLOAD_ROUND_TRIPS, Prepared, RefusedError, Uploads
from .watch import watching

log = logging.getLogger(__name__)

CHANGES_MAX = UNITS_MAX = REINTEGRATED_AT_ONCE_MAX
"""The logged changes in one transaction."""
ANCESTORS_MAX = 3 * DEPTH_MAX
"""Those that one transaction states. One change can delete names in two directories."""
UPLOADED_MAX_BYTES = 16 * MIB
"""The limit for the data of large files in a transaction of several units."""
AWAITED_FIRST_BYTES = 4 * LARGE_BYTES
"""The first limit for the files that are neither inline nor uploaded in the background."""
INLINE_FIRST_BYTES = 64 * KIB
INLINE_MS = 1_000
"""How long the inline data of one transaction may occupy the link, delaying keep-alives."""
ATTEMPTS_MAX = 8
"""A change that loses a race with other clients this many times becomes a conflict."""
POSTPONED_MAX = 3
"""After this many refusals of a later unit for lack of space, its volume is paused. A program that
keeps saving the file keeps that unit behind other new changes, so it would never be the first."""
PAUSE_MS = 5
PAUSE_MAX_MS = PAUSE_MS << ATTEMPTS_MAX
"""The pause doubles with each lost race. Jitter would shorten the time for which a change may be
contended before it becomes a conflict."""
APPEND_LOCK_TIMEOUT_MS = 5_000
"""How long a merge delays the rest of the log for the append lock."""
APPEND_LOCK_ROUND_TRIPS = 8
"""Those of the sender, and of a holder on an equally slow link that must flush its appends."""
NO_SPACE = frozenset({Code.NO_SPACE, Code.OVER_QUOTA})
OUTDATED = frozenset(
    {
        Code.EXISTS,
        Code.NO_ENTRY,
        Code.NOT_EMPTY,
        Code.STALE_HANDLE,
        Code.STALE_VERSION,
        Code.NOT_A_DIRECTORY,
        Code.IS_A_DIRECTORY,
        Code.LAYOUT_CHANGED,
        Code.NO_ATTRIBUTE,
    }
)
"""Errors that mean that another client has changed what the plan relies on."""


class Sender:
    """Sends the offline log through one client, ``core``."""

    def __init__(
        self,
        core: Core,
        local: Local,
        setting: Setting,
        uploads: Uploads,
        channel: Channel,
        repositories: Repositories,
        pauses: Pauses,
        withdraw: Callable[[int, TideError], None],
    ) -> None:
        """``withdraw``: called with ``Plan.failed``."""
        self._send_progress = local.parts.send_progress
        self._core = core
        self._local = local
        self._containers = uploads.containers
        self._log = local.log
        self._channel = channel
        self._repositories = repositories
        self._pauses = pauses
        self._causes = pauses.causes
        self._withdraw = withdraw
        self._setting = setting
        self._uploads = uploads
        self._survey = Survey(Queries(core.meta), uploads, local, setting.numbers)
        self._inline = StepSize(
            core, INLINE_FIRST_BYTES, REINTEGRATED_BYTES_MAX, INLINE_MS, round_trips=2
        )
        self._awaited = StepSize(
            core,
            AWAITED_FIRST_BYTES,
            UPLOADED_MAX_BYTES,
            BACKGROUND_AFTER_MS,
            round_trips=UPLOAD_ROUND_TRIPS + 2,
        )
        self._units_max = UNITS_MAX
        self._changes_max = CHANGES_MAX
        self._attempts: Counter[int] = Counter()
        self._postponed = 0
        self._background: Background | None = None

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Let slow uploads continue between the calls of ``send``, until the exit."""
        try:
            async with self._uploads.running() as self._background:
                yield
        finally:
            if self._background:
                self._causes.set_uploads(None)
            self._background = None

    async def send(self, is_due: Callable[[int, LoggedChange], bool]) -> bool:
        """Attempt one transaction. Return False if no change can be sent now."""
        await self._end_jobs()
        self._log.skip_superseded()
        window = await self._pauses.sendable(2 * CHANGES_MAX)
        state = LocalState(self._local)
        items = [item for unit in self._units(state, window, is_due) for item in unit]
        if not items:
            return False
        if uncompared := self._repositories.uncompared(items):
            await self._repositories.compare(*uncompared)
            self._survey.forget_entries()
            return True

        def planner(facts: Facts) -> Plan:  # programs can change the log between the calls
            state = LocalState(self._local)
            return plan(self._setting, state, facts, self._units(state, window, is_due), before)

        inodes = {inode for item in items for inode in inodes_of(item.change, item.request)}
        # The planner compares the directory of a written file, and would ask for it separately.
        inodes.update(entry[0] for item in items for entry in state.entries_affected(item))
        before = PlannedEffects(await self._channel.first_inode())
        async with AsyncExitStack() as locks:
            # Locked before the survey, so that no append falls between the plan and its sending.
            if items[0].change.is_append and self._attempts[items[0].number]:
                await self._stop_appends(items[0].subject, locks)
            made = await self._survey.plan(inodes, planner)
            lost_race = self._survey.lost_race
            if self._repositories.rejects(made):
                return True
            if made.failed is not None:
                self._withdraw(*made.failed)
            elif lost_race and made.steps and made.steps[0].change not in self._setting.contended:
                await self._refused(made, lost_race, trio.current_time())
            else:
                await self._attempt(made)
        return True

    async def _end_jobs(self) -> None:
        """Release the changes whose uploads have ended in the background."""
        while self._background and (job := self._background.take_ended()):
            self._update_holds()
            if job.error is None:
                self._causes.resume()  # the changes that were blocked may free space
            elif isinstance(job.error, RefusedError):
                log.info("an upload has failed: %s", job.error)
                await self._blame(job.plan, job.error.step, job.error, job.began_s)
            else:
                raise job.error

    def _update_holds(self) -> None:
        self._causes.set_uploads(self._background or None)

    async def _stop_appends(self, inode: int, locks: AsyncExitStack) -> None:
        """Try to take the append lock for a merge, which would lose every race with a busy
        appender. The guards make the transaction safe without the lock too."""
        remote = self._setting.numbers.to_remote(inode)
        wait_ms = self._core.meta.round_trip().timeout_ms(
            APPEND_LOCK_TIMEOUT_MS, APPEND_LOCK_ROUND_TRIPS
        )
        with trio.move_on_after(wait_ms / 1000), suppress(TideError):
            file = self._core.files.get((await self._core.metadata.fetch(remote)).attributes)
            await locks.enter_async_context(self._core.locks.appender.stopped(file))

    async def compare_open(self, files: FileSet) -> None:
        """Fork an open set at once if it has changed remotely, because the program's next write
        would mix the two versions."""
        for _ in range(ATTEMPTS_MAX):
            await self._channel.recover()
            before = PlannedEffects(await self._channel.first_inode())
            now_ns = self._core.clock.wall_ns()
            planner = partial(self._plan_open, files, before, now_ns)
            if await self._attempt(await self._survey.plan([files.directory], planner)):
                return

    def _plan_open(self, files: FileSet, before: PlannedEffects, now_ns: int, facts: Facts) -> Plan:
        return plan_open_set(self._setting, LocalState(self._local), facts, files, before, now_ns)

    def _units(
        self, state: LocalState, window: list[int], is_due: Callable[[int, LoggedChange], bool]
    ) -> list[Unit]:
        """The first units that fit into one transaction."""
        units: list[Unit] = []
        count = inline_bytes = uploaded_bytes = awaited_bytes = 0
        for unit in units_of(
            state, list(filter(state.log.has, window)), self._changes_max, self._pauses.blocked
        ):
            count += len(unit)
            written = (item.subject for item in unit if isinstance(item.request, Publish))
            for container in filter(None, map(self._containers.newest, written)):
                if container.data.end <= INLINE_MAX_BYTES:
                    inline_bytes += container.data.end
                else:
                    uploaded_bytes += container.data.bytes
                awaited_bytes += _awaited_bytes(container)
            is_full = (
                count > self._changes_max
                or inline_bytes > self._inline.bytes
                or uploaded_bytes > UPLOADED_MAX_BYTES
                or awaited_bytes > self._awaited.bytes
            )
            # The first unit is taken whatever its size, or it would block the log forever.
            if (
                (units and is_full)
                or not is_due(unit[0].number, unit[0].change)
                or any(item.change.is_in_doubt for item in unit)
                or self._pauses.classified.takes_back(state, unit)
            ):
                break
            units.append(unit)
            if len(units) == self._units_max:
                break
        return units

    async def _attempt(self, plan: Plan) -> bool:
        """Apply a plan that was just made. Return whether that has succeeded."""
        began_s = trio.current_time()
        if _is_too_large(plan):
            self._shrink(plan)
            return False
        sources = [data for step in plan.steps if (data := self._containers.newest(step.source))]
        # ``prepared`` must capture the data without yielding. Any wait may outdate the plan, so the
        # caller makes a new one.
        for container in sources:
            if container.write_lock.locked():
                async with container.write_lock:
                    return False
        # A later change that was merged into one of these would leave the log with it, unsent.
        self._send_progress.freeze(
            number for outcome in plan.outcomes for number in outcome.effects.changes
        )
        seen = {guard.inode: self._survey.attributes(guard.inode) for guard in plan.guards}
        try:
            with self._awaited.step(sum(map(_awaited_bytes, sources))):
                async with self._uploads.prepared(plan, seen) as prepared:
                    await self._send(plan, prepared)
        except DeferredError:
            self._update_holds()
            return False
        except TideError as error:
            if not isinstance(error, RefusedError) and error.code not in OUTDATED:
                raise
            log.info("a transaction is refused: %s", error)
            await self._refused(plan, error, began_s)
            return False
        finally:
            # With stored effects the transaction is in doubt: its changes stay frozen until
            # ``Channel.recover`` has its outcome.
            if not self._send_progress.channel.effects:
                self._send_progress.sent()
        self._survey.applied(plan)
        planned = plan.outcomes[-1].unit + 1 if plan.outcomes else UNITS_MAX
        # A unit can need several steps. Growing beyond what fits at this plan's ratio would make
        # the next plan too large, and waste it.
        fitting = planned * REINTEGRATED_AT_ONCE_MAX // max(1, len(plan.steps))
        self._units_max = min(2 * self._units_max, max(self._units_max, fitting), UNITS_MAX)
        self._changes_max = CHANGES_MAX
        return True

    async def _send(self, plan: Plan, prepared: Prepared) -> None:
        async with watching(self._core.meta, plan):
            with self._inline.step(sum(len(data) for _, data in prepared.values())):
                await self._channel.send(plan, prepared)

    def _shrink(self, plan: Plan) -> None:
        if plan.outcomes[-1].unit:
            self._units_max = (plan.outcomes[-1].unit + 1) // 2
        elif self._changes_max > 1:
            self._changes_max //= 2
        else:
            self._setting.refusals[plan.steps[0].change] = TideError(
                Code.TOO_LARGE, "it needs too many requests at once"
            )

    async def _refused(self, plan: Plan, error: TideError, began_s: float) -> None:
        step = error.step if isinstance(error, RefusedError) else None
        if error.code in OUTDATED:
            self._survey.doubt()
        # If the error names no step, repeated halving isolates the refused unit.
        unit = next(
            (outcome.unit for outcome in plan.outcomes if step in outcome.steps),
            (plan.outcomes[-1].unit + 1) // 2,
        )
        self._units_max = max(1, unit)
        lacks_space = step is not None and error.code in NO_SPACE
        self._postponed += lacks_space
        if plan.steps and (not unit or (lacks_space and self._postponed >= POSTPONED_MAX)):
            await self._blame(plan, step, error, began_s)

    async def _blame(self, plan: Plan, step: Step | None, error: TideError, began_s: float) -> None:
        """React to the refusal of a step; None: of the first unit."""
        change = (step or plan.steps[0]).change
        setting = self._setting
        if error.code in OUTDATED:
            self._attempts[change] += 1
            attempts = self._attempts[change]
            if attempts >= ATTEMPTS_MAX:
                setting.contended.add(change)
            if attempts <= ATTEMPTS_MAX or (step is None and error.code is not Code.STALE_HANDLE):
                await trio.sleep(exact_delay(attempts, PAUSE_MS, PAUSE_MAX_MS) / 1000)
                return
        made = [
            planned.request
            for planned in plan.steps
            if planned.change == change and isinstance(planned.request, CREATING_CHANGES)
        ]
        if error.code in NO_SPACE:
            self._postponed = 0
            if self._log.has(change):
                self._causes.pause(change, _near(plan, change), error, began_s)
        elif error.code is Code.NOT_PERMITTED and made and change not in setting.owners:
            try:
                setting.owners[change] = await limited_owner(
                    self._core.meta, _near(plan, change), made[-1]
                )
            except TideError as denied:
                if denied.code in UNREACHABLE:
                    raise
                setting.refusals[change] = error
        else:
            setting.refusals[change] = error


def _awaited_bytes(container: Container) -> int:
    return container.data.bytes if INLINE_MAX_BYTES < container.data.bytes <= LARGE_BYTES else 0


def _near(plan: Plan, change: int) -> int:
    """An existing remote inode in the volume of a change."""
    request: Any = next(step.request for step in plan.steps if step.change == change)
    return plan.existing_near(getattr(request, "parent", 0) or request.inode)


def _is_too_large(plan: Plan) -> bool:
    steps = plan.steps
    return (
        len(steps) > REINTEGRATED_AT_ONCE_MAX
        or sum(1 + len(guard.entries) for guard in plan.guards) > GUARDS_MAX
        or sum(len(step.ancestors) for step in steps) > ANCESTORS_MAX
        or sum(len(step.request.value) for step in steps if isinstance(step.request, SetXattr))
        > REINTEGRATED_BYTES_MAX // 2
    )
