"""Another mount writes while a mount replays its buffered changes in a new session."""

import os
from functools import partial
from itertools import count

import pytest
import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import SESSION_LEASE_MS

from ..harness.stage import play

PATH = (b"file",)
OUTAGE_S = 2 * SESSION_LEASE_MS / 1000


async def mount_with_leases(stage):
    """The mount c0, with write leases on the root and on the synced file PATH."""
    user = await stage.mount("c0")
    await trio.sleep(2)
    for name in (b"1", b"2", b"3"):
        await user.mkdir((name,), 0o755)
        await trio.sleep(0.5)
    await user.entries(())
    file = await user.create(PATH, 0o644)
    await file.write(0, b"old")
    await file.close()
    await user.sync_directory(())
    return user


async def is_removed(user):
    try:
        await user.look(PATH)
    except TideError as error:
        if error.code is not Code.NO_ENTRY:
            raise
        return True
    return False


@pytest.mark.full
def test_a_late_removal_spares_a_version_that_is_written_at_any_step_of_the_replay():
    """Between the mount's last look at the file and its batch, only the leader can notice."""
    written_at = []

    async def scene(step, stage):
        user, other = await mount_with_leases(stage), await stage.mount("c1", "uncached")
        leader = stage.leader().host
        with stage.kept_back("c0", leader), stage.kept_back(leader, "c0"):
            await user.unlink(PATH)
            await trio.sleep(OUTAGE_S)
        for _ in range(step):
            await stage.seen(f"c0>{leader}")
        with stage.kept_back("c0", leader):
            if await is_removed(other):
                return
            theirs = await other.open(PATH, os.O_WRONLY)
            await theirs.write(0, b"new work")
            await theirs.fsync()
            await theirs.close()
        written_at.append(step)
        await user.vfs.core.write_back.flush()
        assert (await other.read_all(PATH))[1] == b"new work"

    for step in count():
        play(partial(scene, step))
        if step not in written_at:
            break
    assert len(written_at) > 1
