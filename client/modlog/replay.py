"""Selects the batches of a write-back log whose predictions may be wrong (`guards.py`).

A *replay* begins when the log becomes late, or a change is lost or parked, and ends when the log is
empty. Its batches are transactions, so no change is applied after one that the servers refuse.

A late log holds no lease, except on the one file whose data it is writing in place.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import takewhile

import trio

from ...fs.errors import Code, TideError
from ...fs.messages.leases import Claim, Claimed
from ...fs.messages.meta import GetAttributes, GetContent
from ...fs.messages.modlog import TRANSACTIONS_VERSION, Guard
from ..leases import LeaseTable
from ..servers.future import then
from ..servers.interface import MetaServers
from ..servers.retry import request_until
from .guards import Guards
from .log import Detached, Record, Staged, WriteBackLog

_GONE = frozenset({Code.STALE_HANDLE, Code.ACCESS_DENIED, Code.NOT_PERMITTED})
"""The inode was deleted, or is out of reach of this machine."""


class Replay:
    """One replay."""

    def __init__(self, meta: MetaServers, log: WriteBackLog, leases: LeaseTable) -> None:
        self.guards = Guards(log.is_new)
        self.queried: Collection[int] = ()
        """The inodes whose queries must not wait for the log."""
        self.mispredicted: set[int] = set()
        """The inodes to drop from the caches once the log has no change of them."""
        self._meta = meta
        self._log = log
        self._leases = leases
        self._leased = 0
        self._returned = trio.Event()

    async def select(self, records: Sequence[Record], session: int) -> list[Record]:
        """The first of these records that can be sent together; none if the first is lost. Call
        ``return_lease`` after the attempt."""
        is_alone = self._meta.cluster_version < TRANSACTIONS_VERSION or self._is_alone(records[0])
        together = takewhile(lambda one: not self._is_alone(one), records)
        batch = [records[0]] if is_alone else list(together)
        if self._log.is_late and self.guards.judge(batch[0]) is None:
            if self._meta.cluster_version < TRANSACTIONS_VERSION:
                self.guards.outdated()
            try:
                await self._observe(batch, session)
            finally:
                self.queried = ()
        batch = list(takewhile(lambda one: self.guards.judge(one) is None, batch))
        if batch and self.guards.moves(batch[0]):
            return batch[:1]
        return list(takewhile(lambda one: not self.guards.moves(one), batch))

    async def move_append(self, record: Record, detached: Detached, session: int) -> Staged | None:
        """Prepare the Commit of an append at the current end of its file. None: the record is lost,
        or has no data left."""
        inode = record.after[0].inode
        if record.request is None and record.detached is None:
            self._log.detach(inode, await detached.detach(record.file))
        if not (pieces := record.pieces):
            return None
        self.queried = {inode}
        try:
            await self._acquire_lease(inode)
            target, content = await self._meta.exchange(GetContent(inode, 0), session=session)
            shift = target.attributes.size - pieces[0][0]
            moved = [(offset + shift, data) for offset, data in pieces]
            return await detached.stage(target, content, moved, session=session)
        except TideError as error:
            if error.code not in _GONE | {Code.NO_SPACE, Code.OVER_QUOTA}:
                raise
            record.loss = error
            return None
        finally:
            self.queried = ()

    def conditions(self, batch: Sequence[Record]) -> list[Guard] | None:
        """``Reintegrate.guards`` for a selected batch."""
        return self.guards.of(batch) if self._meta.cluster_version >= TRANSACTIONS_VERSION else None

    def _is_alone(self, record: Record) -> bool:
        """Whether a record needs a lease, or changes the verdicts of later records."""
        is_parked = record.request is None and record.file.inode in self._log.parked
        return is_parked or self._needs_lease(record)

    def _needs_lease(self, record: Record) -> bool:
        if record.request is not None or not self._log.is_late:
            return False
        return not (self._log.is_new(record.file.inode) or record.file.inode in self._log.parked)

    async def _observe(self, batch: Sequence[Record], session: int) -> None:
        unknown = self.guards.unknown(batch)
        needs_lease = self._needs_lease(batch[0])
        inodes = [batch[0].file.inode] if needs_lease else unknown
        self.queried = set(inodes)
        failures: list[TideError] = []

        async def observe(inode: int) -> None:
            try:
                if needs_lease:
                    await self._acquire_lease(inode)
                else:
                    reply = await self._meta.call(GetAttributes(inode), session=session)
                    self.guards.observe(inode, reply.attributes)
            except TideError as error:
                if error.data.is_moved:
                    self.guards.moved(inode, error)
                elif error.code in _GONE:
                    self.guards.observe(inode, None)
                else:
                    failures.append(error)

        async with trio.open_nursery() as nursery:
            for inode in inodes:
                nursery.start_soon(observe, inode)
        if failures:
            raise failures[0]

    # --- the lease of a late log

    async def _acquire_lease(self, inode: int) -> None:
        def learn(reply: Claimed) -> None:
            self.guards.observe(inode, reply.attributes)
            if reply.leased:
                self._leased, self._returned = inode, trio.Event()
                self._leases.granted_write(inode, reply.leased)
                self._leases.recalled(inode)  # the lease only finishes these changes

        async def ask() -> None:
            await then(self._meta.start(Claim(inode)), learn)

        await request_until(lambda: self._leased == inode, ask)

    def return_lease(self) -> None:
        if self._leased:
            self._leases.returned(self._leased, 0, self._leases.connection)
            self._leased = 0
            self._returned.set()

    def lease_among(self, inodes: Collection[int]) -> trio.Event | None:
        """If one of these inodes is being written, the event that its recall waits for."""
        return self._returned if self._leased and self._leased in inodes else None
