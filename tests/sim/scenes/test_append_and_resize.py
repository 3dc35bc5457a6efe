"""An append goes to the end that another mount has just given the file, in all pairs of modes."""

import os

import pytest
import trio
from tidefs.client.vfs.interface import NewAttributes
from tidefs.tests.tiers import full

from ..harness.stage import Stage, play

PATH = (b"log",)
MODES = ("strict", "nfs", "uncached", "afs", "coda")


async def write_and_empty(user, file):
    await file.write(0, b"x")
    await (await user.open(PATH, os.O_WRONLY | os.O_TRUNC)).close()
    return b""


async def shrink_to_the_known_size(user, file):
    await user.change(PATH, NewAttributes(size=2))
    return b"ol"


async def extend(user, file):
    await user.change(PATH, NewAttributes(size=5))
    return b"old\0\0"


async def write_past_the_end(user, file):
    await file.write(2, b"der")
    return b"older"


async def log_on_two_mounts(stage: Stage, appending: str, resizing: str):
    here, there = await stage.mount("c0", appending), await stage.mount("c1", resizing)
    file = await there.create(PATH, 0o644)
    await file.write(0, b"ol")
    await file.close()
    return await here.open(PATH, os.O_WRONLY | os.O_APPEND), there, await there.open(PATH)


async def contents(stage: Stage) -> bytes:
    return (await (await stage.mount("c9")).read_all(PATH))[1]


@pytest.mark.parametrize(
    "resize", [write_and_empty, shrink_to_the_known_size, extend, write_past_the_end]
)
@pytest.mark.parametrize("resizing", MODES)
@pytest.mark.parametrize("appending", [one if one == "nfs" else full(one) for one in MODES])
def test_the_next_append_goes_to_the_new_end(appending, resizing, resize):
    async def scene(stage: Stage) -> None:
        log, there, file = await log_on_two_mounts(stage, appending, resizing)
        await log.write(0, b"d")
        if appending == "coda":  # it sends appends at a close
            await log.close()
            log = await (await stage.mount("c2", "coda")).open(PATH, os.O_WRONLY | os.O_APPEND)
        expected = await resize(there, file)
        await file.close()
        await log.write(0, b"new")
        await log.close()
        assert await contents(stage) == expected + b"new"

    play(scene)


@pytest.mark.parametrize("resize", [write_and_empty, extend])
def test_busy_appenders_do_not_starve_a_change_of_the_size(resize):
    async def append_forever(log) -> None:
        while True:
            await log.write(0, b".")
            await trio.sleep(0.001)

    async def scene(stage: Stage) -> None:
        log, there, file = await log_on_two_mounts(stage, "nfs", "strict")
        stage.nursery.start_soon(append_forever, log)
        for host in ("c2", "c3", "c4"):
            user = await stage.mount(host, "nfs")
            stage.nursery.start_soon(
                append_forever, await user.open(PATH, os.O_WRONLY | os.O_APPEND)
            )
        await trio.sleep(0.2)
        with trio.fail_after(0.5):  # on the simulated clock
            await resize(there, file)

    play(scene)


def test_a_dead_appender_delays_a_change_until_its_session_ends():
    async def scene(stage: Stage) -> None:
        log, there, file = await log_on_two_mounts(stage, "nfs", "strict")
        await log.write(0, b"d")
        stage.kill("c0")
        await extend(there, file)
        assert await contents(stage) == b"ol\0\0\0"

    play(scene)


@pytest.mark.parametrize(("silent_s", "expected"), [(2, b"old"), (20, b"d")])
def test_a_truncation_that_outlives_its_session_waits_for_an_appender(silent_s, expected):
    """It conflicts with the append, unless that is late too, and so follows it."""

    async def scene(stage: Stage) -> None:
        log, there, file = await log_on_two_mounts(stage, "nfs", "strict")
        leader = stage.leader().host
        await file.write(0, b"o")
        await trio.sleep(2)
        with stage.kept_back("c1", leader):
            await there.open(PATH, os.O_WRONLY | os.O_TRUNC)
            await trio.sleep(20)
            await log.write(0, b"d")
        with stage.kept_back("c0", leader):
            await trio.sleep(silent_s)
        await there.sync_directory(())
        await log.close()
        assert await contents(stage) == expected

    play(scene)
