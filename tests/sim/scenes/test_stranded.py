"""While a call waits for chunkservers, it holds nothing that another mount needs."""

import os

import pytest
import trio
from tidefs.fs.limits import KIB, MIB, RECALL_READ_MS

from ..harness.stage import play
from ..workloads.stranded import STRANDED_CALLS, strand_calls
from .outage_scenes import A, save


def test_colleagues_work_beside_a_stranded_read():
    play(lambda stage: strand_calls(stage, 0, "strict", ("read",)))


@pytest.mark.full
@pytest.mark.crossed
@pytest.mark.parametrize("call", STRANDED_CALLS)
@pytest.mark.parametrize("mode", ["strict", "nfs", "uncached", "afs", "coda"])
@pytest.mark.parametrize("seed", range(2))
def test_colleagues_work_beside_a_stranded_call(seed, mode, call):
    play(lambda stage: strand_calls(stage, seed, mode, (call,)))


async def reader_and_writer(stage):
    writer, reader = await stage.mount("c0"), await stage.mount("c1")
    await save(writer, A, b"0" * MIB)
    return await reader.open(A, os.O_RDONLY), await writer.open(A, os.O_WRONLY)


def test_a_revoked_read_returns_no_data_of_its_old_lease():
    async def scene(stage):
        read, written = await reader_and_writer(stage)
        found = []

        async def read_late():
            found.append(await read.read(0, 4 * KIB))

        async with trio.open_nursery() as nursery:
            with stage.kept_back(stage.cluster.chunkservers[0].host, "c1"):
                nursery.start_soon(read_late)
                await trio.sleep(0.1)
                await written.write(0, b"1" * 4 * KIB)
                await written.fsync()
                assert not found
        assert found == [b"1" * 4 * KIB]

    play(scene)


def test_a_busy_writer_does_not_starve_a_slow_reader():
    async def scene(stage):
        read, written = await reader_and_writer(stage)

        async def write_on():
            while True:
                await written.write(0, b"1" * 4 * KIB)
                await trio.sleep(0.1)

        async def delay_replies():
            while True:
                await stage.seen("c1>" + server, "Read")
                with stage.kept_back(server, "c1"):
                    await trio.sleep(2 * RECALL_READ_MS / 1000)

        server = stage.cluster.chunkservers[0].host
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write_on)
            await trio.sleep(1)
            nursery.start_soon(delay_replies)
            with trio.fail_after(10 * RECALL_READ_MS / 1000):
                assert await read.read(0, 4 * KIB) == b"1" * 4 * KIB
            nursery.cancel_scope.cancel()

    play(scene)
