"""Counter files that several applications increment by read-modify-write under a lock.

Every acknowledged increment must count exactly once. A file has one counter for each application,
and their sum, so a lost update is detected at once and can be attributed. An unacknowledged
increment (the client died, or lost its session) may or may not count.
"""

import struct
from functools import partial

from tidefs.client.vfs.interface import LockRange
from tidefs.fs.limits import INLINE_MAX_BYTES, LOCK_END

from .cluster import Cluster
from .conditions import ViolationError
from .model import Path
from .sharers import Sharer
from .user import OpenFile, User

HOLD_MAX_S = 0.3
FIRST_PROCESS = 1_000
"""Process ids on one machine must differ: lockers use the lower ones."""


class Tally:
    """One counter file. ``on_chunks``: it is too large for inline data. ``sync``: a power loss may
    drop unsynced data in this run."""

    def __init__(
        self, path: Path, counters: int, *, on_chunks: bool, flock: bool, sync: bool
    ) -> None:
        self.path = path
        self.flock = flock
        self.sync = sync
        self.offset = INLINE_MAX_BYTES + 100 if on_chunks else 0
        self._format = struct.Struct(f">{counters + 1}Q")
        self._acknowledged = [0] * counters
        self._attempted = [0] * counters

    @property
    def length(self) -> int:
        return self._format.size

    @property
    def empty(self) -> bytes:
        """The initial content of the file."""
        return bytes(self.offset + self.length)

    def one_more(self, data: bytes, number: int) -> bytes:
        """The data to write after ``data`` was read: counter ``number`` incremented."""
        *values, _ = self._format.unpack(data)
        values[number] += 1
        self._attempted[number] = max(self._attempted[number], values[number])
        return self._format.pack(*values, sum(values))

    def see(self, data: bytes) -> list[int]:
        """Check and return the counters that were read under the lock."""
        if len(data) != self.length:
            raise ViolationError(f"{self.path}: {len(data)} bytes instead of {self.length}")
        *values, total = self._format.unpack(data)
        bounds = zip(self._acknowledged, values, self._attempted, strict=True)
        if total != sum(values) or not all(low <= value <= high for low, value, high in bounds):
            raise ViolationError(
                f"{self.path} has {values}, sum {total}; acknowledged are {self._acknowledged},"
                f" attempted {self._attempted}"
            )
        return values

    def acknowledge(self, number: int, data: bytes) -> None:
        """Record that the write of ``data`` was acknowledged."""
        value = self._format.unpack(data)[number]
        self._acknowledged[number] = value
        self._attempted[number] = value


class Counter(Sharer):
    """An application that increments counters."""

    def __init__(self, cluster: Cluster, name: str, number: int, tallies: list[Tally]) -> None:
        super().__init__(cluster, name)
        self._number = number
        self._process = FIRST_PROCESS + number
        self._tallies = tallies

    async def prepare(self, user: User) -> None:
        if self._number == 0:
            for tally in self._tallies:
                file = await user.create(tally.path, 0o644)
                await file.write(0, tally.empty)
                await file.fsync()
                await file.close()

    async def check_all(self, user: User) -> None:
        for tally in self._tallies:
            _, data = await user.read_all(tally.path)
            tally.see(data[tally.offset :])

    async def _step(self) -> None:
        tally = self._random.choice(self._tallies)
        file = await self._open(tally.path)
        everything = LockRange(True, 0, LOCK_END, self._process)
        lock = partial(file.lock, self._process, everything, wait=True, flock=tally.flock)
        before = self._client().lease.session
        await self._ask(f"lock #{file.inode}", lock)
        session = self._client().lease.session
        await self._count(file, tally, session if session == before else 0)
        if self._random.random() < 0.2:
            await self._close_all()

    async def _count(self, file: OpenFile, tally: Tally, session: int) -> None:
        read = partial(file.read, tally.offset, tally.length)
        data = await self._ask(f"read #{file.inode}", read)
        # otherwise it was paused, and has not detected the loss yet
        if self._client().counts(session):
            self._cluster.trace.note("count", f"{self.name} {tally.see(data)}")
        await self._wait(HOLD_MAX_S)
        more = tally.one_more(data, self._number)
        await self._ask(f"write #{file.inode}", partial(file.write, tally.offset, more))
        await self._wait(HOLD_MAX_S)
        if tally.sync:
            await self._ask(f"fsync #{file.inode}", file.fsync)
            tally.acknowledge(self._number, more)
        unlock = partial(file.unlock, self._process, 0, LOCK_END, flock=tally.flock)
        await self._ask(f"unlock #{file.inode}", unlock)
        tally.acknowledge(self._number, more)
