"""An append reaches the file once, despite signals, slow links and other appenders."""

import os
from functools import partial

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.servers.future import settled
from tidefs.client.vfs.interface import LockRange
from tidefs.fs.limits import KIB, LOCK_END
from tidefs.tests.cancellation import cancelled_at_each_step
from tidefs.tests.tiers import full

from ..harness.stage import Stage, play
from .outage_scenes import APPEND, A, buffering, contents, line, outage

PATH = (b"log",)
WHOLE = LockRange(True, 0, LOCK_END, 1)


@pytest.mark.full
@pytest.mark.crossed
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
        assert user.vfs.core.meta.is_linked, "offline, locks exclude no other mount"
        await trio.sleep(3)
        assert (await other.read_all(PATH))[1] == expected

    for cancelled in cancelled_at_each_step():
        play(partial(scene, cancelled))


@pytest.mark.full
@pytest.mark.crossed
@pytest.mark.parametrize("size", [full(1), 80 * KIB])
@pytest.mark.parametrize("slow", ["c0", full("c0 c1")])
def test_a_link_becomes_slow_at_each_step_of_two_appends(slow, size):
    was_last = False

    async def scene(stage: Stage) -> None:
        nonlocal was_last
        users = [await stage.mount(host, "coda") for host in ("c0", "c1")]
        other = await stage.mount("c2")
        file = await other.create(PATH, 0o644)
        await file.write(0, line(b"o", size))
        await file.close()
        files = [await user.open(PATH, os.O_WRONLY | os.O_APPEND) for user in users]
        done = []

        async def append(file, record) -> None:
            await file.write(size, record)
            await file.close()
            done.append(record)

        def order(wanted) -> None:
            for host in slow.split():
                stage.cluster.mounts[host].disconnection.order(wanted)

        stage.nursery.start_soon(append, files[0], b"a\n")
        stage.nursery.start_soon(append, files[1], b"b\n")
        for _ in range(step):
            await stage.seen(">", "c")
        was_last = len(done) == 2
        order(Order.WEAK)
        await trio.sleep(3)
        has_returned = b"a\n" in done
        order(Order.NONE)
        await trio.sleep(20)
        assert (await other.read_all(PATH))[1][size:] in (b"a\nb\n", b"b\na\n")
        assert has_returned

    step = 0
    while not was_last:
        play(scene)
        step += 1


def reintegrated_beside(mode, pause_s, size):
    """The names of the files that have an offline append, which was sent beside other appends."""
    names = []

    async def scene(stage: Stage) -> None:
        user, other = await stage.mount("c0", "coda"), await stage.mount("c1", mode)
        file = await other.create(PATH, 0o644)
        await file.write(0, line(b"o", size))
        await file.close()
        ours, theirs = [await one.open(PATH, os.O_WRONLY | os.O_APPEND) for one in (user, other)]
        parts = stage.cluster.mounts["c0"].disconnection
        parts.order(Order.DISCONNECT)
        await ours.write(size, b"a\n")
        await ours.close()
        parts.order(Order.NONE)
        count = 0
        while parts.local.log:
            await theirs.write(size + 2 * count, b"b\n")
            count += 1
            await trio.sleep(pause_s)
        await theirs.close()
        reader = await stage.mount("c9")
        assert (await reader.read_all(PATH))[1].count(b"b") == count
        for entry in await reader.entries(()):
            if entry.name.startswith(PATH[0]):
                names.extend([entry.name] * (await reader.read_all((entry.name,)))[1].count(b"a"))
        assert parts.local.conflicts.is_empty == (names == [PATH[0]])

    play(scene)
    return names


@pytest.mark.parametrize("size", [1, 80 * KIB])
@pytest.mark.parametrize("pause_s", [full(0.002), 0.03])
@pytest.mark.parametrize("mode", ["nfs", "uncached", *map(full, ["strict", "afs", "coda"])])
def test_an_offline_append_merges_beside_a_busy_appender(mode, pause_s, size):
    assert reintegrated_beside(mode, pause_s, size) == [PATH[0]]


@pytest.mark.parametrize("syncs", [False, True])
def test_an_append_that_waits_behind_a_buffered_one_follows_it_to_the_new_end(syncs):
    async def scene(stage: Stage) -> None:
        user, other = await buffering(stage, size=20 * KIB, end=b"\n"), await stage.mount("c1")
        theirs, ours = await other.open(A, APPEND), await user.open(A, APPEND)
        await theirs.write(0, b"<0>\n")
        await theirs.fsync()
        await trio.sleep(1)
        await ours.write(0, b"<1>\n")
        await ours.fsync()
        await ours.write(0, b"<buffered>\n")  # under the append lock, because c1 also writes
        assert user.vfs.core.write_back.is_any
        async with trio.open_nursery() as nursery, outage(stage):
            if syncs:
                nursery.start_soon(ours.fsync)
                await trio.sleep(0.001)
            stage.break_connections("c0", "m1")  # so the mount buffers nothing more
            await trio.sleep(0.001)
            nursery.start_soon(ours.write, 0, b"<waiting>\n")
            await theirs.write(0, b"<2>\n")
            await theirs.fsync()
        await ours.fsync()
        assert (await contents(other, A))[20 * KIB :] == b"<0>\n<1>\n<2>\n<buffered>\n<waiting>\n"

    play(scene)
