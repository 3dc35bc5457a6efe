"""How long recalls are deferred."""

import pytest
from tidefs.client.leases.turns import CONTENDED_NS, INODES_MAX, SKIPPED_MAX, TURN_MAX_NS, Turns

MS = 10**6


def deferral(turns, now_ns, *, is_busy):
    """Regain the lease on inode 1 together with its recall. Returns the delay of the answer."""
    recalled_ns = now_ns
    turns.used(1, now_ns, writes=False)
    while turns.defer([1, 2], recalled_ns, now_ns):
        now_ns += MS
        if is_busy:
            turns.used(1, now_ns, writes=False)
    turns.returned(1, now_ns)
    return now_ns - recalled_ns


@pytest.fixture
def turns():
    turns = Turns()
    assert turns.defer([1], 0, 0) == 0
    turns.returned(1, 0)
    return turns


@pytest.mark.parametrize(
    ("waited_ns", "is_busy", "expected_ns"),
    [
        (5 * MS, True, 10 * MS),
        (5 * MS, False, 5 * MS),
        (CONTENDED_NS, True, TURN_MAX_NS),
        (CONTENDED_NS + 1, True, 0),
    ],
)
def test_a_turn_is_proportional_to_the_wait(turns, waited_ns, is_busy, expected_ns):
    assert deferral(turns, waited_ns, is_busy=is_busy) == expected_ns


def test_a_write_lease_does_not_extend_the_limit(turns):
    recalled_ns = 1_000 * MS
    turns.used(1, recalled_ns, writes=False)
    turns.used(1, recalled_ns + TURN_MAX_NS - 1, writes=True)
    assert turns.defer([1], recalled_ns, recalled_ns + TURN_MAX_NS - 1) == 1


def test_useless_turns_become_rare_until_one_is_useful(turns):
    idle = [deferral(turns, at * 1_000 * MS, is_busy=False) for at in range(1, 100)]
    assert sum(map(bool, idle)) < 10
    busy = [deferral(turns, at * 1_000 * MS, is_busy=True) for at in range(100, 150)]
    assert all(busy[SKIPPED_MAX:])


def test_the_table_is_bounded(turns):
    for inode in range(2 * INODES_MAX):
        turns.returned(inode, 0)
    assert len(turns.contended) == INODES_MAX
