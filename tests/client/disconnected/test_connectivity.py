"""The connectivity state of a mount on various links.

A link is a function from the time in seconds to the round-trip time, or to None if the reply is
lost.
"""

import random

import pytest
from tidefs.client.coda.disconnected.connectivity import (
    NS_PER_MS,
    STEADY_MAX_MS,
    Connectivity,
    Order,
)
from tidefs.client.coda.disconnected.phases import Left, State, next_phase

CONNECTED, WEAK, DISCONNECTED = State.CONNECTED, State.WEAK, State.DISCONNECTED
PROBE_MS = 1_000


def following(connectivity, now_ns, *, unsent):
    left = Left.OLD if unsent else Left.NOTHING
    return next_phase(connectivity.phase, connectivity.link(now_ns), left)


def drive(link, seconds, connectivity=None, *, order_at=None, unsent=False):
    """Probe as ``Connection`` does, and return each state with its start time."""
    connectivity = connectivity or Connectivity(0)
    now_ms, states = 0, [(0, connectivity.state)]
    late = []
    while now_ms < seconds * 1000:
        answer, timeout_ms = link(now_ms / 1000), connectivity.probe_timeout_ms
        if answer is not None and answer > timeout_ms:
            late.append((now_ms + answer, answer))
            answer = None
        now_ms += timeout_ms if answer is None else answer
        now_ns = now_ms * NS_PER_MS
        while late and late[0][0] <= now_ms:
            at_ms, waited_ms = late.pop(0)
            connectivity.answered_late(at_ms * NS_PER_MS, waited_ms)
        if answer is None:
            connectivity.missed(now_ns, timeout_ms)
        else:
            connectivity.answered(now_ns, answer)
        if order_at is not None and now_ms >= order_at[0] * 1000:
            connectivity.order = order_at[1]
        connectivity.enter(following(connectivity, now_ns, unsent=unsent), now_ns)
        state = connectivity.state
        if state is not states[-1][1]:
            states.append((now_ms / 1000, state))
        now_ms += 0 if answer is None else PROBE_MS
    return states


def kinds(states):
    return [state for _, state in states]


def test_a_good_link_stays_connected():
    assert drive(lambda at: 2, 100) == [(0, CONNECTED)]


def test_an_outage_and_its_end_are_detected_within_seconds():
    states = drive(lambda at: 2 if at < 50 or at > 100 else None, 200)
    assert kinds(states) == [CONNECTED, DISCONNECTED, CONNECTED]
    assert 3 < states[1][0] - 50 < 7
    assert states[2][0] - 100 < 5


def test_a_failover_is_no_reason_to_disconnect():
    assert drive(lambda at: None if 50 < at < 52 else 2, 100) == [(0, CONNECTED)]


def test_a_link_that_becomes_slow_makes_a_weak_connection():
    states = drive(lambda at: 800 if 50 < at < 150 else 20, 300)
    assert kinds(states) == [CONNECTED, WEAK, CONNECTED]
    assert states[1][0] - 50 < 20


@pytest.mark.parametrize("round_trip_ms", [*range(50, 1_000, 50), 1_500])
def test_no_round_trip_time_causes_flapping(round_trip_ms):
    noise = random.Random(round_trip_ms)
    states = drive(lambda at: int(round_trip_ms * noise.uniform(0.7, 1.3)), 1_000)
    assert len(states) <= 2


@pytest.mark.parametrize("loss", [0.05, 0.2, 0.5, 0.8, 0.95])
def test_a_lossy_link_does_not_flap(loss):
    chance = random.Random(loss)
    states = drive(lambda at: None if chance.random() < loss else 60, 3_600)
    assert len(states) < 40


@pytest.mark.parametrize("period_s", [10, 14, 20, 30])
def test_an_intermittent_link_causes_few_state_changes(period_s):
    """An example is a train that passes through many tunnels."""
    states = drive(lambda at: 20 if at % period_s < period_s / 2 else None, 3_600)
    assert len(states) < 20


def test_the_mount_reconnects_soon_after_an_unstable_period():
    def link(at):
        return 20 if at % 12 < 6 or at > 600 else None

    states = drive(link, 2_000)
    assert states[-1][1] is CONNECTED
    assert states[-1][0] < 600 + 2 * STEADY_MAX_MS / 1000


@pytest.mark.parametrize(("is_awaited", "state"), [(False, DISCONNECTED), (True, CONNECTED)])
def test_a_waiting_command_ends_the_damping(is_awaited, state):
    connectivity = Connectivity(0)
    assert drive(lambda at: 20 if at % 12 < 6 else None, 119, connectivity)[-1][1] is DISCONNECTED
    if is_awaited:
        connectivity.expedite()
    for second in 120, 121, 122:
        connectivity.answered(second * 1000 * NS_PER_MS, 20)
    assert following(connectivity, 122_000 * NS_PER_MS, unsent=False).state is state


def test_a_forced_state_lasts_until_it_is_cancelled():
    states = drive(lambda at: 2, 100, order_at=(50, Order.DISCONNECT))
    assert kinds(states) == [CONNECTED, DISCONNECTED]
    states = drive(lambda at: 2, 100, order_at=(50, Order.WEAK))
    assert kinds(states) == [CONNECTED, WEAK]
    connectivity = Connectivity(0)
    connectivity.order = Order.DISCONNECT
    drive(lambda at: 2, 50, connectivity)
    connectivity.order = Order.NONE
    assert following(connectivity, 51_000 * NS_PER_MS, unsent=False).state is CONNECTED
    assert following(connectivity, 51_000 * NS_PER_MS, unsent=True).state is State.REINTEGRATING


def test_an_earlier_lost_reply_does_not_prolong_a_forced_weak_connection():
    connectivity = Connectivity(0)
    states = drive(
        lambda at: None if 5 < at < 6.5 else 2, 15, connectivity, order_at=(10, Order.WEAK)
    )
    assert kinds(states) == [CONNECTED, WEAK]
    connectivity.order = Order.NONE
    assert following(connectivity, 16_000 * NS_PER_MS, unsent=False).state is CONNECTED


def test_a_stalled_process_probes_before_it_disconnects():
    connectivity = Connectivity(0)
    connectivity.answered(1_000 * NS_PER_MS, 2)
    assert following(connectivity, 60_000 * NS_PER_MS, unsent=False).state is CONNECTED


def test_changes_are_reintegrated_before_the_state_is_connected():
    states = drive(lambda at: 2, 20, Connectivity(0, DISCONNECTED), unsent=True)
    assert kinds(states) == [DISCONNECTED, State.REINTEGRATING]


@pytest.mark.parametrize(("round_trip_ms", "state"), [(155, CONNECTED), (600, WEAK), (2_000, WEAK)])
@pytest.mark.parametrize("start", [CONNECTED, WEAK, DISCONNECTED])
def test_a_steady_link_leads_to_one_state_from_any_other(round_trip_ms, state, start):
    at, last = drive(lambda at: round_trip_ms, 300, Connectivity(0, start))[-1]
    assert (last, at < 30) == (state, True)
