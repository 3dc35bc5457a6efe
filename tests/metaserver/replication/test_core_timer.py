"""The timer wakes the Raft loop for each deadline, also if no message arrives."""

from types import SimpleNamespace

from tidefs.metaserver.replication.conditions import Conditions
from tidefs.metaserver.replication.core_timer import CoreTimer
from trio.testing import wait_all_tasks_blocked


async def test_a_deadline_that_passes_during_a_turn_gets_another_turn(nursery):
    core, conditions, turns = SimpleNamespace(deadline_ns=1), Conditions(), []
    clock = SimpleNamespace(monotonic_ns=lambda: 10, asleep_ns=lambda: 0)
    timer = CoreTimer(core, clock, conditions, lambda: turns.append(core.deadline_ns))
    nursery.start_soon(timer.run)
    await wait_all_tasks_blocked()
    core.deadline_ns = 2
    conditions.check()
    timer.arm()
    await wait_all_tasks_blocked()
    assert turns == [1, 2]
