"""Applications on several machines that append records to one file with O_APPEND.

``deploy/fstest/stress/checkers/appended.py`` checks the file. Some applications truncate the file
meanwhile, as in log rotation by copy and truncate: the next record is then the first in the file.
"""

import os
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from math import inf

from tidefs.client.vfs.interface import FileSystem
from tidefs.deploy.fstest.stress.checkers.appended import (
    Append,
    AppendChecker,
    ReadContents,
    record,
)
from tidefs.deploy.fstest.stress.checkers.exposure import ExposedChange, Exposure
from tidefs.deploy.fstest.stress.model import StressMount

from ..harness.checkers.conditions import ViolationError
from ..harness.checkers.model import Path
from ..harness.checkers.steps import Steps
from ..harness.cluster import Cluster
from ..harness.user import OpenFile, User, as_text
from .sharers import LostError, Sharer

RECORD_MIN_BYTES = 24
IN_A_ROW_MAX = 4
EMPTIED_IN = 0.2


class Journal:
    """The model of one file that is appended to."""

    def __init__(self, path: Path, *, sync: bool) -> None:
        self.path = path
        self.sync = sync
        self._steps = Steps()
        self._appends: dict[bytes, Append] = {}
        self._gone: set[bytes] = set()
        """The records that a truncation has removed."""
        self._unsure: set[bytes] = set()
        """The records that a truncation may have removed."""
        self.losses: Counter[FileSystem] = Counter()
        """The number of data losses reported on each mount. Only one application receives each
        report."""

    def attempt(self, writer: str, length: int) -> bytes:
        """A record that is about to be appended. It counts as failed until it is acknowledged."""
        number = len(self._appends)
        data = record(number, length - len(record(number, 0)))
        step = self._steps.now(writer, f"append {number}")
        change = ExposedChange(StressMount(writer, "", ""), step.began_s, failed=True)
        self._appends[data] = Append(number, length, step, change)
        return data

    def acknowledge(self, records: list[bytes]) -> None:
        """Mark records as required to be in the file."""
        for append in map(self._appends.__getitem__, records):
            append.closed = self._steps.now(append.step.mount, "fsync or close")
            append.change.failed, append.change.synced_s = False, -inf  # no fault excuses a loss

    @contextmanager
    def emptying(self) -> Iterator[None]:
        """The context of a truncation. It removes the records that were acknowledged before it; the
        fate of all other records begun by its end is unknown."""
        before = {data for data, append in self._appends.items() if append.closed}
        try:
            yield
            self._gone |= before
        finally:
            self._unsure |= self._appends.keys()

    def check(self, data: bytes, exposure: Exposure) -> None:
        """Raise a violation if ``data`` is not a possible content of the file."""
        name, appends = as_text(self.path), []
        for written, append in self._appends.items():
            if written in self._gone and written in data:
                raise ViolationError(f"{name} has record {append.number}, which was truncated")
            if not (append.closed and written in self._unsure) or written in data:
                appends.append(append)
        # The records of different writers are ordered by their acknowledgements, as in mode nfs.
        checker = AppendChecker(appends, "nfs", exposure)
        checker.check(ReadContents(name, data, self._steps.now("last", "read")))


class Appender(Sharer):
    """An application that appends records."""

    flags = os.O_RDWR | os.O_APPEND

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        number: int,
        journal: Journal,
        length_max: int,
        *,
        empties: bool = False,
    ) -> None:
        super().__init__(cluster, name)
        self._number = number
        self._journal = journal
        self._length_max = length_max
        self._empties = empties
        self._written: list[bytes] = []
        """The records written and not yet acknowledged since the client started."""
        self._losses = 0
        """The mount's loss count when the first unacknowledged record was written."""

    async def prepare(self, user: User) -> None:
        if self._number == 0:
            await (await user.create(self._journal.path, 0o644)).close()

    async def check_all(self, user: User) -> None:
        _, data = await user.read_all(self._journal.path)
        self._journal.check(data, self._cluster.conditions.exposure())

    async def _step(self) -> None:
        mount = self.user.vfs
        if not self._written:
            self._losses = self._journal.losses[mount]
        try:
            if self._empties and self._random.random() < EMPTIED_IN:
                await self._empty()
            await self._append_some()
        except LostError:
            self._journal.losses[mount] += 1
            raise

    async def _empty(self) -> None:
        file = await self._open(self._journal.path)
        with self._journal.emptying():
            await self._ask(f"truncate #{file.inode}", partial(file.truncate, 0))

    async def _append_some(self) -> None:
        file = await self._open(self._journal.path)
        for _ in range(self._random.randint(1, IN_A_ROW_MAX)):
            self._written.append(await self._append(file))
        if self._journal.sync or self._random.random() < 0.5:
            await self._ask(f"fsync #{file.inode}", file.fsync)
            self._acknowledge()
        elif self._random.random() < 0.5:
            await self._close()

    async def _close(self) -> None:
        file = self._files.pop(self._journal.path)
        await self._ask(f"close #{file.inode}", file.close)
        self._acknowledge()

    async def finish(self) -> None:
        mount = self.user.vfs
        try:
            if self._files:
                await self._close()
        except LostError:
            self._journal.losses[mount] += 1

    def _acknowledge(self) -> None:
        if self._losses == self._journal.losses[self.user.vfs]:
            self._journal.acknowledge(self._written)
        self._written.clear()

    async def _close_all(self) -> None:
        self._written.clear()
        await super()._close_all()

    def client_died(self) -> None:
        self._written.clear()
        super().client_died()

    async def _append(self, file: OpenFile) -> bytes:
        length = self._random.randint(RECORD_MIN_BYTES, self._length_max)
        data = self._journal.attempt(self.name, length)
        # The offset that the kernel passes is irrelevant for O_APPEND.
        write = partial(file.write, self._random.randrange(1_000), data)
        await self._ask(f"append #{file.inode} {data[:8]!r} {length}", write)
        return data
