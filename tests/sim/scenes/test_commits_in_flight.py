"""A mount predicts no change of a file from attributes that its commit in flight will replace."""

import os

import pytest
import trio
from tidefs.client.vfs.interface import NewAttributes
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.scenes.synced_files import PATH, synced_file

CHANGES = {
    "chmod": lambda user: user.change(PATH, NewAttributes(mode=0o600)),
    "rename": lambda user: user.rename(PATH, (b"other",), 0),
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("size", [3, 70_000])
def test_a_change_overlaps_the_commit_of_an_append(change, size, caplog):
    async def scene(stage):
        user, file = await synced_file(stage, "coda", bytes(size))
        await file.close()
        for number in range(3):  # for a write lease on the directory
            await user.mkdir((b"%d" % number,), 0o755)
        await user.entries(())
        await trio.sleep(3)
        file = await user.open(PATH, os.O_WRONLY | os.O_APPEND)
        await file.write(size, b"more")
        await stage.seen("c0>", "Commit")
        await CHANGES[change](user)
        await file.close()
        await user.sync_directory(())
        assert "not as predicted" not in caplog.text

    play(scene)
