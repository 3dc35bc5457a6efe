"""Tests of the clients' random links, and of the bound on calls. The mutations test the other
progress checks."""

import random

import pytest
import trio
from tidefs.client.modes import MODES

from ..mutations.mutation import Mutation
from ..simulation import How, _options
from .checkers.conditions import ViolationError
from .checkers.progress import Progress
from .links import Links, draw_quality
from .network_world import frame, simulate
from .slow_link import SlowLink
from .stage import PLAIN, play


def test_links_range_from_a_fast_one_to_the_worst_supported():
    drawn = {draw_quality(random.Random(seed)) for seed in range(200)}
    assert {(0.005, 12_500_000), (0.15, 125_000), (1.5, 125_000)} <= drawn
    assert all(round_trip_s <= 1.5 and rate >= 125_000 for round_trip_s, rate in drawn)


@pytest.mark.parametrize("mode", [None, *MODES])
def test_campaigns_draw_links_and_check_progress_but_mutations_do_not(mode):
    def drawn(how):
        some = (_options(seed, how, random.Random(seed), Mutation()) for seed in range(10))
        return {(options.random_links, options.progress) for options in some}

    assert drawn(How(mode)) == {(True, True), (False, True)}
    assert drawn(How(mode, mutation="sees-no-circle")) == {(False, False)}


@pytest.mark.parametrize("direction", [1, -1])
def test_a_link_delays_data_and_keeps_its_order_when_it_becomes_faster(direction):
    async def body(world, nursery):
        link = world.network.slow_links["a"] = SlowLink(world.network, "a", 125_000, 1.5)
        sender, receiver = (await world.connect(nursery))[::direction]
        buffer = memoryview(bytearray(8))
        for number in (1, 2):
            sender.send_nowait([frame(number)])
            await trio.sleep(0.35)
            link.round_trip_s = 0
        assert receiver.receive_nowait(buffer) is None
        await receiver.wait_readable()
        receiver.receive_nowait(buffer)
        assert buffer == frame(1) + frame(2)

    simulate(body)


def test_a_call_that_does_not_return_is_a_violation():
    async def scene(stage):
        user = await stage.mount("c0", "uncached")
        await user.mkdir((b"returns",), 0o755)
        with stage.kept_back("m1", "c0"):
            stage.nursery.start_soon(user.mkdir, (b"hangs",), 0o755)
            with pytest.raises(ViolationError, match=r"on /hangs .* has not returned"):
                await Progress(stage.cluster, Links(stage.cluster, PLAIN)).watch_calls()

    play(scene)
