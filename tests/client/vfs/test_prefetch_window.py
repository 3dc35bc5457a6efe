"""The window grows with use, and stays closed for a program that works in random order."""

from itertools import count

import trio
from tidefs.client.vfs.prefetch.tree_order import PrefetchWindow
from tidefs.fs.limits import PREFETCH_PAUSE_MS
from tidefs.tests.client.conftest import TrioClock

SIZE_MAX = 400


def fill(window, numbers):
    """Prefetch as many items of size 1 as the window allows, and return their number."""
    space = max(0, window.space)
    for _ in range(space):
        window.fetched(next(numbers), 1)
    return space


def test_a_sequential_program_gets_a_full_window_with_few_requests():
    window, numbers, requests = PrefetchWindow(TrioClock(), SIZE_MAX), count(), 0
    window.missed(1)
    for item in range(2_000):
        requests += fill(window, numbers) > 0
        assert len(window.unused) <= SIZE_MAX
        window.hit(item)
    assert len(window.unused) > SIZE_MAX // 2
    assert requests < 50


def test_little_is_prefetched_for_a_random_program():
    window, numbers = PrefetchWindow(TrioClock(), SIZE_MAX), count()
    assert sum(fill(window, numbers) for _ in range(2_000) if window.missed(1)) < 2_000 // 5


async def test_a_pause_discards_the_credit(autojump_clock):
    window = PrefetchWindow(TrioClock(), SIZE_MAX)
    window.is_new_walk()
    window.missed(10)
    assert not window.is_new_walk()
    assert window.space
    await trio.sleep(2 * PREFETCH_PAUSE_MS / 1000)
    assert window.is_new_walk()
    assert not window.space
