"""After a chunkserver fault, fsync(2) of committed data neither splits the open files of a mount
between two containers, nor undoes a later change, nor hides a loss."""

import os
from contextlib import ExitStack, suppress

import pytest
import trio
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.errors import TideError
from tidefs.fs.limits import BUFFERED_FILE_MAX_BYTES
from tidefs.tests.tiers import full

from ..harness.stage import Stage, play
from .unsynced_ends import (
    APPEND,
    MODES,
    OLD,
    PATH,
    TAIL,
    appended,
    assert_one_copy,
    overwritten,
    put,
)


async def overwrite(user):
    await put(user, os.O_RDWR, len(OLD), b"new")
    return OLD + b"new" + TAIL[3:]


async def append(user):
    await put(user, APPEND, 0, b"new")
    return OLD + TAIL + b"new"


async def replace(user):
    await put(user, os.O_WRONLY | os.O_TRUNC, 0, b"new")
    return b"new"


async def truncate(user):
    await user.change(PATH, NewAttributes(size=len(OLD) + 1))
    return OLD + TAIL[:1]


def kill_a_replica(stage):
    stage.cluster.chunkservers[0].stop(machine=False)


def cut_the_power(stage):
    for server in stage.cluster.chunkservers:
        server.stop(machine=True)
        server.start()


@pytest.mark.parametrize("fault", [kill_a_replica, cut_the_power])
@pytest.mark.parametrize("mode", MODES)
def test_a_change_after_an_fsync_that_met_a_fault(mode, fault):
    async def scene(stage: Stage) -> None:
        user = await stage.mount("c0", mode)
        file = await appended(user)
        fault(stage)
        await file.fsync()
        await assert_one_copy(stage, file, await overwrite(user))

    play(scene, chunkservers=3, replicas=3)


@pytest.mark.crossed
@pytest.mark.slow
@pytest.mark.parametrize("change", [overwrite, append, replace, truncate])
@pytest.mark.parametrize("mode", MODES)
def test_a_change_at_each_step_of_an_fsync_after_a_power_loss(mode, change):
    was_last = False

    async def scene(stage: Stage) -> None:
        nonlocal was_last
        user = await stage.mount("c0", mode)
        file = await appended(user)
        cut_the_power(stage)
        waiting = trio.CancelScope()

        async def fsync() -> None:
            await file.fsync()
            waiting.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(fsync)
            with waiting:
                for _ in range(step):
                    await stage.seen("c0>")
            was_last = waiting.cancelled_caught
            expected = await change(user)
        await assert_one_copy(stage, file, expected)

    step = 0
    while not was_last:
        play(scene)
        step += 1


@pytest.mark.parametrize("mode", ["afs", "coda"])
def test_a_published_append_needs_no_resending(mode):
    async def scene(stage: Stage) -> None:
        await appended(await stage.mount("c0", mode))
        other = await stage.mount("c1", "afs")
        await other.read_all(PATH)
        stage.kill("c0")
        cut_the_power(stage)
        assert (await (await stage.mount("c9")).read_all(PATH))[1] == OLD + TAIL

    play(scene)


@pytest.mark.parametrize("fault", [full(kill_a_replica), cut_the_power])
@pytest.mark.parametrize("mode", MODES)
def test_the_published_data_of_a_staging_file_survives(mode, fault):
    async def scene(stage: Stage) -> None:
        user, data = await stage.mount("c0", mode), b"x" * (BUFFERED_FILE_MAX_BYTES + 1)
        file = await user.create(PATH, 0o644)
        await put(user, os.O_WRONLY, 0, data)
        fault(stage)
        await file.fsync()
        assert (await (await stage.mount("c9")).read_all(PATH))[1] == data

    play(scene, chunkservers=3, replicas=3)


@pytest.mark.parametrize("delay", [3, full(60)])
@pytest.mark.parametrize("change", [replace, full(overwrite)])
@pytest.mark.parametrize("mode", ["strict", "nfs", full("uncached")])
def test_a_delayed_fsync_does_not_overwrite_the_version_of_another_mount(mode, change, delay):
    async def scene(stage: Stage) -> None:
        user, other = await stage.mount("c0", mode), await stage.mount("c1", mode)
        file = await overwritten(user)
        await other.read_all(PATH)
        cut_the_power(stage)

        async def fsync() -> None:
            with suppress(TideError):
                await file.fsync()

        stage.nursery.start_soon(fsync)
        await stage.seen("c0>", "WriteChunk")
        with ExitStack() as cut:
            for server in stage.cluster.servers():
                cut.enter_context(stage.kept_back("c0", server.host))
            await trio.sleep(delay)
            expected = await change(other)
            await (await other.open(PATH)).fsync()
        await trio.sleep(30)
        _, found = await (await stage.mount("c9")).read_all(PATH)
        kept = len(OLD + b"new")  # the rest was not synced when the power failed
        assert (len(found), found[:kept]) == (len(expected), expected[:kept])

    play(scene, chunkservers=3, replicas=3)


@pytest.mark.parametrize("mode", ["strict", "nfs", full("uncached")])
def test_resent_data_reaches_a_mount_that_read_while_it_was_lost(mode):
    async def scene(stage: Stage) -> None:
        user, other = await stage.mount("c0", mode), await stage.mount("c1", mode)
        file = await overwritten(user)
        await other.read_all(PATH)
        cut_the_power(stage)
        await trio.sleep(10)
        assert (await other.read_all(PATH))[1] != OLD + TAIL
        mtime_ns = (await other.look(PATH)).mtime_ns
        await file.fsync()
        assert (await other.read_all(PATH))[1] == OLD + TAIL
        assert (await other.look(PATH)).mtime_ns == mtime_ns

    play(scene)


@pytest.mark.parametrize("fault", [kill_a_replica, cut_the_power])
@pytest.mark.parametrize("mode", ["strict", "nfs", "uncached"])
def test_a_slow_fsync_does_not_overwrite_the_write_of_another_mount(mode, fault):
    found = []

    async def scene(stage: Stage) -> None:
        user, other = await stage.mount("c0", mode), await stage.mount("c1", mode)
        file = await overwritten(user)
        await other.read_all(PATH)
        fault(stage)
        await trio.sleep(0.1)  # the scene needs a connection, so restarted servers must listen

        async def fsync() -> None:
            with suppress(TideError):
                await file.fsync()

        stage.nursery.start_soon(fsync)
        await stage.seen("c0>", "GetLayout")
        with ExitStack() as cut:
            for server in stage.cluster.chunkservers:
                cut.enter_context(stage.kept_back("c0", server.host))
            await stage.seen("c0>", "held")
            stage.nursery.start_soon(overwrite, other)
            await trio.sleep(1)
        await trio.sleep(30)
        found.append((await (await stage.mount("c9")).read_all(PATH))[1][len(OLD) :][:3])

    play(scene, chunkservers=3, replicas=3)
    assert found == [b"new"]


@pytest.mark.parametrize("mode", ["strict", "nfs", full("uncached")])
def test_a_new_chunk_survives_two_power_losses(mode):
    async def scene(stage: Stage) -> None:
        user = await stage.mount("c0", mode)
        file = await user.create(PATH, 0o644)
        await put(user, os.O_WRONLY, 0, OLD)
        await (await stage.mount("c1")).look(PATH)
        cut_the_power(stage)
        await file.fsync()
        await file.close()
        cut_the_power(stage)
        await trio.sleep(30)
        await assert_one_copy(stage, await user.open(PATH), OLD)

    play(scene)


async def created(user):
    """An open file that nobody has passed to fsync(2)."""
    file = await user.create(PATH, 0o644)
    await put(user, os.O_WRONLY, 0, OLD + TAIL)
    return file


@pytest.mark.crossed
@pytest.mark.slow
@pytest.mark.parametrize("commits_late", [False, True])
@pytest.mark.parametrize("prepare", [overwritten, full(created)])
@pytest.mark.parametrize(
    "modes", ["nfs nfs", *map(full, ["uncached uncached", "strict nfs", "nfs strict", "afs nfs"])]
)
def test_another_mount_writes_at_each_step_of_resending(modes, prepare, commits_late):
    """Its write survives. The other data is restored, or fsync(2) reports the loss."""
    was_last = False

    async def scene(stage: Stage) -> None:
        nonlocal was_last
        user = await stage.mount("c0", modes.split()[0])
        other = await stage.mount("c1", modes.split()[1])
        file = await prepare(user)
        await other.look(PATH)
        cut_the_power(stage)
        await trio.sleep(5)
        waiting, errors = trio.CancelScope(), []

        async def fsync() -> None:
            try:
                await file.fsync()
            except TideError as error:
                errors.append(error)
            waiting.cancel()

        async def delay_the_commit() -> None:
            await stage.seen("c1>", "WriteChunk")
            with stage.kept_back("c1", "m1"):
                await trio.sleep(4)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(fsync)
            with waiting:
                for _ in range(step):
                    await stage.seen("c0>")
            was_last = waiting.cancelled_caught
            with ExitStack() as cut:
                for server in stage.cluster.servers():
                    cut.enter_context(stage.kept_back("c0", server.host))
                if commits_late:
                    nursery.start_soon(delay_the_commit)
                nursery.start_soon(overwrite, other)
                await trio.sleep(2)
        _, found = await (await stage.mount("c9")).read_all(PATH)
        assert found[len(OLD) :][:3] == b"new"
        assert all("lost power" in error.detail for error in errors)
        assert errors or found == OLD + b"new" + TAIL[3:]
        assert not (was_last and errors)

    step = 0
    while not was_last:
        play(scene)
        step += 1


@pytest.mark.parametrize(("mode", "is_reported"), [("nfs", True), ("strict", False)])
def test_resending_beside_another_writer_needs_leases(mode, is_reported):
    async def scene(stage: Stage) -> None:
        user, other = await stage.mount("c0", mode), await stage.mount("c1", mode)
        file = await overwritten(user)
        await file.fsync()
        still_open = await other.open(PATH)
        await still_open.write(0, b"o")
        await still_open.fsync()
        expected = await overwrite(user)
        await other.look(PATH)
        cut_the_power(stage)
        if is_reported:
            with pytest.raises(TideError, match="lost power"):
                await file.fsync()
        await file.fsync()
        if not is_reported:
            await assert_one_copy(stage, file, expected)

    play(scene)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mode", "prepare"),
    [("strict", overwritten), ("nfs", overwritten), ("afs", appended), ("coda", appended)],
)
def test_a_second_power_loss_at_each_step_of_resending(mode, prepare):
    was_last = False

    async def scene(stage: Stage) -> None:
        nonlocal was_last
        file = await prepare(await stage.mount("c0", mode))
        await (await stage.mount("c1")).look(PATH)
        cut_the_power(stage)
        await trio.sleep(5)
        waiting = trio.CancelScope()

        async def fsync() -> None:
            await file.fsync()
            waiting.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(fsync)
            with waiting:
                for _ in range(step):
                    await stage.seen("c0")
            was_last = waiting.cancelled_caught
            with stage.kept_back("c0", "m1"):
                cut_the_power(stage)
                await trio.sleep(3)
        cut_the_power(stage)
        await trio.sleep(5)
        assert (await (await stage.mount("c9")).read_all(PATH))[1] == OLD + TAIL

    step = 0
    while not was_last:
        play(scene)
        step += 1
