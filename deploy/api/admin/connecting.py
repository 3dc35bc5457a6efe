"""Opens an ``AsyncAdmin``."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from ....client.api.loop import check_trio
from ...admin.connection import open_connection
from ...admin.leader.group_view import LEADER_TIMEOUT_MS
from ...admin.library_errors import library_errors
from . import arguments
from .asynchronous import AsyncAdmin

Source = str | os.PathLike[str]

TIMEOUT_S = LEADER_TIMEOUT_MS / 1000


@asynccontextmanager
async def connect_async(
    source: Source, *, token: str | None = None, timeout: float = TIMEOUT_S
) -> AsyncIterator[AsyncAdmin]:
    """Like ``connect``, for trio: ``async with connect_async(source) as admin``."""
    check_trio()
    with library_errors():
        arguments.seconds("timeout", timeout)
    async with open_connection(source, token=token, timeout=timeout) as connection:
        yield AsyncAdmin(connection)
