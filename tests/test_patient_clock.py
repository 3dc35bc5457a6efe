"""The test clock advances normally, except while the process is stalled."""

import threading
import time

import trio
from tidefs.tests.patient_clock import PatientClock

CLOCK = PatientClock()


async def test_stall_of_the_process_expires_no_deadline():
    with trio.fail_after(0.3):
        before_ns = CLOCK.monotonic_ns()
        threading.Event().wait(0.5)
        assert CLOCK.monotonic_ns() - before_ns < 100 * 10**6
        await trio.sleep(0.01)


async def test_time_advances_during_a_sleep():
    began_s = time.monotonic()
    before_ns = CLOCK.monotonic_ns()
    await trio.sleep(0.1)
    assert 0.1 <= (CLOCK.monotonic_ns() - before_ns) / 1e9 <= time.monotonic() - began_s


async def test_explicit_clock_takes_precedence(autojump_clock):
    with trio.fail_after(1_000):
        await trio.sleep(900)
