"""Sends requests to the process of a mount, for the commands that manage offline work."""

import os
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TypeVar

import trio

from ...client.fuse import mountinfo
from ...client.mount import status_file
from ...fs.errors import Code, TideError
from ...fs.limits import CALL_TIMEOUT_MS
from ...fs.messages.base import Message, Request
from ...fs.messages.hello import ANY_CLUSTER, CLIENT
from ...fs.messages.mount import ConnectionStatus, GetConnection
from ...fs.ports import Ports
from ...fs.ports.clock import RealClock
from ...fs.ports.disk_real import RealDisk
from ...fs.ports.network_real import RealNetwork
from ...fs.ports.randomness import RealRandomness
from ...fs.rpc.peer import Identity, Peer, connect, no_requests
from ..exits import Exit, Failure

STATUS_TIMEOUT_MS = 2_000

R = TypeVar("R", bound=Message)
T = TypeVar("T")


class MountClient:
    """A connection to the process that serves the mount on ``point``."""

    def __init__(self, point: str, peer: Peer) -> None:
        self.point = point
        self._peer = peer

    async def call(self, request: Request[R], *, timeout_ms: int = CALL_TIMEOUT_MS) -> R:
        """Send a request and return the reply. A Failure names the mount and the reason."""
        try:
            return await self._peer.call(request, timeout_ms=timeout_ms)
        except TideError as error:
            if error.code is Code.DISCONNECTED:
                raise Failure(Exit.FAILURE, f"{self.point}: its process has ended") from None
            if error.code is Code.INVALID:
                raise Failure(Exit.FAILURE, f"{self.point}: {error.detail}") from None
            raise


def with_mount(point: str, work: Callable[[MountClient], Awaitable[T]]) -> T:
    """Run ``work`` with a connection to the process of the mount on ``point``, and return its
    result.

    Failure if nothing is mounted there, or if the mount belongs to another user.
    """
    point, mount = mountinfo.find(point)
    if mount is None or not mount.is_tidefs:
        raise Failure(Exit.FAILURE, f"{point} is not a mount of TideFS")
    if mount.owner != os.geteuid():
        raise Failure(
            Exit.MISSING_PREREQUISITE,
            f"{point} was mounted by user {mount.owner}: only this user can do that"
            f" (sudo -u '#{mount.owner}' tidefs ...)",
        )
    outcome = trio.run(_connected, point, status_file.socket_of(mount), work)
    if isinstance(outcome, TideError | Failure):
        raise outcome
    return outcome


def connection_of(mount: mountinfo.Mount) -> ConnectionStatus | None:
    """Return the connection status of a mount; None if it cannot work offline or does not
    answer."""

    async def work(client: MountClient) -> ConnectionStatus:
        return await client.call(GetConnection(), timeout_ms=STATUS_TIMEOUT_MS)

    try:
        return with_mount(mount.point, work)
    except (Failure, TideError):
        return None


async def _connected(
    point: str, path: Path, work: Callable[[MountClient], Awaitable[T]]
) -> T | TideError | Failure:
    ports = Ports(RealClock(), RealRandomness(), RealDisk("/"), RealNetwork())
    hello = Identity(ANY_CLUSTER, CLIENT, 0).hello()
    outcome: T | TideError | Failure
    async with trio.open_nursery() as nursery:
        try:
            peer = await connect(
                ports, f"unix:{path}", hello, no_requests, nursery, expected_role=CLIENT
            )
        except TideError as error:
            outcome = Failure(
                Exit.FAILURE,
                f"the process of {point} does not answer ({error.detail}): it has ended, or is"
                " of an older release; unmount it and mount it again",
            )
        else:
            try:
                outcome = await work(MountClient(point, peer))
            except (TideError, Failure) as error:
                outcome = error  # re-raised outside the nursery, to avoid an exception group
        nursery.cancel_scope.cancel()
    return outcome
