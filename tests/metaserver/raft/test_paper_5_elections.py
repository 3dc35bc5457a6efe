"""Raft, extended version, sections 5.1, 5.2 and 5.4.1: one test for each sentence on elections."""

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.raft import Append, AppendReply, Heartbeat, RequestVote, VoteReply
from tidefs.metaserver.raft.contract import Envelope, HardState, Role

from .harness import MS, TIMING, World
from .steps import impatient, said, timeout_over, with_logs


def candidate(world, server):
    """Let this member win the pre-vote; its vote requests are then in flight."""
    impatient(world, server)
    world.deliver_all(sender=server)
    for other in world.servers:
        world.deliver_all(sender=other, receiver=server)
    assert world[server].running.role is Role.CANDIDATE
    return world[server]


def vote(world, voter, term, last_index, last_term, sender=1):
    """Whether the member votes for a candidate with such a log."""
    request = RequestVote(term, last_index, last_term, False, False)
    world[voter].step(Envelope(sender, voter, request))
    return [reply.granted for reply in said(world, voter, sender, VoteReply)]


# --- 5.1


def test_a_server_adopts_a_higher_term():
    """5.1: a server that sees a higher term adopts and stores it."""
    world = World().start()
    timeout_over(world)
    vote(world, 2, 7, 0, 0)
    assert world[2].running.term == 7
    assert world[2].disk.hard_state.term == 7


@pytest.mark.parametrize("role", [Role.CANDIDATE, Role.LEADER])
def test_a_server_with_a_stale_term_becomes_a_follower(role):
    """5.1: a candidate or leader that sees a higher term becomes a follower immediately."""
    world = World().start()
    server = candidate(world, 1)
    if role is Role.LEADER:
        world.settle()
    assert server.running.role is role
    server.step(Envelope(2, 1, AppendReply(9, False, 0, 0, 0)))
    assert server.running.role is Role.FOLLOWER
    assert server.running.term == 9


def test_a_request_with_a_stale_term_is_rejected_with_the_current_term():
    """5.1: requests with a stale term are rejected, and the reply carries the current term."""
    world = with_logs([1], [1], [1])
    world.elect(1)
    assert world[2].running.term == 2
    world[2].step(Envelope(3, 2, Append(1, 0, 0, 0, 0, [])))
    world[2].step(Envelope(3, 2, RequestVote(1, 9, 0, False, False)))
    world[2].step(Envelope(3, 2, Heartbeat(1, 0, 1)))
    assert world[2].running.leader == 1
    replies = [packet.envelope.message for packet in world.network.flying(2, 3)]
    assert [reply.term for reply in replies] == [2, 2, 2]
    assert not replies[0].accepted
    assert not replies[1].granted


def test_at_most_one_leader_in_a_term():
    """5.1 and 5.2: two candidates of one term do not both win."""
    world = World().start()
    for server in (1, 2):
        impatient(world, server)
    world.settle()
    leaders = [server for server in world.up() if server.leads]
    assert len(leaders) <= 1  # the monitor also checks all earlier leaders
    assert world.run(3_000 * MS, lambda: world.leader() is not None)


# --- 5.2


def test_servers_start_as_followers():
    """5.2: initially there is no leader."""
    world = World().start()
    assert {server.running.role for server in world.up()} == {Role.FOLLOWER}
    assert {server.running.leader for server in world.up()} == {0}


def test_followers_stay_followers_while_they_receive_heartbeats():
    """5.2: a leader's heartbeats prevent elections."""
    world = World().start()
    world.elect(1)
    before = [server.running.elections for server in world.up()]
    world.run(10_000 * MS)
    assert world[1].leads
    assert [server.running.elections for server in world.up()] == before
    assert world[1].running.term == 1


def test_an_idle_leader_sends_heartbeats():
    """5.2: to all followers, immediately, and again before any election timeout expires."""
    world = World().start()
    world.elect(1)
    world.wait(TIMING.heartbeat_ns)
    assert said(world, 1, 2, Heartbeat)
    assert said(world, 1, 3, Heartbeat)
    assert 2 * TIMING.heartbeat_ns < TIMING.election_min_ns


def test_a_follower_without_heartbeats_starts_an_election():
    """5.2: a new term, a vote for itself on its disk, and requests to all others."""
    world = World().start()
    server = candidate(world, 1)
    assert server.running.term == 1
    assert server.disk.hard_state == HardState(1, 1)
    for other in (2, 3):
        (request,) = [one for one in said(world, 1, other, RequestVote) if not one.pre]
        assert request == RequestVote(1, 0, 0, False, False)


@pytest.mark.parametrize(("members", "enough"), [(3, 1), (5, 2)])
def test_a_majority_of_votes_wins(members, enough):
    """5.2: a majority of the whole group, including the candidate; one vote fewer does not win."""
    world = World(range(1, members + 1)).start()
    server = candidate(world, 1)
    for voter in range(2, enough + 2):
        assert not server.leads
        server.step(Envelope(voter, 1, VoteReply(1, False, True)))
    assert server.leads


def test_one_voter_counts_once():
    """5.2: the network may duplicate a reply."""
    world = World((1, 2, 3, 4, 5)).start()
    server = candidate(world, 1)
    for _ in range(3):
        server.step(Envelope(2, 1, VoteReply(1, False, True)))
    assert not server.leads


def test_votes_of_non_members_and_of_other_terms_do_not_count():
    """5.2: only votes of members, and for this election, count."""
    world = World(learners=(4,)).start()
    server = candidate(world, 1)
    server.step(Envelope(2, 1, VoteReply(0, False, True)))
    server.step(Envelope(4, 1, VoteReply(1, False, True)))
    server.step(Envelope(9, 1, VoteReply(1, False, True)))
    server.step(Envelope(2, 1, VoteReply(1, True, True)))
    assert not server.leads


def test_one_vote_a_term_first_come_first_served():
    """5.2: the second candidate of a term is refused, the first gets its vote again."""
    world = World().start()
    timeout_over(world)
    assert vote(world, 2, 5, 0, 0, sender=1) == [True]
    assert vote(world, 2, 5, 0, 0, sender=3) == [False]
    assert vote(world, 2, 5, 0, 0, sender=1) == [True, True]


def test_a_vote_survives_a_crash():
    """5.2 and Figure 2: the vote is on stable storage before the reply goes out."""
    world = World().start()
    timeout_over(world)
    assert vote(world, 2, 5, 0, 0, sender=1) == [True]
    world[2].crash()
    world[2].start()
    timeout_over(world)
    assert vote(world, 2, 5, 0, 0, sender=3) == [False]


def test_a_vote_that_was_not_stored_was_not_given():
    """Figure 2: a crash before it is on the disk is a crash before the reply."""
    world = World().start()
    timeout_over(world)
    world[2].held = True
    world[2].step(Envelope(1, 2, RequestVote(5, 0, 0, False, False)))
    world[2].do_duty()
    assert not said(world, 2, 1, VoteReply)
    world[2].crash()
    assert world[2].disk.hard_state == HardState(0, 0)


def test_a_candidate_yields_to_a_leader_of_its_term():
    """5.2: an Append of the same or a later term shows that another candidate has won."""
    world = World().start()
    server = candidate(world, 1)
    server.step(Envelope(2, 1, Append(1, 0, 0, 0, 0, [])))
    assert server.running.role is Role.FOLLOWER
    assert server.running.leader == 2


def test_a_candidate_ignores_a_leader_of_an_earlier_term():
    """5.2: the member remains a candidate."""
    server = candidate(with_logs([1], [1], [1]), 1)
    server.step(Envelope(2, 1, Append(1, 1, 1, 1, 0, [])))
    assert server.running.role is Role.CANDIDATE
    assert server.running.commit_index == 0


def test_a_split_vote_is_resolved_after_another_timeout():
    """5.2: without a majority, each candidate times out and starts an election in a new term."""
    world = World((1, 2, 3, 4, 5)).start()
    server = candidate(world, 1)
    server.step(Envelope(2, 1, VoteReply(1, False, False)))
    world.network.drop_all()
    world.elect(1)
    assert server.running.term > 1


def test_timeouts_are_random_within_a_range_and_redrawn_for_each_election():
    """5.2: the range is from the minimum timeout to twice the minimum."""
    world = World()
    drawn = []
    for server in world.servers.values():
        server.below = lambda bound: drawn.append(bound) or bound - 1
    world.start()
    first = len(drawn)
    assert first >= 3
    assert {world.due_ns(server) for server in world.up()} == {2 * TIMING.election_min_ns - 1}
    world.now_ns = world.due_ns(world[1])
    world[1].tick()
    assert len(drawn) > first
    assert world.due_ns(world[1]) > world.now_ns


# --- 5.4.1


@pytest.mark.parametrize(
    ("last_index", "last_term", "granted"),
    [
        (3, 3, True),  # the same
        (4, 3, True),  # longer
        (1, 4, True),  # shorter, of a later term
        (2, 3, False),  # shorter
        (9, 2, False),  # longer, of an earlier term
        (3, 2, False),
    ],
)
def test_a_voter_refuses_a_candidate_with_a_less_up_to_date_log(last_index, last_term, granted):
    """5.4.1: the later last term is more up-to-date; in the same term the longer log is."""
    world = with_logs([1, 3, 3], [1, 3, 3], [1, 3, 3])
    timeout_over(world)
    assert vote(world, 2, 9, last_index, last_term) == [granted]


def test_a_member_without_a_committed_record_is_not_elected():
    """5.4.1: a majority has the record, and one of them is in every majority of votes."""
    world = with_logs([1, 2], [1, 2], [1])
    impatient(world, 3)
    world.settle()
    assert world[3].running.role is not Role.LEADER
    assert world.run(3_000 * MS, lambda: world.leader() is not None)
    assert world.leader().server != 3


def test_unwritten_records_count_in_the_log_comparison():
    """5.4.1: a voter compares logs using all accepted records, including unwritten ones."""
    world = World().start()
    world.elect(1)
    world[2].held = True
    world[1].propose(b"x")
    world.deliver_all(1, 2)
    last = world[1].running.next_index - 1
    timeout_over(world)
    world[2].step(Envelope(3, 2, RequestVote(9, last - 1, 1, False, False)))
    world[2].held = False
    world[2].work()
    assert [one.granted for one in said(world, 2, 3, VoteReply)] == [False]


# --- assumptions of the other tests


def test_a_follower_names_the_leader():
    """Section 8: a follower redirects a client to the leader."""
    world = World().start()
    with pytest.raises(TideError) as caught:
        world[2].propose(b"x")
    assert caught.value.code is Code.NOT_LEADER
    world.elect(1)
    with pytest.raises(TideError, match="1") as caught:
        world[2].propose(b"x")
    assert caught.value.code is Code.NOT_LEADER


def test_a_pre_vote_refusal_in_term_zero_is_valid():
    """9.6: a member that has just started refuses a pre-vote with term 0, which is valid."""
    world = World().start()
    world[2].crash()
    impatient(world, 1)
    world[2].start()
    world.deliver_all(1, 2)
    (reply,) = said(world, 2, 1, VoteReply)
    assert reply == VoteReply(0, True, False)
    assert world[1].step(Envelope(2, 1, reply)) is None
