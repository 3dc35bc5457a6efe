"""Lets one file backup or restore run in a cluster at a time.

The lock is a byte-range lock on the root directory, which no program can request through a mount.
"""

import os
import signal
from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio

from ...fs.errors import Code, TideError
from ...fs.ids import ROOT
from ...fs.limits import SESSION_LEASE_MS
from ...fs.messages.base import Message, Request
from ...fs.messages.locks import ListLocks, LockKind, SetLock
from ..admin.leader.session import Session
from ..admin.tasks import background
from ..console import echo, on_one_line
from ..exits import Exit, Failure
from ..interruption import SIGNALS

R = TypeVar("R", bound=Message)

WAIT_S = 2 * SESSION_LEASE_MS / 1000
"""Longer than the lock of a killed command lasts."""
POLL_S = 0.5


class BackupLock:
    """Implements ``RequestSender``. After the loss of the lock, no request takes effect."""

    def __init__(self, session: Session) -> None:
        self._meta = session.meta
        self._session = session.meta.session

    async def call(self, request: Request[R]) -> R:
        return await self._meta.call(request, session=self._session)

    async def hold_during(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run ``work`` under the lock, which ends with the session. A signal or the loss of the
        lock cancels the work."""
        heeded = [one for one in SIGNALS if signal.getsignal(one) is not signal.SIG_IGN]
        with trio.open_signal_receiver(signal.SIGTERM, *heeded) as signals:

            async def interrupt() -> None:
                await anext(signals)
                raise Failure(Exit.INTERRUPTED, "interrupted: repeat the command")

            async with background() as nursery:
                nursery.start_soon(interrupt)
                await self._acquire()
                nursery.start_soon(self._watch)
                await work()

    async def _acquire(self) -> None:
        running = ""
        with trio.move_on_after(WAIT_S):
            while True:
                # A machine with limited access would miss volumes, and may not list locks.
                held = (await self.call(ListLocks(ROOT, 0, 1))).locks
                try:
                    await self.call(
                        SetLock(ROOT, LockKind.RANGE, 1, True, 0, 1, False, os.getpid())
                    )
                    return
                except TideError as error:
                    if error.code is not Code.WOULD_BLOCK:
                        raise
                if held and not running:
                    running = f" (process {held[0].pid} on {on_one_line(held[0].host)})"
                    echo(f"waiting for another backup or restore{running} ...")
                await trio.sleep(POLL_S)
        raise Failure(Exit.BUSY, f"another backup or restore is running{running}: wait for its end")

    async def _watch(self) -> None:
        while self._meta.session == self._session:  # noqa: ASYNC110 - it has no event
            await trio.sleep(POLL_S)
        raise Failure(
            Exit.FAILURE,
            "the backup lock was lost, because the session of this command expired or was evicted:"
            " repeat the command",
        )
