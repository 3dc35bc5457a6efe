"""Finds the companions that other clients have created beside locally changed files.

A database that was locally removed, renamed or overwritten shows no sign of being the main file of
a set (`client/coda/disconnected/file_sets.py`). Its journal may exist only on the servers.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from ....fs.attributes import Attributes
from ..disconnected.file_sets import SUFFIXES, FileSet
from ..disconnected.inode_numbers import InodeNumbers
from ..disconnected.local import Local
from ..disconnected.logged import EntryKey
from ..disconnected.records import LoggedChange
from .groups import entries_affected
from .queries import Queries, each

LISTED_MAX = 2_000
"""In a directory with more names, each possible companion is looked up."""


class RemoteSets:
    """Checks each directory once per session, and only if it has changed remotely."""

    def __init__(self, local: Local, numbers: InodeNumbers, queries: Queries) -> None:
        self._log, self._tree = local.log, local.tree
        self._numbers = numbers
        self._queries = queries
        self._done: set[int | EntryKey] = set()
        """The directories and entries that need no further check."""

    def entries(self, changes: Iterable[LoggedChange]) -> set[EntryKey]:
        """The entries of these changes that need a check."""
        entries = {dentry for one in changes for dentry in entries_affected(self._tree, one)}
        return {
            dentry
            for dentry in entries - self._done
            if dentry[0] not in self._done and not self._numbers.is_local_only(dentry[0])
        }

    async def find(self, entries: set[EntryKey], now: Mapping[int, Attributes]) -> None:
        """Record the sets of these entries. ``now``: the remote attributes of their directories."""
        directories = {directory for directory, _ in entries}
        listed, large = [], set()
        for directory in sorted(directories):
            remote = now.get(directory)
            if remote is None or self._tree.was_listed(directory, remote.data_version):
                self._done.add(directory)
            elif remote.size <= LISTED_MAX:
                listed.append(directory)
            else:
                large.add(directory)
        await each(self._list, listed)
        await each(self._look_up, sorted(dentry for dentry in entries if dentry[0] in large))

    async def _list(self, directory: int) -> None:
        for name in await self._queries.names(self._numbers.to_remote(directory)):
            for suffix in SUFFIXES:
                if name.endswith(suffix):
                    self._add((directory, name.removesuffix(suffix)))
        self._done.add(directory)

    async def _look_up(self, dentry: EntryKey) -> None:
        for _, name in FileSet(*dentry, SUFFIXES).companions:
            if await self._queries.lookup(self._numbers.to_remote(dentry[0]), name):
                self._add(dentry)
        self._done.add(dentry)

    def _add(self, main: EntryKey) -> None:
        if self._log.sets.of(main) is None:
            self._log.sets.add(FileSet(*main, SUFFIXES))
