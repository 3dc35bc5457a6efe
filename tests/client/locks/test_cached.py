"""Cached locks: a lock released only locally never blocks a process on any mount."""

import pytest
import trio
import trio.testing
from hypothesis import given, settings
from hypothesis import strategies as st
from tidefs.client.locks.manager import RELEASE_DELAY_S
from tidefs.client.vfs.interface import LockRange
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import LOCK_END
from tidefs.fs.messages import locks
from tidefs.tests.client.conftest import FakeCluster, mounted
from tidefs.tests.client.locks.lock_calls import (
    A,
    B,
    fcntl,
    flock,
    held,
    names,
    open_both,
    refused,
)
from tidefs.tests.depth import deep


@pytest.fixture
def pair(on):
    """Two mounts that use leases."""
    return on("strict", "strict")


async def have_it_alone(mount, handle):
    """Acquire the write lease by writing to the file."""
    await mount.write(handle, 0, b"bytes")


@pytest.mark.parametrize("lock", [fcntl, flock])
async def test_repeated_locking_sends_no_requests(autojump_clock, cluster, pair, lock):
    async with pair as (first, second):
        inode, one, two = await open_both(first, second)
        await have_it_alone(first, one)
        await lock(first, one, A)
        cluster.calls.clear()
        for kind in "uwuruwu":
            await lock(first, one, A, kind)
        assert names(cluster) == []
        await lock(second, two, B)
        assert await refused(lock, first, one, A, "r") is Code.WOULD_BLOCK
        await lock(second, two, B, "u")
        assert not held(cluster, inode)


@pytest.mark.parametrize("start", [0, 5], ids=["converted", "beside"])
async def test_a_busy_lock_does_not_starve_an_earlier_waiter(autojump_clock, cluster, pair, start):
    async with pair as (first, second), trio.open_nursery() as waiting:
        _, one, two = await open_both(first, second)

        async def wait_and_release():
            await fcntl(second, two, B, wait=True)
            await fcntl(second, two, B, "u")

        await fcntl(first, one, A, "w", 0, 1)
        waiting.start_soon(wait_and_release)
        await trio.testing.wait_all_tasks_blocked()
        await have_it_alone(first, one)
        for turn in range(100):
            await fcntl(first, one, A, "r", start, start + 1, wait=True)
            await fcntl(first, one, A, "u", start, start + 1)
            if turn == 3:
                await fcntl(first, one, A, "u", 0, 1)
            await trio.sleep(RELEASE_DELAY_S / 2)
        is_served = not waiting.child_tasks
    assert is_served


async def test_other_clients_do_not_see_a_released_lock(autojump_clock, cluster, pair):
    async with pair as (first, second):
        _, one, two = await open_both(first, second)
        await have_it_alone(first, one)
        await fcntl(first, one, A)
        await fcntl(first, one, A, "r", 0, 10)
        await fcntl(first, one, A, "u", 10, LOCK_END)
        assert await first.getlk(one, B, LockRange(True, 10, 20, 1)) is None
        await fcntl(second, two, B, "r", 0, 20)
        assert await second.getlk(two, B, LockRange(True, 0, 20, 1)) == LockRange(False, 0, 10, 0)


async def test_another_local_process_gets_the_lock_immediately(autojump_clock, cluster, pair):
    async with pair as (first, second):
        _, one, _ = await open_both(first, second)
        await have_it_alone(first, one)
        await fcntl(first, one, A)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: fcntl(first, one, B, wait=True))
            await trio.sleep(1)
            await fcntl(first, one, A, "u")
            began = trio.current_time()
        assert trio.current_time() - began < 0.1
        await fcntl(first, one, B, "u")
        await fcntl(first, one, B)
        await fcntl(first, one, B, "u")
        await fcntl(first, one, A)


async def test_a_waiter_from_before_the_write_lease_gets_the_lock_immediately(
    autojump_clock, cluster, pair
):
    async with pair as (first, second):
        _, one, two = await open_both(first, second)
        await fcntl(first, one, A, "w", 0, 10)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: fcntl(second, two, B, "w", 0, 10, wait=True))
            await trio.sleep(1)
            await have_it_alone(first, one)
            await fcntl(first, one, A, "w", 10, 20)
            await fcntl(first, one, A, "u")
            began = trio.current_time()
        assert trio.current_time() - began < 0.1


async def test_the_release_reaches_the_servers_soon(autojump_clock, cluster, pair):
    async with pair as (first, second):
        inode, one, _ = await open_both(first, second)
        await have_it_alone(first, one)
        await fcntl(first, one, A)
        await fcntl(first, one, A, "u")
        assert held(cluster, inode)
        await trio.sleep(RELEASE_DELAY_S + 0.1)
        assert not held(cluster, inode)


async def test_a_failed_release_is_retried(autojump_clock, cluster, pair):
    """The write lease is retained until then; otherwise other clients would see a stale lock."""
    async with pair as (first, second):
        inode, one, _ = await open_both(first, second)
        await have_it_alone(first, one)
        await fcntl(first, one, A)
        await fcntl(first, one, A, "u")
        cluster.weather.call_failures[locks.Unlock] = [TideError(Code.NO_LOCKS)]
        await trio.sleep(RELEASE_DELAY_S + 0.1)
        assert held(cluster, inode)
        assert inode in first.vfs.leases_to_reclaim()
        await trio.sleep(RELEASE_DELAY_S + 0.1)
        assert not held(cluster, inode)


async def test_a_close_releases_cached_locks(autojump_clock, cluster, pair):
    async with pair as (first, second):
        inode, one, _ = await open_both(first, second)
        await have_it_alone(first, one)
        await fcntl(first, one, A)
        await fcntl(first, one, A, "u")
        await first.flush(one, A)
        assert not held(cluster, inode)


async def test_a_new_connection_changes_nothing(autojump_clock, cluster, pair):
    async with pair as (first, second):
        inode, one, two = await open_both(first, second)
        await have_it_alone(first, one)
        await fcntl(first, one, A)
        await fcntl(first, one, A, "u")
        assert inode in first.vfs.leases_to_reclaim()
        first.vfs.linked()
        await fcntl(second, two, B)


async def test_no_cached_lock_outlives_its_session(autojump_clock, cluster, pair):
    async with pair as (first, second):
        inode, one, two = await open_both(first, second)
        await have_it_alone(first, one)
        await fcntl(first, one, A)
        await fcntl(first, one, A, "u")
        first.meta.expire_session()
        await fcntl(second, two, B)
        assert await refused(fcntl, first, one, A) is Code.WOULD_BLOCK
        assert len(held(cluster, inode)) == 1


SIZE = 4
PARTS = st.tuples(st.integers(0, SIZE - 1), st.integers(1, SIZE)).filter(lambda p: p[0] < p[1])
STEPS = st.tuples(
    st.sampled_from(["w", "w", "r", "u", "u", "write", "write", "look", "close", "sleep"]),
    st.sampled_from([0, 0, 0, 1]),
    st.sampled_from([A, B]),
    PARTS,
)


class Table:
    """A model of the holders of each byte and their lock types."""

    def __init__(self):
        self.bytes = [{} for _ in range(SIZE)]

    def in_the_way(self, who, exclusive, start, end):
        return any(
            other != who and (exclusive or has)
            for byte in self.bytes[start:end]
            for other, has in byte.items()
        )

    def set(self, who, exclusive, start, end):
        for byte in self.bytes[start:end]:
            byte.pop(who, None)
            if exclusive is not None:
                byte[who] = exclusive


async def follow(steps):
    """Run the steps on two mounts with two processes each, and compare every result with the
    model."""
    table = Table()
    async with mounted(FakeCluster(), "strict", "strict", write_back=True) as mounts:
        _, *handles = await open_both(*mounts)
        for kind, number, owner, (start, end) in steps:
            mount, handle, who = mounts[number], handles[number], (number, owner)
            if kind == "write":
                await mount.write(handle, start, b"x")
            elif kind == "sleep":
                await trio.sleep(RELEASE_DELAY_S / 2)
            elif kind == "close":
                await mount.flush(handle, owner)
                table.set(who, None, 0, SIZE)
            elif kind == "u":
                await fcntl(mount, handle, owner, "u", start, end)
                table.set(who, None, start, end)
            elif kind == "look":
                found = await mount.getlk(handle, owner, LockRange(True, start, end, 1))
                assert (found is not None) == table.in_the_way(who, True, start, end)
            elif table.in_the_way(who, kind == "w", start, end):
                code = await refused(fcntl, mount, handle, owner, kind, start, end)
                assert code is Code.WOULD_BLOCK
            else:
                await fcntl(mount, handle, owner, kind, start, end)
                table.set(who, kind == "w", start, end)


@settings(max_examples=deep(50), deadline=None)
@given(st.lists(STEPS, min_size=15, max_size=40))
def test_against_a_table(steps):
    trio.run(follow, steps, clock=trio.testing.MockClock(autojump_threshold=0))
