"""Answers the requests to list, drain and forget chunkservers.

A drain that cannot finish is refused before it starts. The state records each drain, so that the
next leader continues it.
"""

from collections.abc import Sequence

import trio

from ...fs.errors import Code, TideError
from ...fs.ids import ServerId, server_name
from ...fs.messages.base import Done
from ...fs.messages.chunkservers import (
    DOWN,
    REPORTING,
    UP,
    Chunkserver,
    Chunkservers,
    DrainChunkservers,
    ForgetChunkservers,
    ListChunkservers,
)
from ...fs.messages.hello import CHUNKSERVER
from ..chunks import locations
from ..chunks.last_replicas import files_only_on
from ..state.entries import DrainServers, ForgetServers
from ..state.read_requests import Answer
from ..state.versions import DRAINING
from .draining import obstacle
from .leader import Leader


class ChunkserverAdministration:
    """Chunkserver administration under one leader."""

    def __init__(self, leader: Leader) -> None:
        self._leader = leader
        self._servers = leader.chunks.servers
        self._deciding = trio.Lock()
        """Serialises changes: two that are safe separately may be unsafe together."""

    # --- listing -----------------------------------------------------------------------------

    def list_all(self, request: ListChunkservers) -> Answer:
        """Answer a ``ListChunkservers``."""
        draining = self._leader.state.draining()
        known = [_described(server) for server in self._servers.all()]
        seen = {one.server for one in known}
        for record in self._leader.state.servers():
            if record.role == CHUNKSERVER and record.server not in seen:
                is_draining = record.server in draining
                known.append(
                    Chunkserver(record.server, record.host, (), DOWN, is_draining, 0, 0, 0)
                )
        label = self._leader.config.domain_label
        servers = sorted(known, key=lambda one: one.server)
        return Answer(Chunkservers(servers, label, obstacle(self._leader, [])))

    # --- draining ----------------------------------------------------------------------------

    async def drain(self, request: DrainChunkservers) -> Answer:
        """Answer a ``DrainChunkservers``."""
        self._check_version()
        async with self._deciding:
            draining = self._leader.state.draining()
            new = [server for server in request.servers if server not in draining]
            if not request.undo and new and (why := obstacle(self._leader, new)):
                raise TideError(Code.IN_USE, f"{_names(request.servers)} cannot be drained: {why}")
            entry = DrainServers(request.servers, draining=not request.undo)
            await self._leader.driver.perform(entry)
        return Answer(Done())

    # --- forgetting --------------------------------------------------------------------------

    async def forget(self, request: ForgetChunkservers) -> Answer:
        """Answer a ``ForgetChunkservers``."""
        self._check_version()
        await self._leader.chunks.wait_settled()
        async with self._deciding:
            for server in request.servers:
                await self._check_removable(server, request)
            if not request.check_only:
                await self._leader.driver.perform(ForgetServers(request.servers))
        return Answer(Done())

    async def _check_removable(self, number: int, request: ForgetChunkservers) -> None:
        """Raise IN_USE if the server is still running, or if data would be lost with it."""
        server, name = self._servers.get(number), _names([number])
        if server is not None and server.connected:
            if not request.check_only:
                raise TideError(Code.IN_USE, f"{name} still runs: stop it first")
            if server.replicas or server.is_report_incomplete:
                raise TideError(
                    Code.IN_USE,
                    f"{name} has {len(server.replicas):,} chunks: drain it first, with `tidefs"
                    " chunkserver drain`",
                )
        elif not request.accept_loss and (
            files := await files_only_on(self._leader.state, self._servers, request.servers)
        ):
            shown = ", ".join(map(str, files[:10])) + ", ..." * (len(files) > 10)
            raise TideError(
                Code.IN_USE,
                f"{name} may have the last replica of {len(files):,} files (inode {shown}): start"
                " it, or give its disks to another chunkserver with `tidefs disk adopt`. Only if"
                " the disks are lost too, add --accept-loss",
            )

    def _check_version(self) -> None:
        if self._leader.state.totals.version < DRAINING:
            raise TideError(
                Code.NOT_SUPPORTED,
                "not all metaservers run the new release yet: upgrade them first",
            )


def _described(server: locations.Chunkserver) -> Chunkserver:
    return Chunkserver(
        server.server,
        server.address.host,
        tuple(server.labels),
        (REPORTING if server.is_report_incomplete else UP) if server.connected else DOWN,
        server.draining,
        server.total_bytes,
        server.free_bytes,
        len(server.replicas),
    )


def _names(servers: Sequence[int]) -> str:
    return ", ".join(f"chunkserver {server_name(ServerId(server))}" for server in servers)
