"""Counter files that several applications increment by read-modify-write under a lock.

A file has one counter for each application, and their sum, so that an increment in doubt cannot
hide the loss of another. ``deploy/fstest/stress/checkers/locked_counter.py`` checks each counter.
"""

import struct
from dataclasses import replace
from functools import partial

from tidefs.client.vfs.interface import LockRange
from tidefs.deploy.fstest.stress.checkers.excuses import ExcuseLedger
from tidefs.deploy.fstest.stress.checkers.exposure import ExposedChange, Exposure
from tidefs.deploy.fstest.stress.checkers.locked_counter import Increment, check_counter
from tidefs.deploy.fstest.stress.model import StressMount
from tidefs.fs.limits import INLINE_MAX_BYTES, LOCK_END

from ..harness.checkers.conditions import ViolationError
from ..harness.checkers.model import Path
from ..harness.checkers.steps import Steps
from ..harness.cluster import Cluster
from ..harness.user import OpenFile, User, as_text
from .sharers import Sharer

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
        self._counters = counters
        self.steps = Steps()
        self._increments: list[tuple[int | None, list[int] | None, Increment]] = []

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
        return self._format.pack(*values, sum(values))

    def begin(self, name: str) -> Increment:
        """Record a granted lock. The increment counts as failed until it is acknowledged."""
        lock = self.steps.now(name, "lock")
        return Increment(ExposedChange(StressMount(name, "", ""), lock.began_s, failed=True), lock)

    def see(self, increment: Increment, number: int | None, data: bytes) -> None:
        """Record the data that the holder of counter ``number`` has read."""
        if len(data) != self.length:
            raise ViolationError(f"{self.path}: {len(data)} bytes instead of {self.length}")
        *values, total = self._format.unpack(data)
        self._increments.append((number, values if total == sum(values) else None, increment))

    def check(self, ledger: ExcuseLedger) -> None:
        """Check each counter: the other applications only read it."""
        for counter in range(self._counters):
            increments = (
                replace(
                    one,
                    value=values[counter] if values else None,
                    write=one.write if number == counter else None,
                )
                for number, values, one in self._increments
            )
            check_counter(as_text(self.path), increments, Exposure(ledger=ledger))

    def check_end(self, data: bytes, ledger: ExcuseLedger) -> None:
        """Check the final contents."""
        last = self.begin("last")
        last.read = self.steps.now("last", "read")
        self.see(last, None, data)
        self.check(ledger)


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
            tally.check_end(data[tally.offset :], self._cluster.conditions.excuses)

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
        increment, step = tally.begin(self.name), partial(tally.steps.now, self.name)
        data = await self._ask(
            f"read #{file.inode}", partial(file.read, tally.offset, tally.length)
        )
        read = step("read")
        tally.see(increment, self._number, data)
        # otherwise it was paused, and has not detected the loss yet
        if self._client().counts(session):
            increment.read = read
            tally.check(ExcuseLedger())  # only the final check counts excuses
        await self._wait(HOLD_MAX_S)
        more, increment.write = tally.one_more(data, self._number), step("write")
        await self._ask(f"write #{file.inode}", partial(file.write, tally.offset, more))
        await self._wait(HOLD_MAX_S)
        if tally.sync:
            await self._ask(f"fsync #{file.inode}", file.fsync)
            increment.read, increment.change.failed = read, False
        if self._client().counts(session):
            increment.unlock = step("unlock")
        unlock = partial(file.unlock, self._process, 0, LOCK_END, flock=tally.flock)
        await self._ask(f"unlock #{file.inode}", unlock)
        increment.read, increment.change.failed = read, False
