"""Holds back the requests of a client until the changes of its predecessor are on the servers."""

from typing import Any

import trio

from ...fs.messages.base import Request
from .interface import UnsentChanges
from .retry import time_limit


class Hold:
    """Implements ``UnsentChanges``. ``later``: the client's own changes."""

    def __init__(self, later: UnsentChanges | None, timeout_ms: int | None) -> None:
        self.later = later
        self.ended = trio.Event()
        self._timeout_ms = timeout_ms

    async def wait(self) -> None:
        """Wait for the end of the hold. Raises TIMED_OUT on a soft mount."""
        with time_limit(self._timeout_ms, lambda: "the journal of the previous process is unsent"):
            await self.ended.wait()

    def precedes(self, request: Request[Any]) -> bool:
        return True

    async def flush_before(self, request: Request[Any]) -> None:
        await self.wait()
        if self.later is not None and self.later.precedes(request):
            await self.later.flush_before(request)
