"""A checkpoint from the leader is installed; power fails, or the process dies, at every step."""

from functools import cache

import pytest
import trio
from tidefs.metaserver.storage.checkpoint import Checkpoints, _digest
from tidefs.metaserver.storage.recovery import recover
from tidefs.metaserver.storage.store_memory import MemoryStore, MemoryStores
from tidefs.tests.sim.harness.working_copies import Kept, KeptStores

from ..drivers import SEGMENT_BYTES, FakeClock, start_one
from ..stepped_disk import SteppedDisk, died
from .old_member import FOUNDERS, OLD_APPLIED, OLD_LAST, entries, make_member, state_at


@cache
def digest_at(last: int) -> int:
    """The digest of the state after the leader's log up to ``last``."""
    return state_at(entries(last, OLD_APPLIED + 1), last).digest()


async def receive(disk: SteppedDisk, index: int, term: int) -> None:
    """Store a complete snapshot file, as the receiver does."""
    disk.make_directory("incoming")
    await disk.sync_directory("")
    store = MemoryStore(disk, state_at(entries(index, OLD_APPLIED + 1), index).tables.kv)
    await store.copy_to("incoming/state")
    file = disk.open("incoming/state")
    await file.sync()
    file.close()
    await disk.sync_directory("incoming")


async def install(disk: SteppedDisk, stores, index: int, term: int) -> None:
    driver = await start_one(disk, FakeClock(), stores=stores, founders=FOUNDERS)
    file = disk.open("incoming/state")
    length, digest = await _digest(file)
    file.close()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(driver.run)
        checkpoint = await Checkpoints(disk, "cluster").adopt(
            "incoming", index=index, term=term, length=length, checksum=digest
        )
        await driver.install(checkpoint)
        assert driver.state.totals.applied_index == index
        assert driver.core.commit_index == index
        assert driver.oplog.last_index == index
        nursery.cancel_scope.cancel()


async def check(disk: SteppedDisk, stores, index: int, *, finished: bool) -> None:
    """Check that recovery finds either the whole old log or only the snapshot."""
    recovered = await recover(disk, stores, "cluster", segment_bytes=SEGMENT_BYTES)
    log, applied_index = recovered.oplog, recovered.state.totals.applied_index
    if applied_index == index:
        assert (log.first_index, log.last_index, log.last_term) == (index + 1, index, 2)
        expected = digest_at(index)
    else:
        assert not finished, "what was installed is there"
        assert (log.first_index, log.last_index, log.last_term) == (1, OLD_LAST, 1)
        assert applied_index == OLD_APPLIED
        expected = digest_at(OLD_APPLIED)
    assert recovered.state.digest() == expected
    records = entries(log.last_index + 3, OLD_APPLIED + 1)[log.last_index :]
    await log.append(records)
    log.close()
    again = await recover(disk, stores, "cluster", segment_bytes=SEGMENT_BYTES)
    assert again.oplog.last_index == log.last_index
    again.oplog.close()


CASES = [(400, 2), (120, 2)]
"""A snapshot ahead of the log's end, and one that the log contradicts."""


@pytest.mark.full
@pytest.mark.crossed
@pytest.mark.parametrize("case", CASES)
@pytest.mark.parametrize("crash", [True, False])
@pytest.mark.parametrize("kept", [True, False])
def test_installation_is_atomic_at_every_step(case, crash, kept):
    index, term = case

    async def attempt(die_at: int) -> bool:
        """Return whether the installation finished before step ``die_at``."""
        disk, keep = SteppedDisk(), Kept()

        def stores():
            return KeptStores(disk, keep) if kept else MemoryStores(disk)

        await make_member(disk)
        await receive(disk, index, term)
        disk.steps, disk.die_at = 0, die_at
        finished = False
        try:
            await install(disk, stores(), index, term)
            finished = True
        except BaseException as error:
            if not died(error):
                raise
        disk.fail((case, die_at), crash=crash)
        await check(disk, stores(), index, finished=finished)
        return finished

    async def main():
        die_at = 1
        while not await attempt(die_at):
            die_at += 1
        assert die_at > 40

    trio.run(main)
