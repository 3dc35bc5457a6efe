"""A session for restores, which also reads and writes file data."""

import os
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager

import trio

from ....client.client import Client, Identity, open_client
from ....client.modes import Mode
from ....client.options import AccessTimes
from ....fs.access.keyring import ClientNetwork
from ....fs.ports.real import real_ports
from ...admin.leader.target import Target
from ..files.clients import options_for
from ..files.tree import Tree, View
from ..files.tree_lifetime import open_tree


def open_files(
    target: Target, addresses: Sequence[str], timeout_ms: int, network: ClientNetwork
) -> AbstractAsyncContextManager[Tree]:
    """Open a client that holds no leases, and updates no atime."""
    ports = real_ports()._replace(network=network)
    identity = Identity(addresses, os.uname().nodename, os.getpid(), memory=target.memory())

    async def open_in(tasks: trio.Nursery, mode: Mode) -> Client:
        options = options_for(mode, timeout_ms, read_only=False)
        options = options._replace(access_times=AccessTimes.NEVER)
        return await open_client(ports, identity, options, tasks, timeout_ms=timeout_ms)

    return open_tree(open_in, View(), ports.randomness)
