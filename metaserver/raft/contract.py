"""The interface between the Raft core and its driver: sans-IO, modelled on etcd's library.

The driver passes inputs to the core (``tick``, ``propose``, ``step``, ...), each with the current
time, and fetches a ``Ready``. It then performs five steps in this order (Raft, extended version,
figure 2; for the first step, Ongaro's thesis, section 10.2.1):

1. send ``early``, the messages that assert nothing about the local disk (a leader's entries may
   reach the followers' disks before its own);
2. write ``hard_state`` and ``records`` to stable storage;
3. only then send ``messages``, each of which may assert that something is durable;
4. apply the log up to ``committed_index``, then answer the ``reads`` whose index is applied;
5. call ``advance``.

Record bodies stay in the log: the core works with indexes and terms, and never reads the log. An
``Append`` that it emits identifies a range of records, which the driver attaches.
"""

from collections.abc import Callable, Sequence
from enum import Enum, IntEnum
from typing import NamedTuple, Protocol

import msgspec

from ...fs.messages.locations import ServerAddress
from ...fs.messages.raft import Configuration, RaftMessage
from .terms import Terms

TERM_MAX = (1 << 31) - 1
"""The highest accepted term. A chunk version has a term in its upper half and must fit 63 bits."""


class Kind(IntEnum):
    """The type of a record's body. It is stored in the log and sent over the wire."""

    ENTRY = 0  # a packed entries.Entry
    NOOP = 1  # empty: a new leader's first record (thesis section 3.6.2)
    MEMBERS = 2  # a packed Configuration, in force as soon as it is in the log (Raft section 6)


class Record(msgspec.Struct, frozen=True):
    """One log entry as Raft sees it: a position and an opaque body."""

    term: int
    index: int
    body: bytes
    kind: Kind = Kind.ENTRY


class HardState(NamedTuple):
    """Raft's persistent state: the current term, and the vote cast in that term (0: none)."""

    term: int
    vote: int


class Envelope(NamedTuple):
    """A message from one member to another.

    Only an Append has ``records``. The core emits it without them (``count`` gives the number of
    records after ``previous_index``); the sender attaches them, so they are present on arrival.
    """

    sender: int
    receiver: int
    message: RaftMessage
    records: Sequence[Record] = ()


class ReadReady(NamedTuple):
    """The result of ``read``: the read may be served once ``read_index`` is applied.

    None: the leader is unknown; retry later or on another member.
    """

    token: int
    read_index: int | None


class Ready(NamedTuple):
    """One batch of work for the driver."""

    early: Sequence[Envelope]
    hard_state: HardState | None  # None: unchanged
    records: Sequence[Record]  # consecutive; they replace any records at the same indexes
    messages: Sequence[Envelope]
    committed_index: int
    reads: Sequence[ReadReady]


NS_PER_MS = 10**6


class Role(Enum):
    """The current role of a member (Raft, figure 4; pre-candidate: thesis section 9.6)."""

    LEARNER = "learner"
    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Timing(NamedTuple):
    """The intervals and timeouts of a member, in nanoseconds of its own clock."""

    heartbeat_ns: int
    election_min_ns: int
    """A follower waits between one and two times this long before it starts an election. A member
    that has received a leader's message within this time grants no vote (thesis section 4.2.3), so
    a leader that has reached a majority stays leader for this long: the leader lease (section
    6.4.1)."""
    drift_parts: int
    """The clock rates of two members differ by at most one part in this number."""
    drift_ns: int
    """A fixed margin that is also subtracted from the leader lease."""
    patience_ns: int = 0
    """The most that `patience.py` adds to the wait for a leader, or for a majority."""
    spare_records: int = 0
    """How many records a busy leader may collect, until its next heartbeat, for a follower that its
    majority does not need."""


class FollowerProgress(NamedTuple):
    """The leader's view of the replication to another member."""

    match_index: int  # its log matches the leader's up to this index
    next_index: int
    needs_snapshot: bool  # it needs records that were truncated from the leader's log
    heard_ns: int  # the time of its last reply; 0: none


class Begin(NamedTuple):
    """The initial state of a member."""

    server: int
    hard_state: HardState
    terms: Terms
    """The terms of the records in the log. The core works on its own copy."""
    applied_index: int
    configuration: Configuration
    """The configuration in force at ``applied_index``: from the state, or the founding one."""
    later: Sequence[tuple[int, Configuration]]
    """The configurations in the log after ``applied_index``, with their indexes."""
    timing: Timing
    now_ns: int
    below: Callable[[int], int]
    """Returns a random number from 0 to its argument minus 1, for election timeouts."""
    logged: bool = True
    """False: ``configuration`` is the founding one and was never logged, although other records may
    have been. The first leader logs it. (If nothing is applied, it was never logged.)"""


class Core(Protocol):
    """The Raft protocol of one member. ``now_ns`` never decreases from one call to the next.

    ``raft/core.py`` has the only implementation. The driver may rely only on this interface.
    """

    # --- state ---

    @property
    def role(self) -> Role: ...

    @property
    def term(self) -> int: ...

    @property
    def leader(self) -> int:
        """The server id of the leader; 0: unknown."""
        ...

    @property
    def configuration(self) -> Configuration:
        """The latest configuration in the log, committed or not."""
        ...

    @property
    def next_index(self) -> int:
        """The index that the next proposal gets, as long as this member leads."""
        ...

    @property
    def commit_index(self) -> int: ...

    @property
    def lease_until_ns(self) -> int:
        """The end of the leader lease. Until then no other member can lead, so reads of the applied
        state are linearisable (thesis section 6.4.1). 0 if this member is not the leader, has
        committed nothing in its term yet (section 6.4, step 1), or is transferring leadership."""
        ...

    @property
    def deadline_ns(self) -> int | None:
        """When ``tick`` must be called next; None: never."""
        ...

    @property
    def elections(self) -> int:
        """The number of elections that this member has started since its own start."""
        ...

    def progress(self) -> dict[int, FollowerProgress]:
        """Return the progress of all other members; empty unless this member is the leader."""
        ...

    # --- inputs ---

    def tick(self, now_ns: int) -> None:
        """Advance the time, and handle expired timers."""
        ...

    def step(self, envelope: Envelope, now_ns: int) -> None:
        """Process a received message.

        Raises TideError if it is refused: it is addressed to another member, its sender was
        removed, its records have gaps, or its term is out of range. A refused message changes
        nothing.
        """
        ...

    def disconnected(self, server: int) -> None:
        """Record that the connection to a member has ended, as it does with its process."""
        ...

    def propose(self, bodies: Sequence[bytes], now_ns: int) -> Sequence[Record]:
        """Start replicating these entries. NOT_LEADER names the leader if it is another member;
        UNAVAILABLE during a leadership transfer."""
        ...

    def change_members(
        self,
        voters: Sequence[int],
        learners: Sequence[int],
        places: Sequence[ServerAddress],
        now_ns: int,
    ) -> None:
        """Start a change to these members, by joint consensus if the voters change (Raft section
        6). ``places`` has one address for each member. The change is complete when
        ``configuration`` is committed and not joint.

        NOT_LEADER. Raises BUSY while another change is in progress or nothing of this term is
        committed. INVALID: no voters, duplicates, an even number of voters, or a removed member.
        """
        ...

    def transfer(self, server: int, now_ns: int) -> None:
        """Transfer leadership to a voter (thesis section 3.10). The transfer is abandoned after one
        election timeout. NOT_LEADER, INVALID."""
        ...

    def read(self, token: int, now_ns: int) -> None:
        """Request the index that must be applied before a linearisable read (ReadIndex, thesis
        section 6.4). The result arrives in ``Ready.reads``. Followers query the leader."""
        ...

    def wants_snapshot(self, index: int, term: int) -> bool:
        """Whether this member needs a snapshot that ends with this record. A log that contains the
        record must not be replaced: later records may have been acknowledged (Raft section 7)."""
        ...

    def restored(self, index: int, term: int, configuration: Configuration, now_ns: int) -> None:
        """Report that a wanted snapshot, which ends with the record of this index and term, has
        replaced the state and the log. No Ready may be outstanding."""
        ...

    def dropped_prefix(self, first_index: int) -> None:
        """Report that the log was truncated to begin at ``first_index``."""
        ...

    # --- outputs ---

    def ready(self) -> Ready | None:
        """Return the next batch of work, or None. Call ``advance`` or ``abandon`` before the next
        call."""
        ...

    def advance(self, ready: Ready, now_ns: int) -> None:
        """Report that all the work in ``ready`` is done."""
        ...

    def abandon(self, ready: Ready, now_ns: int) -> None:
        """Report a full disk: the hard state and records of ``ready`` were not stored, its messages
        were not sent, and nothing was applied. The leader of a larger group steps down in favour of
        the others (its entries may be on their disks); a group of one discards the records."""
        ...
