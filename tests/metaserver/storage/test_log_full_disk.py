"""The log on a full disk: a batch fails as a whole, and appends resume once there is space."""

import os
from contextlib import closing

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import MIB
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.metaserver.raft.contract import Record
from tidefs.metaserver.storage.log import Log

from ..gated_disk import SMALL_SEGMENT_BYTES, GatedDisk
from .small_disk import small_disk


def batch(first: int, count: int, size: int = 100) -> list[Record]:
    return [Record(1, index, bytes([1]) * size) for index in range(first, first + count)]


async def open_log(disk: GatedDisk) -> Log:
    return await Log.open(disk, "cluster", segment_bytes=SMALL_SEGMENT_BYTES)


async def test_a_batch_that_does_not_fit_leaves_nothing_behind():
    disk = GatedDisk()
    log = await open_log(disk)
    await log.append(batch(1, 5))
    disk.capacity_bytes = disk.used_bytes + SMALL_SEGMENT_BYTES
    with pytest.raises(TideError) as caught:
        await log.append(batch(6, 100))  # fills this segment and the next, and finds no third
    assert caught.value.code is Code.NO_SPACE
    assert log.last_index == 5
    assert (await open_log(disk.after_crash())).last_index == 5
    await log.append(batch(6, 3))  # a batch that still fits
    disk.capacity_bytes *= 10
    await log.append(batch(9, 100))
    assert (await open_log(disk.after_crash())).last_index == 108


async def test_the_prepared_segment_is_used_when_the_disk_is_full():
    disk = GatedDisk()
    log = await open_log(disk)
    await log.prepare()
    disk.capacity_bytes = disk.used_bytes
    await log.append(batch(1, 40))
    with pytest.raises(TideError):
        await log.prepare()
    assert (await open_log(disk.after_crash())).last_index == 40


async def test_a_suffix_that_cannot_be_dropped_stays_whole():
    """Truncation copies the segment, which needs space; in place, it would not be crash-safe."""
    disk = GatedDisk()
    log = await open_log(disk)
    await log.append(batch(1, 20))
    disk.capacity_bytes = disk.used_bytes
    with pytest.raises(TideError) as caught:
        await log.truncate_suffix(3)
    assert caught.value.code is Code.NO_SPACE
    assert log.last_index == 20
    assert (await open_log(disk.after_crash())).last_index == 20
    disk.capacity_bytes *= 10
    await log.truncate_suffix(3)
    await log.append(batch(3, 5))
    assert (await open_log(disk.after_crash())).last_index == 7


async def fill(log: Log) -> int:
    """Append until the disk is full; return the first index that did not fit."""
    index = 1
    while True:
        try:
            await log.append(batch(index, 10, size=10_000))
        except TideError as error:
            if error.code is not Code.NO_SPACE:
                raise
            return index
        index += 10


@pytest.mark.parametrize("free_bytes", [MIB // 2, MIB + MIB // 8])
async def test_no_segment_is_allocated_from_the_reserve(tmp_path, free_bytes):
    """The reserve is needed to delete files. The log uses only the space that it writes."""
    with small_disk(tmp_path / "disk", "8m") as directory:
        disk = RealDisk(str(directory))
        with closing(await Log.open(disk, "cluster", segment_bytes=MIB)) as log:
            (directory / "ballast").write_bytes(b"\1" * (disk.space().free_bytes - free_bytes))
            with pytest.raises(TideError, match="no space"):
                await log.prepare()
            await log.append(batch(1, 22, size=50_000))
            assert len(disk.names("log")) == 2
            assert disk.space().free_bytes > free_bytes - MIB // 8
        with closing(await Log.open(disk, "cluster", segment_bytes=MIB)) as again:
            assert await again.read(22, 22) == batch(22, 1, size=50_000)


async def test_on_a_real_disk_that_is_full(tmp_path):
    with small_disk(tmp_path / "disk", "8m") as directory:
        disk = RealDisk(str(directory))
        log = await Log.open(disk, "cluster", segment_bytes=MIB)
        ballast = directory / "ballast"
        ballast.write_bytes(b"\1" * (6 * MIB + MIB // 2))
        index = await fill(log)
        assert log.last_index == index - 1
        os.unlink(ballast)
        await log.append(batch(index, 100, size=10_000))
        log.close()
        again = await Log.open(disk, "cluster", segment_bytes=MIB)
        assert again.last_index == index + 99
        assert [r.index for r in await again.read(index, index)] == [index]
        again.close()
