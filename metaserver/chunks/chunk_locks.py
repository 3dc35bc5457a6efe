"""The leader's locks on chunks, under which existing replicas get their new versions."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio


class ChunkLocks:
    """At most one task at a time grants, copies, settles or searches for a chunk."""

    def __init__(self) -> None:
        self._locked: dict[int, trio.Event] = {}
        """By locked chunk, the event that is set when it is unlocked."""

    def is_locked(self, handle: int) -> bool:
        return handle in self._locked

    @asynccontextmanager
    async def exclusively(self, handle: int) -> AsyncIterator[trio.Event]:
        """Lock the chunk, so that no other grant of it is created or given to a client. Yields the
        event that is set when the chunk is unlocked."""
        while (other := self._locked.get(handle)) is not None:
            await other.wait()
        unlocked = self._locked[handle] = trio.Event()
        try:
            yield unlocked
        finally:
            del self._locked[handle]
            unlocked.set()
