"""Decides which requests wait for the holder of an append lock. Does no I/O.

The end of file that the holder of an append lock knows is protected. A holder with leases
appends under a write lease, so a recall tells it of every change. A holder without leases relies on
the size in its grant. Until that holder releases the lock, other sessions can neither change the
size nor get a write lease, under which they could change it locally.

A request for the append lock waits for the requests that were already waiting, so appenders cannot
starve them. The holder itself waits for none of these requests.
"""

from typing import Any

from ...fs.messages.locks import LockKind, SetLock
from ...fs.messages.meta import Change, Commit, Publish, Punch, SetAttributes, ShareData
from ...fs.messages.modlog import Reintegrate
from ..state.machine import State
from .leases import Leases


class AppendHolders:
    """The append locks of sessions without leases. A ``ticket`` identifies a request until
    ``end``.

    A lock request enters ``_ahead`` in ``delays``, and ``_logged`` when it is proposed. A request
    that a holder delays enters ``_waiting``; other sessions' later lock requests for the inode wait
    until it has left. Only ``end`` removes a ticket, from all three tables.
    """

    def __init__(self, state: State, leases: Leases) -> None:
        self._state = state
        self._leases = leases
        self._logged: dict[object, tuple[int, int]] = {}
        """The inode and the session of each lock request that is logged, but not applied."""
        self._waiting: dict[object, set[int]] = {}
        """For each request that has had to wait, the inodes whose holders have delayed it."""
        self._ahead: dict[object, list[object]] = {}
        """For each lock request, the requests that were waiting when it arrived."""

    def delays(self, ticket: object, session: int, change: Change[Any]) -> bool:
        """Whether a change must wait."""
        if isinstance(change, SetLock) and self._is_append_without_leases(session, change):
            waiting = [other for other, inodes in self._waiting.items() if change.inode in inodes]
            ahead = self._ahead.setdefault(ticket, waiting)
            is_behind = any(other in self._waiting for other in ahead)
            return is_behind and session not in self._holders(change.inode)
        if isinstance(change, SetAttributes | Commit | Publish | Punch) and change.size is not None:
            return self.excludes(ticket, session, change.inode)
        if type(change) is ShareData:
            return self.excludes(ticket, session, change.inode)
        if isinstance(change, Reintegrate) and change.guards is not None:  # it has no write leases
            return any(self.delays(ticket, session, step.request) for step in change.changes)
        return False

    def excludes(self, ticket: object, session: int, inode: int) -> bool:
        """Whether another session relies on the size of the file. A session that got the lock from
        the queue learns the size only after the recall of a write lease."""
        holders = self._holders(inode)
        if not holders or holders[0] == session:
            return False
        if self._leases.is_exclusive_elsewhere(holders[0], (inode,)):
            return False
        self._waiting.setdefault(ticket, set()).add(inode)
        return True

    def is_requested(self, inode: int) -> bool:
        """Whether a logged request may be about to grant the lock."""
        return any(locked == inode for locked, _ in self._logged.values())

    def proposed(self, ticket: object, session: int, change: Change[Any]) -> None:
        """Record that a change is logged."""
        if isinstance(change, SetLock) and self._is_append_without_leases(session, change):
            self._logged[ticket] = change.inode, session

    def end(self, ticket: object) -> None:
        """Forget a request whose outcome is known."""
        for table in (self._logged, self._waiting, self._ahead):
            table.pop(ticket, None)

    def _holders(self, inode: int) -> list[int]:
        """The holder, followed by the sessions that may be about to get the lock."""
        locks = self._state.tables.locks
        is_held = locks.count_held(inode, LockKind.APPEND)
        held = [lock.session for lock in locks.held(inode, LockKind.APPEND)] if is_held else []
        # A logged request counts, because it is applied before any change that is proposed now.
        logged = [session for locked, session in self._logged.values() if locked == inode]
        return [*filter(self._has_no_leases, held), *logged]

    def _is_append_without_leases(self, session: int, request: SetLock) -> bool:
        return request.kind is LockKind.APPEND and self._has_no_leases(session)

    def _has_no_leases(self, session: int) -> bool:
        record = self._state.session(session)
        return record is not None and not record.leases
