"""The state and the actions of a leader, from its election until it steps down. Does no I/O.

Raft figure 2, "Leaders": replication and commitment (sections 5.3, 5.4.2), heartbeats, and
linearisable reads (thesis section 6.4). Parts: ``replication``, ``heartbeats``, ``read_index``,
``reconfiguration`` and ``transfer``.
"""

from collections.abc import Sequence

from ...fs.errors import Code, TideError
from ...fs.messages.locations import ServerAddress
from ...fs.messages.raft import AppendReply, HeartbeatReply, ReadIndex
from .contract import FollowerProgress, Kind, ReadReady, Record, Timing
from .heartbeats import Heartbeats
from .log import RaftLog
from .membership import Membership
from .outbox import Outbox
from .read_index import LeaderReads, Reader
from .reconfiguration import ConfigurationChanges
from .replication import Follower
from .transfer import Transfer

UNBOUNDED_NS = (1 << 63) - 1
"""The end of the leader lease of a sole voter."""


class Leadership:
    """The leader of one term."""

    def __init__(
        self,
        server: int,
        term: int,
        log: RaftLog,
        membership: Membership,
        timing: Timing,
        outbox: Outbox,
        now_ns: int,
    ) -> None:
        self._server = server
        self._term = term
        self._log = log
        self._membership = membership
        self._outbox = outbox
        self._spare_records = timing.spare_records
        self._followers = followers = dict[int, Follower]()
        """All other members, and removed members until they have learnt of their removal."""
        self._heartbeats = Heartbeats(server, followers, membership, timing, now_ns)
        self._reads = LeaderReads()
        self._reconfiguration = ConfigurationChanges(
            term, log, membership, followers, self._heartbeats, timing
        )
        self._transfer = Transfer(term, log, membership, followers, timing, outbox)
        self.must_step_down = False
        """Set when the leader has lost its majority, its records, or its membership."""
        self._reconfiguration.add_followers(now_ns)
        # Committing the first record also commits all earlier records (section 5.4.2).
        log.append([Record(term, log.last_index + 1, b"", Kind.NOOP)])
        if membership.index == 0:  # the founding configuration, which was never logged
            self._reconfiguration.append(membership.current, now_ns)
        self._begin_round(now_ns)

    def progress(self) -> dict[int, FollowerProgress]:
        """See ``Core.progress``."""
        return {server: self._followers[server].progress() for server in self._membership.peers}

    # --- replication -----------------------------------------------------------------------------

    def propose(self, bodies: Sequence[bytes]) -> Sequence[Record]:
        """See ``Core.propose``."""
        self._transfer.check_not_in_progress()
        first = self._log.last_index + 1
        term = self._term
        records = [Record(term, index, body) for index, body in enumerate(bodies, first)]
        self._log.append(records)
        return records

    def prepare(self, now_ns: int) -> None:
        """Prepare a Ready: answer reads, and send the records that can be sent."""
        if not self._followers and not self._reads.has_new:
            return
        if self._log.has_committed(self._term):
            self._serve_reads(now_ns)
            self._notify_readers()
        self._send_appends()

    def _send_appends(self) -> None:
        # A sole voter may still have to discard records that do not fit on its disk, so it sends
        # only durable records.
        log = self._log
        sole = self._membership.is_sole
        last_index = log.stable_index if sole else log.last_index
        last_round = self._heartbeats.last_round
        for server, follower in self._followers.items():
            if follower.is_fully_sent(last_index) or self._may_wait(server, follower):
                continue
            for append in follower.appends(self._term, last_index, last_round):
                self._outbox.send_early(server, append)

    def _may_wait(self, server: int, follower: Follower) -> bool:
        """Whether the follower gets its records with the next heartbeat, which saves it a sync per
        record. If a follower ahead of it stalls, the two change places at that heartbeat."""
        if (
            follower.sent_round != self._heartbeats.last_round
            or self._log.last_index - follower.next_index >= self._spare_records
            or follower.reads_index >= follower.next_index
            or self._transfer.successor
            or self._membership.is_joint
            or self._membership.index > follower.match_index
        ):
            return False
        rank = self._rank(server)
        voters = self._membership.voters
        ahead = [self._server, *(other for other in self._followers if self._rank(other) > rank)]
        return server in voters and len(voters.intersection(ahead)) * 2 > len(voters)

    def _rank(self, server: int) -> tuple[int, int, int]:
        """Of two followers with the same records, the one that had them first is ahead."""
        follower = self._followers[server]
        return follower.match_index, -follower.matched_ns, server

    def append_answered(self, sender: int, reply: AppendReply, now_ns: int) -> None:
        """Handle a follower's reply to an Append."""
        follower = self._followers.get(sender)
        if follower is None:
            return  # it was removed meanwhile
        follower.heard_ns = now_ns
        advanced = follower.append_answered(reply)
        if self._reconfiguration.knows_removal(sender):
            self._send_commit_index(sender, follower)  # its removal is committed
            self._reconfiguration.forget(sender)
        if advanced:
            follower.matched_ns = now_ns
            if sender == self._transfer.successor:
                self._transfer.proceed()
            self.advance_commit_index(now_ns)
            if not self.must_step_down:
                self._notify_readers()

    def advance_commit_index(self, now_ns: int) -> None:
        """Commit the highest record that a majority has on disk, if it is of this term: a record of
        an older term could still be replaced (section 5.4.2, figure 8)."""
        agreed = self._membership.agreed(self._match_index)
        if agreed > self._log.commit_index and self._log.terms.at(agreed) == self._term:
            self._log.commit(agreed)
            self.settle_membership(now_ns)

    def _match_index(self, server: int) -> int:
        if server == self._server:
            return self._log.stable_index
        return self._followers[server].match_index

    def unstable_forgotten(self, *, is_sole_voter: bool) -> None:
        """Handle the loss of the latest records to a full disk. ``is_sole_voter``: no other member
        can have them, and this member remains the leader without them."""
        if is_sole_voter and self._log.last_term == self._term:
            self._reconfiguration.rolled_back()
            for follower in self._followers.values():
                follower.rolled_back()
            return
        successor = self._transfer.most_up_to_date()
        if successor and not is_sole_voter:
            # The successor may have the discarded records, which may then be committed.
            self._transfer.send_timeout_now(successor)
        self.must_step_down = True

    # --- heartbeats ------------------------------------------------------------------------------

    def tick(self, now_ns: int) -> None:
        """Start a heartbeat round if one is due, and abandon operations that have timed out."""
        if self._heartbeats.has_lost_quorum(now_ns):
            self.must_step_down = True
            return
        self._transfer.tick(now_ns)
        self._reconfiguration.tick(now_ns)
        if self._followers and now_ns >= self._heartbeats.due_ns:
            self._begin_round(now_ns)
            self._transfer.proceed()  # repeat: the TimeoutNow may have been lost

    def deadline_ns(self, now_ns: int) -> int | None:
        """Return when ``tick`` must be called next."""
        if not self._followers:
            return None
        deadline_ns = self._heartbeats.deadline_ns(now_ns)
        return (
            min(deadline_ns, self._transfer.until_ns) if self._transfer.successor else deadline_ns
        )

    def _begin_round(self, now_ns: int) -> None:
        """Send a heartbeat to every member, asking it to confirm the leadership."""
        number = self._heartbeats.begin_round(now_ns)
        if self._log.has_committed(self._term):
            self._reads.bind(number, self._log.commit_index)
        for server, follower in self._followers.items():
            self._outbox.send_early(server, follower.heartbeat(self._term, number))
        # A sole voter confirms the round by itself; a learner may never reply.
        self._heartbeats.confirm_rounds()

    def heartbeat_answered(self, sender: int, reply: HeartbeatReply, now_ns: int) -> None:
        """Handle a follower's reply to a heartbeat."""
        follower = self._followers.get(sender)
        if follower is not None:
            follower.heard_ns = now_ns
            if follower.heartbeat_answered(reply):
                self._heartbeats.measure_lease()
            for reader, read_index in self._reads.confirmed(self._heartbeats.confirm_rounds()):
                self._answer_read(reader, read_index)
        self._notify_readers()

    @property
    def last_round(self) -> int:
        """The number of the latest round of heartbeats."""
        return self._heartbeats.last_round

    @property
    def lease_until_ns(self) -> int:
        """See ``Core.lease_until_ns``."""
        transfer = self._transfer
        if transfer.successor or transfer.sent_timeout_now:
            return 0
        if not self._log.has_committed(self._term):
            return 0
        return UNBOUNDED_NS if self._membership.is_sole else self._heartbeats.lease_until_ns

    # --- linearisable reads ----------------------------------------------------------------------

    def read(self, reader: Reader) -> None:
        """Answer with a read index as soon as the leadership is confirmed."""
        self._reads.add(reader)

    def _serve_reads(self, now_ns: int) -> None:
        """Answer under the leader lease, or start one round for all waiting reads."""
        if not self._reads.has_new:
            return
        # A sole voter leads until it transfers leadership, with or without a lease.
        if self._membership.is_sole or now_ns < self.lease_until_ns:
            for reader in self._reads.take_all():
                self._answer_read(reader, self._log.commit_index)
        elif self._reads.want_round:
            self._begin_round(now_ns)

    def fail_reads(self) -> None:
        """Refuse all waiting reads, because this member has stepped down."""
        for reader in self._reads.take_all():
            self._answer_read(reader, None)

    def _answer_read(self, reader: Reader, read_index: int | None) -> None:
        server, token = reader
        if server == self._server:
            self._outbox.reads.append(ReadReady(token, read_index))
            return
        index = -1 if read_index is None else read_index
        self._outbox.send_early(server, ReadIndex(self._term, token, index))
        follower = self._followers.get(server)
        if follower is not None:
            follower.reads_index = max(follower.reads_index, index)

    def _notify_readers(self) -> None:
        """Send the commit index to members with waiting reads, ahead of the next round."""
        commit_index = self._log.commit_index
        for server, follower in self._followers.items():
            sent = follower.sent_commit_index
            if sent < follower.reads_index and sent < min(commit_index, follower.match_index):
                self._send_commit_index(server, follower)

    def _send_commit_index(self, server: int, follower: Follower) -> None:
        heartbeat = follower.commit_heartbeat(self._term, self._heartbeats.last_round)
        self._outbox.send_early(server, heartbeat)

    # --- membership changes and leadership transfer ----------------------------------------------

    def change_members(
        self,
        voters: Sequence[int],
        learners: Sequence[int],
        places: Sequence[ServerAddress],
        now_ns: int,
    ) -> None:
        """See ``Core.change_members``."""
        self._transfer.check_not_in_progress()
        self._reconfiguration.change_members(voters, learners, places, now_ns)

    def settle_membership(self, now_ns: int) -> None:
        """Continue a membership change, and step down if it has removed this member (section 6)."""
        if self.must_step_down or not self._reconfiguration.settle(now_ns):
            return
        for server, follower in self._followers.items():
            if server not in self._membership.peers:
                self._send_commit_index(server, follower)
        self._transfer.send_timeout_now(self._transfer.most_up_to_date())
        self.must_step_down = True

    def is_leaving(self, server: int) -> bool:
        """Whether replies of a removed member are still accepted."""
        return self._reconfiguration.is_leaving(server)

    def transfer(self, server: int, now_ns: int) -> None:
        """See ``Core.transfer``."""
        if server == self._transfer.successor:
            return
        self._transfer.check_not_in_progress()
        if server == self._server:
            raise TideError(Code.INVALID, f"{server:016x} leads already")
        self._transfer.begin(server, now_ns)

    def check_invariants(self) -> None:
        """Assert the invariants that the docstrings of the fields state."""
        for follower in self._followers.values():
            follower.check_invariants()
