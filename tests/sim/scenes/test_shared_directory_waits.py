"""How long the threads of two mounts wait for each other in one directory, on modelled kernels."""

import pytest
import trio
from tidefs.fs.limits import LEASE_TURN_MAX_MS

from ..harness.linux_connection import Sight
from ..harness.network import Weather
from ..harness.stage import play
from ..workloads.linux_programs import TOP, mount_kernels

TURNS_MAX = 4
"""A call needs up to two moves of the lease, and may first wait for another thread's call."""


def test_a_creator_that_sends_no_further_request_delays_no_recall():
    """The creator is not idle: it computes, or waits for the lock of the directory."""

    async def scene(stage):
        ours, theirs = await mount_kernels(stage, 1, dict.fromkeys(("c0", "c1"), Sight.STACKS))
        await ours.resolve((TOP,))
        await theirs.close(await theirs.create((TOP, b"theirs")))
        await trio.sleep(2)
        await ours.create((TOP, b"ours"))
        with trio.fail_after(TURNS_MAX * LEASE_TURN_MAX_MS / 1000):
            await theirs.unlink((TOP, b"ours"))

    play(scene)


STALLS = pytest.mark.xfail(strict=True, reason="at some phases, a barrier lasts until its timeout")


@pytest.mark.full
@pytest.mark.parametrize("sight", [Sight.STACKS, pytest.param(Sight.STATES, marks=STALLS)])
def test_a_call_waits_only_for_turns(sight):
    waits = []

    async def timed(call):
        began_s = trio.current_time()
        result = await call
        waits.append(trio.current_time() - began_s)
        await trio.sleep(0.000_3)
        return result

    async def work(linux, number):
        thread = linux.connection.become_thread()
        for at in range(30):
            name = b"%d.%d" % (number, at)
            await timed(linux.close(await timed(linux.create((TOP, name)))))
            await timed(linux.rename((TOP, name), name + b".new"))
            await timed(linux.unlink((TOP, name + b".new")))
        thread.is_idle = True

    async def scene(stage):
        stage.cluster.network.weather = Weather(0.000_2, 0.000_2)
        kernels = await mount_kernels(stage, 1, {"c0": sight, "c1": sight})
        await trio.sleep(2)
        async with trio.open_nursery() as nursery:
            for number, linux in enumerate(2 * kernels):
                nursery.start_soon(work, linux, number)

    play(scene)
    assert max(waits) < TURNS_MAX * LEASE_TURN_MAX_MS / 1000
