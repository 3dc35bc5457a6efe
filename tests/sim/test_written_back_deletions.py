"""A written-back deletion enters the trash with the path and permissions at the time of deletion.

This holds even if another mount changes an ancestor directory before the log is sent.
"""

import pytest
import trio
from tidefs.client.modlog import reintegrate
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.snapshots import SetTrash

from .stage import Stage, play

PRIVATE = (b"private",)
PROJECT = (*PRIVATE, b"project")
KEYS, NEW = (*PROJECT, b"keys"), (*PROJECT, b"new")

DELETIONS = {
    "unlink": lambda user: user.unlink(KEYS),
    "replace": lambda user: user.rename(NEW, KEYS, 0),
}
CHANGES = {
    "chmod": lambda user: user.change(PRIVATE, NewAttributes(mode=0o755)),
    "rename": lambda user: user.rename(PRIVATE, (b"public",), 0),
}


async def private_project(stage: Stage):
    """Two mounts. The first one buffers its changes in PROJECT."""
    here, there = await stage.mount("c0"), await stage.mount("c1")
    await there.vfs.core.meta.call(SetTrash(ROOT, 3_600))
    await there.mkdir(PRIVATE, 0o700)
    await there.mkdir(PROJECT, 0o755)
    for name in (b"1", b"2", b"3"):  # the mount acquires a write lease on the directory
        await (await here.create((*PROJECT, name), 0o644)).close()
        await trio.sleep(0.1)
    await here.entries(PROJECT)  # with all names cached, new files get write leases
    for path in (KEYS, NEW):
        await (await here.create(path, 0o644)).close()
    await here.sync_directory(PROJECT)
    return here, there


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("deletion", DELETIONS)
def test_a_later_change_by_another_mount_has_no_effect(deletion, change, monkeypatch):
    monkeypatch.setattr(reintegrate, "WRITE_BACK_FREE_MIN_BYTES", 0)  # these disks are small

    async def scene(stage: Stage) -> None:
        here, there = await private_project(stage)
        await DELETIONS[deletion](here)
        assert here.vfs.core.reintegrator.is_any, "the deletion is written back"
        await CHANGES[change](there)
        await here.sync_directory(())

        hour = (b".trash", (await there.entries((b".trash",)))[-1].name)
        await there.look((*hour, *KEYS))
        assert (await there.look((*hour, *PRIVATE))).mode == 0o700

    play(scene)
