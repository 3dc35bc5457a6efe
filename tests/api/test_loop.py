"""The thread of the blocking interface, and its clock."""

import signal
import threading
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio
from tidefs.client.api.loop import Loop, RunningClock


@asynccontextmanager
async def nursery():
    async with trio.open_nursery() as tasks:
        yield tasks


def test_a_pause_of_the_process_counts_as_one_tick(monkeypatch):
    readings = iter([100, 101, 103, 500, 501])
    monkeypatch.setattr(
        "tidefs.client.api.loop.time", SimpleNamespace(monotonic=lambda: next(readings))
    )
    clock = RunningClock()
    assert [clock.current_time() for _ in range(4)] == [101, 103, 104, 105]


def test_an_interrupted_call_that_succeeds_closes_its_result():
    closed = threading.Event()

    class Resource(trio.abc.AsyncResource):
        async def aclose(self):
            closed.set()

    async def acquire():
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
        try:
            await trio.sleep_forever()
        except trio.Cancelled:
            return Resource()

    loop = Loop(nursery)
    with pytest.raises(KeyboardInterrupt):
        loop.run(acquire)
    closed.wait()
    loop.close()


def test_a_crash_fails_the_calls_and_close_raises_its_cause():
    async def divide():
        return 1 / 0

    async def crash():
        loop.resource.start_soon(divide)
        await trio.sleep_forever()

    loop = Loop(nursery)
    for _ in range(2):
        with pytest.raises(OSError, match="has failed"):
            loop.run(crash)
    with pytest.raises(ZeroDivisionError):
        loop.close()
