"""Mounts with a disk cache: their requests, and when their checksums end."""

import os
import random

import pytest
import trio
from tidefs.client.servers import disk_cache
from tidefs.fs.chunk_blocks import BLOCK_BYTES
from tidefs.fs.limits import DISK_CACHE_BYPASS_MS
from tidefs.fs.messages.meta import GetLayout
from tidefs.tests.depth import deep

from ..harness.stage import play

FILE = (b"data",)
DATA = random.Random(1).randbytes(9 * BLOCK_BYTES + 1000)
PAGED = pytest.mark.parametrize("mode", ["strict", "nfs"])


def asked(user):
    counts = user.vfs.core.meta.counters.round_trips
    return counts["ReadChunk"], counts["LocateChunk"]


def cache_of(user):
    return user.vfs.core.backend.chunks._reader._cached._cache


async def read(user):
    """Read the file, past the cache in memory."""
    if file := user.vfs.core.files.peek((await user.look(FILE)).inode):
        file.drop_clean()
    return (await user.read_all(FILE))[1]


async def write(user, offset, data):
    file = await user.open(FILE)
    await file.write(offset, data)
    await file.fsync()
    await file.close()


async def location_of(user):
    request = GetLayout((await user.look(FILE)).inode, 0, 1, write=False)
    return (await user.vfs.core.meta.call(request)).chunks[0]


def play_warm(scene, mode):
    """Call ``scene(stage, user, other)`` with a new mount, after another has cached the file."""

    async def warm(stage):
        stage.cluster.cache_files.faults_in = 0
        other = await stage.mount("other", "nfs")
        await (await other.create(FILE, 0o644)).close()
        await write(other, 0, DATA)
        assert await read(other) == DATA
        assert asked(other)[1] == 0, "an empty cache needs no checksums"
        await cache_of(other).flush()
        await scene(stage, await stage.mount("user", mode), other)

    play(warm, disk_cache=True)


@pytest.mark.parametrize("mode", ["strict", "nfs", "afs", "coda", "uncached"])
def test_a_new_mount_requests_only_the_checksums(mode):
    async def scene(stage, user, other):
        assert await read(user) == DATA
        reads, checksums = asked(user)
        assert (bool(reads), checksums) == ((True, 0) if mode == "uncached" else (False, 1))

    play_warm(scene, mode)


@PAGED
def test_concurrent_reads_share_one_request(mode):
    async def scene(stage, user, other):
        file = await user.open(FILE, os.O_RDONLY)
        async with trio.open_nursery() as nursery:
            for offset in range(0, len(DATA), BLOCK_BYTES):
                nursery.start_soon(file.read, offset, BLOCK_BYTES)
        assert asked(user) == (0, 1)

    play_warm(scene, mode)


@PAGED
def test_an_overwrite_costs_one_block(mode):
    async def scene(stage, user, other):
        await read(user)
        await write(other, 200_000, b"x" * 4096)
        assert await read(user) == DATA[:200_000] + b"x" * 4096 + DATA[204_096:]
        assert (asked(user), cache_of(user).counters.miss_bytes) == ((1, 2), BLOCK_BYTES)

    play_warm(scene, mode)


@PAGED
def test_an_old_block_that_returns_after_a_failed_write_back_is_a_miss(mode):
    async def scene(stage, user, other):
        await write(other, 0, b"new")
        for _ in range(2):
            assert await read(user) == b"new" + DATA[3:]
            await cache_of(user).flush()
            stage.cluster.cache_files.lose_writes()
        assert cache_of(user).counters.miss_bytes == 2 * BLOCK_BYTES

    play_warm(scene, mode)


@PAGED
@pytest.mark.parametrize("seed", range(deep(2)))
def test_reads_follow_the_writes_truncations_and_holes_of_both_mounts(mode, seed):
    async def scene(stage, user, other):
        chance, model = random.Random(seed), bytearray(DATA)
        for _ in range(20):
            file = await chance.choice((user, other)).open(FILE)
            at, length = chance.randrange(len(model)), chance.choice((1, 5000, 140_000))
            match chance.randrange(4):
                case 0:  # leaves a pending truncation in the chunk
                    await file.truncate(at)
                    await file.truncate(len(model))
                    model[at:] = bytes(len(model) - at)
                case 1:
                    await file.make_hole(at, length, extend=False)
                    model[at : at + length] = bytes(len(model[at : at + length]))
                case kind:
                    at, data = at if kind == 2 else len(model), chance.randbytes(length)
                    await file.write(at, data)
                    model[at : at + length] = data
            await file.fsync()
            await file.close()
            assert await read(user) == model
        assert cache_of(user).counters.hit_bytes > len(DATA)

    play_warm(scene, mode)


@pytest.mark.parametrize("writer", ["user", "other"])
def test_checksums_that_a_write_overtakes_are_ignored(writer):
    async def scene(stage, user, other):
        changer = user if writer == "user" else other
        file = await changer.open(FILE)
        await file.write(9, DATA[9:10])  # the chunk version does not change after this grant
        await file.fsync()
        chunks, location = user.vfs.core.backend.chunks, await location_of(user)
        locate, answered, released = chunks._reader._cached._locate, trio.Event(), trio.Event()

        async def locate_slowly(location):
            reply = await locate(location)
            chunks._reader._cached._locate = locate
            answered.set()
            await released.wait()
            return reply

        chunks._reader._cached._locate = locate_slowly
        async with trio.open_nursery() as nursery:
            nursery.start_soon(chunks.read, location, 5 * BLOCK_BYTES, 3)
            await answered.wait()
            await file.write(0, b"new")
            await file.fsync()
            if changer is other:
                await (await user.open(FILE)).read(len(DATA) - 1, 1)
            released.set()
        assert b"".join(await chunks.read(location, 0, 3)) == b"new"

    play_warm(scene, "nfs")


def test_a_reader_waits_for_a_slower_disk(monkeypatch):
    async def scene(stage, user, other):
        files, location = stage.cluster.cache_files, await location_of(user)
        files.parts.clear()
        monkeypatch.setattr(disk_cache, "DISK_CACHE_QUEUE_BYTES", 2 * BLOCK_BYTES)

        async def read_block(offset):
            await user.vfs.core.backend.chunks.read(location, offset, BLOCK_BYTES)
            assert cache_of(user)._queued_bytes <= 2 * BLOCK_BYTES

        async with trio.open_nursery() as nursery:
            for offset in range(0, len(DATA), BLOCK_BYTES):
                nursery.start_soon(read_block, offset)
        await cache_of(user).flush()
        assert [one[: len(DATA)] for one in files.parts.values()] == [DATA]

    play_warm(scene, "strict")


@pytest.mark.parametrize(
    ("fault", "value", "reason"), [("faults_in", 1, "Input/output"), ("delay_max_s", 1e9, "took")]
)
def test_a_failing_disk_is_bypassed_for_a_minute(fault, value, reason):
    async def scene(stage, user, other):
        setattr(stage.cluster.cache_files, fault, value)
        assert await read(user) == await read(user) == DATA
        assert reason in cache_of(user).trouble
        setattr(stage.cluster.cache_files, fault, 0)
        await trio.sleep(DISK_CACHE_BYPASS_MS / 1000)
        reads, _ = asked(user)
        assert await read(user) == DATA
        assert asked(user) == (reads, 1)
        assert (cache_of(user).trouble, cache_of(user).counters.bypasses) == ("", 1)

    play_warm(scene, "strict")
