"""Zeros are written ahead of small records, so that most records overwrite existing blocks."""

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import KIB, MIB
from tidefs.fs.ports.disk_zeros import PIECE, SMALL_BYTES, ZerosAhead
from tidefs.tests.sim.harness.crash_disk import CrashDisk
from tidefs.tests.sim.harness.ports import SimulatedRandomness


class Appended:
    """A file of records that tracks which writes touched new blocks."""

    def __init__(self, allocated_bytes: int = MIB, capacity_bytes: int = 64 * MIB) -> None:
        disk = CrashDisk(SimulatedRandomness("zeros"), capacity_bytes=capacity_bytes)
        self.file = disk.open("log", create=True)
        self.file.allocate(0, allocated_bytes)
        self.allocated_bytes = allocated_bytes
        self.zeros = ZerosAhead(self)
        self.content = bytearray()
        self.written = 0
        self.new = []

    def write(self, offset, buffers):
        self.file.write(offset, buffers)
        end = offset + sum(map(len, buffers))
        self.new.append(end > self.written)
        self.written = max(self.written, end)

    def append(self, record: bytes) -> None:
        self.zeros.appending(len(self.content), len(record), self.allocated_bytes)
        self.write(len(self.content), [record])
        self.content += record

    async def stored(self) -> bytes:
        return await self.file.read(0, self.file.size())


async def test_most_small_records_overwrite_zeros():
    log = Appended()
    for number in range(200):
        log.append(bytes([number + 1]) * 4184)
    assert log.new.count(True) == -(-len(log.content) // len(PIECE))
    assert await log.stored() == log.content.ljust(log.allocated_bytes, b"\0")


async def test_no_zeros_are_written_ahead_of_large_records():
    log = Appended()
    for number in range(5):
        log.append(bytes([number + 1]) * (SMALL_BYTES + 1))
    assert len(log.new) == 5
    log.append(b"small")
    assert len(log.new) == 7
    assert await log.stored() == log.content.ljust(log.allocated_bytes, b"\0")


async def test_the_file_does_not_grow_by_zeros():
    log = Appended(allocated_bytes=300 * KIB)
    for number in range(100):
        log.append(bytes([number + 1]) * 4 * KIB)
    assert await log.stored() == log.content


async def test_on_a_full_disk_records_use_the_space_of_the_zeros():
    log = Appended(allocated_bytes=0, capacity_bytes=64 * KIB)
    log.allocated_bytes = MIB  # the allocation failed
    for number in range(16):
        log.append(bytes([number + 1]) * 4 * KIB)
    with pytest.raises(TideError) as caught:
        log.append(b"more")
    assert caught.value.code is Code.NO_SPACE
    assert await log.stored() == log.content
