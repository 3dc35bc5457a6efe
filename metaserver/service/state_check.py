"""CheckState and RepairState: a member checks its state, and the leader logs the corrections."""

import logging
from collections.abc import Sequence
from typing import Any

import trio

from ...fs.errors import Code, TideError
from ...fs.messages.check import CheckState, StateChecked, StateFinding
from ...fs.messages.meta import Change
from ..replication.driver import Driver
from ..sessions.coherence import Coherence, perform_own
from ..state.check.finding import Finding, next_repairs
from ..state.check.invariants import findings
from ..state.tables.catalog import Tables
from ..storage.scan_view import ScanView

REPLY_WITHIN_S = 1.0
ABANDONED_S = 30.0
"""A check is cancelled if it is not polled for this long."""
FINDINGS_MAX = 10_000
"""A check stops at this many findings. Most follow from others, and disappear with their repair."""
FINDINGS_PER_REPLY = 500
REPAIRABLE = "`tidefs fsck --repair` corrects it"

log = logging.getLogger(__name__)


class _Run:
    """One check."""

    def __init__(self, number: int, term: int) -> None:
        self.number = number
        self.term = term
        """The member's term when the check began."""
        self.found: list[Finding] = []
        self.read: ScanView | None = None
        self.is_complete = False
        self.failure: TideError | None = None
        self.over = trio.Event()
        self.scope = trio.CancelScope()

    def examine(self, read: ScanView) -> None:
        """Collect the findings. Runs in a worker thread."""
        self.read = read
        for finding in findings(Tables(read)):
            self.found.append(finding)
            if len(self.found) == FINDINGS_MAX:
                return
        self.is_complete = True


class StateChecks:
    """Runs one check at a time, and retains the result of the last one."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._run = _Run(0, 0)
        self._run.over.set()
        self._ordered = trio.Event()

    async def run(self) -> None:
        """Run each requested check, until cancelled."""
        while True:
            await self._ordered.wait()
            self._ordered = trio.Event()
            run = self._run
            with run.scope:
                try:
                    await self._driver.confirm()  # the state then has all committed entries
                    self._driver.commit()
                    await self._driver.store.examine(run.examine)
                except TideError as error:
                    run.failure = error
            run.over.set()

    async def answer(self, request: CheckState) -> StateChecked:
        """Answer a ``CheckState``."""
        if request.run != self._run.number:
            if not self._run.over.is_set():
                raise TideError(Code.BUSY, "another check of this member's state is running")
            self._run = _Run(request.run, self._driver.term)
            self._ordered.set()
        run = self._run
        run.scope.deadline = trio.current_time() + ABANDONED_S
        with trio.move_on_after(REPLY_WITHIN_S):
            await run.over.wait()
        if run.failure is not None:
            raise run.failure
        is_over = run.over.is_set()
        page = run.found[request.known : request.known + FINDINGS_PER_REPLY]
        return StateChecked(
            run.read.rows if run.read else 0,
            run.read.total if run.read else 0,
            [_described(finding) for finding in page],
            is_over and request.known + len(page) == len(run.found),
            run.is_complete,
        )

    def repairs(self, run: int) -> Sequence[Change[Any]]:
        """Return the corrections from a check, only once. They are valid only in the term of the
        check, because another leader may have applied corrections since."""
        if run != self._run.number or self._run.term != self._driver.term:
            raise TideError(Code.INVALID, "check the state of this leader again first")
        repairs = next_repairs(self._run.found)
        self._run = _Run(0, 0)
        self._run.over.set()
        return repairs


def _described(finding: Finding) -> StateFinding:
    is_repairable = bool(finding.repair)
    remedy = REPAIRABLE if is_repairable else finding.remedy
    return StateFinding(finding.thing, finding.reason, remedy, is_repairable)


PROPOSED_AT_ONCE = 64
"""The number of corrections proposed at once, limited so that other requests are still served."""


class Corrections:
    """Applies corrections under one leader."""

    def __init__(self, driver: Driver, coherence: Coherence) -> None:
        self._driver = driver
        self._coherence = coherence

    async def apply(self, changes: Sequence[Change[Any]]) -> int:
        """Apply the corrections, and return how many succeeded. Records that have changed since the
        check are skipped."""
        applied = 0
        refused = []
        for start in range(0, len(changes), PROPOSED_AT_ONCE):
            outcomes: list[TideError | None] = []
            async with trio.open_nursery() as nursery:
                for change in changes[start : start + PROPOSED_AT_ONCE]:
                    nursery.start_soon(self._apply_one, change, outcomes)
            applied += outcomes.count(None)
            refused += [error for error in outcomes if error is not None]
        for error in refused:
            if error.code in (Code.NOT_LEADER, Code.NO_SPACE):
                raise error
            log.info("a correction of the state was not made: %s", error)
        log.warning("%d corrections of the state were made", applied)
        return applied

    async def _apply_one(self, change: Change[Any], outcomes: list[TideError | None]) -> None:
        """Apply one correction, after recalling the leases on what it changes."""
        try:
            await perform_own(self._driver, self._coherence, change)
        except TideError as error:
            outcomes.append(error)
        else:
            outcomes.append(None)
