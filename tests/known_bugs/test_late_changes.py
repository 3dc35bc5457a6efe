"""Known bugs of changes that reach the servers after a later change of another mount.

An assertion within a scene raises an exception group, so only the last assertion may fail.
"""

import pytest
from tidefs.client.modlog import reintegrate
from tidefs.client.vfs.interface import NewAttributes
from tidefs.tests.sim.stage import play
from tidefs.tests.sim.test_written_back_deletions import KEYS, PRIVATE, PROJECT, private_project
from tidefs.tests.sim.user import settled


@pytest.mark.xfail(
    strict=True,
    raises=AssertionError,
    reason="the trash copies the ancestors when the servers receive a buffered deletion",
)
def test_the_trash_has_the_permissions_of_the_deletion(monkeypatch):
    monkeypatch.setattr(reintegrate, "WRITE_BACK_FREE_MIN_BYTES", 0)  # these disks are small
    modes = []

    async def scene(stage):
        here, there = await private_project(stage)
        working_directory = (await here.look(PROJECT)).inode
        await there.change(PRIVATE, NewAttributes(mode=0o710))  # recalls the lease on the ancestor
        await settled(here.vfs.unlink(working_directory, KEYS[-1]))
        await there.change(PRIVATE, NewAttributes(mode=0o755))
        await here.sync_directory(())
        hour = (b".trash", (await there.entries((b".trash",)))[-1].name)
        modes.append((await there.look((*hour, *PRIVATE))).mode)

    play(scene)
    assert modes == [0o710]
