"""Ends the time to live of all cached names and attributes, in a mode without leases.

The next holder of a lock must see all earlier changes, such as the journal of a failed writer. And
times to live do not count the time for which the machine was suspended.
"""

import trio

from ...fs.errors import TideError
from ...fs.ports.clock import Clock
from ..cache.attributes import NS_PER_MS
from ..servers.future import settled
from ..servers.leader_link import SUSPENSION_MIN_MS
from .interface import TimedCaches
from .metadata import Metadata
from .names import Names


class TimedRevalidation:
    """Implements ``Revalidating``."""

    def __init__(
        self, clock: Clock, nursery: trio.Nursery, metadata: Metadata, names: Names
    ) -> None:
        self.kernel: TimedCaches | None = None
        self._clock = clock
        self._nursery = nursery
        self._metadata = metadata
        self._names = names
        self._asleep_ns = clock.asleep_ns()

    def expire(self) -> None:
        self._metadata.attributes.expire_all()

    async def run(self) -> None:
        """Return when no cache uses a name or attributes that were fetched before this call."""
        if self.kernel is not None:
            await self.kernel.wait_answered()
        self.expire()
        if self.kernel is not None:
            await self.kernel.expire(self._inode_of)

    async def _inode_of(self, directory: int, name: bytes) -> int | None:
        try:
            if self._metadata.attributes.get_valid(directory) is None:
                await self._metadata.fetch(directory)
            if isinstance(found := self._metadata.names.get(directory, name), int):
                return found
            return (await settled(self._names.lookup(directory, name))).attributes.inode
        except TideError:
            return None

    def if_resumed(self) -> None:
        """Revalidate if the machine was suspended. Attributes expire immediately, because requests
        in progress may wait for the network."""
        before_ns = self._asleep_ns
        self._asleep_ns = self._clock.asleep_ns()
        if self._asleep_ns - before_ns > SUSPENSION_MIN_MS * NS_PER_MS:
            self.expire()
            if self.kernel is not None:
                self.kernel.expire_attributes()
            self._nursery.start_soon(self.run)
