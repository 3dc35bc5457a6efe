"""A sync fails, the process restarts, and then the machine loses power.

Until the power failure, the page cache returns the data, and later syncs succeed without writing
it.
"""

import pytest
from tidefs.fs.codec import checksum
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.raft import OfferSnapshot, SnapshotPiece
from tidefs.metaserver.raft.contract import HardState, Record
from tidefs.metaserver.replication.peers.snapshot_file import IncomingSnapshot, unfinished
from tidefs.metaserver.storage.checkpoint import Checkpoints
from tidefs.metaserver.storage.hard_state import PATH as HARD_STATE
from tidefs.metaserver.storage.hard_state import HardStateFile
from tidefs.metaserver.storage.log import Log
from tidefs.metaserver.storage.recovery import recover
from tidefs.metaserver.storage.store_memory import MemoryStore, MemoryStores
from tidefs.tests.sim.harness.crash_disk import CrashDisk

from ..gated_disk import GatedDisk
from ..stepped_disk import Dice
from .old_member import entries, state_at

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


async def test_a_snapshot_that_is_resumed_after_a_restart_survives_a_power_failure():
    disk, state = CrashDisk(Dice(1)), b"s" * 10_000
    offer = OfferSnapshot(index=9, term=1, length=len(state), checksum=checksum(state))
    snapshot = await IncomingSnapshot.begin(disk, offer)
    snapshot.take(SnapshotPiece(index=9, offset=0, checksum=checksum(state)), state)
    await fails(disk, snapshot.sync(), "incoming/state")

    snapshot = await unfinished(disk)
    assert await snapshot.verify()
    await snapshot.sync()
    disk.crash(Dice(1))
    assert disk.content("incoming/state") == state


async def test_a_checkpoint_is_not_made_from_a_copy_whose_error_was_forgotten():
    disk = CrashDisk(Dice(1))
    store = MemoryStore(disk, state_at(entries(5, 6), 5).tables.kv)
    copy_to = store.copy_to

    async def then_fail(path):
        await copy_to(path)
        disk.fail_write_back(path)
        disk.evict()

    store.copy_to = then_fail
    checkpoints = Checkpoints(disk, "cluster")
    await checkpoints.make(store, 5, 1)
    (checkpoint,) = await checkpoints.found()
    copy = await MemoryStores(disk).open_copy(checkpoint.state_path)
    assert await copy.digest() == await store.digest()


async def test_the_log_is_not_given_up_for_a_checkpoint_whose_name_is_not_durable():
    disk = GatedDisk()
    await (await open_log(disk)).append(entries(3, 4))
    disk.make_directory("incoming")
    await MemoryStore(disk, state_at(entries(9, 10), 9).tables.kv).copy_to("incoming/state")
    killed, rename = [], disk.rename
    disk.rename = lambda *paths: (rename(*paths), killed.append(disk.after_kill()))
    await Checkpoints(disk, "cluster").adopt_copy("incoming", 9, 1)

    disk, crashed = killed[-1], []
    disk.on_sync = lambda _: crashed.append(disk.after_crash())
    await recover(disk, MemoryStores(disk), "cluster", segment_bytes=SEGMENT_BYTES)
    for disk in crashed:
        found = await recover(disk, MemoryStores(disk), "cluster", segment_bytes=SEGMENT_BYTES)
        assert found.oplog.last_index in (3, 9)
