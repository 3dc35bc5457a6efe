"""Bounds for the cases of `round_trips.py`, on simulated time and without a kernel."""

import os
import random

import pytest
import trio
from tidefs.fs.limits import KIB, MIB
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.scenes.distant import directory, measured, mount_far, read_file, write_files

pytestmark = pytest.mark.smoke

SAMPLES = directory(b"samples", [100_000] * 160)


def cost_of(files, work, known=()):
    """The lookup of the path ``known`` is not counted."""
    costs = []

    async def scene(stage):
        await write_files(await stage.mount("maker", "nfs"), files)
        user = await mount_far(stage)
        await user.look(known)
        with measured(user) as cost:
            await work(user)
        costs.append(cost)

    play(scene)
    return costs[0]


def reading(files, paths, threads=1):
    async def work(user):
        left = iter(paths)

        async def read():
            for path in left:
                await read_file(user, path, files[path])

        await user.entries(paths[0][:-1])
        async with trio.open_nursery() as nursery:
            for _ in range(threads):
                nursery.start_soon(read)

    return cost_of(files, work)


def test_read():
    files = directory(b"large", [48 * MIB])
    cost = cost_of(files, lambda user: read_file(user, *files, 48 * MIB), *files)
    assert cost.serial <= 16
    assert cost.requests.total() <= 64
    assert cost.received_bytes <= 49 * MIB


def test_read_rdwr():
    files = directory(b"large", [16 * MIB])
    cost = cost_of(
        files, lambda user: read_file(user, *files, 4 * MIB, os.O_RDWR, 32 * KIB), *files
    )
    assert cost.serial <= 8
    assert cost.requests.total() <= 24
    assert cost.received_bytes <= 12 * MIB


def test_in_order():
    cost = reading(SAMPLES, [*SAMPLES])
    assert cost.serial <= 22
    assert cost.requests.total() <= len(SAMPLES) + 10
    assert cost.received_bytes == sum(SAMPLES.values())


def test_shuffled():
    cost = reading(SAMPLES, random.Random(1).sample([*SAMPLES], len(SAMPLES)), threads=8)
    assert cost.serial <= 25
    assert cost.requests.total() <= len(SAMPLES) + 10
    assert cost.received_bytes == sum(SAMPLES.values())


def test_import():
    """Four fifths of the modules of each package, in another order than that of the listing."""
    draw, files, paths = random.Random(1), {}, []
    for count in 40, 27, 13, 10, 4:
        sizes = [round(KIB * 2 ** draw.uniform(0, 6)) for _ in range(count)]
        files |= (package := directory(b"package%d" % count, sizes))
        paths += draw.sample([*package], count * 4 // 5)
    cost = reading(files, paths)
    assert cost.serial <= 20
    assert cost.requests.total() <= 50


def test_copy_photos():
    async def work(user):
        await write_files(user, directory(b"photos", [3 * MIB] * 8))
        await user.sync_directory(())

    cost = cost_of({}, work)
    assert cost.serial <= 12
    assert cost.requests.total() <= 24
