"""Who may speak with a server, by what it has proved under TLS.

- A process on a Unix socket needs to prove nothing: its directory has permissions.
- A server must be the one that its certificate names, and the machine of a chunkserver must
  still have access. A metaserver has the authority's key, so it would be no use to refuse it; and
  a member that was down must listen to a leader of which it has never heard.
- A client must be one that has access at this moment. It cannot ask what only servers or the owner
  of the cluster may, and a chunkserver only what its work needs (`rights.py`).
- Who has no certificate can only ask for one, with a token.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Any

import trio

from ..errors import Code, TideError
from ..messages.access import OWNER, Access
from ..messages.base import Request
from ..messages.hello import CHUNKSERVER, CLIENT, METASERVER
from ..ports.clock import Clock
from ..ports.network import STRANGER, Speaker
from ..rpc.peer import Handler, Incoming, Peer
from .audit import Audit
from .rights import OF_CHUNKSERVERS, OF_STRANGERS, HiddenError, reserved

LOOK_AGAIN_S = 1.0
CONNECTIONS_MAX = 1_000
"""Of one machine. On each of them there is a limit for requests and bytes (`fs/rpc/connection.py`),
so nobody can use up the memory of a server."""
_REFUSALS = frozenset(
    {Code.ACCESS_DENIED, Code.NOT_PERMITTED, Code.READ_ONLY, Code.WRONG_ROLE, Code.NO_CAPABILITY}
)

log = logging.getLogger(__name__)

Admission = Callable[[Speaker], Access | None]
"""What a client may do, or the machine of a server, as far as this server knows; None: nothing."""


class Guard:
    """That of one server."""

    def __init__(self, cluster: str, clock: Clock, admission: Admission) -> None:
        self._cluster = cluster
        self._clock = clock
        self._admission = admission
        self._audit = Audit(clock)
        self._peers: dict[Peer, Access] = {}
        """Who is connected, and what they may do."""

    async def run(self) -> None:
        """Close the connections of who has lost access, for ever."""
        while True:
            for peer in list(self._peers):
                if peer.closed or peer.speaker is None:
                    del self._peers[peer]
                elif (access := self._access(peer.speaker)) is not None:
                    self._peers[peer] = access
                else:
                    log.info("%s has no access any more", peer.name)
                    peer.close("this machine has no access any more")
            await trio.sleep(LOOK_AGAIN_S)

    def opening(self, opened: Callable[[Peer], None] | None = None) -> Callable[[Peer], None]:
        """``opened``, for those who may speak here. The others are told why not."""

        def checked(peer: Peer) -> None:
            speaker = peer.speaker
            if speaker is not None:
                self._check(speaker, peer)
            if opened is not None and speaker is not STRANGER:
                opened(peer)

        return checked

    def _check(self, speaker: Speaker, peer: Peer) -> None:
        role, server = peer.remote.role, peer.remote.server
        if speaker is STRANGER:
            if role != CLIENT:
                raise TideError(Code.ACCESS_DENIED, f"a {role} needs an identity of this cluster")
            return
        if speaker.cluster != self._cluster or speaker.role != role:
            raise TideError(
                Code.WRONG_ROLE, f"this is the identity of a {speaker.role}, not of a {role}"
            )
        if role != CLIENT and speaker.number != server:
            raise TideError(Code.WRONG_ROLE, f"this is not the identity of {server:016x}")
        access = self._access(speaker)
        if access is None:
            raise TideError(
                Code.ACCESS_DENIED,
                "this machine has no access any more: `tidefs access add` gives it a new token",
            )
        there = sum(one.number == access.number for one in self._peers.values())
        if access.number != OWNER and there >= CONNECTIONS_MAX:
            raise TideError(
                Code.BUSY, f"{access.name} has {there} connections, which is the most: try again"
            )
        self._peers[peer] = access

    def _access(self, speaker: Speaker) -> Access | None:
        """What somebody may do at this moment; None: nothing."""
        machine = speaker.number if speaker.role == CLIENT else speaker.machine
        if machine == OWNER or speaker.role == METASERVER:
            return Access(OWNER, "")  # it is with the authority
        access = self._admission(speaker)
        if access is None or 0 < access.until_s <= self._clock.wall_ns() // 10**9:
            return None
        return access

    def handling(self, handler: Handler) -> Handler:
        """``handler``, for those who may speak here."""

        def guarded(incoming: Incoming) -> Awaitable[None] | None:
            peer = incoming.peer
            if peer.speaker is None:
                return handler(incoming)
            try:
                self._check_request(peer, peer.speaker, incoming.request)
                later = handler(incoming)
            except TideError as error:
                self._note(incoming, error)
                raise
            return None if later is None else self._noting(incoming, later)

        return guarded

    async def _noting(self, incoming: Incoming, later: Awaitable[None]) -> None:
        try:
            await later
        except TideError as error:
            self._note(incoming, error)
            raise

    def _note(self, incoming: Incoming, error: TideError) -> None:
        if error.code in _REFUSALS or isinstance(error, HiddenError):
            peer = incoming.peer
            self._audit.refused(peer, self._name_of(peer), incoming.request, str(error))

    def _name_of(self, peer: Peer) -> str:
        access = self._peers.get(peer)
        if access is None:  # each stranger has a host of his own
            return peer.name.rpartition(":")[0]
        return access.name or f"{peer.remote.role} {access.number:016x}"

    def _check_request(self, peer: Peer, speaker: Speaker, request: Request[Any]) -> None:
        if speaker is STRANGER and type(request) not in OF_STRANGERS:
            raise TideError(
                Code.ACCESS_DENIED,
                "this machine has no access to the cluster: ask for a token, which"
                " `tidefs access add` prints",
            )
        if speaker.role == CLIENT:
            refused = reserved(request, self._peers.get(peer))
            if refused is not None:
                raise TideError(
                    Code.WRONG_ROLE,
                    f"this machine may not send {refused}: use one with unlimited access",
                )
        elif speaker.role == CHUNKSERVER and type(request) not in OF_CHUNKSERVERS:
            name = type(request).__name__
            raise TideError(Code.WRONG_ROLE, f"a chunkserver may not send {name}")
