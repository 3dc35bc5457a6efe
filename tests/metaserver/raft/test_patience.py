"""A slow member is not taken for a dead one."""

import pytest

from .harness import MS, TIMING, World


@pytest.fixture
def world():
    world = World(timing=TIMING._replace(patience_ns=3_000 * MS)).start()
    world.elect(1)
    world.run(1_000 * MS)
    return world


def stall(world, *durations_ms):
    for duration_ms in durations_ms:
        world.wait(duration_ms * MS)
        world.run(500 * MS)


def fails_over(world, within_ms):
    return world.run(within_ms * MS, lambda: world[2].leads or world[3].leads)


def test_growing_delays_cause_no_election(world):
    term = world[1].running.term
    stall(world, 150, 900, 2_500, 2_500)
    assert world[1].leads
    assert {one.running.term for one in world.up()} == {term}


def test_a_leader_whose_connections_have_closed_gets_no_patience(world):
    stall(world, 150, 900)
    world[1].crash()
    world.deliver_all()
    for follower in world.up():
        follower.running.disconnected(1)
    assert fails_over(world, 600)


@pytest.mark.parametrize(("quiet_s", "within_ms"), [(0, 3_600), (180, 900)])
def test_a_silent_leader_is_replaced(world, quiet_s, within_ms):
    stall(world, 150, 900)
    world.run(quiet_s * 1_000 * MS)
    world.isolate(1)
    assert fails_over(world, within_ms)
    assert not world[1].lease_holds
