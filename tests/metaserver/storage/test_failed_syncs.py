"""A sync fails, the process restarts, and then the machine loses power.

Until the power failure, the page cache returns the data, and later syncs succeed without writing
it.
"""

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.metaserver.raft.contract import HardState, Record
from tidefs.metaserver.storage.hard_state import PATH as HARD_STATE
from tidefs.metaserver.storage.hard_state import HardStateFile
from tidefs.metaserver.storage.log import Log
from tidefs.tests.sim.harness.crash_disk import CrashDisk

from ..stepped_disk import Dice

SEGMENT_BYTES = 64 * 1024


def records(first: int, count: int, size: int = 3_000) -> list[Record]:
    return [Record(1, index, bytes([index]) * size) for index in range(first, first + count)]


async def open_log(disk: CrashDisk) -> Log:
    return await Log.open(disk, "cluster", segment_bytes=SEGMENT_BYTES)


async def fails(disk: CrashDisk, work, *paths: str) -> None:
    """Run ``work`` with a failing sync, then kill the process."""
    disk.failing.update(paths)
    with pytest.raises(TideError) as caught:
        await work
    assert caught.value.code is Code.DEVICE_ERROR
    disk.failing.clear()
    disk.kill()


def log_paths(disk: CrashDisk) -> list[str]:
    return [path for path in disk.paths() if path.startswith("log/")]


@pytest.mark.parametrize("synced", [0, 1, 5, 18])
@pytest.mark.parametrize("seed", range(5))
async def test_records_read_after_a_restart_survive_a_power_failure(synced, seed):
    disk = CrashDisk(Dice(seed))
    log = await open_log(disk)
    if synced:
        await log.append(records(1, synced))
    await fails(disk, log.append(records(synced + 1, 7)), *log_paths(disk))

    log = await open_log(disk)
    acknowledged = log.last_index
    assert acknowledged > synced
    await log.append(records(acknowledged + 1, 1))
    disk.crash(Dice(seed))

    log = await open_log(disk)
    assert log.last_index == acknowledged + 1
    found = []
    while len(found) < log.last_index:
        found += await log.read(len(found) + 1, log.last_index)
    assert found == records(1, acknowledged + 1)


@pytest.mark.parametrize("stored", range(4))
async def test_a_vote_read_after_a_restart_survives_a_power_failure(stored):
    disk = CrashDisk(Dice(stored))
    file = await HardStateFile.open(disk)
    for term in range(1, stored + 1):
        await file.store(HardState(term, 1))
    await fails(disk, file.store(HardState(9, 3)), HARD_STATE)

    file = await HardStateFile.open(disk)
    assert file.state == HardState(9, 3), "with it, the member tells its term to others"
    disk.crash(Dice(stored))
    assert (await HardStateFile.open(disk)).state == HardState(9, 3)
