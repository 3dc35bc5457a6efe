"""Deletes orphans, the inodes without a name, as soon as no session has them open.

After a failover no orphan is deleted until the open files are known. Only *leftovers* are deleted
immediately, because no session can have them open: the chunks truncated from long files, and the
contents of removed snapshots. The staging file of an interrupted upload is retained for a limited
time, so that the upload can resume, unless its space is needed. That is recorded in memory only.

A program such as SQLite deletes a small file in each transaction. Such orphans share an entry if no
write can wait for their space: they have no chunks, and their volume has no quota.
"""

import logging
from collections.abc import Callable, Collection, Iterable
from itertools import islice

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import UPLOAD_RETENTION_MS, UPLOADS_RETAINED_MAX
from ..replication.driver import Driver
from ..state.entries import Reap
from ..state.machine import State
from .leases import Leases
from .open_files import OpenFiles

REAPED_AT_ONCE = 100
"""The most inodes in one entry. With snapshots, each takes about 0.15 ms of CPU."""
GATHER_MS = 100
"""How long after a deletion further orphans may wait for each other."""
GATHERED_MAX = 16
"""So many orphans are worth an entry."""
LEFTOVER_CHECK_MS = 1_000
"""The interval between checks for leftovers."""
RETRY_MS = 1_000
REAP_TIMEOUT_MS = 3_000
"""How long a new orphan is expected to release its space. A client reports a close after some 100
ms, or later under load."""


log = logging.getLogger(__name__)


class OrphanReaper:
    """Deletes orphans under one leader. ``now_ns`` is the leader's clock."""

    def __init__(
        self,
        state: State,
        driver: Driver,
        open_files: OpenFiles,
        leases: Leases,
        now_ns: Callable[[], int],
    ) -> None:
        self._state = state
        self._driver = driver
        self._open_files = open_files
        self._leases = leases
        self._now_ns = now_ns
        self._waiting: dict[int, None] = {}
        """The inodes to delete, in order of arrival."""
        self._gathered: set[int] = set()
        """Those of them that wait for further orphans."""
        self._work = trio.Event()
        self._is_urgent = False
        """Whether the work is more than new orphans. Other orphans have waited already."""
        self._uploads = RetainedUploads()
        self._swept = False
        self._orphaned_ns: int | None = None

    def orphaned(self, inode: int) -> None:
        """Handle an inode that has just lost its last name."""
        self.expect_space()
        self._queue([inode])

    def expect_space(self) -> None:
        """Record that an orphan is about to be deleted: see ``frees_space``."""
        self._orphaned_ns = self._now_ns()

    def reap(self, inodes: Iterable[int]) -> None:
        """Queue for deletion those of the inodes that are orphans and not in use."""
        if self._queue(inodes):
            self._is_urgent = True

    def _queue(self, inodes: Iterable[int]) -> bool:
        if not self._open_files.settled:
            return False
        found = [
            inode for inode in inodes if not self._is_in_use(inode) and self._state.is_orphan(inode)
        ]
        if found:
            self._waiting |= dict.fromkeys(found)
            self._work.set()
        return bool(found)

    def _is_in_use(self, inode: int) -> bool:
        if self._open_files.is_open(inode):
            return True
        if self._uploads.machine_of(inode) is None:
            return False
        inodes = self._state.tables.inodes
        found = inodes.get(inode)
        if (
            found is None or found.links or not (found.size or inodes.is_linkable(found))
        ):  # published
            self._uploads.discard(inode)
            return False
        return True

    @property
    def uploads(self) -> Collection[int]:
        """A live view of the staging files that are retained for any machine."""
        return self._uploads.inodes

    def is_retained_for(self, machine: int, inode: int) -> bool:
        """Whether an inode is a staging file that is retained for this machine."""
        return self._uploads.machine_of(inode) == machine

    def keep_upload(self, machine: int, session: int, inode: int) -> None:
        """Perform a ``KeepUpload``."""
        is_free = self._uploads.machine_of(inode) is None
        is_new = is_free and self._open_files.is_open_in(session, inode)
        if not (is_new or self.is_retained_for(machine, inode)) or not self._state.is_orphan(inode):
            raise TideError(Code.INVALID, f"inode {inode} is not an upload of this machine")
        self._open_files.open(session, inode)
        self.reap(self._uploads.retain(machine, inode, self._now_ns()))

    def discard_upload(self, machine: int, inode: int) -> None:
        """Perform a ``DiscardUpload``."""
        if self.is_retained_for(machine, inode):
            self.release_upload(inode)

    def release_upload(self, inode: int) -> None:
        """Stop retaining a staging file. Other inodes are ignored."""
        self.reap(self._uploads.discard(inode))

    def wake(self) -> None:
        """Wake the task, because there may be leftovers."""
        self._is_urgent = True
        self._work.set()

    def sweep(self) -> None:
        """Examine all orphans, once per term, as soon as the open files are known."""
        if self._open_files.settled and not self._swept:
            self._swept = True
            self.reap(self._state.orphans())

    @property
    def frees_space(self) -> bool:
        """Whether a file has just lost its last name and is not deleted yet. It counts against the
        quota until its deletion, which waits for the client to report the close."""
        if self._orphaned_ns is None:
            return False
        is_fresh = self._now_ns() - self._orphaned_ns < REAP_TIMEOUT_MS * 10**6
        orphans = self._state.tables.inodes.orphans()
        return is_fresh and any(orphan not in self._gathered for orphan in orphans)

    async def run(self) -> None:
        """Delete orphans and leftovers, until cancelled. Raises NOT_LEADER when the term ends."""
        while True:
            with trio.move_on_after(LEFTOVER_CHECK_MS / 1000):
                await self._work.wait()
            self.reap(self._uploads.expire(self._now_ns()))
            self._work = trio.Event()
            self._is_urgent = False
            has_orphans = bool(self._waiting)
            while self._waiting or self._state.has_leftovers():
                await self._reap_some()
            if has_orphans:
                await self._gather()

    async def _gather(self) -> None:
        """Collect the next orphans, until there is work that must not wait."""
        with trio.move_on_after(GATHER_MS / 1000):
            await self._work.wait()
            while self._may_wait():
                self._gathered.update(self._waiting)
                self._work = trio.Event()
                await self._work.wait()
        if self._gathered:
            self._gathered.clear()
            self._work.set()

    def _may_wait(self) -> bool:
        if self._is_urgent or len(self._waiting) >= GATHERED_MAX:
            return False
        tables = self._state.tables
        for inode in map(tables.inodes.get, self._waiting.keys() - self._gathered):
            if inode is None or inode.chunks or tables.quotas.kinds_in(inode.volume):
                return False
        return True

    async def _reap_some(self) -> None:
        """Delete one batch. Its inodes leave the queue before the entry is proposed, because they
        may be queued again before the reply: the entry itself orphans a file whose hour of trash
        has just been purged."""
        batch = list(islice(self._waiting, REAPED_AT_ONCE))
        for inode in batch:
            del self._waiting[inode]
        unused = [inode for inode in batch if not self._is_in_use(inode)]
        try:
            if unused or self._state.has_leftovers():
                await self._driver.perform(Reap(unused))
        except TideError as error:
            if error.code is Code.NOT_LEADER:
                raise
            log.warning("%d inodes cannot be deleted yet: %s", len(unused), error)
            self._waiting |= dict.fromkeys(unused)
            await trio.sleep(RETRY_MS / 1000)
        else:
            # An inode in the trash may be restored, and its holders still rely on their leases.
            inodes = self._state.tables.inodes
            self._leases.forget([orphan for orphan in unused if inodes.get(orphan) is None])


NS_PER_MS = 1_000_000


class RetainedUploads:
    """The retained staging files of each machine, identified by its access number. Methods that
    change the table return the inodes that they release."""

    def __init__(self) -> None:
        self._machines: dict[int, int] = {}
        """The machine of each inode."""
        self.inodes: Collection[int] = self._machines.keys()
        self._until_ns: dict[int, dict[int, int]] = {}
        """The expiry times by machine and inode, the earliest first."""

    def machine_of(self, inode: int) -> int | None:
        """The machine for which an inode is retained, or None."""
        return self._machines.get(inode)

    def retain(self, machine: int, inode: int, now_ns: int) -> list[int]:
        """Retain an inode from now on. If the machine has too many, its oldest is released."""
        self.discard(inode)
        self._machines[inode] = machine
        own = self._until_ns.setdefault(machine, {})
        own[inode] = now_ns + UPLOAD_RETENTION_MS * NS_PER_MS
        return self.discard(next(iter(own))) if len(own) > UPLOADS_RETAINED_MAX else []

    def discard(self, inode: int) -> list[int]:
        """Release an inode."""
        machine = self._machines.pop(inode, None)
        if machine is None:
            return []
        del self._until_ns[machine][inode]
        if not self._until_ns[machine]:
            del self._until_ns[machine]
        return [inode]

    def expire(self, now_ns: int) -> list[int]:
        """Release the inodes whose retention has expired."""
        expired: list[int] = []
        for own in list(self._until_ns.values()):
            while own and own[oldest := next(iter(own))] <= now_ns:
                expired += self.discard(oldest)
        return expired
