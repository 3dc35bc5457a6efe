"""An append reaches the file once, wherever a signal ends the call that publishes it."""

import os
from functools import partial

import pytest
import trio
from tidefs.client.servers.future import settled
from tidefs.client.vfs.interface import LockRange
from tidefs.fs.limits import KIB, LOCK_END
from tidefs.tests.cancellation import cancelled_at_each_step
from tidefs.tests.tiers import full

from .stage import Stage, play

PATH = (b"log",)
WHOLE = LockRange(True, 0, LOCK_END, 1)


@pytest.mark.parametrize("size", [1, full(80 * KIB)])
@pytest.mark.parametrize("call", ["fsync", *map(full, ["flush", "lock", "unlock"])])
@pytest.mark.parametrize("mode", ["afs", full("coda")])
def test_a_publication_that_is_cancelled_at_each_step(mode, call, size):
    async def scene(cancelled, stage: Stage) -> None:
        user, other = await stage.mount("c0", mode), await stage.mount("c1")
        expected = b"o" * size
        file = await other.create(PATH, 0o644)
        await file.write(0, expected)
        await file.close()
        file = await user.open(PATH, os.O_RDWR | os.O_APPEND)
        if call == "unlock":
            await file.lock(1, WHOLE, wait=True, flock=True)
        await other.look(PATH)
        await settled(user.vfs.write(file.handle, len(expected), b"record", append=True))
        expected += b"record"
        with cancelled:
            if call == "fsync":
                await file.fsync()
            elif call == "flush":
                await settled(user.vfs.flush(file.handle))
            elif call == "lock":
                await file.lock(1, WHOLE, wait=True, flock=True)
            else:
                await file.unlock(1, 0, LOCK_END, flock=True)
        await file.close()
        await trio.sleep(3)
        assert (await other.read_all(PATH))[1] == expected

    for cancelled in cancelled_at_each_step():
        play(partial(scene, cancelled))
