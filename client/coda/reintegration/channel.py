"""Applies plans on the servers, each exactly once.

A cache has one log on the servers, which remembers the reply to its last batch
(`fs/messages/modlog.py`). The number and the effects of a batch are on stable storage before it is
sent. After any interruption, a probe either returns the reply or consumes the number.
"""

from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise
from typing import Any

import msgspec
from msgspec.structs import replace

from ....fs.codec import pack, unpack
from ....fs.errors import Code, TideError
from ....fs.limits import REINTEGRATED_AT_ONCE_MAX
from ....fs.messages.base import to_wire
from ....fs.messages.meta import (
    Change,
    MakeDirectory,
    Publish,
    RemoveDirectory,
    SetAttributes,
    Unlink,
)
from ....fs.messages.modlog import (
    CREATING_CHANGES,
    TRANSACTIONS_VERSION,
    XATTR_CHANGES,
    BatchedChange,
    Guard,
    Reintegrated,
)
from ...modlog.sender import BatchSender
from ..disconnected.local import Local
from ..planner.outcomes import Effects, Outcome, Step
from ..planner.plan import Plan
from .ledger import Ledger
from .queries import UNREACHABLE, Queries
from .upload import Prepared, RefusedError
from .write_leases import WriteLeases


class Channel:
    """The transactions of one session."""

    def __init__(
        self, queries: Queries, write_leases: WriteLeases, local: Local, ledger: Ledger
    ) -> None:
        self._queries = queries
        self._write_leases = write_leases
        self._log, self._journal = local.log, local.journal
        self._ledger = ledger
        self._batches = BatchSender(queries.meta)

    @property
    def is_atomic(self) -> bool:
        """Whether the servers have transactions."""
        return self._queries.meta.cluster_version >= TRANSACTIONS_VERSION

    async def first_inode(self) -> int:
        """The first of enough unused inode numbers for one plan. No batch may be in doubt."""
        if self._batches.inodes_left <= REINTEGRATED_AT_ONCE_MAX:
            await self._journal.sync()  # the servers forget the last reply
            self._batches.log = self._log.channel.log
            await self._batches.begin(is_durable=self.is_atomic)
            self._log.note_channel(log=self._batches.log)
        return self._batches.next_inode

    async def recover(self) -> None:
        """Determine and record the outcome of a batch in doubt, if there is one."""
        if (sending := self._log.sending) is not None:
            reply = await self._probe(sending.log, sending.batch, sending.changes)
            await self._ledger.record_batch(sending, reply)
        record = self._log.channel
        # Release 0.3, which ignores the record, may have sent the changes meanwhile.
        if record.effects and all(map(self._log.has, record.changes)):
            reply = await self._probe(record.log, record.batch, record.changes)
            if reply is not None and not reply.refused:
                await self._ledger.record(
                    msgspec.convert(unpack(record.effects), list[Effects]), reply
                )
        self._log.sent()

    async def _probe(self, log: int, batch: int, changes: Sequence[int]) -> Reintegrated | None:
        try:
            return await self._batches.probe(log, batch)
        except TideError as error:
            if error.code is not Code.INVALID:
                raise
        # The servers have forgotten the log. Any other change is skipped if it is in effect.
        self._batches.abandon()
        for number in filter(None, changes):
            self._log.put(number, replace(self._log.change(number), is_append=False))
        return None

    async def send(self, plan: Plan, prepared: Prepared) -> None:
        """Apply and record a plan, or raise RefusedError. After any other error, ``recover``."""
        self._batches.take_inodes(len(plan.progress.created))
        if self.is_atomic:
            effects = [one.effects for one in plan.outcomes]
            await self._ledger.record(
                effects, await self._send(plan.steps, effects, prepared, plan.guards)
            )
            return
        async with self._write_leases.on([guard.inode for guard in plan.guards]):
            await self._check(plan.guards)
            for at, outcome in enumerate(plan.outcomes):
                self._log.freeze(
                    one for later in plan.outcomes[at:] for one in later.effects.changes
                )
                await self._send_change(outcome, prepared)

    async def _send(
        self,
        steps: list[Step],
        effects: list[Effects],
        prepared: Prepared,
        guards: list[Guard] | None,
    ) -> Reintegrated:
        if not steps:
            return Reintegrated([], [])
        complete = [_complete(step, prepared) for step in steps]
        changes = [
            BatchedChange(
                *(request.METHOD, list(to_wire(request)), step.time_ns, len(data), step.inode),
                ancestors=step.ancestors,
            )
            for step, (request, data) in zip(steps, complete, strict=True)
        ]
        request = replace(self._batches.request(changes), guards=guards)
        done = [number for one in effects for number in one.changes]
        self._log.note_channel(batch=request.batch, changes=done, effects=pack(effects))
        await self._journal.sync()
        reply = await self._write_leases.send(request, [data for _, data in complete if data])
        self._batches.answered(request.log, request.batch)
        if reply.refused:
            self._log.sent()
            at, code, detail = msgspec.structs.astuple(reply.refused[0])
            raise RefusedError(steps[at] if at < len(steps) else None, Code(code), detail)
        return reply

    # --- servers without transactions

    async def _check(self, guards: list[Guard]) -> None:
        """Check guards on inodes whose write leases this session holds."""
        found = await self._queries.attributes({guard.inode: guard.inode for guard in guards})
        for guard in guards:
            holds = guard.inode in found and guard.admits(found[guard.inode])
            for name, inode in guard.entries:
                now = await self._queries.lookup(guard.inode, name)
                holds = holds and inode == (now.inode if now else 0)
            if not holds:
                raise RefusedError(None, Code.STALE_VERSION, f"inode {guard.inode} was changed")

    async def _send_change(self, outcome: Outcome, prepared: Prepared) -> None:
        """A batch cannot have extended attributes. Those of an existing inode precede it, together
        with the inode's permissions, and those of a new inode follow it."""
        labelled = {
            one.request.inode for one in outcome.steps if isinstance(one.request, XATTR_CHANGES)
        }
        created = {one.inode for one in outcome.steps if isinstance(one.request, CREATING_CHANGES)}
        before, batch, after = list[Step](), list[Step](), list[Step]()
        for step in outcome.steps:
            is_attribute = isinstance(step.request, (SetAttributes, *XATTR_CHANGES))
            inode = getattr(step.request, "inode", 0) * is_attribute
            (batch if inode not in labelled else after if inode in created else before).append(step)
        await self._send_singly(before, [])
        # The servers continue after a refusal, so only steps on a new inode may follow another.
        starts = [
            at for at, one in enumerate(batch) if getattr(one.request, "inode", 0) not in created
        ]
        for start, end in pairwise([0, *starts[1:], len(batch)]):
            try:
                reply = await self._send(
                    batch[start:end], [outcome.effects] * (end == len(batch)), prepared, None
                )
            except RefusedError as error:
                await self._undo(batch[: batch.index(error.step) if error.step else start])
                raise
        await self._send_singly(after, batch)
        await self._ledger.record([outcome.effects], reply)

    async def _send_singly(self, steps: list[Step], applied: list[Step]) -> None:
        for step in steps:
            try:
                await self._write_leases.send(step.request)
            except TideError as error:
                if error.code in UNREACHABLE:
                    raise
                self._log.sent()
                await self._undo(applied)
                raise RefusedError(step, error.code, error.detail) from error

    async def _undo(self, steps: list[Step]) -> None:
        """Remove the inodes that a change has created before its refusal."""
        for step in reversed(steps):
            if isinstance(made := step.request, CREATING_CHANGES):
                removal = RemoveDirectory if isinstance(made, MakeDirectory) else Unlink
                with suppress(TideError):
                    await self._write_leases.send(removal(made.parent, made.name))


def _complete(step: Step, prepared: Prepared) -> tuple[Change[Any], bytes]:
    return (
        prepared[step.request.inode] if isinstance(step.request, Publish) else (step.request, b"")
    )
