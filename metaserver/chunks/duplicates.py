"""Decides which of two chunkserver processes with the same id is registered.

A registered process keeps its id while its connection is open. A machine that lost power closes no
connection, so a second process is a *duplicate* only if the first sends heartbeats afterwards.
Until then the second may be a restart: it is accepted when the old connection has timed out.

A duplicate must not inherit the id when the real server restarts, so it stays refused for the *hold
time* after the real server went down. A new leader knows no duplicates and may register the wrong
process first; the process at the previously recorded address can reclaim the id during the hold
time.
"""

import logging
from collections.abc import Iterator
from dataclasses import dataclass

from ...fs.errors import Code, TideError
from ...fs.messages.locations import ServerAddress
from .locations import Chunkserver

REFUSALS_MAX = 100
FORGET_AFTER_NS = 10 * 10**9
"""A refused process retries every few seconds; after this silence it is considered stopped."""

log = logging.getLogger(__name__)


@dataclass
class _Refusal:
    address: ServerAddress
    first_ns: int
    last_ns: int
    is_duplicate: bool = False


class Duplicates:
    """The processes that were refused in this term."""

    def __init__(self, heartbeat_ns: int, hold_ns: int) -> None:
        self._heartbeat_ns = heartbeat_ns
        self._hold_ns = hold_ns
        self._refusals: list[_Refusal] = []
        self._displaced: dict[int, tuple[ServerAddress, int]] = {}
        """By server: its previous address, and until when a process at that address has
        priority."""

    def admit(
        self,
        address: ServerAddress,
        pid: int,
        known: Chunkserver | None,
        recorded: ServerAddress | None,
        now_ns: int,
    ) -> None:
        """Raise IN_USE if this process must not register. ``known`` is the server with the same id
        in this term, and ``recorded`` is the address of that id in the state."""
        self._forget_stopped(now_ns)
        previous, until_ns = self._displaced.get(address.server, (None, 0))
        if address == previous and now_ns < until_ns:
            del self._displaced[address.server]
        else:
            if known is not None:
                self._check(address, pid, known, now_ns)
            if recorded is not None and recorded != address and now_ns >= until_ns:
                self._displaced[address.server] = recorded, now_ns + self._hold_ns
        self._refusals = [one for one in self._refusals if one.address != address]

    def _check(self, address: ServerAddress, pid: int, known: Chunkserver, now_ns: int) -> None:
        refusal = next((one for one in self._refusals if one.address == address), None)
        if known.address == address and (known.pid == pid or not known.connected):
            return
        is_held = refusal is not None and refusal.is_duplicate
        if not (known.connected or (is_held and now_ns - known.down_since_ns < self._hold_ns)):
            return
        if refusal is None:
            refusal = _Refusal(address, now_ns, now_ns)
            self._refusals = [*self._refusals[1 - REFUSALS_MAX :], refusal]
        refusal.last_ns = now_ns
        if not refusal.is_duplicate and known.heard_ns > refusal.first_ns + self._heartbeat_ns:
            refusal.is_duplicate = True
            log.warning(
                "duplicate id %016x: refusing the process %s",
                address.server,
                format_address(address),
            )
        raise TideError(
            Code.IN_USE,
            f"duplicate id: chunkserver {address.server:016x} is registered"
            f" {format_address(known.address)}. If this process is a copy, stop it, and give it a"
            " new id and an empty data directory. If it is the same server, it is accepted when"
            " the old registration has expired",
        )

    def _forget_stopped(self, now_ns: int) -> None:
        self._refusals = [one for one in self._refusals if now_ns - one.last_ns < FORGET_AFTER_NS]

    def found(self, now_ns: int) -> Iterator[ServerAddress]:
        """The addresses of the duplicates that still try to register."""
        self._forget_stopped(now_ns)
        return (one.address for one in self._refusals if one.is_duplicate)


def format_address(address: ServerAddress) -> str:
    """Format an address for a message: ``on alpha at tcp:10.0.0.1:7001``."""
    return f"{f'on {address.host} ' if address.host else ''}at {', '.join(address.addresses)}"
