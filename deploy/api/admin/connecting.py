"""Opens an ``AsyncAdmin``."""

import math
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from ....client.api.loop import check_trio
from ....fs.ports import reactor
from ...admin.leader.group_view import LEADER_TIMEOUT_MS
from ...admin.leader.opening import open_target
from ...admin.leader.rpc_client import RpcClient
from ...admin.leader.target import Target
from ...admin.library_errors import library_errors
from ...admin.tasks import background
from . import arguments
from .asynchronous import AsyncAdmin
from .connection import AdminConnection

Source = str | os.PathLike[str]

TIMEOUT_S = LEADER_TIMEOUT_MS / 1000


@asynccontextmanager
async def connect_async(
    source: Source, *, token: str | None = None, timeout: float = TIMEOUT_S
) -> AsyncIterator[AsyncAdmin]:
    """Like ``connect``, for trio: ``async with connect_async(source) as admin``."""
    async with open_connection(source, token=token, timeout=timeout) as connection:
        yield AsyncAdmin(connection)


@asynccontextmanager
async def open_connection(
    source: Source | Target, *, token: str | None = None, timeout: float = TIMEOUT_S
) -> AsyncIterator[AdminConnection]:
    """Open the connection on which an ``AsyncAdmin`` works."""
    check_trio()
    reactor.decline()
    with library_errors():
        timeout_ms = math.ceil(arguments.seconds("timeout", timeout) * 1000)
        target = source if isinstance(source, Target) else await open_target(source, token)
    async with background() as nursery:
        client = RpcClient(nursery, target.connection_settings)
        connection = AdminConnection(target, client, timeout_ms)
        nursery.start_soon(client.network.keep_renewed, target.metaserver_addresses())
        try:
            yield connection
        finally:
            connection.is_closed = True
