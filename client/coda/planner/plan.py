"""The planner: a pure function from the base, local and remote states to a transaction.

The bases and the local state are the offline log and the local tree; the remote state is ``Facts``.
Each logged change is replayed on a working copy of the remote state (`working_copy.py`). It becomes
the same request if it commutes with what other clients have done, and a conflict otherwise.
"""

from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from ....fs.errors import Code, ErrorData, TideError
from ....fs.messages.meta import Link, Publish, Rename
from ....fs.messages.modlog import Guard
from ..disconnected.file_sets import FileSet
from ..disconnected.inode_numbers import InodeNumbers
from ..tree.records import EntryKey, entries_of
from .attribute_rules import change_attributes
from .cache_rules import RewrittenCache, give_way
from .content_rules import ContentRules
from .draft import Draft
from .facts import Facts
from .moved_volumes import is_in_moved_volume
from .name_rules import NameRules
from .placement import Placement
from .refusals import Refusals
from .units import Item, LocalState, Unit
from .working_copy import Contents, PlannedEffects, PlannedOutcome, Step


@dataclass
class Setting:
    """The further inputs of the planner. ``refusals``, ``owners`` and ``contended`` have what
    earlier attempts have shown, by the number of the change."""

    host: str
    numbers: InodeNumbers
    contents: Callable[[int], Contents | None]
    refusals: dict[int, TideError] = field(default_factory=dict)
    owners: dict[int, tuple[int, int]] = field(default_factory=dict)
    contended: set[int] = field(default_factory=set)
    exclusive: Container[int] = ()
    """The changes that fail instead of becoming conflicts (`disconnected/exclusive.py`)."""
    rewritten_caches: dict[int, dict[EntryKey, RewrittenCache]] = field(default_factory=dict)
    """By control directory, the result of its last comparison."""


class Plan(NamedTuple):
    """One transaction. It is valid only if ``Facts.open`` is empty."""

    guards: list[Guard]
    outcomes: list[PlannedOutcome]
    progress: PlannedEffects
    watched: dict[int, list[Guard]]
    """By change, the guards that leases must stand in for, because they are too many."""
    failed: tuple[int, TideError] | None = None
    """An ``exclusive`` change that fails, and its error. The plan must then not be sent."""

    @property
    def steps(self) -> list[Step]:
        """All requests, in order."""
        return [step for outcome in self.outcomes for step in outcome.steps]

    def existing_near(self, number: int) -> int:
        """A remote inode, or the existing directory below which the plan creates it."""
        while number in self.progress.created:
            number = self.progress.created[number]
        return number


def plan(
    setting: Setting, local: LocalState, facts: Facts, units: Sequence[Unit], before: PlannedEffects
) -> Plan:
    """Plan units of the log."""
    refusals = dict(setting.refusals)
    while True:
        planner = _Planner(setting, local, facts, before, refusals)
        try:
            for at, unit in enumerate(units):
                planner.add(at, unit)
        except TideError as error:  # a rule foresees a refusal, which can undo earlier steps
            if facts.open:
                return planner.result()
            if planner.draft.change in refusals:
                raise
            refusals[planner.draft.change] = error
        else:
            return planner.result()


def plan_open_set(
    setting: Setting,
    local: LocalState,
    facts: Facts,
    files: FileSet,
    before: PlannedEffects,
    now_ns: int,
) -> Plan:
    """Plan the conflict of an open file set that has no logged change, if it has one."""
    planner = _Planner(setting, local, facts, before, {})
    planner.draft.time_ns = now_ns
    try:
        planner.contents.compare_set(files)
    except TideError:  # the next logged change of the set is refused and listed
        return Plan([], [], before, {})
    planner.draft.finish()
    return planner.result()


class _Planner:
    def __init__(
        self,
        setting: Setting,
        local: LocalState,
        facts: Facts,
        before: PlannedEffects,
        refusals: dict[int, TideError],
    ) -> None:
        self.draft = draft = Draft(local, setting.numbers, setting.contents, facts, before.copy())
        placement = Placement(draft, setting.host, setting.owners)
        self.contents = ContentRules(draft, placement, setting.contended)
        self._setting = setting
        self._placement = placement
        self._failed: tuple[int, TideError] | None = None
        self._names = NameRules(draft, placement)
        self._refusals = Refusals(draft, refusals)

    def add(self, at: int, unit: Unit) -> None:
        draft = self.draft
        refused = self._refusals.spread(unit)
        draft.unit = at
        for item in sorted(unit, key=draft.local.position):
            if item.number in draft.progress.done:
                continue
            draft.change, draft.time_ns = item.number, item.change.time_ns
            draft.moment = item.change.moment
            draft.may_watch = item.number not in self._setting.contended
            if item.number in self._setting.exclusive and (error := self._error_of(item, refused)):
                self._failed = self._failed or (item.number, error)
            if is_in_moved_volume(draft, item):
                self._refusals.refuse_moved(item)
            elif item.number in refused:
                self._refusals.refuse(item, refused[item.number], refused)
            else:
                self.contents.compare_sets(item)
                if item.number not in draft.progress.done and not self._refusals.withholds(item):
                    self._apply(item)
            draft.consume([item])
            draft.finish()
        if not refused and self.contents.complete_sets():
            draft.finish()

    def _error_of(self, item: Item, refused: dict[int, TideError]) -> TideError | None:
        """Why an exclusive change cannot have its name."""
        if is_in_moved_volume(self.draft, item):
            detail = "the volume has moved to another cluster"
            return TideError(Code.STALE_HANDLE, detail, data=ErrorData(is_moved=True))
        if item.number in refused:
            return refused[item.number]
        entry = entries_of(item.request)[-1]
        if self._placement.find_directory(entry[0]) and self.draft.lookup(entry) is not None:
            return TideError(Code.EXISTS, "another client has created the name")
        return None

    def _apply(self, item: Item) -> None:
        for rewritten in self._setting.rewritten_caches.values():
            give_way(self.draft, item, rewritten)
        if item.sets_attributes:
            change_attributes(self.draft, item)
        elif isinstance(item.request, Publish):
            self.contents.publish(item)
        elif item.change.made:
            self._names.create(item)
        elif isinstance(item.request, Link):
            self._names.link(item)
        elif isinstance(item.request, Rename):
            if item.change.displaced != item.subject:  # else it has no effect, but was in doubt
                self._names.rename(item)
        else:
            self._names.remove(item)

    def result(self) -> Plan:
        """The plan, without data for the temporary files that it removes itself."""
        draft = self.draft

        def is_needed(step: Step) -> bool:
            return (
                not isinstance(step.request, Publish)
                or draft.progress.inodes[step.request.inode].links > 0
            )

        outcomes = [
            outcome._replace(steps=list(filter(is_needed, outcome.steps)))
            for outcome in draft.outcomes
        ]
        sent = {step.change for outcome in outcomes for step in outcome.steps}
        guards = draft.guards
        watched = {change: guards.watched[change] for change in guards.watched if change in sent}
        return Plan(list(guards.by_inode.values()), outcomes, draft.progress, watched, self._failed)
