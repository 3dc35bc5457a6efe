"""Opens a ``Tree`` with its clients, and closes it even if the application is cancelled."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial

import trio

from ....client.client import Client
from ....client.modes import Mode
from ....fs.errors import TideError
from ....fs.ports.randomness import Randomness
from .clients import CLOSE_TO_OPEN, Clients
from .errors import os_error
from .tree import Tree, View


@asynccontextmanager
async def open_tree(
    open_client: Callable[[trio.Nursery, Mode], Awaitable[Client]],
    view: View,
    randomness: Randomness,
) -> AsyncIterator[Tree]:
    """The tasks of the clients are shielded, so that a cancelled application still closes its
    files. An error is raised outside the nursery, to avoid an exception group."""
    failure: BaseException | None = None
    async with trio.open_nursery() as nursery:
        tasks: trio.Nursery = await nursery.start(_hold_shielded_tasks)
        try:
            tree = Tree(await _clients(partial(open_client, tasks)), view, tasks, randomness)
            try:
                yield tree
            finally:
                with trio.CancelScope(shield=True):
                    await tree.close()
        except BaseException as error:
            failure = error
        tasks.cancel_scope.cancel()
    if failure is not None:
        raise failure


async def _clients(open_client: Callable[[Mode], Awaitable[Client]]) -> Clients:
    try:
        return Clients(await open_client(CLOSE_TO_OPEN), open_client)
    except TideError as error:
        raise os_error(error) from error


async def _hold_shielded_tasks(task_status: trio.TaskStatus[trio.Nursery]) -> None:
    async with trio.open_nursery() as nursery:
        nursery.cancel_scope.shield = True
        task_status.started(nursery)
        await trio.sleep_forever()
