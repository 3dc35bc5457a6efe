"""Scripted scenes that the real core must pass, and that a mutant must fail."""

from tidefs.fs.messages.raft import TimeoutNow

from .harness import MS, TIMING
from .monitor import Silent
from .steps import append, catch_up, exchange, grown, led, logged, with_logs


def a_follower_commits_only_records_that_match_the_leader():
    world = with_logs([1, 1], [1, 1], [1, 1, 2], monitor=Silent())
    append(world, 3, 3, (1, 1), [1], commit=3)
    assert world[3].running.commit_index == 2


def a_removed_member_can_be_elected_until_its_removal_is_committed():
    world = grown(4)
    catch_up(world, 4)
    world[1].change((4,))
    for other in (4, 2):
        exchange(world, 1, other)
    world.network.drop_all(1, 4)
    world.deliver_all(1, 2)
    world[1].crash()
    assert logged(world[2])[-1] == ([4], [])
    assert logged(world[4])[-1] == ([4], [1, 2, 3])
    assert world.run(5_000 * MS, lambda: world[4].leads)
    assert logged(world[4])[-1] == ([4], [])


def a_late_timeout_now_violates_no_lease():
    world = led()
    world[1].transfer(2)
    (late,) = [p for p in world.network.flying(1, 2) if isinstance(p.envelope.message, TimeoutNow)]
    world.network.take(late)
    world.network.cut = {(1, 2)}
    world.run(4 * TIMING.election_min_ns)
    world.heal()
    world[1].propose(b"it goes on leading")
    world.run(2 * TIMING.heartbeat_ns)
    world.network.cut = {(2, 1)}
    world[2].step(late.envelope)
    world.settle()  # the monitor checks the leases
    assert world[2].leads
    assert world[1].leads
