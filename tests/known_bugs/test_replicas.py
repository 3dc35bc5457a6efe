"""Known bugs of data on chunkservers, which ``tidefs stress`` excuses."""

import pytest
import trio
from tidefs.fs.errors import TideError
from tidefs.fs.limits import GIB, KIB
from tidefs.tests.sim.stage import play
from tidefs.tests.sim.test_full_replicas import fill

PATH = (b"file",)
SIZE = 64 * KIB
OLD, NEW = b"a" * SIZE, b"b" * SIZE
SETTLED_S = 60


def known_bug(reason):
    """An assertion within a scene raises an exception group, so only the last one is expected."""
    return pytest.mark.xfail(strict=True, raises=AssertionError, reason=reason)


async def synced_file(stage, mode, data=OLD):
    user = await stage.mount("c0", mode)
    await trio.sleep(10)  # all chunkservers register
    file = await user.create(PATH, 0o644)
    await file.write(0, data)
    await file.fsync()
    return user, file


async def read_on_new_mount(stage):
    return (await (await stage.mount("c9")).read_all(PATH))[1]


async def store(file, offset, data):
    await file.write(offset, data)
    await file.fsync()


@known_bug("a mount reserves quota for buffered data, but no space")
def test_closed_data_survives_when_the_disks_fill_up():
    lost = []

    async def scene(stage):
        (server,) = stage.cluster.chunkservers
        server.disk.capacity_bytes = 100 * GIB
        _, file = await synced_file(stage, "strict")
        await store(file, 0, OLD)
        await trio.sleep(1)
        fill(server)
        try:
            await file.write(SIZE, NEW)
            await file.close()
        except TideError:
            return  # a refusal is right too
        await trio.sleep(SETTLED_S)
        server.disk.capacity_bytes += GIB
        await trio.sleep(SETTLED_S)
        lost.append(await read_on_new_mount(stage) != OLD + NEW)

    play(scene)
    assert not any(lost)
