"""Sends changes in batches, each of which is one entry of the operation log.

The session must not accept leases. It would otherwise get a write lease on each inode that a batch
creates, and other clients would wait for their recall.
"""

import time
from collections.abc import Sequence
from typing import Any, NamedTuple

import trio
from msgspec.structs import replace

from ....client.modlog.sender import BatchSender
from ....client.servers.interface import SessionCalls
from ....fs.errors import Code, TideError
from ....fs.limits import (
    FRAME_HEADER_MAX_BYTES,
    REINTEGRATED_AT_ONCE_MAX,
    SHARED_CHUNKS_MAX,
    SHARED_INLINE_MAX_BYTES,
)
from ....fs.messages.base import to_wire
from ....fs.messages.meta import Change
from ....fs.messages.modlog import BatchedChange

TEXT_MAX_BYTES = FRAME_HEADER_MAX_BYTES // 4
"""The names, link targets and attribute values in one batch."""
_LIMITS = (REINTEGRATED_AT_ONCE_MAX, TEXT_MAX_BYTES, SHARED_CHUNKS_MAX, SHARED_INLINE_MAX_BYTES)
_NOTHING = (0, 0, 0, 0)


class CloneStep(NamedTuple):
    """A change. ``inode``: as in ``BatchedChange``. The other fields bound what it shares."""

    request: Change[Any]
    inode: int = 0
    chunks: int = 0
    inline_bytes: int = 0

    def cost(self) -> tuple[int, int, int, int]:
        """Its part of each limit of a batch."""
        text = sum(
            len(wire_field) for wire_field in to_wire(self.request) if isinstance(wire_field, bytes)
        )
        return 1, text, self.chunks, self.inline_bytes


class Batches:
    """Collects steps, and sends them in order. The first refusal is raised as a TideError.

    A batch is applied once across a failover, and only in the session in which this object was
    created: a sender that has lost its locks gets SESSION_EXPIRED. With ``is_atomic``, no other
    client sees part of a batch, which costs the metaservers twice the work.
    """

    def __init__(self, meta: SessionCalls, *, is_atomic: bool = False) -> None:
        self.session = meta.session
        self.sent = 0
        """The number of batches that were applied."""
        self._meta = meta
        self._is_atomic = is_atomic
        self._sender = BatchSender(meta)
        self._steps: list[CloneStep] = []
        self._cost: Sequence[int] = _NOTHING

    async def new_inode(self) -> int:
        """The number for an inode whose creation is added next."""
        if not self._sender.next_inode:
            await self.flush()  # the numbers of a log end with it
            await self._sender.begin()
        number = self._sender.next_inode
        self._sender.take_inodes(1)
        return number

    async def add(self, *steps: CloneStep) -> None:
        """Add steps. They get into the same batch, unless they are too many for one."""
        costs = [step.cost() for step in steps]
        if not _fits(_total(self._cost, *costs)):
            await self.flush()
        for step, cost in zip(steps, costs, strict=True):
            if not _fits(_total(self._cost, cost)):
                await self.flush()
            self._steps.append(step)
            self._cost = _total(self._cost, cost)

    async def flush(self) -> None:
        """Send the collected steps."""
        steps = self._steps
        self._steps = []
        self._cost = _NOTHING
        if steps:
            await self._send(steps, is_atomic=self._is_atomic)

    async def transaction(self, *steps: CloneStep) -> None:
        """Send the collected steps, and then apply all of these or none."""
        await self.flush()
        await self._send(steps, is_atomic=True)

    async def _send(self, steps: Sequence[CloneStep], *, is_atomic: bool) -> None:
        await trio.lowlevel.checkpoint()  # a cancelled ``call`` would still send the batch
        if not self._sender.log:
            await self._sender.begin()
        now_ns = time.time_ns()
        request = self._sender.request(
            [
                BatchedChange(
                    step.request.METHOD, list(to_wire(step.request)), now_ns, 0, step.inode
                )
                for step in steps
            ]
        )
        if is_atomic:
            request = replace(request, guards=[])
        reply = await self._meta.call(request, session=self.session)
        self._sender.answered(request.log, request.batch)
        if reply.refused:
            raise TideError(Code(reply.refused[0].code), reply.refused[0].detail)
        self.sent += 1


def _total(*costs: Sequence[int]) -> list[int]:
    return [sum(column) for column in zip(*costs, strict=True)]


def _fits(cost: Sequence[int]) -> bool:
    return all(used <= limit for used, limit in zip(cost, _LIMITS, strict=True))
