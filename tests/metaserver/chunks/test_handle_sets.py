"""``HandleSet``, compared with Python's ``set``."""

import random

import pytest
from tidefs.metaserver.chunks.handle_sets import HandleSet


def some(chance):
    """Return a mix of dense and sparse handles."""
    return [chance.choice((chance.randrange(3_000), chance.randrange(1 << 62))) for _ in range(50)]


def test_handle_set_matches_builtin_set():
    chance = random.Random(1)
    for _ in range(50):
        found, wanted = HandleSet(), set()
        for handle in some(chance):
            found.add(handle)
            wanted.add(handle)
            if chance.random() < 0.3:
                gone = chance.choice(sorted(wanted))
                found.discard(gone)
                wanted.discard(gone)
            found.discard(7_777)
        assert set(found) == wanted
        assert len(found) == len(wanted)
        assert all((handle in found) == (handle in wanted) for handle in range(3_000))
        assert bool(found) == bool(wanted)
        assert found.first() in (wanted or {0})


def test_union_and_difference():
    chance = random.Random(2)
    for _ in range(50):
        one, two = some(chance), some(chance)
        two += chance.sample(one, 20)
        left = HandleSet(one) - HandleSet(two)
        assert (set(left), len(left)) == (set(one) - set(two), len(set(one) - set(two)))
        fewer = HandleSet(one)
        fewer.subtract(HandleSet(two))
        assert (set(fewer), len(fewer), bool(fewer)) == (set(left), len(left), bool(left))
        joined = HandleSet(one)
        joined.update(HandleSet(two))
        assert (set(joined), len(joined)) == ({*one, *two}, len({*one, *two}))


def test_take_removes_handles_in_batches():
    handles = set(some(random.Random(3)))
    found, taken = HandleSet(handles), []
    while part := found.take(7):
        assert len(part) <= 7
        assert not any(handle in found for handle in part)
        taken += part
        assert len(found) == len(handles) - len(taken)
    assert sorted(taken) == sorted(handles)
    assert found.first() == 0
    found.add(5)
    found.clear()
    assert (len(found), list(found)) == (0, [])


def test_between_returns_a_range_of_handles():
    chance = random.Random(4)
    for _ in range(100):
        handles = set(some(chance))
        first, last = sorted(chance.sample([*sorted(handles), 1, 1 << 63], 2))
        part = HandleSet(handles).between(first, last)
        wanted = sorted(handle for handle in handles if first <= handle <= last)
        assert (part.lowest(99), len(part)) == (wanted, len(wanted))
        assert part.lowest(2) == wanted[:2]


@pytest.mark.parametrize("most", [0, 1, 7, 200, 5_000])
def test_a_sample_is_spread_evenly(most):
    handles = [*range(1, 1_500), *range(10_000, 90_000, 1_023)]
    count = min(most, len(handles))
    expected = [handles[at * len(handles) // count] for at in range(count)]
    assert HandleSet(handles).sample(most) == expected
