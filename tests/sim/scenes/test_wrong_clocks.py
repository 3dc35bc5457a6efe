"""Files get the correct time, whichever member leads and whatever its clock shows."""

import trio
from tidefs.fs.attributes import Kind

from ..harness.ports import EPOCH_NS
from ..harness.stage import Stage, play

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
