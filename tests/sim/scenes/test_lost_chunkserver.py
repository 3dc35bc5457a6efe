"""Mounts take turns on one file, and a chunkserver is lost for good.

In the random runs each chunkserver returns, which ends the wait of a mount that remembers outdated
replicas.
"""

import os
import random

import pytest
import trio
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import KIB
from tidefs.fs.messages.snapshots import CreateSnapshot
from tidefs.tests.tiers import seeds

from ..harness.checkers.disconnection import met_servers
from ..harness.stage import play
from .open_tails import LOG
from .outage_scenes import APPEND, contents, save

SIZE = 256 * KIB
TURNS = 14


async def write(user, chance, expected):
    offset = chance.choice((len(expected), chance.randrange(SIZE)))
    data = chance.randbytes(chance.choice((1, 3 * KIB, 40 * KIB)))
    file = await user.open(LOG)
    await file.write(offset, data)
    expected += bytes(max(0, offset - len(expected)))
    expected[offset : offset + len(data)] = data
    return file


async def append(user, chance, expected):
    data = chance.randbytes(chance.choice((1, 3 * KIB)))
    file = await user.open(LOG, APPEND)
    await file.write(len(expected), data)
    expected += data
    return file


async def truncate(user, chance, expected):
    size = chance.choice((0, len(expected) // 2, chance.randrange(SIZE), chance.randrange(SIZE)))
    file = await user.open(LOG)
    await file.truncate(size)
    expected[:] = expected[:size].ljust(size, b"\0")
    return file


async def read(user, chance, expected):
    file = await user.open(LOG, os.O_RDONLY)
    assert await file.read(0, len(expected) + 1) == expected
    return file


async def snapshot(user, chance, expected):
    await user.vfs.core.meta.call(CreateSnapshot(ROOT, b"%x" % chance.getrandbits(64)))
    return await user.open(LOG)


CALLS = write, write, write, append, append, truncate, truncate, read, snapshot


@pytest.mark.parametrize("seed", seeds(20, quick=1))
@pytest.mark.parametrize("mode", ["strict", "nfs", "afs", "coda", "uncached"])
def test_each_call_returns(mode, seed):
    chance = random.Random(f"{mode} {seed}")
    replicas = chance.choice((2, 3))

    async def scene(stage):
        users = {host: await stage.mount(host, mode) for host in ("c0", "c1")}
        await trio.sleep(5)
        expected = bytearray(chance.randbytes(SIZE))
        await save(users["c0"], LOG, bytes(expected))
        lost_at = chance.randrange(2, TURNS - 2)
        for turn in range(TURNS):
            if turn == lost_at:
                holders = [server for server in stage.cluster.chunkservers if server.chunks()]
                chance.choice(holders or stage.cluster.chunkservers).stop(machine=True)
            host = chance.choice(list(users))
            file = await chance.choice(CALLS)(users[host], chance, expected)
            if chance.random() < 0.3:
                await file.fsync()
            await file.close()
            await met_servers(stage.cluster, host)  # mode coda logs a change that has to wait
            await trio.sleep(chance.choice((0, 0, 0, 3, 12)))
        for user in users.values():
            assert await contents(user, LOG) == expected

    play(scene, chunkservers=chance.choice((3, replicas + 1)), replicas=replicas)
