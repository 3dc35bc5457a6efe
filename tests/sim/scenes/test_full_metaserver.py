"""A mount reads and deletes while the disk of the only metaserver is full."""

import pytest
import trio
from tidefs.fs.errors import TideError
from tidefs.fs.limits import GIB, KIB
from tidefs.fs.ports.disk import DiskSpace
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.scenes.synced_files import OLD, PATH, read_on_new_mount, synced_file


async def create_files(user, names, pause_s=0):
    for name in names:
        file = await user.create((b"%d" % name,), 0o644)
        await file.write(0, bytes(KIB))
        await file.close()
        await trio.sleep(pause_s)


def test_a_mount_stops_buffering_before_its_log_blocks_other_calls():
    async def scene(stage):
        user, _ = await synced_file(stage, "strict")
        await user.entries(())  # names that are known to be absent are created locally
        await create_files(user, range(10))
        free = [0]  # the log has space that it has allocated earlier
        stage.leader().disk.space = lambda: DiskSpace(100 * GIB, *free)
        with pytest.raises(TideError, match="is full"):
            await create_files(user, range(10, 100), 0.2)
        assert len(await user.entries(())) > 11
        assert await read_on_new_mount(stage) == OLD
        await user.unlink(PATH)
        free[0] = GIB
        await trio.sleep(5)
        await create_files(user, range(100, 110))

    play(scene)
