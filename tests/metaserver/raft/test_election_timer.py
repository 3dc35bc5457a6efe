"""Election timers of processes that were paused: a late tick proves nothing about other members."""

from tidefs.fs.messages.raft import Heartbeat, HeartbeatReply, TimeoutNow
from tidefs.metaserver.raft.contract import Envelope, Role

from .harness import MS, TIMING, Duty, World


def led():
    world = World().start()
    world.elect(1)
    world.run(210 * MS)
    assert not world.network.flying()
    return world


def test_a_paused_follower_processes_queued_messages_before_an_election():
    world = led()
    world.now_ns += 10 * TIMING.election_min_ns
    world[2].tick()
    assert world[2].core.role is Role.FOLLOWER
    assert world[2].core.leader == 1
    assert world[2].core.deadline_ns == world.now_ns + TIMING.heartbeat_ns
    world.now_ns = world[2].core.deadline_ns
    world[2].tick()
    assert world[2].core.role is Role.PRE_CANDIDATE


def test_a_late_tick_postpones_the_election_only_once():
    """A process whose ticks are always late must eventually start an election."""
    world = led()
    for _ in range(2):
        world.now_ns += 10 * TIMING.election_min_ns
        world[2].tick()
    assert world[2].core.role is Role.PRE_CANDIDATE


def test_a_paused_leader_sends_another_round_of_heartbeats():
    world = led()
    world.now_ns += 10 * TIMING.election_min_ns
    world[1].tick()
    assert world[1].leads
    assert not world[1].lease_holds
    world.settle()
    world.run(TIMING.election_min_ns)
    assert world[1].leads
    assert world[1].lease_holds


def test_a_paused_leader_steps_down_if_that_round_is_unanswered():
    world = led()
    world.isolate(1)
    for _ in range(2):
        world.now_ns += 10 * TIMING.election_min_ns
        world[1].tick()
    assert not world[1].leads


def test_a_partitioned_leader_steps_down_within_the_minimum_timeout():
    world = led()
    heard_ns = min(known.heard_ns for known in world[1].core.progress().values())
    world.isolate(1)
    world.run(heard_ns + TIMING.election_min_ns - world.now_ns)
    assert not world[1].leads


def test_members_paused_together_need_no_election():
    """For example, a suspended machine that hosts all members."""
    world = led()
    world.now_ns += 3_600_000 * MS
    world.run(1_000 * MS)
    assert world[1].leads
    assert [world[server].core.elections for server in (1, 2, 3)] == [1, 0, 0]


def test_votes_count_only_after_the_own_vote_is_stored():
    """The candidate's vote is on its disk, but the driver has not confirmed that yet."""
    world = World().start()
    world.now_ns = world.due_ns(world[1])
    world[1].tick()
    world.deliver_all()
    world[1].held = True
    world.deliver_all()
    while world[1].duty is not Duty.MESSAGES:
        world[1].do_duty()
    world.deliver_all(1)
    world.deliver_all(2, 1)
    world.deliver_all(3, 1)
    assert world[1].core.role is Role.CANDIDATE
    world[1].held = False
    world[1].work()
    assert world[1].leads


def test_a_leader_of_an_earlier_term_is_ignored():
    """The stale leader learns the new term instead (section 5.1)."""
    world = led()
    world.elect(2)
    world.run(20 * MS)
    before_ns = world[3].core.deadline_ns
    world.now_ns += 10 * MS
    world[3].step(Envelope(1, 3, Heartbeat(1, 0, 9)))
    assert world[3].core.deadline_ns == before_ns
    answer = HeartbeatReply(2, 9, world[3].core.next_index - 1)
    assert [packet.envelope.message for packet in world.network.flying(3, 1)] == [answer]


def test_state_changed_during_a_write_waits_for_the_next_ready():
    """Only the hard state of the completed Ready is on the disk, not the current one."""
    world = led()
    world[3].held = True
    world[1].propose(b"x")
    world.deliver_all(1, 3)
    world[3].do_duty()
    world[3].step(Envelope(1, 3, TimeoutNow(1)))
    assert world[3].core.term == 2
    while not world[3].at_rest:
        world[3].do_duty()
    assert world[3].disk.hard_state == (1, 1)
    assert world[3].core.role is Role.CANDIDATE
    world[3].held = False
    world[3].work()  # the harness checks that the vote is stored before it is requested
    assert world[3].disk.hard_state == (2, 3)
    world.settle()
    assert world[3].leads
