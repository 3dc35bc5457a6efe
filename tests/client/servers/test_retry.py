"""Soft mount timeouts and the backoff between attempts."""

from itertools import pairwise

import pytest
import trio
from tidefs.client.servers.retry import Retry, request_until, time_limit
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import BACKOFF_FIRST_MS, BACKOFF_MAX_MS, DATA_TIMEOUT_MS

BUSY = TideError(Code.BUSY, "busy", delay_ms=0)


class Clock:
    """The clock port, on trio's time."""

    def monotonic_ns(self):
        return round(trio.current_time() * 1e9)


async def test_a_soft_mount_times_out_a_slow_operation(autojump_clock):
    with time_limit(1_000, lambda: "a question"):
        await trio.sleep(0.9)
    caught = pytest.raises(TideError, match="a question")
    with caught as refusal, time_limit(1_000, lambda: "a question"):
        await trio.sleep_forever()
    assert refusal.value.code is Code.TIMED_OUT
    with time_limit(None, lambda: "a question"):
        await trio.sleep(80_000)


async def test_pauses_grow_and_a_hard_mount_never_gives_up(autojump_clock):
    retry, pauses_ms = Retry(Clock(), None), []
    for _ in range(20):
        began_s = trio.current_time()
        await retry.pause(BUSY)
        pauses_ms.append(round((trio.current_time() - began_s) * 1000))
    assert pauses_ms[0] == BACKOFF_FIRST_MS
    assert pauses_ms == sorted(pauses_ms)
    assert pauses_ms[-1] == BACKOFF_MAX_MS


async def test_a_soft_mount_gives_up_after_an_attempt(autojump_clock):
    retry = Retry(Clock(), 1_000)
    await trio.sleep(0.9)
    await retry.pause(BUSY)
    await trio.sleep(0.2)
    with pytest.raises(TideError) as caught:
        await retry.pause(BUSY)
    assert caught.value.code is Code.TIMED_OUT


async def test_retries_for_lost_data_time_out(autojump_clock):
    retry, lost = Retry(Clock(), None), TideError(Code.NO_CHUNK, "lost")
    await retry.pause(lost)
    await trio.sleep(DATA_TIMEOUT_MS / 1000)
    await retry.pause(BUSY)
    with pytest.raises(TideError) as caught:
        await retry.pause(lost)
    assert caught.value is lost


async def test_a_lease_is_requested_until_it_is_granted(autojump_clock):
    asked = []

    async def ask():
        asked.append(trio.current_time())

    await request_until(lambda: len(asked) >= 30, ask)
    pauses_ms = [round(1000 * (after - before)) for before, after in pairwise(asked)]
    assert len(asked) == 30
    assert pauses_ms == sorted(pauses_ms), (
        "a session that is gone is waited for until its lease ends"
    )
