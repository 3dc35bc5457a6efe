"""The leader lease and ReadIndex with clock drift, lost messages and restarts."""

import pytest
from tidefs.fs.messages.raft import (
    AskReadIndex,
    Heartbeat,
    ReadIndex,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from tidefs.metaserver.raft.contract import Envelope, Role
from tidefs.metaserver.raft.core import Member
from tidefs.metaserver.raft.heartbeats import Rounds, lease_ns
from tidefs.metaserver.raft.read_index import LeaderReads

from .harness import MS, TIMING, Read, World

LEASE_NS = lease_ns(TIMING, TIMING.election_min_ns)


def led():
    world = World().start()
    world.elect(1)
    world.run(210 * MS)
    assert not world.network.flying()
    return world


# --- the lease


def test_a_lease_is_shorter_than_the_timeout_of_voters_by_any_clock():
    slowest_ns = TIMING.election_min_ns * (TIMING.drift_parts - 1) // TIMING.drift_parts
    assert 0 < LEASE_NS == slowest_ns - TIMING.drift_ns


def test_a_lease_counts_from_the_beginning_of_a_round():
    world = led()
    world.now_ns = world[1].core.deadline_ns
    began_ns = world.now_ns
    world[1].tick()
    world.run(40 * MS)
    assert world[1].core.lease_until_ns == began_ns + LEASE_NS


def test_a_lease_lasts_no_longer_than_the_timeout_of_others():
    """Members can have different timeouts, for example after only some were restarted. The monitor
    detects a lease that is valid while another member leads."""
    hasty = TIMING._replace(election_min_ns=100 * MS)

    def make(begin):
        return Member(begin if begin.server == 1 else begin._replace(timing=hasty))

    world = World(make=make).start()
    world.elect(1)
    world.run(210 * MS)
    assert world[1].lease_holds
    world.isolate(1)
    world.run(240 * MS)
    assert world.leader() is not world[1]


def test_rounds_of_a_single_voter_do_not_accumulate():
    """The group also has a learner that never replies."""
    world = World(voters=[1], learners=[2])
    world[1].start()
    world.run(2_000 * MS)
    assert world[1].leads
    assert not world[1].core._state.leadership._heartbeats._rounds._open


def test_answers_out_of_order_do_not_shorten_a_lease():
    rounds = Rounds()
    for at_ns in (10, 20, 30):
        rounds.begin(at_ns)
    rounds.confirm(2)
    assert rounds.confirmed_ns == 20
    rounds.confirm(1)
    assert rounds.confirmed_ns == 20
    rounds.confirm(3)
    assert rounds.confirmed_ns == 30


def test_no_lease_before_a_record_of_the_own_term_is_committed():
    world = World().start()
    world.now_ns = world.due_ns(world[1])
    world[1].tick()
    while not world[1].leads:
        world.deliver_all()
    assert world[1].core.lease_until_ns == 0
    for packet in world.network.flying(1, 2):
        if isinstance(packet.envelope.message, Heartbeat):
            world.deliver(packet)
    world.deliver_all(2, 1)
    assert world[1].core.lease_until_ns == 0
    world.settle()
    assert world[1].lease_holds


def test_no_lease_during_a_transfer_or_later_in_that_term():
    """A TimeoutNow can arrive arbitrarily late, and its election ignores the voters' timeouts."""
    world = led()
    world[1].transfer(3)
    late = [packet.envelope for packet in world.network.flying(1, 3)]
    assert [type(envelope.message) for envelope in late] == [TimeoutNow]
    world.isolate(3)
    assert world[1].core.lease_until_ns == 0
    world.run(3 * TIMING.election_min_ns)
    assert world[1].leads
    assert world[1].core.lease_until_ns == 0
    world[1].read(7)
    world.settle()
    assert world[1].reads == [Read(7, 2)]
    world.heal()
    world[3].step(late[0])
    world.settle()
    assert world[3].leads


def test_a_transfer_that_sent_no_timeout_now_does_not_cost_the_lease():
    world = led()
    world.isolate(3)
    world[1].propose(b"what 3 lacks")
    world[1].transfer(3)
    assert world[1].core.lease_until_ns == 0
    world.run(2 * TIMING.election_min_ns + 100 * MS)
    assert world[1].leads
    assert world[1].lease_holds
    world[1].propose(b"goes on")


@pytest.mark.parametrize("restarted", [True, False])
def test_a_member_that_supports_a_lease_grants_no_vote(restarted):
    """This holds even after a restart, and in a term that the member already knows."""
    world = led()
    if restarted:
        world[2].crash()
        world[2].start()
    ask = RequestVote(world[2].core.term + 1, 99, 1, False, False)
    world[2].step(Envelope(3, 2, ask))
    # The member now learns of that term in another way.
    world[2].step(Envelope(3, 2, AskReadIndex(ask.term, 1)))
    assert world[2].core.term == ask.term
    world[2].step(Envelope(3, 2, ask))
    said = [packet.envelope.message for packet in world.network.flying(2, 3)]
    assert not any(isinstance(message, VoteReply) and message.granted for message in said)


# --- a leader's reads


def test_one_round_at_a_time_for_all_reads_that_wait():
    reads = LeaderReads()
    for number in range(3):
        reads.add((1, number))
    assert reads.want_round
    reads.bind(1, 10)
    reads.add((1, 9))
    assert not reads.want_round
    assert [answer.read_index for answer in reads.confirmed(1)] == [10, 10, 10]
    assert reads.want_round


def test_reads_are_refused_when_the_leader_steps_down():
    world = led()
    world.isolate(1)
    world.wait(LEASE_NS - 20 * MS)
    world[1].read(5)
    world.now_ns += 20 * MS
    world[1].read_index(7)
    world.run(TIMING.election_min_ns + 100 * MS)
    assert not world[1].leads
    assert Read(7, None) in world[1].reads


# --- a follower's reads


def test_a_follower_reads_what_is_committed_without_waiting_for_a_heartbeat():
    world = led()
    before_ns = world.now_ns
    world[1].propose(b"x")
    world.settle()
    assert world[3].core.commit_index < world[1].core.commit_index
    world[3].read(7)
    world.settle()
    assert world.now_ns == before_ns
    assert world[3].reads == [Read(7, world[1].core.commit_index)]


@pytest.mark.parametrize("lost", [AskReadIndex, ReadIndex])
def test_a_lost_read_index_request_or_reply_is_retried(lost):
    world = led()
    world[3].read(7)
    if lost is ReadIndex:
        world.deliver_all(3, 1)
    for packet in world.network.flying():
        if isinstance(packet.envelope.message, lost):
            packet.gone = True
    world.run(3 * TIMING.heartbeat_ns)
    assert world[3].reads == [Read(7, 2)]


def test_an_unanswered_read_index_request_times_out():
    world = led()
    world.network.cut.add((3, 1))
    world[3].read(7)
    world.run(TIMING.election_min_ns + 10 * MS)
    assert world[3].reads == [Read(7, None)]


def test_without_a_leader_a_read_is_refused_at_once():
    world = World().start()
    world[2].read(7)
    assert world[2].reads == [Read(7, None)]


def test_a_read_index_request_to_a_non_leader_is_refused():
    world = led()
    world[2].step(Envelope(3, 2, AskReadIndex(1, 5)))
    assert [packet.envelope.message for packet in world.network.flying(2, 3)] == [
        ReadIndex(1, 5, -1)
    ]


def test_a_reply_to_a_request_from_before_a_restart_is_ignored():
    """The reply may predate the read."""
    world = led()
    world[3].read(7)
    world.deliver_all(3, 1)
    late = [packet.envelope for packet in world.network.flying(1, 3)]
    world[3].crash()
    world[3].start()
    world.run(60 * MS)
    world.network.drop_all()
    world[3].read(8)
    for envelope in late:
        world[3].step(envelope)
    assert world[3].reads == []


def test_a_joining_member_knows_its_leader_and_forgets_it():
    world = led()
    world.add(4).start()
    world[1].change((1, 2, 3), (4,))
    world.run(200 * MS)
    assert (world[4].core.leader, world[4].core.role) == (1, Role.LEARNER)
    world[4].read(7)
    world.settle()
    assert world[4].reads == [Read(7, world[1].core.commit_index)]
    world.isolate(4)
    world.run(3 * TIMING.election_min_ns)
    assert (world[4].core.leader, world[4].core.elections) == (0, 0)
    assert world[4].core.deadline_ns is None


def test_timeout_now_of_an_earlier_term_is_ignored():
    world = led()
    world.elect(2)
    before = world[3].core.term
    world[3].step(Envelope(1, 3, TimeoutNow(1)))
    assert (world[3].core.term, world[3].core.role) == (before, Role.FOLLOWER)
