"""ReadIndex: the index up to which the state must be applied before a linearisable read. Does no
I/O.

Ongaro's thesis, section 6.4: the leader answers with its commit index once a majority has confirmed
a heartbeat round that began after the request arrived, or immediately under its leader lease
(``heartbeats.py``). Followers query the leader.
"""

from collections import deque
from typing import NamedTuple

from ...fs.messages.raft import AskReadIndex
from .contract import ReadReady, Timing


class Reader(NamedTuple):
    """A member that requests a read index, and its token for the request."""

    server: int
    token: int


class ReadAnswer(NamedTuple):
    """The read may be served once ``read_index`` is applied."""

    reader: Reader
    read_index: int


class LeaderReads:
    """Reads that wait for the confirmation that this member is still the leader."""

    def __init__(self) -> None:
        self._new: list[Reader] = []
        self._waiting: deque[tuple[int, int, Reader]] = deque()
        """(round to be confirmed, commit index at its start, reader); the first two increase."""

    @property
    def has_new(self) -> bool:
        """Whether some reads are not assigned to a round yet."""
        return bool(self._new)

    @property
    def want_round(self) -> bool:
        """Whether a round should start. Only one runs at a time, so that many reads share it."""
        return bool(self._new) and not self._waiting

    def add(self, reader: Reader) -> None:
        self._new.append(reader)

    def bind(self, number: int, commit_index: int) -> None:
        """Assign all new reads to the round that is starting."""
        self._waiting.extend((number, commit_index, reader) for reader in self._new)
        self._new.clear()

    def confirmed(self, number: int) -> list[ReadAnswer]:
        """Remove and return the reads that waited for this round, which a majority has
        confirmed."""
        answers = []
        while self._waiting and self._waiting[0][0] <= number:
            _, index, reader = self._waiting.popleft()
            answers.append(ReadAnswer(reader, index))
        return answers

    def take_all(self) -> list[Reader]:
        """Remove and return all waiting reads."""
        readers = [reader for _, _, reader in self._waiting] + self._new
        self._waiting.clear()
        self._new.clear()
        return readers


class _Batch(NamedTuple):
    """Reads that share one request, with the times at which to retry and to abandon it."""

    tokens: list[int]
    repeat_ns: int
    expiry_ns: int


class FollowerReads:
    """Reads of a member that is not the leader. It queries the leader for them in batches."""

    def __init__(self, timing: Timing, now_ns: int) -> None:
        self._repeat_after_ns = 2 * timing.heartbeat_ns
        self._timeout_ns = timing.election_min_ns
        self._number = now_ns
        """The number of the last batch. It starts at the current time, so that a reply to a request
        from before a restart never matches a new request."""
        self._new: list[int] = []
        self._pending: dict[int, _Batch] = {}

    @property
    def deadline_ns(self) -> int | None:
        """When ``tick`` must be called next."""
        batches = self._pending.values()
        return min((min(batch.repeat_ns, batch.expiry_ns) for batch in batches), default=None)

    def add(self, token: int) -> None:
        self._new.append(token)

    def due_requests(self, term: int, now_ns: int) -> list[AskReadIndex]:
        """Return the requests that are due to be sent to the leader, and mark them as sent."""
        if self._new:
            self._number += 1
            self._pending[self._number] = _Batch(self._new, now_ns, now_ns + self._timeout_ns)
            self._new = []
        requests = []
        for number, batch in self._pending.items():
            if batch.repeat_ns <= now_ns:
                self._pending[number] = batch._replace(repeat_ns=now_ns + self._repeat_after_ns)
                requests.append(AskReadIndex(term, number))
        return requests

    def answered(self, number: int, index: int) -> list[ReadReady]:
        """Handle the reply to one request. ``index`` -1: the queried member is not the leader."""
        batch = self._pending.pop(number, None)
        if batch is None:
            return []  # already answered, or abandoned
        return [ReadReady(token, index if index >= 0 else None) for token in batch.tokens]

    def tick(self, now_ns: int) -> list[ReadReady]:
        """Fail the requests that have timed out."""
        late = [number for number, batch in self._pending.items() if batch.expiry_ns <= now_ns]
        return [ready for number in late for ready in self.answered(number, -1)]

    def fail(self) -> list[ReadReady]:
        """Fail all reads, because the queried member has stopped being the leader."""
        tokens = [token for batch in self._pending.values() for token in batch.tokens] + self._new
        self._pending.clear()
        self._new = []
        return [ReadReady(token, None) for token in tokens]
