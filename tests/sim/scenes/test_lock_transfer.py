"""The servers' locks of a `coda` mount that is not fully connected."""

import os
from contextlib import suppress
from itertools import repeat

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import AGEING_MS, Order
from tidefs.client.vfs.interface import LockRange
from tidefs.fs.errors import TideError
from tidefs.fs.limits import LOCK_END

from ..harness.stage import Stage, play

PATH = (b"log",)
WHOLE = LockRange(True, 0, LOCK_END, 1)


def test_a_weakly_connected_mount_releases_its_append_lock():
    waiting = trio.CancelScope(relative_deadline=5)

    async def scene(stage: Stage) -> None:
        user, other = await stage.mount("c0", "coda"), await stage.mount("c1")
        await (await other.create(PATH, 0o644)).close()
        ours, theirs = [await one.open(PATH, os.O_WRONLY | os.O_APPEND) for one in (user, other)]
        await ours.write(0, b"a")
        stage.nursery.start_soon(ours.fsync)
        await stage.seen("c0>", "SetLock")
        stage.cluster.mounts["c0"].disconnection.order(Order.WEAK)
        with waiting:
            await theirs.write(0, b"b")

    play(scene)
    assert not waiting.cancelled_caught


async def keep_appending(user, pause_s, names):
    for name in names:
        with suppress(TideError):
            await (await user.create((name,), 0o644)).close()
        file = await user.open((name,), os.O_WRONLY | os.O_APPEND)
        await file.write((await file.attributes()).size, b"x")
        await file.close()
        await trio.sleep(pause_s)


@pytest.mark.full
def test_a_busy_mount_reconnects():
    was_connected = False

    async def scene(stage: Stage) -> None:
        nonlocal was_connected
        user = await stage.mount("c0", "coda")
        parts = stage.cluster.mounts["c0"].disconnection
        await user.entries(())
        parts.order(Order.DISCONNECT)
        await keep_appending(user, 0, PATH)
        parts.order(Order.NONE)
        with trio.move_on_after(4):
            await keep_appending(user, 0.002, repeat(PATH[0]))
        was_connected = user.vfs.core.meta.is_linked

    play(scene)
    assert was_connected


@pytest.mark.parametrize("order", [Order.WEAK, Order.DISCONNECT])
def test_the_next_holder_gets_the_data_with_a_lock_that_was_released_offline(order):
    async def scene(stage: Stage) -> None:
        user, other = await stage.mount("c0", "coda"), await stage.mount("c1")
        parts = stage.cluster.mounts["c0"].disconnection
        await user.entries(())
        ours = await user.create(PATH, 0o644)
        await ours.lock(1, WHOLE, wait=True, flock=True)
        await ours.write(0, b"a")
        parts.order(order)
        await ours.unlock(1, 0, LOCK_END, flock=True)
        stage.nursery.start_soon(keep_appending, user, 5, [b"%d" % one for one in range(6)])
        if order is Order.DISCONNECT:
            await trio.sleep(2)
            parts.order(Order.NONE)
        theirs = await other.open(PATH)
        with trio.fail_after(AGEING_MS / 1000 + 10):
            await theirs.lock(2, WHOLE, wait=True, flock=True)
        assert await theirs.read(0, 9) == b"a"

    play(scene)


def test_a_weakly_connected_mount_retains_a_lock_that_is_in_use():
    async def scene(stage: Stage) -> None:
        user, other = await stage.mount("c0", "coda"), await stage.mount("c1")
        ours, theirs = await user.create(PATH, 0o644), await other.open(PATH)
        await ours.lock(1, WHOLE, wait=True, flock=False)
        stage.cluster.mounts["c0"].disconnection.order(Order.WEAK)
        await trio.sleep(5)
        assert await theirs.in_the_way(2, WHOLE)

    play(scene)
