"""Events that interrupt a session: a reconnection, a new leader and an expiry."""

from contextlib import asynccontextmanager

import trio

from ..harness.stage import Stage


@asynccontextmanager
async def reconnection(stage: Stage):
    stage.break_connections("c0", stage.leader().host)
    yield


@asynccontextmanager
async def new_leader(stage: Stage):
    stage.restart(stage.leader())
    yield


@asynccontextmanager
async def expiry(stage: Stage):
    with stage.kept_back("c0", stage.leader().host):
        await trio.sleep(20)
        yield
