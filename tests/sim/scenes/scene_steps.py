"""Steps that many scripted scenes take."""

from functools import partial

import trio

from ..harness.cluster import Process
from ..harness.compose import open_session
from ..harness.stage import Stage


async def administer(stage: Stage, request):
    """The reply to a request in a session of its own."""
    replies = []

    async def work(metaservers):
        replies.append(await metaservers.call(request))

    visitor = Process(stage.cluster, f"admin{len(stage.cluster.processes())}")
    ports, scope = visitor.begin(visitor.no_disk())
    await visitor.live(scope, partial(open_session(stage.cluster), ports, work, visitor.host))
    return replies[0]


def tables(stage: Stage):
    watch = stage.cluster.watch
    return watch.drivers[watch.leader].state.tables


async def until(condition) -> None:
    """In virtual time; the stage ends a scene that waits for ever."""
    while True:
        if condition():
            return
        await trio.sleep(0.1)
