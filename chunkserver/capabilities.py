"""Which chunks a client may use: those for which it shows a capability."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable

import trio

from ..fs.access.capabilities import allows
from ..fs.errors import Code, TideError
from ..fs.limits import SESSION_LEASE_MS
from ..fs.messages.access import OWNER, Access
from ..fs.messages.chunk import (
    CloneChunk,
    Keys,
    LocateChunk,
    ReadChunk,
    SyncChunk,
    WriteChunk,
)
from ..fs.messages.hello import CLIENT
from ..fs.ports.network import Speaker
from ..fs.rpc.peer import Incoming

Handler = Callable[[Incoming], Awaitable[None] | None]


class CapabilityCheck:
    """That of one chunkserver. The leader tells it the keys, and that they still count."""

    def __init__(self) -> None:
        self._keys: Keys | None = None
        self._heard_s = -math.inf

    def told(self, keys: Keys | None) -> None:
        """The keys of the leader, which has none while everybody may use the cluster."""
        self._keys = keys
        self.still_valid()

    def still_valid(self) -> None:
        """The leader has answered. While it does not, a machine may have lost access."""
        self._heard_s = trio.current_time()

    def access(self, speaker: Speaker) -> Access | None:
        """Any client with an identity may connect: what counts are its capabilities."""
        keys = self._keys
        is_known = speaker.role == CLIENT or (keys is not None and speaker.number in keys.servers)
        return Access(speaker.number, "") if is_known else None

    def handling(self, handler: Handler) -> Handler:
        """``handler``, for what a client may do."""

        def checked(incoming: Incoming) -> Awaitable[None] | None:
            speaker = incoming.peer.speaker
            if speaker is not None and speaker.role == CLIENT:
                self._check(speaker.number, incoming.request)
            return handler(incoming)

        return checked

    def _check(self, number: int, request: object) -> None:
        if trio.current_time() - self._heard_s > SESSION_LEASE_MS / 1000:
            raise TideError(
                Code.UNAVAILABLE, "this chunkserver has not heard from the leader for too long"
            )
        keys = self._keys
        if keys is None:
            if number == OWNER:
                return  # the cluster is being closed
            raise TideError(Code.UNAVAILABLE, "this chunkserver has no keys of the leader yet")
        if isinstance(request, ReadChunk | SyncChunk | LocateChunk):
            _require(keys, request.capability, request.handle, write=False)
        elif isinstance(request, WriteChunk):
            _require(keys, request.capability, request.handle, write=True)
        elif isinstance(request, CloneChunk):
            _require(keys, request.capability, request.handle, write=True)
            _require(keys, request.source_capability, request.source_handle, write=False)


def _require(keys: Keys, shown: bytes, handle: int, *, write: bool) -> None:
    if not allows(shown, keys.keys, handle, write=write):
        raise TideError(Code.NO_CAPABILITY, f"chunk {handle:016x}")
