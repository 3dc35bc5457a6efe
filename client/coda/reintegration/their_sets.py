"""Finds the companions that other clients have created beside locally changed files.

A database that was locally removed, renamed or overwritten shows no sign of being the main file of
a set (`client/coda/disconnected/file_sets.py`). Its journal may exist only on the servers.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from ....fs.attributes import Attributes
from ..disconnected.file_sets import SUFFIXES, FileSet
from ..disconnected.inode_numbers import Numbers
from ..disconnected.local import Local
from ..disconnected.logged import Place
from ..disconnected.records import LoggedChange
from .groups import places_concerned
from .questions import Questions, each

LISTED_MAX = 2_000
"""In a directory with more names, each possible companion is looked up."""


class TheirSets:
    """Checks each directory once per session, and only if it has changed remotely."""

    def __init__(self, local: Local, numbers: Numbers, questions: Questions) -> None:
        self._log, self._tree = local.log, local.tree
        self._numbers = numbers
        self._questions = questions
        self._done: set[int | Place] = set()
        """The directories and entries that need no further check."""

    def places(self, changes: Iterable[LoggedChange]) -> set[Place]:
        """The entries of these changes that need a check."""
        places = {place for one in changes for place in places_concerned(self._tree, one)}
        return {
            place
            for place in places - self._done
            if place[0] not in self._done and not self._numbers.is_only_here(place[0])
        }

    async def find(self, places: set[Place], now: Mapping[int, Attributes]) -> None:
        """Record the sets of these entries. ``now``: the remote attributes of their directories."""
        directories = {directory for directory, _ in places}
        listed, large = [], set()
        for directory in sorted(directories):
            there = now.get(directory)
            if there is None or self._tree.was_listed(directory, there.data_version):
                self._done.add(directory)
            elif there.size <= LISTED_MAX:
                listed.append(directory)
            else:
                large.add(directory)
        await each(self._list, listed)
        await each(self._look_up, sorted(place for place in places if place[0] in large))

    async def _list(self, directory: int) -> None:
        for name in await self._questions.names(self._numbers.there(directory)):
            for suffix in SUFFIXES:
                if name.endswith(suffix):
                    self._add((directory, name.removesuffix(suffix)))
        self._done.add(directory)

    async def _look_up(self, place: Place) -> None:
        for _, name in FileSet(*place, SUFFIXES).companions:
            if await self._questions.lookup(self._numbers.there(place[0]), name):
                self._add(place)
        self._done.add(place)

    def _add(self, main: Place) -> None:
        if self._log.sets.of(main) is None:
            self._log.sets.add(FileSet(*main, SUFFIXES))
