"""A lock that is not owned by a task."""

import pytest
import trio
import trio.testing
from tidefs.fs.quick_lock import QuickLock


@pytest.mark.parametrize("places", [1, 3])
async def test_waiters_are_served_in_order_and_a_cancelled_one_takes_no_slot(places):
    lock, order = QuickLock(places), []
    scopes = [trio.CancelScope() for _ in range(4)]

    async def one(number):
        with scopes[number]:
            async with lock:
                order.append(number)

    for _ in range(places):
        assert not lock.locked()
        lock.acquire_nowait()
    async with trio.open_nursery() as nursery:
        for number in range(4):
            nursery.start_soon(one, number)
            await trio.testing.wait_all_tasks_blocked()
        scopes[1].cancel()
        assert lock.waiting == 3
        lock.release()
        assert lock.locked(), "the place is that of the first, though it has not run yet"
    assert order == [0, 2, 3]
    lock.acquire_nowait()
    assert lock.locked()
