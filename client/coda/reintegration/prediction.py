"""Predicts the outcome of sending the logged changes now, without changing anything."""

from itertools import islice, takewhile

from ....fs.limits import REINTEGRATED_AT_ONCE_MAX
from ....fs.messages.meta import (
    Rename,
)
from ..disconnected.local import Local
from ..disconnected.wording import Planned, described
from ..planner.facts import Facts
from ..planner.plan import Plan, Setting, plan
from ..planner.units import LocalState, units_of
from ..planner.working_copy import PlannedEffects
from ..tree.records import FIRST_LOCAL_INODE, LoggedChange, inodes_of, request_of, subject_of
from ..tree.tree import path_of
from .survey import Survey

LATER_MAX = 16
"""The number of later changes of an inode that are searched for a rename."""


class ConflictForecast:
    """Runs the planner over the log, as the sender would, and retains only the conflicts."""

    def __init__(self, local: Local, setting: Setting) -> None:
        self._local = local
        self._log = local.log
        self._tree = local.tree
        self._setting = setting
        self._progress = PlannedEffects(FIRST_LOCAL_INODE // 2)
        self._planned = 0
        self._conflicts: dict[int, str] = {}

    async def describe(self, survey: Survey, first: int, count: int) -> list[Planned]:
        """Describe ``count`` changes, skipping ``first`` changes."""
        page = self._log.behind(first, count)
        while page and self._planned < max(page) and await self._plan_next(survey):
            pass
        return [
            described(
                self._tree,
                change,
                request_of(change),
                self._conflicts.get(number, ""),
                self._path_then(change),
            )
            for number, change in page.items()
        ]

    async def _plan_next(self, survey: Survey) -> bool:
        window = dict(islice(self._log.all(self._planned), 2 * REINTEGRATED_AT_ONCE_MAX))
        if not window:
            return False
        last = max(islice(window, REINTEGRATED_AT_ONCE_MAX))

        def planner(facts: Facts) -> Plan:
            state = LocalState(self._local)
            numbers = list(filter(self._log.has, window))
            units = units_of(state, numbers, REINTEGRATED_AT_ONCE_MAX, self._progress.done)
            return plan(
                self._setting,
                state,
                facts,
                list(takewhile(lambda unit: unit[0].number <= last, units)),
                self._progress,
            )

        inodes = {
            inode for change in window.values() for inode in inodes_of(change, request_of(change))
        }
        planned = await survey.plan(inodes, planner)
        for outcome in planned.outcomes:
            if details := [listed.conflict.detail for listed in outcome.effects.conflicts]:
                self._conflicts[min(outcome.effects.changes)] = "; ".join(details)
        self._progress = planned.progress
        self._planned = last
        return True

    def _path_then(self, change: LoggedChange) -> str:
        """The path of an inode at the time of a change, if a later rename moves the inode."""
        own = self._log.trail(subject_of(change, request_of(change))).own
        path = ""
        for later in map(self._log.change, sorted(own, reverse=True)[:LATER_MAX]):
            if later == change:
                return path
            if isinstance(request := request_of(later), Rename):
                path = path_of(self._tree, (request.parent, request.name))
        return ""
