"""Caches the end of the log in memory, and fills Appends with records for other members.

The core determines which records an Append carries. Recent records are in memory. Older records are
read from the log by a separate task for each receiver, so that a lagging member delays no other
member.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Sequence
from itertools import accumulate

import msgspec
import trio

from ...fs.errors import TideError
from ...fs.limits import APPEND_MAX_BYTES, MIB
from ...fs.messages.raft import Append
from ..raft.contract import Envelope, Record
from ..storage.log import Log

SUFFIX_MAX_BYTES = 8 * MIB
SUFFIX_MAX_RECORDS = 8_192
_DROPPED_PARTS = 4
"""A full cache drops 1/_DROPPED_PARTS of its records at once."""

Send = Callable[[Sequence[Envelope]], None]
"""Sends messages to other members. It must not block."""


class LogSuffix:
    """Consecutive records, up to the last one of the log."""

    def __init__(self) -> None:
        self._records: list[Record] = []
        self._size_bytes = 0

    def put(self, records: Sequence[Record]) -> None:
        """Add records at the end, and drop the records that they replace."""
        if not records:
            return
        self.drop_from(records[0].index)
        if self._records and self._records[-1].index + 1 != records[0].index:
            self.clear()
        self._records.extend(records)
        self._size_bytes += sum(len(record.body) for record in records)
        while self._size_bytes > SUFFIX_MAX_BYTES or len(self._records) > SUFFIX_MAX_RECORDS:
            self._drop_oldest()

    def _drop_oldest(self) -> None:
        count = -(-len(self._records) // _DROPPED_PARTS)
        self._size_bytes -= sum(len(record.body) for record in self._records[:count])
        del self._records[:count]

    def drop_from(self, index: int) -> None:
        """Drop the record at ``index`` and all later records."""
        while self._records and self._records[-1].index >= index:
            self._size_bytes -= len(self._records.pop().body)

    def clear(self) -> None:
        """Drop all records, because the log was replaced."""
        self._records.clear()
        self._size_bytes = 0

    def get(self, first: int, last: int) -> Sequence[Record]:
        """The records ``first`` to ``last``; empty if the first is not in memory."""
        if not self._records or not self._records[0].index <= first <= self._records[-1].index:
            return ()
        start = first - self._records[0].index
        return self._records[start : start + last - first + 1]


class AppendSender:
    """Fills Appends with records, and sends them."""

    def __init__(
        self,
        oplog: Log,
        suffix: LogSuffix,
        leads_in: Callable[[int], bool],
        send: Send,
        tasks: trio.Nursery,
    ) -> None:
        """``leads_in`` returns whether this member still leads a given term."""
        self._log = oplog
        self._suffix = suffix
        self._leads_in = leads_in
        self._send = send
        self._tasks = tasks
        self._queues: dict[int, deque[Envelope]] = {}
        """By receiver, the Appends that need a disk read and those after them. Each queue has a
        task."""

    def post(self, envelopes: Sequence[Envelope]) -> None:
        """Send the messages. Appends whose records must be read from disk follow later."""
        filled: list[Envelope] = []
        for envelope in envelopes:
            message = envelope.message
            if type(message) is not Append or message.count == 0:
                filled.append(envelope)
            elif envelope.receiver in self._queues:
                self._wait(envelope)
            else:
                first = message.previous_index + 1
                records = self._suffix.get(first, message.previous_index + message.count)
                if len(records) == message.count:
                    filled.extend(split(envelope, message, records))
                else:
                    self._wait(envelope)
        if filled:
            self._send(filled)

    def _wait(self, envelope: Envelope) -> None:
        """Queue an Append for its receiver.

        If it does not continue the queued Appends, the core has rewound and they are obsolete. The
        exception is an Append that begins at the same record as the first queued one: heartbeats
        overtake the queue, so the core may consider the queued Appends lost and repeat them.
        """
        queue = self._queues.get(envelope.receiver)
        if queue is None:
            queue = self._queues[envelope.receiver] = deque()
            self._tasks.start_soon(self._drain, envelope.receiver, queue)
        first, _ = _range(envelope)
        if queue and queue[0].message.term != envelope.message.term:
            queue.clear()
        if queue and first == _range(queue[0])[0]:
            return
        if queue and first != _range(queue[-1])[1]:
            queue.clear()
        queue.append(envelope)

    async def _drain(self, receiver: int, queue: deque[Envelope]) -> None:
        try:
            while queue:
                envelope = queue.popleft()
                assert isinstance(envelope.message, Append)
                await self._read_and_send(envelope, envelope.message)
        finally:
            del self._queues[receiver]

    async def _read_and_send(self, envelope: Envelope, message: Append) -> None:
        """Read and send the records in pieces. Drop those that have become obsolete during the
        read."""
        last = message.previous_index + message.count
        while message.previous_index < last:
            if not self._may_send(message):
                return
            first = message.previous_index + 1
            try:
                records = await self._log.read(first, last, bytes_max=APPEND_MAX_BYTES)
            except TideError:
                if first < self._log.damaged_before:
                    return  # a checkpoint replaces these records, and is then sent instead
                raise
            if not records or not self._leads_in(message.term):
                return
            for piece in split(envelope, message, records):
                self._send([piece])
            message = msgspec.structs.replace(
                message,
                previous_index=records[-1].index,
                previous_term=records[-1].term,
                count=last - records[-1].index,
            )

    def _may_send(self, message: Append) -> bool:
        """Whether this member still leads that term, and the log still has these records."""
        first = message.previous_index + 1
        return (
            self._leads_in(message.term)
            and self._log.terms.at(message.previous_index) == message.previous_term
            and self._log.first_index <= first
            and message.previous_index + message.count <= self._log.last_index
        )


def split(envelope: Envelope, message: Append, records: Sequence[Record]) -> list[Envelope]:
    """Split an Append with its records into parts of at most APPEND_MAX_BYTES. A larger record
    forms a part of its own."""
    pieces: list[Envelope] = []
    previous_index = message.previous_index
    previous_term = message.previous_term
    ends = list(accumulate(len(record.body) for record in records))
    start = 0
    while start < len(records):
        before_bytes = ends[start - 1] if start else 0
        stop = max(start + 1, bisect_right(ends, before_bytes + APPEND_MAX_BYTES))
        piece = records[start:stop]
        part = msgspec.structs.replace(
            message,
            previous_index=previous_index,
            previous_term=previous_term,
            count=len(piece),
        )
        pieces.append(envelope._replace(message=part, records=piece))
        previous_index = piece[-1].index
        previous_term = piece[-1].term
        start = stop
    return pieces


def _range(envelope: Envelope) -> tuple[int, int]:
    """The half-open range of the record indexes that an Append carries."""
    message = envelope.message
    assert isinstance(message, Append)
    return message.previous_index + 1, message.previous_index + 1 + message.count


def drop(envelopes: Sequence[Envelope]) -> None:
    """A ``Send`` that discards all messages, for a group of one. Raft tolerates lost messages."""
