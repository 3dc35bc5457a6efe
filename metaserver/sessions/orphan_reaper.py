"""Deletes orphans: files without a name, as soon as no session has them open.

After a change of the leader nothing is deleted before it is known what is open. Only chunks that
were cut off from long files, and what removed snapshots had, go at once: nobody has those open.
The staging file of an interrupted upload stays for a limited time (`kept_uploads.py`).
"""

import logging
from collections.abc import Callable, Iterable
from itertools import islice

import trio

from ...fs.errors import Code, TideError
from ..replication.driver import Driver
from ..state.entries import Reap
from ..state.machine import State
from .kept_uploads import KeptUploads
from .leases import Leases
from .open_files import OpenFiles

REAPED_AT_ONCE = 100
"""With snapshots, each inode takes about 0.15 ms of CPU."""
LOOK_MS = 1_000
"""How often to look for such leftovers."""
RETRY_MS = 1_000
REAP_TIMEOUT_MS = 3_000
"""A client that closes a file says so some 100 ms later, or more under load."""

log = logging.getLogger(__name__)


class OrphanReaper:
    """Of one leader. ``now_ns`` is its clock."""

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
        """Inodes to delete, in the order in which they came."""
        self._work = trio.Event()
        self._uploads = KeptUploads()
        self._swept = False
        self._orphaned_ns: int | None = None

    def orphaned(self, inode: int) -> None:
        """An inode has just lost its last name."""
        self._orphaned_ns = self._now_ns()
        self.reap([inode])

    def reap(self, inodes: Iterable[int]) -> None:
        """Delete those of them that have no name, if no session has them open."""
        if not self._open_files.settled:
            return
        found = [
            inode for inode in inodes if not self._is_in_use(inode) and self._state.is_orphan(inode)
        ]
        if found:
            self._waiting |= dict.fromkeys(found)
            self._work.set()

    def _is_in_use(self, inode: int) -> bool:
        if self._open_files.is_open(inode):
            return True
        if self._uploads.machine_of(inode) is None:
            return False
        found = self._state.tables.inodes.get(inode)
        if found is None or not found.size:  # it was published
            self._uploads.discard(inode)
            return False
        return True

    def is_kept_for(self, machine: int, inode: int) -> bool:
        """Whether an inode is a kept staging file of a machine."""
        return self._uploads.machine_of(inode) == machine

    def keep_upload(self, machine: int, session: int, inode: int) -> None:
        """See ``KeepUpload``."""
        is_free = self._uploads.machine_of(inode) is None
        is_new = is_free and self._open_files.is_open_in(session, inode)
        if not (is_new or self.is_kept_for(machine, inode)) or not self._state.is_orphan(inode):
            raise TideError(Code.INVALID, f"inode {inode} is no upload of this machine")
        self._open_files.open(session, inode)
        self.reap(self._uploads.keep(machine, inode, self._now_ns()))

    def discard_upload(self, machine: int, inode: int) -> None:
        """See ``DiscardUpload``."""
        if self.is_kept_for(machine, inode):
            self.reap(self._uploads.discard(inode))

    def wake(self) -> None:
        """There may be leftovers."""
        self._work.set()

    def sweep(self) -> None:
        """Look at all orphans, once in a term, as soon as it is known what is open."""
        if self._open_files.settled and not self._swept:
            self._swept = True
            self.reap(self._state.orphans())

    @property
    def frees_space(self) -> bool:
        """Whether a file lost its last name a moment ago and is still there. It counts against the
        quota until it is deleted, which waits for the client to say that it has closed it."""
        if self._orphaned_ns is None:
            return False
        is_fresh = self._now_ns() - self._orphaned_ns < REAP_TIMEOUT_MS * 10**6
        return is_fresh and self._state.has_orphans()

    async def run(self) -> None:
        """For ever. NOT_LEADER when the term is over."""
        while True:
            with trio.move_on_after(LOOK_MS / 1000):
                await self._work.wait()
            self.reap(self._uploads.expire(self._now_ns()))
            self._work = trio.Event()
            while self._waiting or self._state.has_leftovers():
                await self._reap_some()

    async def _reap_some(self) -> None:
        """The inodes stop waiting before the entry is proposed, since they may come again until it
        is answered: the entry itself makes an orphan of a file whose bin has just been emptied."""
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
            self._leases.forget([one for one in unused if inodes.get(one) is None])
