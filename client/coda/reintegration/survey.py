"""Answers the planner's questions about the remote state (``Facts``)."""

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any

from ....fs.attributes import Attributes, Kind
from ....fs.concurrent_calls import each
from ....fs.errors import Code, TideError
from ....fs.limits import READDIR_ENTRIES_MAX
from ....fs.messages.meta import ReadLink
from ...merge.appends import Shape
from ..disconnected.inode_numbers import InodeNumbers
from ..planner.facts import Ask, Facts, Question
from ..planner.plan import Plan
from ..planner.units import LocalFacts
from .queries import AT_ONCE, UNREACHABLE, Queries
from .upload import Uploads

LISTED_PER_QUESTION = READDIR_ENTRIES_MAX // AT_ONCE
LOCAL_READS_MAX = 8
"""A plan has lost the race with a local appender that has outrun this many reads."""
UNREADABLE: dict[Ask, Any] = {
    Ask.XATTRS: {},
    Ask.PARENTS: [],
    Ask.LOCAL_SHAPE: Shape.OTHER,
    Ask.THEIR_ADDITION: Shape.OTHER,
}
"""The answers about what cannot be read, unless they are False."""


class Survey:
    """The facts for a series of plans. The entries of a directory stay known for as long as only
    these plans change its version."""

    def __init__(
        self, queries: Queries, uploads: Uploads, local: LocalFacts, numbers: InodeNumbers
    ) -> None:
        self.facts = Facts()
        self.lost_race: TideError | None = None
        """Set if a remote file changed while it was compared for the last plan."""
        self._queries = queries
        self._meta = queries.meta
        self._uploads = uploads
        self._log = local.log
        self._tree = local.tree
        self._numbers = numbers
        self._versions: dict[int, int] = {}
        self._trusts_cache = True
        self._ever_listed: set[int] = set()

    async def plan(self, inodes: Iterable[int], planner: Callable[[Facts], Plan]) -> Plan:
        """Call the planner until it has no questions. ``inodes``: local inodes that it needs.

        If a volume moves meanwhile, the facts are read again. Beside the earlier ones, its inodes
        would seem to be removed.
        """
        needed = list(inodes)
        self.facts.moved.clear()
        while True:
            before = len(self.facts.moved)
            try:
                plan = await self._plan(needed, planner)
            except TideError as error:
                if not error.is_volume_gone:
                    raise
            else:
                if len(self.facts.moved) == before:
                    return plan

    async def _plan(self, inodes: Iterable[int], planner: Callable[[Facts], Plan]) -> Plan:
        facts = self.facts
        self.lost_race = None
        facts.answers.clear()
        await self._fetch(filter(None, map(self._numbers.existing, inodes)))
        local_reads = 0
        while True:
            facts.open.clear()
            plan = planner(facts)
            if not facts.open:
                return plan
            if missing := [question[1] for question in facts.open if question[0] is Ask.ATTRIBUTES]:
                await self._fetch(missing)
            elif all(question[0] is Ask.LOCAL_SHAPE for question in facts.open):
                local_reads += 1
                await self._read_local(gives_up=local_reads > LOCAL_READS_MAX)
            else:
                await each(self._answer, await self._without_listed(list(facts.open)), AT_ONCE)

    async def _read_local(self, *, gives_up: bool) -> None:
        """Answer the questions about files that have grown during the survey. No appender can run
        meanwhile if their data is in the page cache."""
        if gives_up:
            self.facts.answers.update(dict.fromkeys(self.facts.open, Shape.OTHER))
            self.lost_race = TideError(Code.LAYOUT_CHANGED, "a local file keeps growing")
            return
        for question in self.facts.open:
            await self._answer(question)

    def attributes(self, number: int) -> Attributes:
        """The attributes of a remote inode that the last plan guards."""
        seen: Attributes = self.facts.answers[Ask.ATTRIBUTES, number]
        return seen

    def applied(self, plan: Plan) -> None:
        """Record the entries that a plan has changed."""
        for number, now in plan.progress.inodes.items():
            if now.kind is Kind.DIRECTORY:
                self._versions[number] = now.data_version
                if number in plan.progress.created:
                    self.facts.listed.add(number)
        for (directory, name), inode in plan.progress.entries.items():
            self.facts.entries.setdefault(directory, {})[name] = inode
        for outcome in plan.outcomes:
            self.facts.as_cached -= {*map(self._numbers.to_remote, outcome.effects.diverged)}

    def doubt(self) -> None:
        """Ask the servers for every entry from now on."""
        self._trusts_cache = False
        self.forget_entries()

    def forget_entries(self) -> None:
        """Forget the entries of all directories, because the log was changed without a plan."""
        self._versions.clear()

    async def _fetch(self, inodes: Iterable[int]) -> None:
        numbers = {inode: inode for inode in inodes}
        found = await self._queries.attributes(numbers, self.facts.moved)
        for number in numbers:
            self._learn(number, found.get(number))

    def _learn(self, number: int, now: Attributes | None) -> None:
        facts = self.facts
        if facts.answers.setdefault((Ask.ATTRIBUTES, number), now) is not now or now is None:
            return
        if now.kind is Kind.DIRECTORY and self._versions.get(number) != now.data_version:
            self._versions[number] = now.data_version
            facts.entries.pop(number, None)
            facts.listed.discard(number)
            facts.as_cached.discard(number)
            is_listed = self._tree.was_listed(self._numbers.to_local(number), now.data_version)
            if self._trusts_cache and is_listed:
                facts.as_cached.add(number)

    async def _without_listed(self, questions: list[Question]) -> list[Question]:
        """List the directories for which that takes fewer round trips than the lookups. Return the
        remaining questions. The lookups of later plans count until a listing has become stale."""
        asked = Counter(question[1] for question in questions if question[0] is Ask.ENTRY)

        async def read(directory: int) -> None:
            size = self.facts.answers[Ask.ATTRIBUTES, directory].size
            logged = self._log.trail(self._numbers.to_local(directory)).count
            expected = max(asked[directory], 0 if directory in self._ever_listed else logged)
            if (
                size <= LISTED_PER_QUESTION * expected
                and (found := await self._queries.listing(directory)) is not None
            ):
                self.facts.entries[directory] = {
                    name: attributes.inode for name, attributes in found.items()
                }
                self.facts.listed.add(directory)
                self._ever_listed.add(directory)

        await each(read, list(asked), AT_ONCE)
        return [
            question
            for question in questions
            if question[0] is not Ask.ENTRY or question[1] not in self.facts.listed
        ]

    async def _answer(self, question: Question) -> None:
        kind, inode, *more = question
        if kind is Ask.ENTRY:
            found = await self._queries.lookup(inode, *more)
            self.facts.entries.setdefault(inode, {})[more[0]] = found.inode if found else 0
            if found is not None:
                self._learn(found.inode, found)
            return
        if kind is Ask.HAS_MOVED:
            self.facts.answers[question] = await self._queries.may_have_moved(inode)
            return
        try:
            self.facts.answers[question] = await self._ask(kind, inode, more)
        except TideError as error:
            if error.code in UNREACHABLE or error.is_volume_gone:
                raise
            if error.code is Code.LAYOUT_CHANGED:
                self.lost_race = error
            # What cannot be read counts as different. If the inode is gone, its guard fails.
            self.facts.answers[question] = UNREADABLE.get(kind, False)

    async def _ask(self, kind: Ask, inode: int, more: list[Any]) -> Any:
        if kind is Ask.XATTRS:
            return await self._queries.xattrs(inode)
        if kind is Ask.TARGET:
            return (await self._meta.call(ReadLink(inode))).target
        if kind is Ask.LOCAL_SHAPE:
            return Shape.of(await self._uploads.read_local(inode, *more[1:]))
        now = self.facts.answers[Ask.ATTRIBUTES, inode]
        if kind is Ask.THEIR_ADDITION:
            return await self._their_addition(now, *more)
        if kind is Ask.PARENTS:
            return await self._queries.parents(now, *more)
        return await self._uploads.starts_alike(now, more[0], more[2])

    async def _their_addition(self, now: Attributes, inode: int, start: int, end: int) -> Shape:
        arrived = await self._uploads.read_local(inode, start, end)
        added = await self._uploads.read_remote(now, start)
        return Shape.EMPTY if arrived and added.endswith(arrived) else Shape.of(added)
