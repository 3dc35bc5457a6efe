"""Background requests that wait for recalls, and sessions that stay alive meanwhile."""

import contextlib

import trio
from tidefs.fs.errors import TideError
from tidefs.fs.messages import meta

from ..live import until


class Task:
    """A background task and its outcome."""

    def __init__(self, nursery, function, *arguments):
        self.is_over = False
        self.outcome = None
        nursery.start_soon(self._run, function, arguments)

    async def _run(self, function, arguments):
        self.outcome = await function(*arguments)
        self.is_over = True

    async def over(self):
        await until(lambda: self.is_over)
        return self.outcome


def mode(inode, bits):
    return meta.SetAttributes(inode, mode=bits)


async def kept_waiting(task, server):
    """Assert that the task is still blocked after the server has handled other requests."""
    for _ in range(20):
        peer = await server.connect()
        await peer.call(meta.GetSpace())
        peer.close("asked")
    assert not task.is_over


@contextlib.asynccontextmanager
async def kept_alive(*clients):
    """Renew the clients' sessions during the block, independently of their own connections."""

    async def keep(client):
        peer = await client.server.connect()
        with contextlib.suppress(TideError):
            while True:
                await peer.call(meta.KeepAlive(client.session))
                await trio.sleep(0.02)

    async with trio.open_nursery() as nursery:
        for client in clients:
            nursery.start_soon(keep, client)
        yield
        nursery.cancel_scope.cancel()
