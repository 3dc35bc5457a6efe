"""Sends requests to the leader of the metaserver group."""

from typing import TypeVar

import trio

from ....fs.errors import TideError
from ....fs.messages.base import Message, Request
from .group_view import LEADER_TIMEOUT_MS, RETRYABLE, VIEW_INTERVAL_MS, GroupObserver
from .rpc_client import REQUEST_TIMEOUT_MS

R = TypeVar("R", bound=Message)


class LeaderClient:
    """Sends requests to the leader, and finds the new one when it changes."""

    def __init__(self, observer: GroupObserver, leader_timeout_ms: int = LEADER_TIMEOUT_MS) -> None:
        self._leader_timeout_ms = leader_timeout_ms
        self._observer = observer
        self._addresses: list[str] = []

    async def call(self, request: Request[R], *, timeout_ms: int = REQUEST_TIMEOUT_MS) -> R:
        """Send a request and return the reply. TideError if the leader refuses, or if no leader
        answers for ``leader_timeout_ms``."""
        began = trio.current_time()
        while True:
            if not self._addresses:
                view = await self._observer.wait_leader(self._leader_timeout_ms)
                assert view.leader is not None
                self._addresses = view.leader.addresses
            try:
                return await self._observer.client.call(
                    self._addresses, request, timeout_ms=timeout_ms
                )
            except TideError as error:
                waited_ms = (trio.current_time() - began) * 1000
                if error.code not in RETRYABLE or waited_ms > self._leader_timeout_ms:
                    raise
                self._addresses = []
            await trio.sleep(VIEW_INTERVAL_MS / 1000)
