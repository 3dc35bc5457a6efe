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
from ..chunks import locations
from ..chunks.last_replicas import files_only_on
from ..state.entries import DrainServers, ForgetServers
from ..state.read_requests import Answer
from ..state.versions import DRAINING
from .draining import obstacle
from .leader import Leader
from .server_list import inode_list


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
        label = self._leader.config.domain_label
        return Answer(Chunkservers(listed(self._leader), label, obstacle(self._leader, [])))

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
            shown = inode_list(files)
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


def listed(leader: Leader) -> list[Chunkserver]:
    """The status of all chunkservers, by id."""
    return sorted(map(_described, leader.chunks.all_servers()), key=lambda one: one.server)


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
