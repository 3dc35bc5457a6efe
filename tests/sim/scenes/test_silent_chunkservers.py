"""fsync(2) of published data waits for chunkservers, also in mode ``coda``."""

import math
from contextlib import ExitStack
from functools import partial

import pytest
import trio
from tidefs.fs.errors import TideError
from tidefs.tests.tiers import full

from ..harness import compose
from ..harness.stage import Stage, play
from .unsynced_ends import MODES, OLD, PATH, TAIL, assert_one_copy, overwritten


async def with_unsynced_end(stage, mode):
    """A mount with sessions syncs all that it publishes, so another mount writes the end."""
    await overwritten(await stage.mount("c1", "nfs"))
    return await (await stage.mount("c0", mode)).open(PATH)


async def silence(stage, servers, seconds):
    with ExitStack() as cut:
        for server in servers:
            cut.enter_context(stage.kept_back("c0", server.host))
        await trio.sleep(seconds)


@pytest.mark.parametrize("silent", [1, full(3)])
@pytest.mark.parametrize("mode", MODES)
def test_fsync_of_published_data_waits_for_silent_chunkservers(mode, silent):
    async def scene(stage: Stage) -> None:
        file = await with_unsynced_end(stage, mode)
        stage.nursery.start_soon(silence, stage, stage.cluster.chunkservers[:silent], 40)
        await trio.sleep(0.01)
        await file.fsync()
        await assert_one_copy(stage, file, OLD + TAIL)

    play(scene, chunkservers=3, replicas=3)


@pytest.mark.parametrize("after_s", [0, full(35)])
def test_a_disconnection_ends_the_wait_of_fsync(after_s):
    async def scene(stage: Stage) -> None:
        async def disconnect() -> None:
            await trio.sleep(after_s)
            await silence(stage, [stage.leader()], math.inf)

        file = await with_unsynced_end(stage, "coda")
        stage.nursery.start_soon(silence, stage, stage.cluster.chunkservers, math.inf)
        stage.nursery.start_soon(disconnect)
        await trio.sleep(0.01)
        await file.fsync()
        await assert_one_copy(stage, file, OLD + TAIL)

    play(scene)


def test_fsync_times_out_on_a_soft_mount(monkeypatch):
    monkeypatch.setattr(compose, "MountOptions", partial(compose.MountOptions, timeout_ms=45_000))

    async def scene(stage: Stage) -> None:
        file = await with_unsynced_end(stage, "coda")
        began_s = trio.current_time()
        with stage.kept_back("c0", "s1"), pytest.raises(TideError, match="soft mount"):
            await file.fsync()
        assert 45 <= trio.current_time() - began_s < 90

    play(scene)
