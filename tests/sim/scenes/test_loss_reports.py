"""Losses are reported accurately.

A reported loss is not reported again at the unmount, and the end of a session is not logged as a
bug.
"""

import logging
import os

import pytest
import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import SESSION_LEASE_MS
from tidefs.tests.sim.harness.stage import Stage, play

DIRECTORY, PATH = (b"folder",), (b"folder", b"file")
LEASE_S = SESSION_LEASE_MS / 1000
SOON_S = 3.0


def test_a_loss_reported_by_fsync_and_close_is_not_reported_at_unmount():
    """The disk is full, and the append lock is released while fsync is in progress."""

    async def scene(stage: Stage) -> None:
        user = await stage.mount("c0", "nfs")
        await (await user.create(PATH[1:], 0o644)).close()
        file = await user.open(PATH[1:], os.O_RDWR | os.O_APPEND)
        disk = stage.cluster.chunkservers[0].disk
        space = disk.space()
        disk.capacity_bytes = space.total_bytes - space.free_bytes
        await file.write(0, b"x" * 30_000)
        for call in (file.fsync, file.close):
            with pytest.raises(TideError) as caught:
                await call()
            assert caught.value.code is Code.NO_SPACE
        await trio.sleep(SOON_S)
        await user.vfs.close()

    play(scene)


def test_a_removal_before_the_session_ended_logs_no_error(caplog):
    """The servers receive the removal in the next session."""

    async def scene(stage: Stage) -> None:
        user = await stage.mount("c0")
        await user.mkdir(DIRECTORY, 0o755)
        for number in range(4):  # so that the mount gets a write lease on the directory
            await (await user.create((*DIRECTORY, b"%d" % number), 0o644)).close()
            await trio.sleep(SOON_S)
        file = await user.create(PATH, 0o644)
        await file.write(0, b"x" * 30_000)
        await file.fsync()
        await file.close()
        await trio.sleep(SOON_S)
        with stage.kept_back("c0", "m1"), stage.kept_back("m1", "c0"):
            await user.unlink(PATH)
            await trio.sleep(2 * LEASE_S)
        await trio.sleep(SOON_S)

    play(scene)
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]
