"""Ends the wait for a chunkserver that the leader counts as down.

A caller cannot tell a dead server from a slow disk or a slow link, so its timeouts are long. The
leader can, by the heartbeats. While a call or an attempt to connect is stalled, the process
therefore queries the leader. The replies also show that the process itself is not cut off.
"""

from collections.abc import Awaitable, Callable
from typing import NamedTuple

import trio

from ..errors import TABLE, Code, TideError
from ..ids import ServerId, server_name
from ..limits import CONNECT_TIMEOUT_MS
from ..messages.chunkservers import CheckChunkservers, DownChunkservers
from ..messages.hello import Hello
from ..messages.locations import ServerAddress
from ..ports import Ports
from ..round_trip import RoundTrip
from ..rpc.connection import MS
from ..rpc.peer import Peer
from ..rpc.wakeups import WakeupEvent
from .chunkserver_link import reach_chunkserver

CHECK_MS = 500
"""The interval between checks. A wait that two checks find is stalled."""
CUT_OFF_MS = 2_000
"""A process that completes no check for this long is stopped, or cannot reach the leader."""
assert CHECK_MS + CUT_OFF_MS < CONNECT_TIMEOUT_MS, "an outage is noticed before any timeout"

_DOWN = "it does not respond, and the leader counts it as down"

CallLeader = Callable[[CheckChunkservers], Awaitable[DownChunkservers]]
_Wait = trio.CancelScope | tuple[Peer, int]
"""An attempt to connect, or a connection with the number of its oldest call."""


class _Leader(NamedTuple):
    call: CallLeader
    round_trip: Callable[[], RoundTrip]


class StallWatch:
    """Opens and watches the connections of one process, at most one to each chunkserver."""

    def __init__(self, ports: Ports, hello: Hello, host: str, nursery: trio.Nursery) -> None:
        self._ports = ports
        self._hello = hello
        self._host = host
        self._nursery = nursery
        self._leader: _Leader | None = None
        """Exists while the watch runs."""
        self._links: dict[int, trio.CancelScope | Peer] = {}
        self._suspects: set[int] = set()
        """The servers that were down or suspect since their last connection was opened."""
        self._wakeup = WakeupEvent()
        self._checked_ns: int | None = None
        """When the last check ended. None while nothing waits."""
        self._cut_off_ns: int | None = None

    async def connect(self, target: ServerAddress) -> Peer:
        """Like ``reach_chunkserver``."""
        server = target.server
        self.expect_call()
        with trio.CancelScope() as attempt:
            self._links[server] = attempt
            if server in self._suspects:
                self.suspect(server)
            try:
                peer = await reach_chunkserver(
                    self._ports, target, self._hello, self._host, self._nursery, self._round_trip()
                )
            finally:
                del self._links[server]
            self._links[server] = peer
            self._suspects.discard(server)
            return peer
        raise TideError(Code.DISCONNECTED, f"chunkserver {server_name(ServerId(server))}: {_DOWN}")

    def expect_call(self) -> None:
        """Must precede each call, because an idle watch has no timer."""
        if self._checked_ns is None and self._leader is not None:
            self._checked_ns = self._ports.clock.monotonic_ns()
            self._wakeup.trigger()

    def suspect(self, server: int) -> None:
        """Query the leader about a server without waiting for a stall: now if it has a connection,
        and during each attempt to open the next one."""
        self._suspects.add(server)
        self._nursery.start_soon(self._close_if_down, [server])

    def was_cut_off(self, since_ns: int) -> bool:
        """Whether this process has been stopped, or without a leader, since that time."""
        self._note_delay()
        return self._cut_off_ns is not None and self._cut_off_ns > since_ns

    async def reaches_leader(self) -> bool:
        """Whether the leader responds now."""
        return await self._query([]) is not None

    async def run(
        self, call_leader: CallLeader, round_trip: Callable[[], RoundTrip] = RoundTrip
    ) -> None:
        """Watch until cancelled. ``round_trip`` returns the estimate for the leader."""
        self._leader = _Leader(call_leader, round_trip)
        before: dict[int, _Wait] = {}
        while True:
            waits = self._waits()
            await self._close_if_down(
                [server for server in waits if waits[server] == before.get(server)]
            )
            self._note_delay()
            self._checked_ns = self._ports.clock.monotonic_ns() if waits else None
            if not waits:
                await self._wakeup.wait()
            before = self._waits()
            await trio.sleep(CHECK_MS / 1000)

    def _round_trip(self) -> RoundTrip:
        return RoundTrip() if self._leader is None else self._leader.round_trip()

    def _waits(self) -> dict[int, _Wait]:
        return {
            server: (link, link.oldest_call) if isinstance(link, Peer) else link
            for server, link in self._links.items()
            if not isinstance(link, Peer) or link.oldest_call
        }

    def _note_delay(self) -> None:
        now_ns = self._ports.clock.monotonic_ns()
        cut_off_ms = self._round_trip().timeout_ms(CUT_OFF_MS)
        if self._checked_ns is not None and now_ns - self._checked_ns > cut_off_ms * MS:
            self._cut_off_ns = now_ns

    async def _close_if_down(self, servers: list[int]) -> None:
        links = {server: self._links[server] for server in servers if server in self._links}
        down = await self._query(list(links)) if links else None
        for server, link in links.items():
            if down and server in down and self._links.get(server) is link:
                self._suspects.add(server)
                if isinstance(link, Peer):
                    link.close(_DOWN)
                else:
                    link.cancel()

    async def _query(self, servers: list[int]) -> list[int] | None:
        """Those of the servers that are down. None if no leader responds."""
        if self._leader is None:
            return []
        with trio.move_on_after(self._round_trip().timeout_s(CUT_OFF_MS)):
            try:
                return (await self._leader.call(CheckChunkservers(servers))).servers
            except TideError as error:
                if not TABLE[error.code].retryable:
                    return []
        return None
