"""A write in mode ``uncached`` applies once, whatever happens before it returns."""

import pytest
import trio
from tidefs.chunkserver.storage.receipts import Receipts
from tidefs.fs.errors import TideError
from tidefs.fs.limits import CHECKSUM_BLOCK_BYTES, SESSION_LEASE_MS
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.mutations.mutation import nothing, patching
from tidefs.tests.sim.scenes.synced_files import (
    NEW,
    OLD,
    PATH,
    SIZE,
    read_on_new_mount,
    synced_file,
)

OTHER = b"c" * SIZE


def test_a_resent_write_applies_once():
    seen = []

    async def scene(stage):
        here, there = await stage.mount("c0", "uncached"), await stage.mount("c1", "uncached")
        ours = await here.create((b"file",), 0o644)
        await ours.write(0, b"0" * CHECKSUM_BLOCK_BYTES)
        await ours.fsync()
        theirs = await there.open((b"file",))
        (server,) = stage.cluster.chunkservers
        async with trio.open_nursery() as nursery:
            stage.cluster.network.block(server.host, "c0", hold=False)
            nursery.start_soon(ours.write, 0, b"1" * CHECKSUM_BLOCK_BYTES)
            await stage.seen(f"{server.host}>c0 lost", "reply#")
            seen.append(await theirs.read(0, 1))
            await theirs.write(0, b"2" * CHECKSUM_BLOCK_BYTES)
            seen.append(await theirs.read(0, 1))
            stage.cluster.network.open(server.host, "c0")
            stage.restart(server)
        seen.append(await theirs.read(0, 1))

    play(scene)
    assert b"".join(seen) in (b"122", b"021", b"022")


async def overwrite(stage, file):
    await file.write(0, OTHER)
    stage.restart(stage.cluster.chunkservers[0])
    await file.write(0, OTHER)
    return OTHER + 2 * NEW


async def shorten(stage, file):
    await file.truncate(SIZE)
    return NEW


async def empty(stage, file):
    await file.truncate(0)
    return b""


async def rewrite(stage, file):
    await file.truncate(0)
    await file.write(0, OTHER)
    return OTHER


@pytest.mark.parametrize("change", [overwrite, shorten, empty, rewrite])
@pytest.mark.parametrize("is_reply_lost", [False, True])
def test_data_that_was_read_stays_replaced(change, is_reply_lost):
    async def scene(stage):
        _, ours = await synced_file(stage, "uncached", 2 * OLD)
        theirs = await (await stage.mount("c1", "uncached")).open(PATH)
        network, link = stage.cluster.network, ("s1", "c0") if is_reply_lost else ("c0", "m1")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ours.write, 0, 3 * NEW)
            await stage.seen("c0>s1", "WriteChunk#")
            network.block(*link, hold=not is_reply_lost)
            assert await theirs.read(0, 3 * SIZE) == 2 * NEW
            expected = await change(stage, theirs)
            network.open(*link)
            stage.restart(stage.cluster.chunkservers[0])
        assert await read_on_new_mount(stage) == expected

    play(scene)


@pytest.mark.parametrize("change", [shorten, empty])
def test_a_write_after_a_truncation_is_complete(change):
    async def scene(stage):
        _, ours = await synced_file(stage, "uncached", 2 * OLD)
        await change(stage, await (await stage.mount("c1", "uncached")).open(PATH))
        await ours.write(0, 2 * NEW)
        assert await read_on_new_mount(stage) == 2 * NEW

    play(scene)


async def failing_write(file, cause):
    with pytest.raises(TideError, match=cause):
        await file.write(0, NEW)


def test_a_write_fails_if_its_only_replica_dies_between_the_data_and_the_receipt():
    async def scene(stage):
        _, ours = await synced_file(stage, "uncached")
        theirs = await (await stage.mount("c1", "uncached")).open(PATH)
        async with trio.open_nursery() as nursery:
            stage.cluster.network.block("s1", "c0", hold=False)
            with patching(Receipts, "add", nothing)():
                nursery.start_soon(failing_write, ours, "interrupted on every replica")
                await stage.seen("s1>c0 lost", "reply#")
            with stage.kept_back("c0", "m1"):
                stage.restart(stage.cluster.chunkservers[0])
                assert await theirs.read(0, 1) == b"b"
                await theirs.write(0, b"c" * SIZE)
            stage.cluster.network.open("s1", "c0")
        assert await theirs.read(0, 1) == b"c"

    play(scene)


def test_a_write_applies_once_across_the_expiry_of_its_session():
    async def scene(stage):
        _, ours = await synced_file(stage, "uncached")
        theirs = await (await stage.mount("c1", "uncached")).open(PATH)
        async with trio.open_nursery() as nursery:
            stage.cluster.network.block("s1", "c0", hold=False)
            nursery.start_soon(ours.write, 0, NEW)
            await stage.seen("s1>c0 lost", "reply#")
            with stage.kept_back("c0", "m1"):
                assert await theirs.read(0, 1) == b"b"
                await theirs.write(0, b"c" * SIZE)
                await trio.sleep(3 * SESSION_LEASE_MS / 1000)
            stage.cluster.network.open("s1", "c0")
        assert await theirs.read(0, 1) == b"c"

    play(scene)
