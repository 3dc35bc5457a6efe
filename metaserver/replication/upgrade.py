"""Raises the cluster version once all members support a newer one.

The leader queries all members, including learners, just before it raises the version. The first
release does not know the request, which identifies its version as well. While a member is
unreachable, the version stays unchanged.
"""

import logging

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import MEMBER_ANSWER_TIMEOUT_MS
from ...fs.log import WarningLimiter
from ...fs.messages.raft import Configuration, GetClusterVersion
from ..state.entries import RaiseVersion
from ..state.versions import NEWEST
from .driver import Driver
from .peers.transport import Transport

RETRY_MS = 1_000

log = logging.getLogger(__name__)


class Upgrade:
    """Runs on every member, and acts while it leads."""

    def __init__(self, transport: Transport, driver: Driver, server: int, lease_ms: int) -> None:
        """``lease_ms``: the session lease that this member is configured with."""
        self._transport = transport
        self._driver = driver
        self._server = server
        self._lease_ms = lease_ms
        self._once = WarningLimiter(log)

    async def run(self) -> None:
        """Try to raise the version in each term that this member leads, until cancelled."""
        while True:
            term = await self._driver.wait_leading()
            while self._driver.leads() and self._driver.state.totals.version < NEWEST:
                if not await self._raise():
                    await trio.sleep(RETRY_MS / 1000)
            await self._driver.wait_not_leading(term)

    async def _raise(self) -> bool:
        """Raise the version as far as all members support. Return whether it is now the newest."""
        configuration = self._driver.core.configuration
        version = await self._supported_by_all(configuration)
        if version <= self._driver.state.totals.version:
            return False
        if configuration is not self._driver.core.configuration:
            return False  # a member may have been added that was not queried
        try:
            await self._driver.perform(RaiseVersion(version, self._lease_ms))
        except TideError as error:
            if error.code is not Code.NOT_LEADER:
                why = "the cluster version cannot be raised yet: %s"
                self._once.warn(error.code.name, why, error)
            return False
        log.info("the cluster is at version %d from now on", version)
        return version == NEWEST

    async def _supported_by_all(self, now: Configuration) -> int:
        """The newest version that every member supports."""
        others = {*now.voters, *now.voters_before, *now.learners} - {self._server}
        versions = [NEWEST]
        async with trio.open_nursery() as nursery:
            for server in sorted(others):
                nursery.start_soon(self._query, server, versions)
        return min(versions)

    async def _query(self, server: int, versions: list[int]) -> None:
        peer = self._transport.peer(server)
        try:
            if peer is None:
                raise TideError(Code.DISCONNECTED)
            known = await peer.call(GetClusterVersion(), timeout_ms=MEMBER_ANSWER_TIMEOUT_MS)
            versions.append(known.newest)
        except TideError:
            versions.append(0)
