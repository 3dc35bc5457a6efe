"""The timer wakes the Raft loop for each deadline, also if no message arrives."""

from types import SimpleNamespace

import trio
from tidefs.metaserver.replication.core_timer import CoreTimer


async def test_a_deadline_that_passes_during_a_turn_gets_another_turn(nursery, autojump_clock):
    turns = []
    clock = SimpleNamespace(monotonic_ns=lambda: 10, asleep_ns=lambda: 0)
    timer = CoreTimer(clock, lambda: turns.append(deadline_ns))
    nursery.start_soon(timer.run)
    for deadline_ns in 1, 2, None, 10**12, 3:
        timer.arm(deadline_ns)
        await trio.sleep(1)
    assert turns == [1, 2, 3]
