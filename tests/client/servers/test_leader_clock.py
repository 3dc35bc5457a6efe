"""The estimate of the leader's time."""

import sys
import time
from types import SimpleNamespace

from tidefs.client.servers.leader_clock import LeaderClock
from tidefs.fs.limits import CLOCK_STEP_BACK_MS
from tidefs.fs.ports.clock import RealClock

MS = 10**6
LEADER = 10**18
"""The leader's time when the elapsed time is 0."""


def machine(skew_ns):
    local = SimpleNamespace(awake=0, asleep=0, skew=skew_ns)
    local.monotonic_ns = lambda: local.awake
    local.asleep_ns = lambda: local.asleep
    local.wall_ns = lambda: LEADER + local.awake + local.asleep - local.skew
    return local, LeaderClock(local)


def exchange(local, clock, there_ms, back_ms, step_ns=0):
    """Returns the error after a reply."""
    sent_ns = clock.elapsed_ns()
    local.awake += (there_ms + back_ms) * MS
    clock.observe(LEADER + step_ns + sent_ns + there_ms * MS, sent_ns)
    return clock.wall_ns() - (LEADER + step_ns + clock.elapsed_ns())


def test_a_correct_clock_stays_exact_on_an_asymmetric_link():
    assert exchange(*machine(0), 1, 99) == 0


def test_a_delayed_reply_does_not_spoil_the_estimate():
    local, clock = machine(200 * MS)
    assert exchange(local, clock, 1, 1) == 0
    assert exchange(local, clock, 1, 3_000) == 0
    assert exchange(local, clock, 3_000, 1) == 0


def test_the_estimate_ignores_a_local_step_and_includes_a_suspension():
    local, clock = machine(600_000 * MS)
    exchange(local, clock, 1, 1)
    local.skew, local.asleep = -5 * MS, 3_600_000 * MS
    assert clock.wall_ns() == LEADER + clock.elapsed_ns()
    assert clock.skew_ns == local.skew


def test_only_a_large_correction_sets_the_time_back():
    local, clock = machine(0)
    exchange(local, clock, 1, 1)
    assert exchange(local, clock, 1, 1, -1_000 * MS) == 1_000 * MS
    assert exchange(local, clock, 500, 500, -1_000 * MS) == 500 * MS
    assert exchange(local, clock, 1_000, 1_000, -1_000 * MS) == 0
    assert exchange(local, clock, 1, 1, -2 * CLOCK_STEP_BACK_MS * MS) == 0


def test_a_stored_skew_counts_only_before_the_first_reply():
    local, clock = machine(600_000 * MS)
    clock.assume(local.skew)
    assert clock.wall_ns() == LEADER
    exchange(local, clock, 1, 1)
    clock.assume(0)
    assert clock.skew_ns == local.skew


def test_reading_the_time_is_no_python_call():
    clock, calls = LeaderClock(RealClock()), []
    for behind_ns in 0, 1_000 * MS:
        sent_ns = clock.elapsed_ns()
        clock.observe(time.time_ns() - behind_ns, sent_ns)
        before = sys.getprofile()
        sys.setprofile(lambda frame, event, argument: calls.append(event))
        clock.wall_ns()
        sys.setprofile(before)
    assert "call" not in calls
