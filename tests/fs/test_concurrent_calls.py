"""Concurrent calls: their bound, their results, and what an error does to the others."""

import pytest
import trio
from tidefs.fs.concurrent_calls import each
from tidefs.fs.errors import Code, TideError


class Calls:
    """A call lasts for as many seconds as its value, and fails if that is in ``failing``."""

    def __init__(self, *failing):
        self.failing = failing
        self.started, self.finished = {}, []

    async def __call__(self, seconds):
        self.started[seconds] = trio.current_time()
        if seconds:
            await trio.sleep(seconds)
        if seconds in self.failing:
            raise TideError(Code.BUSY, f"call {seconds}")
        self.finished.append(seconds)
        return -seconds


async def test_results_have_the_order_of_the_values(autojump_clock):
    calls = Calls()
    assert await each(calls, [3, 1, 2]) == [-3, -1, -2]
    assert calls.finished == [1, 2, 3]
    assert await each(calls, []) == []


async def test_a_call_beyond_the_bound_waits_for_its_turn(autojump_clock):
    calls = Calls()
    await each(calls, [5, 1, 2, 3], 2)
    assert calls.started == {5: 0, 1: 0, 2: 1, 3: 3}


@pytest.mark.parametrize(("cancels", "finished"), [(True, []), (False, [3])])
async def test_the_first_error_is_raised_and_no_waiting_call_is_made(
    autojump_clock, cancels, finished
):
    calls = Calls(1, 2)
    with pytest.raises(TideError, match="call 1"):
        await each(calls, [3, 2, 1, 4], 3, cancels=cancels)
    assert calls.finished == finished
    assert 4 not in calls.started


@pytest.mark.parametrize("cancels", [True, False])
async def test_without_a_bound_all_calls_start_despite_an_immediate_error(autojump_clock, cancels):
    calls = Calls(0)
    with pytest.raises(TideError):
        await each(calls, [0, 1, 2], cancels=cancels)
    assert list(calls.started) == [0, 1, 2]


async def test_an_unexpected_error_cancels_the_others_and_arrives_in_a_group(autojump_clock):
    calls = Calls(1)
    with pytest.raises(ExceptionGroup) as caught:
        await each(calls, [1, 2], expected=OSError, cancels=False)
    assert caught.group_contains(TideError)
    assert not calls.finished
