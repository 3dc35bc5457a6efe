"""Raft, extended version, sections 7 and 8; thesis 3.10, 6.2, 6.4 and 9.6: a test each."""

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.raft import (
    Append,
    AskReadIndex,
    Heartbeat,
    ReadIndex,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from tidefs.metaserver.raft.contract import Envelope, HardState, Kind, Role

from .fake_log import Checkpoint
from .harness import MS, TIMING, Read, World, founding
from .scenes import a_late_timeout_now_violates_no_lease
from .steps import append, bodies, catch_up, exchange, grown, impatient, led, said, terms, with_logs


def lease_ends(server):
    """Advance the leader's clock to the end of its lease."""
    server.world.now_ns += max(0, server.running.lease_until_ns - server.now_ns)
    assert not server.lease_holds


def behind(world, server):
    """Make a member lag behind the start of the leader's log."""
    world.isolate(server)
    world[1].propose(b"a", b"b", b"c")
    world.settle()
    world[1].compact(world[1].applied_index)
    world.heal()
    world.run(3 * TIMING.heartbeat_ns)


# --- 7


def test_a_checkpoint_replaces_the_log_before_it():
    """7: each server truncates its log independently, and continues, even after a restart."""
    world = led()
    world[1].propose(b"a", b"b")
    world.settle()
    world.run(2 * TIMING.heartbeat_ns)
    for server in world.up():
        server.compact(server.applied_index)
        assert not server.disk.records
    world[1].propose(b"c")
    world.run(2 * TIMING.heartbeat_ns)
    assert {tuple(bodies(server)) for server in world.up()} == {(b"a", b"b", b"c")}
    for server in world.up():
        server.crash()
        server.start()
    world.run(3_000 * MS)
    world.leader().propose(b"d")
    world.run(200 * MS)
    assert bodies(world[2]) == [b"a", b"b", b"c", b"d"]


def test_the_consistency_check_works_for_the_first_record_after_a_checkpoint():
    """7: a checkpoint retains the index and term of its last record."""
    world = led()
    world[1].propose(b"a")
    world.settle()
    world.run(2 * TIMING.heartbeat_ns)
    last, term = world[2].disk.last_index, world[2].disk.term_at(world[2].disk.last_index)
    world[2].compact(last)
    append(world, 2, term, (last, term), [term])
    assert world[2].disk.last_index == last + 1


def test_the_configuration_is_part_of_a_checkpoint():
    """7: a checkpoint stores the latest configuration, whose record may be truncated."""
    world = grown(4)
    catch_up(world, 4)
    world[4].compact(world[4].applied_index)
    world[4].crash()
    world[4].start()
    assert world[4].running.configuration.learners == [4]
    assert world[4].running.configuration.voters == [1, 2, 3]


def test_a_follower_behind_the_start_of_the_log_needs_a_snapshot():
    """7: the leader detects the need, and does not wait for the follower."""
    world = led()
    behind(world, 3)
    assert world[1].running.progress()[3].needs_snapshot
    assert not world[1].running.progress()[2].needs_snapshot
    world[1].propose(b"d")
    world.settle()
    assert bodies(world[1])[-1] == b"d"


def test_replication_continues_after_a_snapshot():
    """7: records appended in the meantime are replicated normally."""
    world = led()
    behind(world, 3)
    checkpoint = world[1].disk.checkpoint
    world[1].propose(b"d")
    world.settle()
    assert world[3].install(checkpoint)
    world.run(3 * TIMING.heartbeat_ns)
    assert bodies(world[3]) == [b"a", b"b", b"c", b"d"]
    assert not world[1].running.progress()[3].needs_snapshot
    world[3].crash()
    world[3].start()
    world.run(3 * TIMING.heartbeat_ns)
    assert bodies(world[3]) == [b"a", b"b", b"c", b"d"]


def test_a_snapshot_replaces_a_log_that_contradicts_it():
    """7: the conflicting records of other leaders are discarded."""
    world = with_logs([1, 1, 1], [1, 1, 1], [1, 2, 2, 2, 2, 2, 2, 2])
    world.isolate(3)
    world.elect(1)
    world.settle()
    world[1].compact(world[1].applied_index)
    assert world[3].install(world[1].disk.checkpoint)
    assert world[3].applied == world[1].applied
    assert not world[3].disk.records


def test_a_snapshot_that_brings_nothing_new_changes_nothing():
    """7: a snapshot may be duplicated or late; acknowledged records after it must be retained."""
    world = led()
    world[1].propose(b"a", b"b")
    world.settle()
    world[1].compact(3)
    world[1].propose(b"c")
    world.settle()
    before = list(world[2].disk.records)
    assert not world[2].install(world[1].disk.checkpoint)
    assert world[2].disk.records == before


def test_a_pending_snapshot_is_not_needed_if_a_new_leader_has_the_log():
    """7: another leader may still have the whole log."""
    world = led()
    behind(world, 3)
    world[1].crash()
    world.run(2_000 * MS)
    assert world.leader().server == 2
    assert bodies(world[3]) == [b"a", b"b", b"c"]


def test_a_joining_server_learns_its_group_from_a_snapshot():
    """7: the snapshot contains the configuration."""
    world = grown(4)
    world[1].propose(b"a")
    world.settle()
    world[1].compact(world[1].applied_index)
    catch_up(world, 4)
    assert world[1].running.progress()[4].needs_snapshot
    world[1].compact(world[1].applied_index)
    assert world[4].install(world[1].disk.checkpoint)
    assert world[4].running.configuration.learners == [4]
    world[1].propose(b"b")
    world.run(3 * TIMING.heartbeat_ns)
    assert bodies(world[4]) == [b"a", b"b"]


# --- 8


def test_a_new_leader_begins_with_a_record_of_its_own_term():
    """8: a leader learns the commit index by committing a no-op record of its own term."""
    world = led()
    assert world[1].disk.records[0].kind is Kind.NOOP
    world.isolate(1)
    world.run(2_000 * MS)
    leader = world.leader()
    assert leader.server != 1
    own = [record for record in leader.disk.records if record.term == leader.running.term]
    assert own[0].kind is Kind.NOOP
    assert leader.running.commit_index >= own[0].index


def test_the_founding_configuration_is_logged_once_after_the_no_op():
    """Section 7 needs the configuration in the state, which it reaches through the log."""
    world = led()
    assert [record.kind for record in world[1].disk.records] == [Kind.NOOP, Kind.MEMBERS]
    assert world[1].configuration == founding((1, 2, 3))
    world.isolate(1)
    world.run(2_000 * MS)
    assert [record.kind for record in world.leader().disk.records].count(Kind.MEMBERS) == 1


def test_a_leader_that_was_deposed_answers_no_read():
    """8 and thesis 6.4: another leader may have committed more, so a read needs a majority
    first."""
    world = led()
    world.isolate(1)
    lease_ends(world[1])
    world[1].read(7)
    world.run(3_000 * MS)
    assert world.leader().server != 1
    world.leader().propose(b"x")
    world.heal()
    world.run(1_000 * MS)
    assert world[1].reads == [Read(7, None)]


# --- thesis 6.4: ReadIndex


def test_a_read_waits_for_a_round_of_heartbeats_that_began_after_it():
    """Thesis 6.4, step 3: answers to earlier rounds prove nothing."""
    world = led()
    world.now_ns = world.due_ns(world[1])
    world[1].tick()
    world.deliver_all(sender=1)
    before = world.network.flying(receiver=1)
    world.now_ns += TIMING.election_min_ns
    world[1].read_index(7)
    for packet in before:
        world.deliver(packet)
    assert not world[1].lease_holds
    assert world[1].reads == []
    world.settle()
    assert world[1].reads == [Read(7, world[1].running.commit_index)]


def test_many_reads_share_a_round():
    """Thesis 6.4: one round serves all reads that were requested before it."""
    world = led()
    lease_ends(world[1])
    before = world.monitor.happened["Heartbeat"]
    world[1].held = True
    for token in range(100):
        world[1].read_index(token)
    world[1].held = False
    world[1].work()
    world.settle()
    assert len(world[1].reads) == 100
    assert world.monitor.happened["Heartbeat"] - before <= 4


def test_a_read_waits_until_enough_is_applied():
    """Thesis 6.4, step 4: the state may be behind what is committed."""
    world = led()
    world.isolate(3)
    world[1].propose(b"x")
    world.settle()
    world.heal()
    committed = world[1].running.commit_index
    assert world[3].applied_index < committed
    world[3].read(7)
    world.settle()
    world.run(2 * TIMING.heartbeat_ns)
    assert world[3].reads == [Read(7, committed)]
    assert world[3].applied_index >= committed


def test_a_leader_that_has_committed_nothing_yet_answers_no_read():
    """Thesis 6.4, step 1: the leader has all committed records, but not the commit index."""
    world = led()
    world[1].propose(b"x")
    world.deliver_all(1, 2)
    world[1].crash()
    world.network.drop_all()
    impatient(world, 2)
    for _ in range(2):
        world.deliver_all(2, 3)
        world.deliver_all(3, 2)
    assert world[2].leads
    world[2].read(7)
    for packet in world.network.flying(2, 3):
        if isinstance(packet.envelope.message, Heartbeat):
            world.deliver(packet)
    world.deliver_all(3, 2)
    assert world[2].reads == []
    world.run(500 * MS)
    assert world[2].reads[0].read_index >= 3


def test_followers_get_the_read_index_from_the_leader():
    """Thesis 6.4, end: the leader confirms the read index as usual, and returns it."""
    world = led()
    lease_ends(world[1])
    world[2].read(7)
    assert said(world, 2, 1, AskReadIndex)
    world.deliver_all(2, 1)
    assert not said(world, 1, 2, ReadIndex)
    world.settle()
    assert world[2].reads == [Read(7, world[1].running.commit_index)]


def test_a_lost_read_index_request_is_retried_or_abandoned():
    """Liveness: no read waits for ever."""
    world = led()
    world[2].read(7)
    world.network.drop_all()
    world.run(1_000 * MS)
    assert [read.token for read in world[2].reads] == [7]


def test_a_read_fails_without_a_known_leader():
    """The caller then tries another member."""
    world = World().start()
    world[2].read(7)
    assert world[2].reads == [Read(7, None)]


# --- thesis 6.4.1: leases


def test_a_lease_counts_from_when_the_round_began():
    """Thesis 6.4.1: not from the replies, because followers count from the heartbeat's arrival."""
    world = led()
    began_ns = world.now_ns = world.due_ns(world[1])
    world[1].tick()
    world.now_ns += 40 * MS
    world.settle()
    until_ns = world[1].running.lease_until_ns
    assert began_ns < until_ns < began_ns + TIMING.election_min_ns


def test_a_lease_is_shorter_than_the_timeout_by_the_clock_drift():
    """Thesis 6.4.1: by the allowance for drift."""
    world = led()
    world.run(1_000 * MS)
    began_ns = world.now_ns = world.due_ns(world[1])
    world[1].tick()
    world.settle()
    longest_ns = TIMING.election_min_ns * (TIMING.drift_parts - 1) // TIMING.drift_parts
    assert world[1].running.lease_until_ns <= began_ns + longest_ns - TIMING.drift_ns


def test_a_minority_gives_no_lease():
    """Thesis 6.4.1: a majority must have answered."""
    world = led((1, 2, 3, 4, 5))
    lease_ends(world[1])
    for other in (3, 4, 5):
        world[other].crash()
    world[1].tick()
    world.settle()
    assert not world[1].lease_holds


def test_a_restarted_member_honours_the_lease_that_it_granted():
    """Thesis 6.4.1: a restarted member has forgotten the last heartbeat, so it waits."""
    world = led()
    for voter in (2, 3):
        world[voter].crash()
        world[voter].start()
    assert world[1].lease_holds
    world[2].step(Envelope(3, 2, RequestVote(9, 99, 8, False, False)))
    assert not any(reply.granted for reply in said(world, 2, 3, VoteReply))


@pytest.mark.parametrize("fast", [2, 3])
def test_no_other_leader_is_elected_while_the_lease_is_valid(fast):
    """Thesis 6.4.1: with the maximum clock drift."""
    world = World()
    widest = 1_000_000 // TIMING.drift_parts // 2 - 1
    world[1].clock_parts = -widest
    world[fast].clock_parts = widest
    world.start()
    world.elect(1)
    world.run(5_000 * MS)
    assert world[1].leads
    world.isolate(1)
    while world[1].lease_holds:
        assert world.leader() is world[1]
        world.run(1 * MS)
    assert world.run(2_000 * MS, lambda: world.leader() is not world[1])


# --- thesis 3.10: leadership transfer


def test_the_target_gets_all_records_before_timeout_now():
    """Thesis 3.10, step 2."""
    world = led()
    world.isolate(2)
    world[1].propose(b"x")
    world.settle()
    world.heal()
    world[1].transfer(2)
    assert not said(world, 1, 2, TimeoutNow)
    world.run(3 * TIMING.heartbeat_ns)
    assert world[2].leads
    assert bodies(world[2]) == [b"x"]


def test_a_leader_refuses_proposals_during_a_transfer():
    """Thesis 3.10, step 1."""
    world = led()
    world.isolate(2)
    world[1].transfer(2)
    with pytest.raises(TideError) as caught:
        world[1].propose(b"x")
    assert caught.value.code is Code.UNAVAILABLE
    assert not world[1].lease_holds


def test_the_target_starts_an_election_immediately_and_wins():
    """Thesis 3.10, step 3, and 4.2.3: without delay, despite recent heartbeats."""
    world = led()
    world[1].transfer(2)
    began_ns = world.now_ns
    world.settle()
    assert world[2].leads
    assert world.now_ns == began_ns
    assert world[1].running.role is Role.FOLLOWER


def test_a_failed_transfer_is_abandoned():
    """Thesis 3.10: the leader then accepts proposals again."""
    world = led()
    world.isolate(2)
    world[1].transfer(2)
    world.run(4 * TIMING.election_min_ns)
    assert world[1].leads
    world[1].propose(b"x")
    world.settle()
    assert bodies(world[1]) == [b"x"]


@pytest.mark.parametrize("target", [1, 4, 9])
def test_only_another_voter_can_be_the_target_of_a_transfer(target):
    """The target cannot be the leader itself, a learner or a non-member."""
    world = grown(4)
    catch_up(world, 4)
    with pytest.raises(TideError) as caught:
        world[1].transfer(target)
    assert caught.value.code is Code.INVALID


def test_a_late_timeout_now_violates_no_lease():
    """Thesis 3.10 and 6.4.1: votes for a transfer ignore leases, so a leader must not use its lease
    after it has sent TimeoutNow."""
    a_late_timeout_now_violates_no_lease()


# --- thesis 6.2 and 9.6


def test_a_leader_without_a_majority_steps_down():
    """Thesis 6.2: within an election timeout, so that clients try another member."""
    world = led()
    world.isolate(1)
    world.run(TIMING.election_min_ns + 2 * TIMING.heartbeat_ns)
    assert not world[1].leads
    assert world[1].running.leader == 0


def test_a_leader_with_a_majority_stays_leader():
    """Thesis 6.2: any majority."""
    world = led((1, 2, 3, 4, 5))
    for other in (4, 5):
        world[other].crash()
    world.run(5_000 * MS)
    assert world[1].leads


def test_a_pre_vote_changes_nothing_on_any_disk():
    """Thesis 9.6: neither term nor vote changes, at the sender or at the receiver."""
    world = World().start()
    world.now_ns = world.due_ns(world[1])
    world[1].tick()
    assert world[1].running.role is Role.PRE_CANDIDATE
    world.deliver_all(1, 2)
    (reply,) = said(world, 2, 1, VoteReply)
    assert reply.pre
    assert reply.granted
    assert {server.disk.hard_state for server in world.up()} == {HardState(0, 0)}


def test_a_partitioned_member_does_not_raise_the_term():
    """Thesis 9.6: the member's pre-vote fails."""
    world = led()
    term = world[1].running.term
    world.isolate(3)
    world.run(20_000 * MS)
    assert world[3].running.term == term
    world.heal()
    world.run(1_000 * MS)
    assert world[1].leads
    assert world[1].running.term == term


def test_a_member_with_an_active_leader_refuses_a_pre_vote():
    """Thesis 9.6: one broken link does not depose a leader."""
    world = led()
    world.network.cut = {(1, 3)}
    world.run(20_000 * MS)
    assert world[1].leads
    assert world[1].running.term == 1


def test_one_broken_link_does_not_keep_the_group_from_having_a_leader():
    """Thesis 9.6 and 6.2: the leader cannot reach one, the others are a majority with it."""
    world = led()
    world.network.cut = {(1, 3), (3, 1)}
    world.run(20_000 * MS)
    leader = world.leader()
    leader.propose(b"x")
    world.run(500 * MS)
    assert b"x" in bodies(leader)


# --- full disks (contract.py: abandon)


def test_a_follower_without_space_acknowledges_nothing():
    """The records are resent later; the other members continue."""
    world = led()
    world[2].disk.full = True
    world[1].propose(b"x")
    world.settle()
    world.run(200 * MS)
    assert bodies(world[1]) == bodies(world[3]) == [b"x"]
    world[2].disk.full = False
    world.run(1_000 * MS)
    assert bodies(world[2]) == [b"x"]


def test_a_leader_without_space_steps_down():
    """The records may be on other disks, so the leader must not reuse their indexes in its term."""
    world = led()
    world[1].disk.full = True
    world[1].propose(b"x")
    world.run(1_000 * MS)
    leader = world.leader()
    assert leader.server != 1
    leader.propose(b"y")
    world.run(200 * MS)
    world[1].disk.full = False
    world.run(1_000 * MS)
    assert bodies(world[1]) == bodies(leader)
    assert bodies(leader)[-1] == b"y"


def test_a_group_of_one_without_space_discards_unlogged_records():
    """No other member has seen the records."""
    world = World((1,)).start()
    assert world[1].leads
    world[1].propose(b"x")
    world[1].disk.full = True
    world[1].propose(b"y")
    world[1].disk.full = False
    world[1].propose(b"z")
    assert bodies(world[1]) == [b"x", b"z"]
    assert terms(world[1]) == [world[1].running.term] * len(world[1].disk.records)


def test_an_installed_snapshot_survives_a_crash():
    """Contract: after ``restored``, a restart proceeds normally."""
    world = led()
    behind(world, 3)
    world[3].install(world[1].disk.checkpoint)
    world[3].crash()
    assert isinstance(world[3].disk.checkpoint, Checkpoint)
    world[3].start()
    assert bodies(world[3]) == [b"a", b"b", b"c"]
    exchange(world, 1, 3)


def test_appends_are_pipelined():
    """Thesis 10.2.1, pipelining."""
    world = led()
    for number in range(10):
        world[1].propose(b"%d" % number)
    assert len(said(world, 1, 2, Append)) == 10
    world.settle()
    assert len(bodies(world[1])) == 10
