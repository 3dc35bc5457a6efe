"""Transfers the leadership from a member whose disk is nearly full to one with more space.

The transfer normally happens before the leader must refuse any change. If the disk fills at once,
clients wait for the transfer. If no member has space, the leader stays.
"""

import logging
from collections.abc import Mapping

import trio

from ...fs.errors import TideError
from ...fs.limits import MEMBER_ANSWER_TIMEOUT_MS, SPACE_CHECK_MS
from ...fs.messages.raft import GetMember
from ...fs.ports.disk import DiskSpace
from .driver import Driver
from .peers.snapshot_sender import Connector
from .reconfiguration_plan import name_of

log = logging.getLogger(__name__)


def choose_successor(own: DiskSpace, spare_bytes: Mapping[int, int]) -> int:
    """The member with the most spare space if it should replace a leader with ``own``; otherwise 0.

    The successor must have a whole reserve more, or the leadership would oscillate.
    """
    if own.spare_bytes >= own.reserve_bytes:
        return 0
    best = max(spare_bytes, key=lambda server: spare_bytes[server], default=0)
    needed_bytes = max(0, own.spare_bytes + own.reserve_bytes)
    return best if best and spare_bytes[best] > needed_bytes else 0


class SpaceHandover:
    """Monitors the local disk while this member leads, and queries the others if it is nearly
    full."""

    def __init__(self, transport: Connector, driver: Driver, server: int) -> None:
        self._transport = transport
        self._driver = driver
        self._server = server

    async def run(self) -> None:
        """Check the disk periodically, until cancelled."""
        while True:
            await trio.sleep(SPACE_CHECK_MS / 1000)
            space = self._driver.space
            own = space.space() if space is not None and self._driver.leads() else None
            if own is not None and own.spare_bytes < own.reserve_bytes:
                await self._hand_over(own)
            else:
                self._driver.may_hand_over = True

    async def _hand_over(self, own: DiskSpace) -> None:
        server = choose_successor(own, await self._spare_bytes())
        self._driver.may_hand_over = bool(server)
        if not server:
            return
        log.warning("the disk is nearly full: handing over to %s, which has space", name_of(server))
        try:
            await self._driver.transfer(server)
        except TideError as error:
            log.warning("not handed over yet: %s", error)

    async def _spare_bytes(self) -> dict[int, int]:
        """The spare space of each other voter that replies promptly."""
        found: dict[int, int] = {}
        with trio.move_on_after(MEMBER_ANSWER_TIMEOUT_MS / 1000):
            async with trio.open_nursery() as nursery:
                for server in self._driver.core.configuration.voters:
                    if server != self._server:
                        nursery.start_soon(self._query, server, found)
        return found

    async def _query(self, server: int, found: dict[int, int]) -> None:
        try:
            peer = await self._transport.reach(server)
        except TideError:
            return  # the transport logs the failure
        try:
            status = await peer.call(GetMember(), timeout_ms=MEMBER_ANSWER_TIMEOUT_MS)
            found[server] = status.spare_bytes
        except TideError:
            return
        finally:
            peer.close("it has reported its free space")
