"""Ends the records of chunk writers (`metaserver/state/tables/chunk_writers.py`).

If the writer has failed, its chunks become in doubt, so that they are settled before their next
use, and the cached data of their files becomes invalid.
"""

import logging
from collections.abc import Sequence

import trio

from ...fs.errors import Code, TideError
from ...fs.replicated_limits import WRITERS_DROPPED_MAX
from ..replication.driver import Driver
from ..state.entries import AddWriter, DoubtChunks, DropWriter
from ..state.machine import State
from ..state.tables.chunk_writers import FAULT
from .coherence import Coherence
from .leases import NO_SESSION, Leases

INODES_PER_SLICE = 100
"""The number of inodes to look up before yielding to other tasks."""

log = logging.getLogger(__name__)


class FailedWriters:
    """Handles the writers that finish or fail during one term."""

    def __init__(self, state: State, driver: Driver, leases: Leases, coherence: Coherence) -> None:
        self._state = state
        self._driver = driver
        self._leases = leases
        self._coherence = coherence
        self._has_work = trio.Event()

    async def returned(self, session: int, inodes: Sequence[int], *, failed: bool) -> None:
        """Handle ``ReturnGrants``.

        After a failure, a file without leases is invalidated before the reply, because nothing else
        makes the next open wait for that. ``run`` handles the others: the sender may be unable to
        answer a recall until it has the reply.
        """
        chunks_of = self._state.writers.chunks_of
        chunks = [
            (inode, handle) for inode in sorted({*inodes}) for handle in chunks_of(session, inode)
        ]
        for at in range(0, len(chunks), WRITERS_DROPPED_MAX):
            batch = chunks[at : at + WRITERS_DROPPED_MAX]
            handles = [handle for _, handle in batch]
            if not failed:
                await self._driver.perform(DropWriter(session, handles, failed=False))
            elif self._leases.conflicts(NO_SESSION, (inode for inode, _ in batch)):
                await self._driver.perform(AddWriter(FAULT, handles))
            else:
                await self._doubt(FAULT, handles, recalls=False)

    async def before_close(self, session: int) -> None:
        """Leave no more records than ``EndSession`` deletes."""
        while len(chunks := self._state.writers.some(session)) == WRITERS_DROPPED_MAX:
            handles = [handle for _, handle in chunks]
            await self._driver.perform(DropWriter(session, handles, failed=False))

    async def before_expiry(self, session: int) -> None:
        """Doubt the chunks of a session before its leases end and other sessions use the files.

        The expiry must not wait for recalls, so ``run`` handles the files on which other sessions
        hold leases. The session had no write lease on those files, so it has not acknowledged a
        write that their readers must see.
        """
        await self._doubt_unrecorded(session)
        after = (0, 0)
        while chunks := self._state.writers.some(session, after):
            after = chunks[-1]
            free = [
                handle for inode, handle in chunks if not self._leases.conflicts(session, (inode,))
            ]
            await self._doubt(session, free, recalls=False)

    async def _doubt_unrecorded(self, session: int) -> None:
        """Doubt the files that the session has overwritten, if their chunks record no writer. The
        grants from before an upgrade may have recorded none."""
        writers = self._state.writers
        handles = []
        inodes = set(self._state.overwritten_in(session))
        for number, inode in enumerate(sorted(inodes)):
            if number % INODES_PER_SLICE == 0:
                await trio.lowlevel.checkpoint()  # followers must receive heartbeats meanwhile
            if not writers.chunks_of(session, inode):
                handles += self._state.handles_of(inode)
        for at in range(0, len(handles), WRITERS_DROPPED_MAX):
            await self._driver.perform(DoubtChunks(handles[at : at + WRITERS_DROPPED_MAX]))

    def wake(self) -> None:
        """Have ``run`` look for the records of ended sessions."""
        self._has_work.set()

    async def run(self) -> None:
        """Doubt the chunks of ended sessions, until cancelled."""
        while True:
            await self._has_work.wait()
            self._has_work = trio.Event()
            try:
                await self._doubt_ended()
            except TideError as error:
                if error.code is Code.NOT_LEADER:
                    raise
                log.warning("the chunks of a failed writer cannot be settled yet: %s", error)

    async def _doubt_ended(self) -> None:
        for session in list(self._state.writers.sessions()):
            after = (0, 0)
            has_ended = self._state.tables.sessions.get(session) is None
            while has_ended and (chunks := self._state.writers.some(session, after)):
                after = chunks[-1]
                await self._doubt(session, [handle for _, handle in chunks], recalls=True)

    async def _doubt(self, session: int, handles: list[int], *, recalls: bool) -> None:
        if not handles:
            return
        change = DropWriter(session, handles, failed=True)
        with self._coherence.changing(NO_SESSION, change) as pending:
            if recalls:
                await self._coherence.wait_free(pending)
            await self._driver.perform(change)
