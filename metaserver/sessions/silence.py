"""Decides which sessions become silent, and when a silent session ends.

See `docs/design/outages.md`. The open files of a silent session stay in ``OpenFiles``.
"""

import logging
from collections.abc import Callable, Iterator
from itertools import islice

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import SILENT_OPEN_FILES_MAX, SILENT_SESSION_MS, SILENT_SESSIONS_MAX
from ..replication.driver import Driver
from ..state.entries import EndSession, SilenceSession
from ..state.machine import State
from ..state.tables.inode import Inode
from ..state.versions import SILENT_SESSIONS
from .open_files import OpenFiles

POLL_S = 1.0
FREED_WITHIN_MS = 5_000
"""How long the chunkservers may take to delete a file, and to report the space."""
_MS = 10**6

log = logging.getLogger(__name__)


class Silence:
    """The silent sessions under one leader. ``now_ns`` is the leader's clock."""

    def __init__(
        self, state: State, driver: Driver, open_files: OpenFiles, now_ns: Callable[[], int]
    ) -> None:
        self._state = state
        self._driver = driver
        self._open_files = open_files
        self._now_ns = now_ns
        self._since_ns: dict[int, int] = {}
        """When each session fell silent, the earliest first."""
        self._excluded: set[int] = set()
        self._ending: dict[int, str] = {}
        """The sessions to end now, each with the reason."""
        self._work = trio.Event()
        self._freed_by_ns = 0
        for one in sorted(state.tables.sessions.silent.all(), key=lambda one: one.since_ns):
            self.began(one.record.session, state.totals.time_ns - one.since_ns)
        self.of_earlier_terms = frozenset(self._since_ns)

    # --- live sessions

    def exclude(self, session: int) -> None:
        """Let a session end with its lease, or now if it is silent."""
        self._excluded.add(session)
        if session in self._since_ns:
            self._end(session, "it was evicted")

    def applies_to(self, session: int) -> bool:
        """Whether a live session will become silent when its lease ends."""
        return self._state.totals.version >= SILENT_SESSIONS and session not in self._excluded

    def entry_for(self, session: int, *, has_resumed: bool) -> SilenceSession | EndSession:
        """The entry for the end of a session lease. ``has_resumed``: its open files are known."""
        if not self.applies_to(session):
            return EndSession(session, expired=True)
        if not has_resumed:
            return SilenceSession(session, [*islice(self._state.orphans(), SILENT_OPEN_FILES_MAX)])
        inodes = sorted(self._open_files.of(session), key=self._state.is_orphan, reverse=True)
        return SilenceSession(session, inodes[:SILENT_OPEN_FILES_MAX])

    # --- effects

    def began(self, session: int, age_ns: int = 0) -> None:
        """Record that a session is silent in the state."""
        self._since_ns[session] = self._now_ns() - age_ns
        for inode in self._state.tables.sessions.silent.open_inodes(session):
            self._open_files.open(session, inode)
        if session in self._excluded:
            self.exclude(session)
        self._work.set()

    def ended(self, session: int) -> None:
        """Forget a session that is neither live nor silent."""
        self._since_ns.pop(session, None)
        self._ending.pop(session, None)
        self._excluded.discard(session)

    # --- silent sessions

    def age_ms(self, session: int) -> int:
        """How long a session has been silent."""
        return (self._now_ns() - self._since_ns[session]) // _MS

    def is_ending(self, session: int) -> bool:
        return session in self._ending

    def held_files(self, session: int) -> Iterator[Inode]:
        """The files without a name that a session has open."""
        orphans = filter(self._state.is_orphan, self._open_files.of(session))
        return filter(None, map(self._state.tables.inodes.get, orphans))

    def _release(self, helps: Callable[[Inode], bool]) -> bool:
        """End the oldest session that holds a file whose deletion ``helps``, and that no live
        session has open. Return whether there is one."""
        for session in self._since_ns:
            for inode in filter(helps, self.held_files(session)):
                if all(one in self._since_ns for one in self._open_files.holders(inode.number)):
                    self._end(session, "the space of its deleted files is needed")
                    return True
        return False

    def release_disk_space(self) -> bool:
        """Release space for a write that full disks have refused. Return whether more space is
        about to be free."""
        if self._now_ns() >= self._freed_by_ns and self._release(lambda one: one.stored_bytes > 0):
            self._freed_by_ns = self._now_ns() + FREED_WITHIN_MS * _MS
        return self._now_ns() < self._freed_by_ns

    def release_quota(self, number: int, uid: int | None = None, gid: int | None = None) -> bool:
        """Release space for an inode that has exceeded a quota. ``uid`` and ``gid``: of the
        file that is to be created in it, or its new owners."""
        tables = self._state.tables
        wanted = tables.inodes.get(number)
        if wanted is None:
            return False
        volume = tables.volumes.get(wanted.volume)
        uid, gid = wanted.uid if uid is None else uid, wanted.gid if gid is None else gid

        def shares_quota(held: Inode) -> bool:
            return held.volume == wanted.volume and bool(
                volume.bytes_max or volume.inodes_max or held.uid == uid or held.gid == gid
            )

        return self._release(shares_quota)

    def _end(self, session: int, reason: str) -> None:
        if session not in self._ending:
            log.warning("silent session %d ends: %s", session, reason)
            self._ending[session] = reason
            self._work.set()

    async def run(self) -> None:
        """End the sessions that are due, until cancelled."""
        while True:
            with trio.move_on_after(POLL_S) if self._since_ns else trio.CancelScope():
                await self._work.wait()
            self._find_due()
            self._work = trio.Event()
            try:
                for session in list(self._ending):
                    await self._driver.perform(EndSession(session, expired=True))
            except TideError as error:
                if error.code is Code.NOT_LEADER:
                    raise
                log.warning("a silent session cannot be ended yet: %s", error)

    def _find_due(self) -> None:
        excess = len(self._since_ns) - SILENT_SESSIONS_MAX
        for at, session in enumerate(self._since_ns):
            if at < excess:
                self._end(session, f"more than {SILENT_SESSIONS_MAX} sessions are silent")
            elif self.age_ms(session) >= SILENT_SESSION_MS:
                self._end(session, "its client has not returned")
            else:
                return
