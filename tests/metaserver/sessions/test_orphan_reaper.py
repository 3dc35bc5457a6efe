"""Deleted files are reaped when no session has them open: at once, or in batches if large."""

import pytest
import trio
import trio.testing
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.meta import SetAttributes, Unlink
from tidefs.fs.messages.quotas import OwnerKind, SetQuota
from tidefs.fs.messages.snapshots import SetTrash
from tidefs.fs.messages.volumes import Settings, SetVolume
from tidefs.fs.replicated_limits import CHUNKS_DROPPED_MAX
from tidefs.metaserver.sessions.leases import Leases
from tidefs.metaserver.sessions.open_files import OpenFiles
from tidefs.metaserver.sessions.orphan_reaper import GATHER_MS, GATHERED_MAX, RETRY_MS, OrphanReaper
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.effects import DROPPED_AT_ONCE, ChunksDropped
from tidefs.metaserver.state.entries import PurgeHour, Reap

from .reaping import FakeDriver, dropped, fill

CHUNKS = 2 * CHUNKS_DROPPED_MAX + 100


def test_large_files_are_reaped_in_batches(cluster):
    handles = fill(cluster, large := cluster.file(b"large"), CHUNKS)
    handles += fill(cluster, small := cluster.file(b"small"), 1)
    cluster.do(Unlink(1, b"large"))
    cluster.do(Unlink(1, b"small"))
    cluster.do(Reap([large, small]))
    assert not cluster.state.has_orphans()
    assert cluster.state.totals.chunks == cluster.state.totals.stored_bytes == 0
    gone = dropped(cluster)
    while cluster.state.tables.chunks.has_detached():
        cluster.do(Reap([]))
        assert len(dropped(cluster)) <= CHUNKS_DROPPED_MAX
        assert check(cluster.state) == []
        gone += dropped(cluster)
    assert sorted(gone) == handles


def test_many_dropped_chunks_are_reported_in_several_effects():
    handles = list(range(2 * DROPPED_AT_ONCE + 1))
    told = list(ChunksDropped.each(handles))
    assert [len(effect.handles) for effect in told] == [DROPPED_AT_ONCE, DROPPED_AT_ONCE, 1]
    assert [handle for effect in told for handle in effect.handles] == handles


@pytest.fixture
def opens():
    return OpenFiles()


@pytest.fixture
def driver(cluster):
    return FakeDriver(cluster)


@pytest.fixture
async def reaper(cluster, driver, opens, nursery, autojump_clock):
    made = OrphanReaper(cluster.state, driver, opens, Leases(), lambda: 0)
    driver.orphaned = made.orphaned
    nursery.start_soon(made.run)
    return made


async def test_leader_reaps_until_nothing_is_left(cluster, opens, reaper):
    fill(cluster, large := cluster.file(b"large"), CHUNKS)
    kept = cluster.file(b"kept")
    opens.open(5, kept)
    for name, inode in ((b"large", large), (b"kept", kept)):
        cluster.do(Unlink(1, name))
        reaper.orphaned(inode)
    await trio.testing.wait_all_tasks_blocked()
    assert cluster.state.orphans() == [kept]
    assert not cluster.state.tables.chunks.has_detached()
    assert reaper.frees_space
    reaper.reap(opens.release(5, [kept]))
    await trio.testing.wait_all_tasks_blocked()
    assert cluster.state.orphans() == []
    assert not reaper.frees_space


async def test_file_is_reaped_if_its_hour_is_purged_before_it_is_trashed(cluster, driver, reaper):
    """A single entry moves the file into the trash and removes it again."""
    trash = cluster.state.tables.trash
    cluster.do(SetTrash(1, 3_600))
    fill(cluster, cluster.file(), 1)
    driver.meanwhile.append(lambda: driver.do(PurgeHour(1, next(trash.tree.hours(1)).number)))
    driver.do(Unlink(1, b"file"))
    await trio.testing.wait_all_tasks_blocked()
    assert cluster.state.orphans() == []
    assert trash.stored_bytes() == cluster.state.totals.chunks == 0


async def test_file_closed_during_another_reap_is_reaped(cluster, driver, opens, reaper):
    file, _ = cluster.file(), cluster.file(b"other")
    driver.do(Unlink(1, b"file"))
    driver.do(Unlink(1, b"other"))
    opens.open(5, file)
    driver.meanwhile.append(lambda: reaper.reap(opens.release(5, [file])))
    await trio.testing.wait_all_tasks_blocked()
    assert cluster.state.orphans() == []


async def test_file_is_reaped_once_the_log_has_space(cluster, driver, reaper):
    def refuse():
        raise TideError(Code.NO_SPACE, "the log is full")

    file = cluster.file()
    driver.meanwhile.append(refuse)
    driver.do(Unlink(1, b"file"))
    await trio.testing.wait_all_tasks_blocked()
    assert cluster.state.orphans() == [file]
    await trio.sleep(2 * RETRY_MS / 1000)
    assert cluster.state.orphans() == []


async def delete_one(cluster, driver, *, chunks=0):
    """Delete a new file, and return how many orphans remain when the reaper is idle."""
    file = cluster.file()
    if chunks:
        fill(cluster, file, chunks)
    driver.do(Unlink(1, b"file"))
    await trio.testing.wait_all_tasks_blocked()
    return len(cluster.state.orphans())


async def test_a_series_of_small_files_shares_entries(cluster, driver, reaper):
    left = [await delete_one(cluster, driver) for _ in range(GATHERED_MAX + 3)]
    assert left == [*range(GATHERED_MAX), 0, 1, 2]
    assert not reaper.frees_space, "a change that exceeds a quota would wait in vain"
    await trio.sleep(GATHER_MS / 1000)
    await trio.testing.wait_all_tasks_blocked()
    assert cluster.state.orphans() == []


async def test_a_file_with_chunks_waits_for_no_other(cluster, driver, reaper):
    assert [await delete_one(cluster, driver, chunks=count) for count in (0, 0, 1)] == [0, 1, 0]


async def test_leftovers_wait_for_no_orphan(cluster, driver, reaper):
    fill(cluster, large := cluster.file(b"large"), CHUNKS)
    assert [await delete_one(cluster, driver) for _ in range(2)] == [0, 1]
    cluster.do(SetAttributes(large, size=0))
    assert cluster.state.has_leftovers()
    reaper.wake()
    await trio.testing.wait_all_tasks_blocked()
    assert not cluster.state.has_leftovers()


@pytest.mark.parametrize(
    "quota", [SetVolume(1, Settings(inodes_max=9)), SetQuota(1, OwnerKind.USER, 7, 400, None)]
)
async def test_a_file_under_a_quota_waits_for_no_other(cluster, driver, reaper, quota):
    cluster.do(quota)
    assert [await delete_one(cluster, driver) for _ in range(3)] == [0, 0, 0]
