"""Tracks proposals, from the queue for the log until their reply.

This module assigns the fields of an entry that the leader decides: its index and its time.
"""

import logging
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.limits import FRAME_PAYLOAD_MAX_BYTES, LOG_BATCH_MAX_ENTRIES, MIB
from ...fs.messages.base import Message, Request, to_wire
from ...fs.ports.clock import Clock
from ..raft.contract import Record
from ..state.entries import LogEntry
from ..state.records import Totals
from .timestamps import Timestamper

BATCH_MAX_BYTES = 8 * MIB
ENTRY_MAX_BYTES = FRAME_PAYLOAD_MAX_BYTES
"""A larger entry could be logged locally, but not sent to another member."""

log = logging.getLogger(__name__)

DoneCallback = Callable[[Message | TideError, int], None]
"""Receives the reply or the error, and the index of the entry (0 if it was not logged, or its
outcome is unknown)."""


class Origin(NamedTuple):
    """Identifies the sender of a change, and its retries. All zeros: the leader itself."""

    session: int = 0
    slot: int = 0
    sequence: int = 0


OWN = Origin()


class Proposal(NamedTuple):
    """A change that is to be logged."""

    request: Request[Any]
    payload: Buffer
    origin: Origin
    done: DoneCallback


class Proposals:
    """The proposals of one member. Each is answered once."""

    def __init__(self, clock: Clock) -> None:
        self._stamper = Timestamper(clock)
        self._pending: dict[int, Proposal] = {}
        """The logged proposals by entry index. All belong to the term that this member leads."""
        self.waiting: list[Proposal] = []

    def next_batch(self, first_index: int, term: int, totals: Totals) -> list[bytes]:
        """Pack one batch of waiting proposals as entries, numbered from ``first_index``. ``totals``
        are those of the applied state."""
        bodies: list[bytes] = []
        size_bytes = 0
        while len(bodies) < min(len(self.waiting), LOG_BATCH_MAX_ENTRIES):
            proposal = self.waiting[len(bodies)]
            body = self._stamp(proposal, first_index + len(bodies), term, totals)
            if len(body) > ENTRY_MAX_BYTES:
                del self.waiting[len(bodies)]
                _answer(proposal, _too_large(proposal, len(body)), 0)
                continue
            size_bytes += len(body)
            if bodies and size_bytes > BATCH_MAX_BYTES:
                break
            bodies.append(body)
        return bodies

    def _stamp(self, proposal: Proposal, index: int, term: int, totals: Totals) -> bytes:
        """Timestamp and pack an entry."""
        request = proposal.request
        origin = proposal.origin
        time_ns, wall_ns = self._stamper.stamp(term, totals)
        return LogEntry(
            index=index,
            term=term,
            time_ns=time_ns,
            session=origin.session,
            slot=origin.slot,
            sequence=origin.sequence,
            method=request.METHOD,
            fields=list(to_wire(request)),
            payload=bytes(proposal.payload),
            wall_ns=wall_ns,
        ).packed()

    def accepted(self, records: Sequence[Record]) -> None:
        """Record that the first waiting proposals have become these records."""
        for record, proposal in zip(records, self.waiting, strict=False):
            self._pending[record.index] = proposal
        del self.waiting[: len(records)]

    def refuse(self, count: int, error: TideError) -> None:
        """Fail the first ``count`` waiting proposals without logging them."""
        batch = self.waiting[:count]
        del self.waiting[:count]
        for proposal in batch:
            _answer(proposal, error, 0)

    def answer(self, index: int, reply: Message | TideError) -> None:
        """Deliver the reply of an applied entry, if this member proposed it."""
        proposal = self._pending.pop(index, None)
        if proposal is not None:
            _answer(proposal, reply, index)

    def fail(self, records: Sequence[Record], error: TideError) -> None:
        """Fail the proposals of records that could not be logged."""
        for record in records:
            proposal = self._pending.pop(record.index, None)
            if proposal is not None:
                _answer(proposal, error, 0)

    def fail_all(self, error: TideError) -> None:
        """Fail all logged proposals after a loss of leadership. Their outcome is unknown."""
        pending = self._pending
        self._pending = {}
        for proposal in pending.values():
            _answer(proposal, error, 0)


def _too_large(proposal: Proposal, length: int) -> TideError:
    name = type(proposal.request).__name__
    return TideError(
        Code.TOO_LARGE, f"{name}: its entry has {length} bytes, the limit is {ENTRY_MAX_BYTES}"
    )


def _answer(proposal: Proposal, outcome: Message | TideError, index: int) -> None:
    try:
        proposal.done(outcome, index)
    except Exception:
        log.exception("answering %s failed", type(proposal.request).__name__)
