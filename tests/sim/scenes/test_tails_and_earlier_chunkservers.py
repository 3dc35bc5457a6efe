"""A chunkserver of release 0.5 gets no copy of a chunk with an open tail, so the leader closes a
tail that obstructs one (`docs/design/synced-appends.md`)."""

import pytest
import trio
from tidefs.chunkserver import registration
from tidefs.fs.messages.chunk import Register
from tidefs.fs.messages.chunkservers import DrainChunkservers

from ..harness.stage import play
from .open_tails import FLAGS, LOG, ahead, assert_consistent, losses
from .outage_scenes import contents
from .scene_steps import administer, tables, until

PATIENCE_S = 60


@FLAGS
@pytest.mark.parametrize("writer", ["idle", "syncing", "killed"])
@pytest.mark.parametrize("replica", ["lost", "drained"])
def test_the_only_target_is_an_earlier_chunkserver(monkeypatch, caplog, replica, writer, flags):
    earlier = set()

    def register(location, *arguments, stores_ends):
        return Register(location, *arguments, stores_ends=location.server not in earlier)

    monkeypatch.setattr(registration, "Register", register)

    async def scene(stage):
        logger = await ahead(stage, flags)
        (handle,) = (one.handle for one in tables(stage).tails.open.values())
        servers = stage.cluster.chunkservers
        first, second = (one for one in servers if handle in one.chunks())
        (spare,) = set(servers) - {first, second}
        earlier.add(spare.place.server)
        stage.restart(spare)
        await trio.sleep(5)
        await logger.get_ahead()
        if replica == "lost":
            first.stop(machine=True)
        else:
            await administer(stage, DrainChunkservers([first.place.server]))
        with trio.fail_after(PATIENCE_S):
            async with trio.open_nursery() as nursery:
                synced = logger.data

                async def sync():
                    nonlocal synced
                    while True:
                        await logger.sync()
                        synced = logger.data
                        await trio.sleep(0.1)

                if writer != "idle":
                    nursery.start_soon(sync)
                await until(lambda: handle in spare.chunks())
                assert not tables(stage).tails.open
                if writer == "syncing":
                    length = len(logger.data)
                    await until(lambda: len(synced) > length + 100)
                nursery.cancel_scope.cancel()
                stage.kill("c0")
        await trio.sleep(1)
        for server in (first, second):
            if server.up:
                server.stop(machine=True)
        assert await contents(await stage.mount("c1"), LOG) in (synced, logger.data)
        assert_consistent(stage)

    play(scene, chunkservers=3, replicas=2)
    assert not losses(caplog)
    assert not [one for one in caplog.records if "not as predicted" in one.getMessage()]
