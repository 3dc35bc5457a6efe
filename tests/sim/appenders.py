"""Applications on several machines that append records to one file with O_APPEND.

Each acknowledged record must be present exactly once, complete, and in the order in which it was
written. An unacknowledged record may be present once or not at all. It may be partial if its client
died, or power was lost, before it was synced. Some applications truncate the file meanwhile, as in
log rotation by copy and truncate: the next record is then the first in the file.
"""

import os
import re
import struct
import zlib
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple

from tidefs.client.vfs.interface import FileSystem

from .cluster import Cluster
from .conditions import ViolationError
from .model import Path
from .sharers import LostError, Sharer
from .user import OpenFile, User

MAGIC = b"\xabrecord\xba"
HEADER = struct.Struct(">8sIIII")  # magic, writer, sequence number, length, checksum
HOLE = re.compile(rb"\0{%d,}" % HEADER.size)
"""No record has so many zeros in a row."""
IN_A_ROW_MAX = 4
EMPTIED_IN = 0.2


class Record(NamedTuple):
    """The identity of a record: the writer ``who`` and its sequence number ``which``."""

    who: int
    which: int

    def pack(self, length: int) -> bytes:
        """The record as ``length`` bytes that differ from those of every other record."""
        body = (b"%d.%d " % self * length)[: length - HEADER.size]
        return HEADER.pack(MAGIC, *self, length, zlib.crc32(body)) + body


class Journal:
    """The model of one file that is appended to."""

    def __init__(self, path: Path, *, sync: bool) -> None:
        self.path = path
        self.sync = sync
        self._lengths: dict[Record, int] = {}
        self._acknowledged: set[Record] = set()
        self._unsure: set[Record] = set()
        self._gone: set[Record] = set()
        self.losses: Counter[FileSystem] = Counter()
        """The number of data losses reported on each mount. Only one application receives each
        report."""

    def attempt(self, record: Record, length: int) -> None:
        """Register a record that is about to be appended."""
        self._lengths[record] = length

    def acknowledge(self, records: list[Record]) -> None:
        """Mark records as required to be in the file."""
        self._acknowledged |= {*records} - self._unsure

    @contextmanager
    def emptying(self) -> Iterator[None]:
        """The context of a truncation. It removes the records that were acknowledged before it; the
        fate of all other records begun by its end is unknown."""
        before, self._acknowledged = self._acknowledged, set()
        try:
            yield
            self._gone |= before
        finally:
            self._acknowledged.clear()
            self._unsure |= self._lengths.keys()

    def check(self, data: bytes) -> None:
        """Raise ViolationError if ``data`` is not a possible content of the file."""
        found, rest = parse(data)
        times = Counter(found)
        twice = sorted(record for record in times if times[record] > 1)
        missing = sorted(self._acknowledged - times.keys())
        strange = sorted(times.keys() - self._lengths.keys() | times.keys() & self._gone)
        if twice or missing or strange:
            raise ViolationError(
                f"{self.path}: records twice {twice[:5]}, missing {missing[:5]}, never written or"
                f" truncated {strange[:5]}, of {len(self._acknowledged)} acknowledged in"
                f" {len(data)} bytes"
            )
        for who in sorted({record.who for record in found}):
            order = [record.which for record in found if record.who == who]
            if order != sorted(order):
                raise ViolationError(f"{self.path}: those of {who} are in another order: {order}")
        unknown = [self._lengths[one] for one in self._lengths.keys() - times.keys() - self._gone]
        for hole in HOLE.finditer(data):
            if hole.end() - hole.start() > sum(unknown):  # a power loss can drop adjacent records
                raise ViolationError(f"{self.path}: a hole at {hole.start()}, which nobody made")
        lost = sum(unknown)
        if rest > lost:
            raise ViolationError(f"{self.path}: {rest} bytes belong to no record; {lost} may")


def parse(data: bytes) -> tuple[list[Record], int]:
    """The complete records in order, and the number of bytes outside them."""
    found, at, rest = [], 0, 0
    while at < len(data):
        record, length = _record_at(data, at)
        if record is not None:
            found.append(record)
            at += length
        else:
            following = data.find(MAGIC, at + 1)
            following = following if following >= 0 else len(data)
            rest += following - at
            at = following
    return found, rest


def _record_at(data: bytes, at: int) -> tuple[Record | None, int]:
    if len(data) - at < HEADER.size:
        return None, 0
    magic, who, which, length, crc = HEADER.unpack_from(data, at)
    body = data[at + HEADER.size : at + length]
    if magic != MAGIC or len(body) != length - HEADER.size or zlib.crc32(body) != crc:
        return None, 0
    return Record(who, which), length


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
        self._next = 0
        self._written: list[Record] = []
        """The records written and not yet acknowledged since the client started."""
        self._losses = 0
        """The mount's loss count when the first unacknowledged record was written."""

    async def prepare(self, user: User) -> None:
        if self._number == 0:
            await (await user.create(self._journal.path, 0o644)).close()

    async def check_all(self, user: User) -> None:
        _, data = await user.read_all(self._journal.path)
        self._journal.check(data)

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
            del self._files[self._journal.path]
            await self._ask(f"close #{file.inode}", file.close)
            self._acknowledge()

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

    async def _append(self, file: OpenFile) -> Record:
        record = Record(self._number, self._next)
        self._next += 1
        length = self._random.randint(HEADER.size, self._length_max)
        self._journal.attempt(record, length)
        # The offset that the kernel passes is irrelevant for O_APPEND.
        write = partial(file.write, self._random.randrange(1_000), record.pack(length))
        await self._ask(f"append #{file.inode} {record} {length}", write)
        return record
