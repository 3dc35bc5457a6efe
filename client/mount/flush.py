"""Sends the offline log without delay, for a command or an unmount that waits for it."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import trio
from msgspec.structs import replace

from ...fs.messages.mount import ConnectionStatus
from ..coda.disconnected.phases import State

if TYPE_CHECKING:
    from ..client import Disconnection

POLL_S = 0.2
BLOCKED_S = 10
"""How long an unmount waits while there is an obstacle and no change leaves the log."""


class Flush:
    """Concerns the changes that were logged before its creation, and those that replace them."""

    def __init__(self, parts: Disconnection) -> None:
        self._parts = parts
        self._barrier = parts.local.log.barrier()

    def poll(self) -> ConnectionStatus:
        """Suspend the delay of a weak connection if these changes remain. Return the status."""
        log, connectivity = self._parts.local.log, self._parts.servers.connectivity
        later = sum(1 for _ in log.all(self._barrier.end - 1))
        connectivity.is_flushing = len(log) > later
        connectivity.expedite()
        sent, _ = self._parts.reintegration.progress
        return replace(self._parts.overview.status(), sent=sent, later_changes=later)


async def send_before_exit(
    parts: Disconnection, is_hurried: Callable[[], bool], report: Callable[[ConnectionStatus], None]
) -> None:
    """Wait until the log is empty, or cannot be sent now. What remains is safe in the cache."""
    log = parts.local.log
    unblocked_s, done = trio.current_time(), log.done_count
    while log and parts.servers.state is not State.DISCONNECTED and not is_hurried():
        status = Flush(parts).poll()
        if status.obstacle in ("", status.paused) or log.done_count != done:
            unblocked_s, done = trio.current_time(), log.done_count
        if status.only_paused or trio.current_time() - unblocked_s > BLOCKED_S:
            return
        report(status)
        await trio.sleep(POLL_S)
