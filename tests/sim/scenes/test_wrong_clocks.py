"""Files get the correct time, whichever member leads and whatever a clock shows."""

import os

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.attributes import Kind

from ..harness.ports import EPOCH_NS
from ..harness.stage import Stage, play
from ..harness.user import settled
from .outage_scenes import APPEND, cut_off, save, write

SECOND = 10**9
YEAR_S = 365 * 86_400


def test_files_get_the_time_of_most_metaservers():
    async def scene(stage: Stage) -> None:
        user = await stage.mount("c0", "nfs")
        await trio.sleep(5)  # until all members have reported their supported version
        wrong = stage.leader()
        wrong.clock.wall_offset_s = 12 * YEAR_S

        async def check(name: bytes) -> None:
            made = await user.mknod((name,), Kind.FILE, 0o644)
            error_ns = made.ctime_ns - EPOCH_NS - int(trio.current_time() * SECOND)
            assert abs(error_ns) < SECOND, name

        await check(b"it leads")
        wrong.stop(machine=False)
        await check(b"another one leads")
        wrong.start()
        await trio.sleep(5)
        stage.leader().stop(machine=True)
        await check(b"one of two that are left leads")

    play(scene, members=3)


def set_servers_clock(stage: Stage, offset_s: float) -> None:
    stage.cluster.metaservers[0].clock.wall_offset_s = offset_s


async def check_times(stage: Stage, user, path) -> None:
    found = await user.look(path)
    now_ns = stage.leader().clock.wall_ns()
    assert abs(found.mtime_ns - now_ns) < SECOND // 5, path
    assert abs(found.ctime_ns - now_ns) < SECOND // 5, path


@pytest.mark.parametrize("skew_s", [-600, 600])
@pytest.mark.parametrize("mode", ["strict", "nfs", "uncached", "afs", "coda"])
def test_a_mount_with_a_wrong_clock_uses_the_leaders(mode, skew_s):
    async def scene(stage: Stage) -> None:
        set_servers_clock(stage, skew_s)
        user = await stage.mount("c0", mode)
        await user.mkdir(top := (b"top",), 0o755)
        for size in 10, 10, 100_000:
            path = (*top, b"%d" % trio.current_time())
            await save(user, path, bytes(size))
            await check_times(stage, user, path)
            await check_times(stage, user, top)
            for flags in os.O_WRONLY, APPEND, os.O_WRONLY | os.O_TRUNC:
                await trio.sleep(2)
                await write(user, path, bytes(size), flags)
                await check_times(stage, user, path)
            stage.clock_of("c0").wall_offset_s -= 3_600
        inode = (await user.look(path)).inode
        await settled(user.vfs.setattr(inode, NewAttributes(mtime_ns=SECOND), None))
        assert (await (await stage.mount("c1")).look(path)).mtime_ns == SECOND

    play(scene)


def test_a_mount_that_starts_offline_uses_the_last_skew():
    async def scene(stage: Stage) -> None:
        set_servers_clock(stage, 600)
        user = await stage.mount("c0", "coda")
        await user.entries(())
        parts = stage.cluster.mounts["c0"].disconnection
        parts.order(Order.DISCONNECT)
        await parts.local.journal.sync()
        stage.kill("c0")
        with cut_off(stage):
            user = await stage.mount("c0", "coda", keeps_disk=True)
            await save(user, (b"offline",), b"text")
            await check_times(stage, user, (b"offline",))

    play(scene)


def test_the_times_of_a_file_do_not_go_back_with_a_correction():
    async def scene(stage: Stage) -> None:
        user = await stage.mount("c0")
        await user.mkdir(top := (b"top",), 0o755)
        await save(user, path := (*top, b"file"), b"text")
        set_servers_clock(stage, -10)
        times = []
        for _ in range(60):
            await trio.sleep(0.5)
            await write(user, path, b"text")
            times.append((await user.look(path)).mtime_ns)
        assert times == sorted(set(times))
        await check_times(stage, user, path)

    play(scene)
