"""Log replication to one follower: the leader's view of its log, and what to send next. Does no
I/O.

The leader probes until it finds an index at which the logs match, and then replicates: it pipelines
consecutive Appends without waiting for replies (thesis section 10.2.1). `leadership.py` decides
which followers may wait for a later batch.
"""

from collections import deque
from collections.abc import Iterator
from enum import Enum

from ...fs.limits import APPENDS_IN_FLIGHT_MAX, LOG_BATCH_MAX_ENTRIES
from ...fs.messages.raft import Append, AppendReply, Heartbeat, HeartbeatReply
from .contract import NS_PER_MS, FollowerProgress
from .log import RaftLog


class Flow(Enum):
    """The replication mode for a follower."""

    PROBE = "probe"  # one Append at a time: the index at which the logs match is unknown
    REPLICATE = "replicate"  # pipelined Appends
    SNAPSHOT = "snapshot"  # no Appends: the records that it needs were truncated from the log


class Follower:
    """The leader's view of one other member (figure 2: nextIndex, matchIndex)."""

    __slots__ = (
        "_checked_next",
        "_checked_round",
        "_flow",
        "_in_flight",
        "_log",
        "_probe_last",
        "_probe_round",
        "_probing",
        "_trial_index",
        "heard_ns",
        "match_index",
        "matched_ns",
        "next_index",
        "reads_index",
        "round",
        "sent_commit_index",
        "sent_round",
        "since_ns",
        "vote_timeout_ns",
    )

    def __init__(self, log: RaftLog, now_ns: int) -> None:
        self._log = log
        self.match_index = 0
        """The follower has the leader's log on disk up to this index. It never decreases, and is at
        most the last index of the log."""
        self.matched_ns = now_ns
        """When ``match_index`` last increased."""
        self.next_index = log.last_index + 1
        """The next record to send. Above ``match_index``; a guess while probing."""
        self._flow = Flow.PROBE
        self._probing = False
        """While probing: whether an Append is in flight."""
        self._probe_round = 0
        """The latest heartbeat round when the probe was sent."""
        self._probe_last = 0
        """The index of the last record in the probe."""
        self._in_flight: deque[int] = deque()
        """While replicating: the last index of each unanswered Append, in increasing order."""
        self._checked_round = 0
        self._checked_next = 1
        """When round ``_checked_round`` began, all records before this index had been sent."""
        self._trial_index: int | None = None
        """While a snapshot is needed: an index at which the logs may match nevertheless."""
        self.round = 0
        """The last heartbeat round to which the follower has replied."""
        self.vote_timeout_ns = 0
        """How long the follower withholds its vote after a leader's message; 0: not reported."""
        self.heard_ns = 0
        """The time of the follower's last reply; 0: none."""
        self.since_ns = now_ns
        """When the leader began to send to the follower."""
        self.sent_commit_index = 0
        """The highest commit index that was sent to the follower."""
        self.sent_round = 0
        """The heartbeat round in which records were last sent while replicating."""
        self.reads_index = 0
        """A read on the follower waits until the follower learns that this index is committed."""

    @property
    def needs_snapshot(self) -> bool:
        return self._flow is Flow.SNAPSHOT

    def progress(self) -> FollowerProgress:
        return FollowerProgress(
            self.match_index, self.next_index, self.needs_snapshot, self.heard_ns
        )

    # --- sending -------------------------------------------------------------------------------

    def is_fully_sent(self, last_index: int) -> bool:
        """Whether all records have been sent, so that ``appends`` need not be called."""
        return self.next_index > last_index and self._flow is Flow.REPLICATE

    def appends(self, term: int, last_index: int, round_: int) -> Iterator[Append]:
        """Yield the Appends to send for the records up to ``last_index``, and mark them as sent."""
        if self._flow is Flow.REPLICATE:
            while self.next_index <= last_index and len(self._in_flight) < APPENDS_IN_FLIGHT_MAX:
                if self.next_index < self._log.terms.first_index:
                    self._flow = Flow.SNAPSHOT
                    return
                append = self._append(self.next_index - 1, term, last_index)
                self.next_index += append.count
                self.sent_round = round_
                self._in_flight.append(self.next_index - 1)
                yield append
        elif self._flow is Flow.PROBE:
            if self.next_index < self._log.terms.first_index:
                self._flow = Flow.SNAPSHOT
            elif not self._probing:
                self._probing = True
                self._probe_round = round_
                append = self._append(self.next_index - 1, term, last_index)
                self._probe_last = append.previous_index + append.count
                yield append
        elif self._trial_index is not None:
            index = self._trial_index
            self._trial_index = None
            yield self._append(index, term, index)

    def _append(self, previous: int, term: int, last_index: int) -> Append:
        count = min(last_index - previous, LOG_BATCH_MAX_ENTRIES)
        previous_term = self._log.terms.at(previous)
        assert previous_term is not None, previous
        commit_index = self._log.commit_index
        self.sent_commit_index = max(self.sent_commit_index, min(commit_index, self.match_index))
        return Append(term, previous, previous_term, commit_index, max(0, count), [])

    def heartbeat(self, term: int, round_: int) -> Heartbeat:
        """The heartbeat of a new round."""
        if self._checked_round <= self.round:
            self._checked_round = round_
            self._checked_next = self.next_index
        return self.commit_heartbeat(term, round_)

    def commit_heartbeat(self, term: int, round_: int) -> Heartbeat:
        """Return an extra heartbeat of the current round, which only conveys the commit index."""
        # At most the match index: the follower's later records may differ from the leader's.
        commit_index = min(self._log.commit_index, self.match_index)
        self.sent_commit_index = max(self.sent_commit_index, commit_index)
        return Heartbeat(term, commit_index, round_)

    # --- replies -------------------------------------------------------------------------------

    def append_answered(self, reply: AppendReply) -> bool:
        """Handle a reply to an Append. Return whether ``match_index`` increased."""
        if not reply.accepted:
            self._refused(reply)
            return False
        index = reply.index
        advanced = index > self.match_index
        if advanced:
            self.match_index = index
            self.next_index = max(self.next_index, index + 1)
        if self._flow is Flow.REPLICATE:
            while self._in_flight and self._in_flight[0] <= index:
                self._in_flight.popleft()
        elif advanced or index >= self.next_index - 1:
            self._replicate()
        return advanced

    def _replicate(self) -> None:
        if self.match_index + 1 >= self._log.terms.first_index:
            self._flow = Flow.REPLICATE
            self._in_flight.clear()
            self.next_index = self.match_index + 1
            if self._probing and self._probe_last >= self.next_index:
                # The probe is sent in pieces, of which only the first has been acknowledged.
                self._in_flight.append(self._probe_last)
                self.next_index = self._probe_last + 1

    def _refused(self, reply: AppendReply) -> None:
        if reply.index <= self.match_index:
            return  # stale: the follower has accepted more since
        if self._flow is Flow.PROBE and reply.index != self.next_index - 1:
            return  # stale: not the Append in flight
        if self._flow is Flow.SNAPSHOT:
            return
        # Each side skips all records whose terms rule out a match.
        agreed = self._log.agreement(min(reply.hint_index, reply.index - 1), reply.hint_term)
        self._probe(agreed + 1)

    def _probe(self, next_index: int) -> None:
        self.next_index = max(next_index, self.match_index + 1)
        self._flow = Flow.PROBE
        self._probing = False
        self.sent_round = 0
        self._in_flight.clear()

    def heartbeat_answered(self, reply: HeartbeatReply) -> bool:
        """Handle a reply to a heartbeat. Return whether the follower's vote timeout has changed.

        Messages may be lost, so records that were sent before the heartbeat and have not arrived
        are sent again.
        """
        self.round = max(self.round, reply.round)
        previous_vote_timeout_ns = self.vote_timeout_ns
        self.vote_timeout_ns = reply.vote_timeout_ms * NS_PER_MS
        common_index = min(reply.last_index, self._log.last_index)
        if self._flow is Flow.SNAPSHOT:
            if common_index >= self._log.terms.first_index - 1:
                self._trial_index = common_index
        elif self._flow is Flow.PROBE:
            if reply.round > self._probe_round:
                self._probing = False
        elif reply.round >= self._checked_round and self.match_index + 1 < self._checked_next:
            self._probe(min(common_index + 1, self._checked_next))
        return self.vote_timeout_ns != previous_vote_timeout_ns

    def rolled_back(self) -> None:
        """Adjust the indexes after the leader has discarded unsent records."""
        self.next_index = min(self.next_index, self._log.last_index + 1)
        self._probe_last = min(self._probe_last, self._log.last_index)
        self._trial_index = None

    def check_invariants(self) -> None:
        """Assert the invariants that the docstrings of the fields state."""
        assert self.match_index < self.next_index <= self._log.last_index + 1
        assert self.sent_commit_index <= self.match_index
        assert len(self._in_flight) <= APPENDS_IN_FLIGHT_MAX
