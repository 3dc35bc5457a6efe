"""Moves the locks of a mount to the emulator when it goes offline, and back to the servers."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import NamedTuple

from ....fs.errors import Code, TideError
from ....fs.messages.locks import GetSessionLocks, LockAnswer, LockKind, SetLock, Unlock, Withdraw
from ...servers.interface import HeldLocks, MetaServers
from .inode_numbers import InodeNumbers
from .local_locks import LocalLocks
from .offline_log import OfflineLog
from .orphans import Orphans

log = logging.getLogger(__name__)


class _Agreed(NamedTuple):
    """The locks that a session has requested from the servers, with the reply to each: None if
    another client holds a conflicting lock."""

    session: int
    held: list[SetLock]
    remote_requests: list[SetLock]
    answers: list[LockAnswer | None]


class LockTransfer:
    """Transfers the locks of one mount."""

    def __init__(
        self,
        remote: MetaServers,
        local: LocalLocks,
        numbers: InodeNumbers,
        orphans: Orphans,
        locks: Callable[[], HeldLocks],
        *,
        is_local: bool,
    ) -> None:
        """``is_local``: the mount starts offline."""
        self._locks = locks
        self._remote = remote
        self._local = local
        self._numbers = numbers
        self._orphans = orphans
        self._is_local = is_local
        self._remote_locks: list[SetLock] = []
        """Locks that an earlier connection may have left on the servers, with the inode numbers of
        that time: a conflict moves an open file to another inode."""
        self._unused_since: dict[tuple[int, LockKind, int], int] = {}
        """Their holders that hold no lock now, each with the end of the log when that was seen."""
        self._agreed: _Agreed | None = None
        """The servers' replies for the locally held locks."""

    def take(self, session: int) -> None:
        """Move the locks to the emulator."""
        held = self._locks().held()
        self._agreed, self._is_local, self._unused_since = None, True, {}
        self._local.begin(session, held)
        self._remote_locks = self._numbers.to_servers(held + self._locks().wanted())
        self._locks().moved(session, [])

    def export(self) -> list[SetLock]:
        """The locks that the servers may count as held, although the emulator has them."""
        return self._remote_locks + ([] if self._agreed is None else self._agreed.remote_requests)

    def inherit(self, session: int, remote_locks: list[SetLock], *, is_local: bool) -> None:
        """Continue after a predecessor, whose locks the vfs has inherited."""
        self._is_local, self._remote_locks = is_local, remote_locks
        self._keep_local(session)

    def _keep_local(self, session: int) -> None:
        held = self._locks().held()
        self._local.begin(
            session, (one for one in held if self._is_local or self._orphans.concern(one))
        )

    def is_agreed(self) -> bool:
        """Whether exactly the locally held locks have been requested from the servers."""
        if not self._is_local:
            return True
        held, agreed = self._locks().held(), self._agreed
        if agreed is None:
            return not held and not self._remote_locks
        remote_requests = self._numbers.to_servers(held)
        return (agreed.session, agreed.held, agreed.remote_requests) == (
            self._remote.session,
            held,
            remote_requests,
        )

    async def agree(self) -> None:
        """Request the locally held locks from the servers, and release those left by an earlier
        connection. The caller must decide on the next state immediately afterwards."""
        while not self.is_agreed():
            session, held = self._remote.session, self._locks().held()
            remote_requests = self._numbers.to_servers(held)
            try:
                await self._release_old(session, remote_requests)
                answers = [
                    await self._lock_remotely(session, request) for request in remote_requests
                ]
            except TideError as error:
                if error.code is not Code.SESSION_EXPIRED:
                    raise
            else:
                self._agreed = _Agreed(session, held, remote_requests, answers)

    async def release_unused(self, changes: OfflineLog) -> None:
        """Release on the servers what the mount has released during emulation. An application's
        lock remains until the earlier changes have left the log, for its next holder. Only the task
        that calls ``agree`` may call this, or the mount could reconnect and lock meanwhile."""
        if self._agreed is not None or not self._remote_locks:
            return
        in_use = self._numbers.to_servers(self._locks().held() + self._locks().wanted())
        unused = {*map(_holder, self._remote_locks)} - {*map(_holder, in_use)}
        self._unused_since = {one: self._unused_since.get(one, changes.end) for one in unused}
        first = next((number for number, _ in changes.all()), changes.end)
        free = {
            (inode, kind, owner)
            for (inode, kind, owner), since in self._unused_since.items()
            if since <= first or kind is LockKind.APPEND
        }
        retained = [one for one in self._remote_locks if _holder(one) not in free]
        if free:
            await self._remote.settled()
            await self._release_old(self._remote.session, retained)
            self._remote_locks = retained

    async def _release_old(self, session: int, held: list[SetLock]) -> None:
        old = [request for request in self._remote_locks if request not in held]
        if self._agreed is not None:
            old += [request for request in self._agreed.remote_requests if request not in held]
        if not old:
            return
        remote_requests = await self._remote.call(GetSessionLocks(session), session=session)
        for request in old:
            inode, kind, owner = request.inode, request.kind, request.owner
            try:
                for ticket in remote_requests.waiting:
                    await self._remote.call(Withdraw(inode, ticket), session=session)
            except TideError as error:
                if error.code is not Code.STALE_HANDLE:
                    raise
            unlock = Unlock(inode, kind, owner, request.start, request.end)
            await self._remote.call(unlock, session=session)

    async def _lock_remotely(self, session: int, request: SetLock) -> LockAnswer | None:
        try:
            return await self._remote.call(request, session=session)
        except TideError as error:
            if error.code not in (Code.WOULD_BLOCK, Code.STALE_HANDLE):
                raise
            if self._orphans.adopt(own := self._numbers.from_servers(request), error):
                return self._local.held(own.inode)
            log.warning("a local lock is lost: %s", error)
            return None

    def give(self, session: int) -> None:
        """Move the locks back to the servers."""
        agreed, self._agreed, self._remote_locks = self._agreed, None, []
        self._is_local = False
        self._keep_local(session)
        answers = [] if agreed is None else zip(agreed.held, agreed.answers, strict=True)
        self._locks().moved(session, list(answers))


def _holder(request: SetLock) -> tuple[int, LockKind, int]:
    return request.inode, request.kind, request.owner
