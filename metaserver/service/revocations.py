"""Withdraws the rights that a restore or a recovery of the metadata has brought back.

Each chunkserver stores the numbers of revoked accesses, and the log index of the last change of
each machine and user. It reports them when it registers. Until the recovery is accepted, a machine
that the metadata admits is served only after those reports.
A machine with a metaserver is never delayed: it has the authority's key, and finishes the recovery.
"""

import logging
from collections.abc import Sequence
from typing import Any

import trio

from ...fs.access.rights import UNLIMITED_ONLY_REQUESTS
from ...fs.errors import Code, TideError
from ...fs.messages.access import Access, Identify
from ...fs.messages.base import Request
from ...fs.messages.chunkservers import ListChunkservers
from ...fs.messages.hello import CHUNKSERVER, CLIENT
from ...fs.messages.meta import GetStatus
from ...fs.ports.network import Principal
from ...fs.replicated_limits import CHANGED_MAX, REVOCATIONS_MAX
from ..replication.driver import Driver
from ..replication.pause_aware_clock import PauseAwareClock
from ..state.entries import RepeatRevocations
from ..state.operations.lost_rights import lost_changes

RETRY_MS = 200
LOG_AGAIN_S = 1.0
_WITHOUT_FILES = (GetStatus, ListChunkservers)
"""The requests that `tidefs cluster rejoin` needs before its chunkservers have registered."""
ADMINISTRATION = UNLIMITED_ONLY_REQUESTS - {Identify}
"""What must be checked of the requests that any member answers. The others keep a machine
connected, and its chunkservers certified."""

log = logging.getLogger(__name__)


class LostRevocations:
    """The reports of the chunkservers to one leader. ``doubted``: the numbers of the accesses that
    may have been revoked or changed."""

    def __init__(self, driver: Driver, clock: PauseAwareClock, dead_ms: int) -> None:
        self._driver = driver
        self._tables = tables = driver.state.tables
        self._clock = clock
        self._dead_ns = clock.now_ns() + dead_ms * 10**6
        """From then on, a chunkserver that has not registered counts as down."""
        self._reporters: set[int] = set()
        self._unlogged: dict[int, None] = {}
        self._unlogged_changes: dict[int, int] = {}
        self._due = trio.Event()
        self.doubted: set[int] = set()
        if self._is_held():
            self.doubted = {
                access.number for access in tables.accesses.all() if not access.is_owner
            }

    def reported(
        self, server: int, numbers: Sequence[int], changed: Sequence[tuple[int, int]] = ()
    ) -> None:
        """Take the report of a chunkserver. A cluster that was never recovered has lost nothing, so
        its chunkservers cannot revoke any access."""
        self._reporters.add(server)
        if self._tables.recoveries.last is None:
            return
        known = set(self._tables.accesses.revoked())
        for number in numbers[-REVOCATIONS_MAX:]:
            if number not in known and self._tables.accesses.get(number) is not None:
                self._unlogged[number] = None
                self.doubted.add(number)
                self._due.set()
        if lost := lost_changes(
            self._tables, [*changed[-CHANGED_MAX:], *self._unlogged_changes.items()]
        ):
            self._unlogged_changes = lost
            self.doubted.update(
                access.number for access in self._tables.accesses.all() if self._is_due(access)
            )
            self._due.set()

    def check(self, principal: Principal | None, request: Request[Any]) -> None:
        """Raise UNAVAILABLE while the sender's access may have been revoked or changed."""
        if principal is None or principal.role != CLIENT or principal.number not in self.doubted:
            return
        access = self._tables.accesses.get(principal.number)
        if access is None or access.is_refused:
            raise TideError(Code.ACCESS_DENIED, "this machine has no access any more")
        if not self._is_due(access) and self.has_reports(access.servers):
            self.doubted.remove(access.number)
        elif not isinstance(request, _WITHOUT_FILES):
            raise TideError(
                Code.UNAVAILABLE,
                "the metadata was restored, and no chunkserver has confirmed the access of this"
                " machine yet: rejoin the chunkservers, or run `tidefs backup accept`",
                delay_ms=RETRY_MS,
            )

    async def run(self) -> None:
        """Log the reported revocations, until cancelled."""
        while True:
            await self._due.wait()
            self._due = trio.Event()
            numbers = [*self._unlogged]
            changed = tuple(self._unlogged_changes.items())
            for access in filter(None, map(self._tables.accesses.get, numbers)):
                log.warning("the access of %s was revoked before the recovery", access.name)
            try:
                await self._driver.perform(RepeatRevocations(numbers, changed))
            except TideError as error:  # the machines stay refused meanwhile
                log.info("the revocations are not logged yet: %s", error)
                await trio.sleep(LOG_AGAIN_S)
                self._due.set()
            else:
                for number in numbers:
                    del self._unlogged[number]
                self._unlogged_changes = lost_changes(self._tables, self._unlogged_changes.items())

    def _is_due(self, access: Access) -> bool:
        """Whether a report about the machine or its user is not logged yet."""
        return (
            access.number in self._unlogged
            or access.number in self._unlogged_changes
            or (access.is_personal and -access.uid in self._unlogged_changes)
        )

    def _is_held(self) -> bool:
        last = self._tables.recoveries.last
        return last is not None and last.is_held

    def has_reports(self, own: Sequence[tuple[str, int]] = ()) -> bool:
        """Whether all chunkservers that are up have reported, and at least one. The ``own`` servers
        of a machine were disconnected by its revocation, and so do not count."""
        others = {
            record.server
            for record in self._tables.servers.all()
            if record.role == CHUNKSERVER and (CHUNKSERVER, record.server) not in own
        }
        if not self._is_held() or others <= self._reporters:
            return True
        return self._clock.now_ns() >= self._dead_ns and not others.isdisjoint(self._reporters)
