"""The write floor: which writes a chunkserver accepts around snapshots."""

import pytest
import trio
from tidefs.chunkserver import fences
from tidefs.chunkserver.disks.server_files import FLOOR, ServerFiles
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import SESSION_LEASE_MS
from tidefs.tests.metaserver.gated_disk import GatedDisk
from trio.testing import MockClock


class Holder:
    def __init__(self, disk):
        self.perform = lambda work: work(disk)


def load_write_floor(disk):
    return fences.load_write_floor(ServerFiles(lambda: [Holder(disk)]))


def refused(floor, version):
    with pytest.raises(TideError) as caught:
        floor.check(7, version)
    return caught.value.code


async def test_grants_from_before_a_snapshot_are_refused_even_after_a_restart():
    disk = GatedDisk()
    floor = await load_write_floor(disk)
    floor.check(7, 1)
    await floor.set(5)
    floor.confirm_leader()
    await floor.set(3)  # from a leader that missed the latest floor
    assert refused(floor, 5) is Code.STALE_VERSION
    floor.check(7, 6)

    again = await load_write_floor(disk)
    assert refused(again, 5) is Code.STALE_VERSION
    assert refused(again, 6) is Code.UNAVAILABLE
    again.confirm_leader()
    again.check(7, 6)


def test_writes_are_refused_after_a_session_lease_without_the_leader():
    async def wait():
        floor = await load_write_floor(GatedDisk())
        await floor.set(0)  # no snapshot yet: the next one may be the first
        floor.confirm_leader()
        await trio.sleep(SESSION_LEASE_MS / 1000)
        floor.check(7, 1)
        await trio.sleep(1)
        assert refused(floor, 1) is Code.UNAVAILABLE

    trio.run(wait, clock=MockClock(autojump_threshold=0))


async def test_a_damaged_floor_is_taken_from_the_registration():
    disk = GatedDisk()
    disk.open(FLOOR, create=True).write(0, [b"five"])
    floor = await load_write_floor(disk)
    await floor.set(5)
    assert refused(floor, 5) is Code.STALE_VERSION
    assert (await load_write_floor(disk)).version == 5
