"""A call that began under a lock, and still waited when the lock was lost, changes nothing."""

import os
from contextlib import suppress

import pytest
import trio
from tidefs.client.vfs.interface import LockRange
from tidefs.fs.errors import TideError
from tidefs.fs.limits import LOCK_END

from ..harness.stage import play

PATH = (b"counter",)
WHOLE = LockRange(True, 0, LOCK_END, 1)
CALLS = {
    "write": (0, lambda file: file.write(0, b"35")),
    "append": (os.O_APPEND, lambda file: file.write(2, b"0")),
    "truncate": (0, lambda file: file.truncate(1)),
    "punch": (0, lambda file: file.make_hole(0, 1, extend=False)),
}


async def increment(file):
    await file.lock(1, WHOLE, wait=True, flock=True)
    value = int(await file.read(0, 10))
    await file.write(0, b"%d" % (value + 1))
    await file.unlock(1, 0, LOCK_END, flock=True)


@pytest.mark.parametrize("mode", ["strict", "nfs", "uncached"])
@pytest.mark.parametrize("name", CALLS)
def test_a_waiting_call_undoes_no_update_of_later_holders(name, mode):
    """In ``strict``, the write waits for a write lease, so the expiry finds no data to drop."""
    flags, call = CALLS[name]
    found = []

    async def attempt(file):
        with suppress(TideError):
            await call(file)
        with suppress(TideError):
            await file.close()

    async def scene(stage):
        users = [await stage.mount(f"c{number}", mode) for number in range(3)]
        first = await users[0].create(PATH, 0o644)
        await first.write(0, b"34")
        await first.fsync()
        second, paused = await users[1].open(PATH), await users[2].open(PATH, os.O_RDWR | flags)
        await paused.lock(1, WHOLE, wait=True, flock=True)
        assert await paused.read(0, 10) == b"34"
        async with trio.open_nursery() as nursery:
            with stage.kept_back("c2", "m1"):
                nursery.start_soon(attempt, paused)
                await increment(second)
                await increment(first)
        await trio.sleep(5)
        await second.lock(1, WHOLE, wait=True, flock=True)
        found.append(await second.read(0, 10))

    play(scene)
    assert found == [b"36"]
