"""Tracks the files without a name that are retained only for absent clients: those that silent
sessions have open, and interrupted uploads."""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import NamedTuple

from ...fs.messages.quotas import Owner, Used, charged_owners
from ..state.machine import State
from ..state.tables.inode import Inode
from .open_files import OpenFiles

SUMS_TTL_NS = 10**9
"""How long the sums may miss that a live session has opened or closed such a file."""


class RetainedFile(NamedTuple):
    """A file that is deleted when these silent sessions have ended, and it is not retained as an
    upload. Both may have happened already."""

    inode: Inode
    sessions: list[int]
    is_upload: bool

    @property
    def is_released(self) -> bool:
        return not (self.sessions or self.is_upload)

    @property
    def owners(self) -> tuple[Owner, ...]:
        return charged_owners(self.inode.volume, self.inode.uid, self.inode.gid)

    @property
    def used(self) -> Used:
        return Used(self.inode.stored_bytes, 1)


class RetainedSums:
    """The usage of retained files. A file of several sessions counts for each."""

    def __init__(self, files: Iterable[RetainedFile]) -> None:
        self.stored_bytes = 0
        self.by_owner: dict[Owner, Used] = defaultdict(Used)
        self.bytes_by_session: dict[int, int] = defaultdict(int)
        for file in files:
            self.stored_bytes += file.inode.stored_bytes
            for owner in file.owners:
                self.by_owner[owner] = self.by_owner[owner].plus(file.used)
            for session in file.sessions:
                self.bytes_by_session[session] += file.inode.stored_bytes

    def of(self, owner: Owner) -> Used:
        return self.by_owner.get(owner, Used())


class RetainedFiles:
    """The retained files under one leader. ``silent`` is a live view of the silent sessions, and
    ``uploads`` of the files that are retained without any session."""

    def __init__(
        self,
        state: State,
        open_files: OpenFiles,
        silent: Collection[int],
        uploads: Collection[int],
        now_ns: Callable[[], int],
    ) -> None:
        self._state = state
        self._open_files = open_files
        self._silent = silent
        self._uploads = uploads
        self._now_ns = now_ns
        self._orphans: set[int] = set()
        """The orphans that a silent session has or had open, and the released uploads."""
        self._sums: RetainedSums | None = None
        self._summed_ns = 0
        self._has_released = False

    def examine(self, inodes: Iterable[int]) -> None:
        """Examine the files of a session whose silence begins or ends, or a released upload."""
        self._orphans.update(filter(self._state.is_orphan, {*inodes} - self._orphans))
        self._sums = None

    def closed(self, inodes: Iterable[int]) -> None:
        """Handle files that no session has open any more."""
        if self._uploads and any(inode in self._uploads for inode in inodes):
            self._sums = None

    def orphaned(self, inode: int) -> None:
        """Handle an inode that has just lost its last name."""
        if self._silent and any(
            session in self._silent for session in self._open_files.holders(inode)
        ):
            self.examine([inode])

    @property
    def may_exist(self) -> bool:
        return bool(self._orphans or self._uploads)

    def all(self) -> Iterator[RetainedFile]:
        """The retained files at this moment, by number."""
        self._orphans = {*filter(self._state.is_orphan, self._orphans)}
        for number in sorted(self._orphans.union(filter(self._state.is_orphan, self._uploads))):
            sessions = self._open_files.holders(number)
            if all(session in self._silent for session in sessions):
                inode = self._state.tables.inodes.require(number)
                yield RetainedFile(inode, sessions, number in self._uploads)

    def is_under_quota(self) -> bool:
        """Whether a retained file, or one that was just released, may count against a quota."""
        volumes = {owner.volume for owner in self.sums().by_owner}
        tables = self._state.tables
        return self._has_released or any(
            tables.volumes.exists(volume) and tables.quotas.kinds_in(volume) for volume in volumes
        )

    def sums(self) -> RetainedSums:
        """The usage of the files that are not released. Cached, because statfs(2) needs it."""
        if self._sums is None or self._now_ns() - self._summed_ns >= SUMS_TTL_NS:
            files = list(self.all())
            self._sums = RetainedSums(file for file in files if not file.is_released)
            self._has_released = any(file.is_released for file in files)
            self._summed_ns = self._now_ns()
        return self._sums
