"""A client session without a mount, for commands that change the file system."""

import os
from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio

from ...client.servers.leader_link import SessionOwner
from ...client.servers.metaserver import MetaClient
from ...fs.access.keyring import ClientNetwork, client_network
from ...fs.errors import TideError
from ...fs.log import set_up
from ...fs.messages.base import Message, Request
from ...fs.ports import Ports
from ...fs.ports.clock import RealClock
from ...fs.ports.disk_real import RealDisk
from ...fs.ports.network_real import RealNetwork
from ...fs.ports.randomness import RealRandomness
from ..exits import Exit, Failure
from .group_view import LEADER_TIMEOUT_MS
from .target import Target

R = TypeVar("R", bound=Message)
T = TypeVar("T")


class Session:
    """Sends requests, including mutations, to the current leader."""

    def __init__(self, meta: MetaClient, network: ClientNetwork) -> None:
        self.network = network
        self._meta = meta

    async def call(self, request: Request[R]) -> R:
        """Send a request and return the reply. TideError if the leader refuses, or if no leader
        answers for LEADER_TIMEOUT_MS."""
        return await self._meta.call(request)


def in_session(target: Target, work: Callable[[Session], Awaitable[T]]) -> T:
    """Run ``work`` in a new session; returns its result. Errors of ``work`` are raised as they are.

    Failure(UNREACHABLE) when the cluster in a directory does not run.
    """
    if target.cluster is not None and not (target.cluster.running() or target.cluster.has_remote()):
        raise Failure(
            Exit.UNREACHABLE, f"{target.name} does not run: `tidefs up {target.name}` starts it"
        )
    set_up("error")
    outcome = trio.run(_in_session, target, work)
    if isinstance(outcome, TideError | Failure):
        raise outcome
    return outcome


async def _in_session(
    target: Target, work: Callable[[Session], Awaitable[T]]
) -> T | TideError | Failure:
    ports = Ports(RealClock(), RealRandomness(), RealDisk("/"), RealNetwork())
    network = client_network(ports, target.connection_settings.identity)
    ports = ports._replace(network=network)
    who = SessionOwner(os.uname().nodename, os.getpid(), LEADER_TIMEOUT_MS)
    meta = MetaClient(ports, target.metaserver_addresses(), who, memory=target.memory())
    outcome: T | TideError | Failure
    async with trio.open_nursery() as nursery:
        nursery.start_soon(meta.run)
        try:
            await meta.wait_linked(LEADER_TIMEOUT_MS)
            outcome = await work(Session(meta, network))
        except (TideError, Failure) as error:
            outcome = error  # re-raised outside the nursery, to avoid an exception group
        with trio.CancelScope(shield=True):
            await meta.close()
        nursery.cancel_scope.cancel()
    return outcome
