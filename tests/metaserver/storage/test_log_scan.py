"""A damaged log: a torn tail is truncated, and damage to acknowledged records is refused."""

import logging

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.metaserver.raft.contract import Record
from tidefs.metaserver.storage.log import Log
from tidefs.metaserver.storage.log_format import (
    RECORD_HEADER_BYTES,
    SEGMENT_HEADER_BYTES,
    pack_record,
)

from ..gated_disk import SMALL_SEGMENT_BYTES, GatedDisk

SIZE = 50
RECORD_BYTES = RECORD_HEADER_BYTES + SIZE
FIRST_PATH = "log/00000000000000000001.log"


def record(index: int, *, term: int = 1) -> Record:
    return Record(term, index, bytes([index]) * SIZE)


async def open_log(disk: GatedDisk, **options) -> Log:
    return await Log.open(disk, "cluster", segment_bytes=SMALL_SEGMENT_BYTES, **options)


async def log_of(count: int) -> GatedDisk:
    """A disk with ``count`` records, each synced before the next."""
    disk = GatedDisk()
    log = await open_log(disk)
    for index in range(1, count + 1):
        await log.append([record(index)])
    return disk.after_crash()


def start_of(index: int) -> int:
    return SEGMENT_HEADER_BYTES + (index - 1) * RECORD_BYTES


@pytest.mark.parametrize("kept_bytes", range(RECORD_BYTES))
async def test_a_torn_tail_is_truncated_at_every_offset(kept_bytes, caplog):
    disk = await log_of(3)
    torn = start_of(3) + kept_bytes
    disk.overwrite(FIRST_PATH, torn, bytes(start_of(4) - torn))
    with caplog.at_level(logging.WARNING):
        log = await open_log(disk)
    assert log.last_index == 2
    assert ("record 3 was never acknowledged" in caplog.text) == (kept_bytes > 0)
    await log.append([record(3, term=2)])
    again = await open_log(disk.after_crash())
    assert [r.term for r in await again.read(1, 3)] == [1, 1, 2]


@pytest.mark.parametrize("kept_bytes", [0, 1, 20, RECORD_BYTES - 1])
async def test_a_file_that_ends_within_a_record_is_truncated(kept_bytes):
    disk = await log_of(3)
    disk.cut(FIRST_PATH, start_of(3) + kept_bytes)
    log = await open_log(disk)
    assert log.last_index == 2
    await log.append([record(3)])


@pytest.mark.parametrize("at", range(RECORD_BYTES))
async def test_a_flipped_bit_in_a_synced_record_is_refused(at):
    disk = await log_of(4)
    disk.flip_bit(FIRST_PATH, start_of(2) + at, at % 8)
    before = disk.content(FIRST_PATH)
    with pytest.raises(TideError) as caught:
        await open_log(disk)
    assert caught.value.code is Code.CORRUPT
    assert FIRST_PATH in caught.value.detail
    assert f"offset {start_of(2)}" in caught.value.detail
    assert "record 2" in caught.value.detail
    assert disk.content(FIRST_PATH) == before, "nothing is changed"


async def test_a_synced_record_that_reads_as_zeros_is_refused():
    disk = await log_of(4)
    disk.overwrite(FIRST_PATH, start_of(2), bytes(RECORD_BYTES))
    with pytest.raises(TideError, match="record 2 cannot be read"):
        await open_log(disk)


async def test_a_batch_of_which_only_the_end_reached_the_disk_is_discarded():
    """Records 2 to 4 were written together: none was acknowledged, whatever is left of them."""
    disk = GatedDisk()
    log = await open_log(disk)
    await log.append([record(1)])
    await log.append([record(2), record(3), record(4)])
    disk = disk.after_crash()
    disk.overwrite(FIRST_PATH, start_of(2), bytes(RECORD_BYTES))
    log = await open_log(disk)
    assert log.last_index == 1
    await log.append([record(2)])
    assert (await open_log(disk.after_crash())).last_index == 2, (
        "records 3 and 4 must not come back"
    )


async def test_damage_to_an_applied_record_is_refused():
    disk = await log_of(3)
    disk.flip_bit(FIRST_PATH, start_of(3) + 60)
    with pytest.raises(TideError, match="the state has applied the log up to 3"):
        await open_log(disk, applied_index=3)
    assert (await open_log(disk, applied_index=2)).last_index == 2


async def test_damage_in_an_earlier_segment_is_refused():
    disk = await log_of(100)
    names = [name for name in disk.names("log") if name != "prepared"]
    first = int(names[1].partition(".")[0])
    disk.flip_bit(f"log/{names[0]}", start_of(first - 1) + 70, 2)  # the segment's last record
    with pytest.raises(TideError) as caught:
        await open_log(disk)
    assert caught.value.code is Code.CORRUPT
    assert names[0] in caught.value.detail
    assert f"record {first - 1}" in caught.value.detail


async def test_a_missing_segment_is_refused():
    disk = await log_of(150)
    names = disk.names("log")
    disk.remove(f"log/{names[1]}")
    with pytest.raises(TideError, match=f"record {int(names[1].partition('.')[0])} cannot"):
        await open_log(disk)


@pytest.mark.parametrize("at", [0, 8, 20, 50, 60])
async def test_a_damaged_segment_header_is_refused(at):
    disk = await log_of(3)
    disk.flip_bit(FIRST_PATH, at, 4)
    with pytest.raises(TideError, match=FIRST_PATH):
        await open_log(disk)


async def test_a_copy_of_a_log_inside_a_record_is_not_mistaken_for_records():
    """A user stores a log segment in the file system, and that entry is then torn."""
    inside = b"".join(pack_record(record(9), 8, 12345, 500))
    disk = GatedDisk()
    log = await open_log(disk)
    await log.append([record(1)])
    await log.append([Record(1, 2, inside * 3)])
    disk = disk.after_crash()
    disk.flip_bit(FIRST_PATH, start_of(2) + 5)
    assert (await open_log(disk)).last_index == 1


async def test_later_corruption_is_detected_on_read():
    disk = GatedDisk()
    log = await open_log(disk)
    await log.append([record(1), record(2)])
    disk.flip_bit(FIRST_PATH, start_of(2) + 60)
    with pytest.raises(TideError, match="record 2 cannot be read"):
        await log.read(1, 2)
