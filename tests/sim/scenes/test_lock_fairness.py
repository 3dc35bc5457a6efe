"""Neither the order of the queue nor a busy mount keeps a program from its lock."""

import pytest
import trio
from tidefs.client.vfs.interface import LockRange
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import LOCK_END, LOCK_ORDER_MS, LOCK_STARVATION_MS

from ..harness.stage import play
from .outage_scenes import LOCK, WHOLE

ORDER_S = LOCK_ORDER_MS / 1000
STARVATION_S = LOCK_STARVATION_MS / 1000
POLL_S = 0.1
"""The longest delay of SQLite's busy handler."""
SHARED = WHOLE._replace(exclusive=False)


async def on_mounts(stage, count, mode="strict"):
    """One file, open on several mounts."""
    first, *others = [await stage.mount(f"c{number}", mode) for number in range(count)]
    created = await first.create(LOCK, 0o644)
    await created.fsync()
    return [created] + [await user.open(LOCK) for user in others]


async def try_lock(file, process, lock=WHOLE):
    try:
        await file.lock(process, lock, wait=False, flock=False)
    except TideError as error:
        if error.code is not Code.WOULD_BLOCK:
            raise
        return False
    return True


async def unlock(file, process, *, flock=False):
    await file.unlock(process, 0, LOCK_END, flock=flock)


@pytest.mark.parametrize(
    ("first", "second", "flock", "fails_over"),
    [
        (SHARED, SHARED, True, False),
        (SHARED, SHARED, False, True),
        (LockRange(True, 0, 1, 1), LockRange(True, 1, 2, 1), False, False),
    ],
)
def test_a_free_lock_waits_only_briefly_behind_a_writer(first, second, flock, fails_over):
    async def scene(stage):
        own, other, child = await on_mounts(stage, 3)
        granted = []

        async def wait(file, process, lock):
            await file.lock(process, lock, wait=True, flock=flock)
            granted.append(process)

        await wait(own, 1, first)
        stage.nursery.start_soon(wait, other, 2, WHOLE)
        await trio.sleep(3 * ORDER_S)
        stage.nursery.start_soon(wait, child, 3, second)
        await trio.sleep(0.9 * ORDER_S)
        assert granted == [1]
        if fails_over:
            stage.restart(stage.leader())
        await trio.sleep(10 if fails_over else 1.2 * ORDER_S)
        assert granted == [1, 3]
        await unlock(own, 1, flock=flock)
        await unlock(child, 3, flock=flock)
        await trio.sleep(ORDER_S / 2)
        assert granted == [1, 3, 2]

    play(scene)


@pytest.mark.parametrize("mode", ["strict", "nfs"])
def test_mounts_that_poll_take_turns(mode):
    async def scene(stage):
        turns = []

        async def work(number, file):
            while trio.current_time() < end_s:
                if await try_lock(file, 1):
                    turns.append(number)
                    await trio.sleep(0.3)
                    await unlock(file, 1)
                else:
                    await trio.sleep(POLL_S)

        files = await on_mounts(stage, 3, mode)
        end_s = trio.current_time() + 6
        async with trio.open_nursery() as nursery:
            for number, file in enumerate(files):
                nursery.start_soon(work, number, file)
        assert len(turns) >= 12
        assert all({*turns[at : at + 7]} == {0, 1, 2} for at in range(len(turns) - 6)), turns

    play(scene)


@pytest.mark.parametrize("poller", ["gives up", "asks once", "same mount", "other range"])
def test_a_reservation_refuses_no_free_lock_and_delays_only_a_rival(poller):
    async def scene(stage):
        own, other = await on_mounts(stage, 2, "nfs")
        polled = LockRange(True, 0, 1, 1)
        wanted = LockRange(True, 1, 2, 1) if poller == "other range" else polled
        assert await try_lock(own, 1)
        for _ in range(1 if poller == "asks once" else int(2 * STARVATION_S / POLL_S)):
            await trio.sleep(POLL_S)
            assert not await try_lock(own if poller == "same mount" else other, 2, polled)
        await unlock(own, 1)
        for is_delayed in (poller == "gives up", False):
            began_s = trio.current_time()
            assert await try_lock(own, 1, wanted)
            simulated_s = trio.current_time() - began_s
            assert POLL_S < simulated_s < 6 * POLL_S if is_delayed else simulated_s < POLL_S
            await unlock(own, 1)

    play(scene)
