"""Raft, extended version, section 6, and thesis 4.2: one test for each sentence on members."""

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.raft import Heartbeat, RequestVote, VoteReply
from tidefs.metaserver.raft.contract import Envelope, Role

from .harness import JOINING, MS, TIMING, World
from .scenes import a_removed_member_can_be_elected_until_its_removal_is_committed
from .steps import bodies, catch_up, exchange, grown, impatient, led, logged, said, timeout_over

# --- 6, two phases


def test_a_change_goes_through_a_joint_configuration():
    """6: C_old,new first; when that is committed, C_new; both are records of the log."""
    world = grown(4, 5)
    catch_up(world, 4, 5)
    world[1].change((1, 2, 3, 4, 5))
    world.settle()
    assert logged(world[1])[-2:] == [
        ([1, 2, 3, 4, 5], [1, 2, 3]),
        ([1, 2, 3, 4, 5], []),
    ]
    world.run(2 * TIMING.heartbeat_ns)
    assert logged(world[5]) == logged(world[1])


def test_a_configuration_is_in_force_as_soon_as_it_is_in_the_log():
    """6: committed or not, at the leader and at each follower."""
    world = grown(4, 5)
    catch_up(world, 4, 5)
    world[1].change((1, 2, 3, 4, 5))
    assert world[1].running.configuration.voters_before == [1, 2, 3]
    assert world[1].running.commit_index < world[1].running.next_index - 1
    world.deliver_all(1, 2)
    assert world[2].running.configuration.voters_before == [1, 2, 3]
    assert world[3].running.configuration.voters_before == []


def test_a_truncated_configuration_reverts_to_the_previous_one():
    """6: a server uses the latest configuration in its log, even after a truncation."""
    world = grown(4, 5)
    catch_up(world, 4, 5)
    world.isolate(1)
    world[1].change((1, 2, 3, 4, 5))
    assert world[1].running.configuration.voters_before
    world.run(2_000 * MS)
    assert world.leader().server in (2, 3)
    world.heal()
    world.run(2_000 * MS)
    assert world[1].running.configuration.voters == [1, 2, 3]
    assert world[1].running.configuration.voters_before == []


@pytest.mark.parametrize(
    ("answering", "committed"),
    [((2,), False), ((4, 5), False), ((2, 4), True), ((4, 2), True), ((2, 3), False)],
)
def test_while_joint_a_decision_needs_a_majority_of_each(answering, committed):
    """6: of {1, 2, 3}, and of {1, 4, 5}."""
    world = grown(4, 5)
    catch_up(world, 4, 5)
    world[1].change((1, 4, 5))
    joint = world[1].running.next_index - 1
    for follower in answering:
        exchange(world, 1, follower)
    assert (world[1].running.commit_index >= joint) is committed


@pytest.mark.parametrize(
    ("granting", "elected"), [((2,), False), ((4, 5), False), ((2, 4), True), ((2, 3), False)]
)
def test_while_joint_an_election_needs_a_majority_of_each(granting, elected):
    """6: the same majorities, for votes."""
    world = grown(4, 5)
    catch_up(world, 4, 5)
    world[1].change((1, 4, 5))
    for other in (2, 3, 4, 5):
        world.deliver_all(1, other)
    world.network.drop_all()
    world[1].crash()
    world[1].start()
    impatient(world, 1)
    for kind in (True, False):
        term = world[1].running.term
        for voter in granting:
            world[1].step(Envelope(voter, 1, VoteReply(term + kind, kind, True)))
    assert world[1].leads is elected


def test_any_server_of_either_configuration_may_lead_while_it_is_joint():
    """6: this includes a server that is only in the old configuration."""
    world = grown(4, 5)
    catch_up(world, 4, 5)
    world[1].change((3, 4, 5))
    for other in (2, 3, 4, 5):
        world.deliver_all(1, other)
    world.network.drop_all()
    world[1].crash()
    impatient(world, 2)
    world.settle()
    world.run(3_000 * MS)
    leader = world.leader()
    assert leader is not None
    assert leader.running.configuration.voters == [3, 4, 5]
    assert leader.running.configuration.voters_before == []


def test_a_new_leader_completes_a_pending_change():
    """6: once C_old,new is committed, any leader continues with C_new."""
    world = grown(4, 5)
    catch_up(world, 4, 5)
    world[1].change((1, 2, 3, 4, 5))
    for other in (2, 3, 4, 5):
        world.deliver_all(1, other)
    world.network.drop_all()
    world[1].crash()
    world.run(3_000 * MS)
    assert logged(world.leader())[-1] == ([1, 2, 3, 4, 5], [])


def test_neither_configuration_can_decide_alone():
    """6, Figure 10: at no time are there two majorities that do not share a server."""
    world = grown(4, 5)
    catch_up(world, 4, 5)
    world.partition((1, 2, 3), (4, 5))
    world[1].change((1, 4, 5))
    world[1].propose(b"x")
    world.run(2_000 * MS)
    assert b"x" not in bodies(world[1])
    world.heal()
    world.run(3_000 * MS)
    leader = world.leader()
    assert leader.running.configuration.voters == [1, 4, 5]
    assert leader.running.configuration.voters_before == []


# --- 6, three more issues


def test_new_servers_join_as_learners():
    """6 and thesis 4.2.1: learners receive the log, and commits do not wait for them."""
    world = grown(4, 5)
    world[1].propose(b"x")
    world.settle()
    world.isolate(5)
    world[1].change((1, 2, 3), (4, 5))
    world[1].propose(b"y")
    world.run(3 * TIMING.heartbeat_ns)
    assert bodies(world[1]) == bodies(world[4]) == [b"x", b"y"]
    assert bodies(world[5]) == []
    assert world[4].running.role is Role.LEARNER


def test_a_learner_starts_no_election_and_is_not_counted():
    """Thesis 4.2.1: a learner counts neither in elections nor for commits."""
    world = grown(4, 5)
    catch_up(world, 4, 5)
    for voter in (2, 3):
        world[voter].crash()
    world[1].propose(b"x")
    world.settle()
    assert bodies(world[1]) == []
    world[1].crash()
    elections = [world[server].running.elections for server in (4, 5)]
    world.run(5_000 * MS)
    assert [world[server].running.elections for server in (4, 5)] == elections
    assert world.leader() is None


def test_a_server_without_a_group_neither_starts_an_election_nor_votes():
    """A joining server has no configuration yet."""
    world = World()
    world.add(4, JOINING)
    world.start()
    timeout_over(world)
    world[4].step(Envelope(1, 4, RequestVote(1, 0, 0, False, False)))
    assert not any(reply.granted for reply in said(world, 4, 1, VoteReply))
    world.run(5_000 * MS)
    assert world[4].running.elections == 0


def test_a_removed_leader_leads_until_its_removal_is_committed():
    """6: the leader manages a group that excludes it, and does not count itself in majorities."""
    world = grown(4)
    catch_up(world, 4)
    world[1].change((2, 3, 4))
    for other in (2, 3):
        exchange(world, 1, other)
    assert logged(world[1])[-1] == ([2, 3, 4], [])
    last = world[1].running.next_index - 1
    assert world[1].leads
    exchange(world, 1, 2)
    assert world[1].leads
    assert world[1].running.commit_index < last
    exchange(world, 1, 3)
    assert not world[1].leads
    assert world[1].running.commit_index == last
    world.run(3_000 * MS)
    assert world.leader().server in (2, 3, 4)
    assert world[1].running.role is Role.LEARNER


def test_a_removed_member_can_be_elected_until_its_removal_is_committed():
    """Thesis 4.2.2: the new group is 4 alone, which lacks the configuration record. Only a removed
    member has the record and can replicate it."""
    a_removed_member_can_be_elected_until_its_removal_is_committed()


def test_a_removed_server_does_not_disrupt_the_group():
    """6 and thesis 4.2.3: a member with an active leader ignores vote requests and their terms."""
    world = grown(4)
    catch_up(world, 4)
    world.isolate(3)
    world[1].change((1, 2, 4))
    world.run(500 * MS)
    assert world[1].running.configuration.voters_before == []
    world.heal()
    term = world[1].running.term
    for voter in (1, 2, 4):
        world[voter].step(Envelope(3, voter, RequestVote(99, 99, 98, False, False)))
    world.run(5_000 * MS)
    assert world[1].leads
    assert world[1].running.term == term


def test_no_vote_is_granted_within_the_minimum_timeout_after_a_heartbeat():
    """6, end: the member does not even adopt the term. Leadership transfers are exempt."""
    world = led()
    term = world[2].running.term
    world[2].step(Envelope(3, 2, RequestVote(term + 1, 99, term, False, False)))
    assert world[2].running.term == term
    assert not any(reply.granted for reply in said(world, 2, 3, VoteReply))
    world[2].step(Envelope(3, 2, RequestVote(term + 1, 99, term, False, True)))
    assert [reply.granted for reply in said(world, 2, 3, VoteReply)][-1]


def test_messages_of_a_removed_member_are_refused_with_a_reason():
    """The member may not know of its removal; its data directory must be reformatted."""
    world = grown(4)
    catch_up(world, 4)
    world[1].change((1, 2, 4))
    world.run(500 * MS)
    refusal = world[1].step(Envelope(3, 1, Heartbeat(99, 0, 1)))
    assert refusal.code is Code.INVALID
    assert "removed" in str(refusal)


# --- thesis 4.1: one change at a time


def test_one_change_at_a_time():
    """Thesis 4.3: a change can begin only when the previous one is committed."""
    world = grown(4, 5)
    catch_up(world, 4, 5)
    world[1].change((1, 2, 3, 4, 5))
    with pytest.raises(TideError) as caught:
        world[1].change((1, 2, 3))
    assert caught.value.code is Code.BUSY


def test_no_change_before_a_record_of_the_own_term_is_committed():
    """This prevents the bug later found in the single-server changes of thesis 4.1: a leader must
    first learn the commit index."""
    world = World()
    world.add(4)
    world.start()
    impatient(world, 1)
    for _ in range(2):
        world.deliver_all(sender=1)
        world.deliver_all(receiver=1)
    assert world[1].leads
    with pytest.raises(TideError) as caught:
        world[1].change((1, 2, 3), (4,))
    assert caught.value.code is Code.BUSY


@pytest.mark.parametrize(
    ("voters", "learners", "why"),
    [
        ((), (), "voter"),
        ((1, 2), (), "odd"),
        ((1, 2, 2), (), "twice"),
        ((1, 2, 3), (3,), "twice"),
        ((1, 2, 0), (), "0"),
    ],
)
def test_invalid_groups_are_refused(voters, learners, why):
    """No voters, an even number of voters, and duplicates."""
    world = grown()
    with pytest.raises(TideError, match=why) as caught:
        world[1].change(voters, learners)
    assert caught.value.code is Code.INVALID


def test_a_removed_id_cannot_rejoin():
    """An id identifies a disk: a member that lost its disk or was removed needs a new id."""
    world = grown(4)
    catch_up(world, 4)
    world[1].change((1, 2, 4))
    world.run(500 * MS)
    with pytest.raises(TideError, match="removed") as caught:
        world[1].change((1, 2, 3))
    assert caught.value.code is Code.INVALID


def test_a_group_may_shrink_to_one_and_grow_again():
    """6: the steps are the same; a single member is its own majority."""
    world = grown(4, 5)
    world[1].change((1,))
    world.run(500 * MS)
    for server in (2, 3):
        world[server].crash()
    world[1].propose(b"x")
    assert bodies(world[1]) == [b"x"]
    catch_up(world, 4, 5)
    world[1].change((1, 4, 5))
    world.run(500 * MS)
    assert bodies(world[5]) == [b"x"]
    world[1].crash()
    world.run(3_000 * MS)
    assert world.leader().server in (4, 5)
