"""A laptop and an office, and the loss of a reply to the laptop."""

from contextlib import asynccontextmanager

import trio
from tidefs.tests.sim.harness.checkers.disconnection import met_servers

DOCUMENT, BACKUP = (b"document",), (b"document~",)
EXPIRED_S = 20


async def create(user, path, data):
    file = await user.create(path, 0o644)
    await file.write(0, data)
    await file.close()


async def all_contents(user):
    return [(await user.read_all((entry.name,)))[1] for entry in await user.entries(())]


async def laptop_and_office(stage, old=b"old"):
    office = await stage.mount("office", "uncached")
    await create(office, DOCUMENT, old)
    laptop = await stage.mount("laptop", "coda")
    await laptop.entries(())
    await laptop.read_all(DOCUMENT)
    return laptop, office


@asynccontextmanager
async def unanswered(stage, call, method, *, arrives=True, is_killed=False):
    """Lose the reply to the laptop's next request of a method, or the request itself. The laptop
    is cut off within the context, and has reintegrated after it."""
    network, doubts = (
        stage.cluster.network,
        stage.cluster.mounts["laptop"].disconnection.servers.doubts,
    )
    sending, sent = doubts.sending, trio.Event()

    def cut(mutation, request):
        sending(mutation, request)
        if type(request).__name__ == method and not sent.is_set():
            network.block(*(("m1", "laptop") if arrives else ("laptop", "m1")), hold=True)
            sent.set()

    doubts.sending = cut
    async with trio.open_nursery() as nursery:
        nursery.start_soon(call)
        await sent.wait()
        if is_killed:
            await trio.sleep(0.5)
            stage.remount("laptop")
            nursery.cancel_scope.cancel()
    await trio.sleep(2 * EXPIRED_S)
    yield
    network.open("m1", "laptop")
    network.open("laptop", "m1")
    await trio.sleep(EXPIRED_S)
    await met_servers(stage.cluster, "laptop")


async def names(user):
    return {entry.name for entry in await user.entries(())}
