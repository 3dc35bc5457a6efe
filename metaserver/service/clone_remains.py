"""Removes what clones leave: the temporary snapshots of ended sessions, and unfinished clones that
were deleted into the trash.

The leader does both with ordinary entries.
"""

import logging
from bisect import bisect_right
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import islice

import trio

from ...fs.concurrent_calls import each
from ...fs.errors import Code, TideError
from ...fs.messages.meta import RemoveDirectory
from ...fs.messages.own_snapshots import NONCE_BYTES
from ...fs.snapshot_inodes import TRASH_DIRECTORIES, inode_in
from ..replication.driver import Driver
from ..sessions.coherence import Coherence, perform_own
from ..state.entries import PurgeHour
from ..state.history import SnapshotRecord
from ..state.tables.trash_records import TrashDirectory
from .snapshot_schedule import SnapshotScheduler

NAMES_AT_ONCE = 200
RETRY_S = 10

_TEMPORARY = b"session:"
_SESSION_BYTES = 8

log = logging.getLogger(__name__)


def temporary_nonce(nonce: bytes, session: int) -> bytes:
    """The stored nonce of a snapshot that ends with a session. An owner's nonce is shorter."""
    return _TEMPORARY + nonce + session.to_bytes(_SESSION_BYTES, "big")


def _session_of(snapshot: SnapshotRecord) -> int:
    """0 for a permanent snapshot."""
    session = snapshot.nonce[len(_TEMPORARY) + NONCE_BYTES :]
    is_temporary = snapshot.nonce.startswith(_TEMPORARY) and len(session) == _SESSION_BYTES
    return int.from_bytes(session, "big") if is_temporary else 0


class CloneRemains:
    """Removes the remains under one leader, in tasks that exist only while there are any."""

    def __init__(self, driver: Driver, coherence: Coherence, scheduler: SnapshotScheduler) -> None:
        self._tables = driver.state.tables
        self._driver = driver
        self._coherence = coherence
        self._scheduler = scheduler
        self._nursery: trio.Nursery | None = None
        self._temporary: list[SnapshotRecord] = []
        self._examined_epoch = 0
        self._trashed: dict[int, None] = {}
        """The directories of the trash that are still to be purged."""
        self._is_purging = False

    def remove_in(self, nursery: trio.Nursery) -> None:
        """Begin with the snapshots of sessions that have ended under an earlier leader."""
        self._nursery = nursery
        self.examine_snapshots()

    async def _retried(self, what: str, work: Callable[[], Awaitable[None]]) -> None:
        while True:
            try:
                return await work()
            except TideError as error:
                if error.code is Code.NOT_LEADER:
                    raise
                log.warning("%s cannot be removed yet: %s", what, error)
            await trio.sleep(RETRY_S)

    # --- snapshots

    def examine_snapshots(self) -> None:
        """Call this when a session has ended, or a temporary snapshot was created."""
        if self._nursery is None:
            return
        snapshots = self._tables.history.list
        new = snapshots.live[bisect_right(snapshots.live, self._examined_epoch) :]
        self._examined_epoch = max(new, default=self._examined_epoch)
        known = [*self._temporary, *map(snapshots.at, new)]
        self._temporary = []
        for snapshot in filter(self._exists, filter(_session_of, known)):
            if self._tables.sessions.get(_session_of(snapshot)) is not None:
                self._temporary.append(snapshot)
            else:
                removal = partial(self._remove_snapshot, snapshot)
                self._nursery.start_soon(self._retried, "a temporary snapshot", removal)

    def _exists(self, snapshot: SnapshotRecord) -> bool:
        return self._tables.history.list.named(snapshot.directory, snapshot.name) == snapshot

    async def _remove_snapshot(self, snapshot: SnapshotRecord) -> None:
        if self._exists(snapshot):  # the next clone may have used the name again
            await self._scheduler.remove(snapshot.directory, snapshot.name)

    # --- the trash

    def purge(self, directory: int) -> None:
        """Purge a directory of the trash that has entries of an unfinished clone."""
        self._trashed[directory] = None
        if self._nursery is not None and not self._is_purging:
            self._is_purging = True
            self._nursery.start_soon(self._purge_all)

    async def _purge_all(self) -> None:
        while self._trashed:
            directory, _ = self._trashed.popitem()
            await self._retried("an unfinished clone", partial(self._purge_tree, directory))
        self._is_purging = False

    async def _purge_tree(self, top: int) -> None:
        """The deletion of the clone may continue meanwhile, and then reports the top again."""
        tree = self._tables.trash.tree
        path = [top]
        while path:
            directory = tree.directory(path[-1])
            if directory is None or not directory.entries:
                path.pop()
            elif full := await self._purge_entries(directory):
                path.append(full)
        directory = tree.directory(top)
        cookie = 0
        while directory is not None and (parent := tree.directory(directory.parent)) is not None:
            page = [*islice(tree.listing(parent, cookie), NAMES_AT_ONCE)]
            names = [name for name, entry in page if entry.is_directory and entry.target == top]
            if names or not page:
                await each(partial(self._remove_empty, parent), names)
                return
            cookie = page[-1][1].cookie
            await trio.lowlevel.checkpoint()

    async def _purge_entries(self, directory: TrashDirectory) -> int:
        """Purge some entries. Return a subdirectory that must be emptied first, or 0."""
        tree = self._tables.trash.tree
        files = []
        empty = []
        full = 0
        for name, entry in islice(tree.listing(directory, 0), NAMES_AT_ONCE):
            if not entry.is_directory:
                files.append((directory.number, entry.cookie))
            elif (below := tree.directory(entry.target)) is not None and below.entries:
                full = below.number
            else:
                empty.append(name)
        if not (files or empty or full):
            raise TideError(Code.DEVICE_ERROR, "the trash is damaged: run `tidefs fsck`")
        if files:  # without any, the entry would purge the whole hour
            await self._driver.perform(PurgeHour(directory.volume, directory.hour, tuple(files)))
        await each(partial(self._remove_empty, directory), empty, cancels=False)
        return full

    async def _remove_empty(self, parent: TrashDirectory, name: bytes) -> None:
        removal = RemoveDirectory(inode_in(TRASH_DIRECTORIES, parent.number), name)
        try:
            await perform_own(self._driver, self._coherence, removal)
        except TideError as error:
            if error.code not in (Code.NO_ENTRY, Code.NOT_EMPTY, Code.STALE_HANDLE):
                raise
