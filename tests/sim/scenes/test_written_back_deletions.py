"""A written-back deletion enters the trash with the path and permissions at the time of deletion.

This holds even if another mount changes an ancestor directory before the log is sent.
"""

import struct

import pytest
import trio
from tidefs.client.merge.conflict_names import is_conflict_name
from tidefs.client.modlog import schedule, write_back
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.acl import ACCESS
from tidefs.fs.errors import TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.snapshots import SetTrash
from tidefs.metaserver.state.tables.known_paths import WALK_MIN

from ..harness.stage import Stage, play
from ..harness.user import settled
from .outage_scenes import stay_alone
from .session_events import expiry, new_leader, reconnection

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
    here, there = stay_alone(await stage.mount("c0")), stay_alone(await stage.mount("c1"))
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
    monkeypatch.setattr(write_back, "WRITE_BACK_FREE_MIN_BYTES", 0)  # these disks are small

    async def scene(stage: Stage) -> None:
        here, there = await private_project(stage)
        await DELETIONS[deletion](here)
        assert here.vfs.core.write_back.is_any, "the deletion is written back"
        await CHANGES[change](there)
        await here.sync_directory(())

        hour = (b".trash", (await there.entries((b".trash",)))[-1].name)
        await there.look((*hour, *KEYS))
        assert (await there.look((*hour, *PRIVATE))).mode == 0o700

    play(scene)


async def in_trash(user, path):
    hour = (b".trash", (await user.entries((b".trash",)))[-1].name)
    return await user.look((*hour, *path))


RELATIVE_DELETIONS = {
    "unlink": lambda vfs, directory: vfs.unlink(directory, KEYS[-1]),
    "replace": lambda vfs, directory: vfs.rename(directory, NEW[-1], directory, KEYS[-1], 0),
}


@pytest.mark.parametrize("later", [0o755, 0o700])
@pytest.mark.parametrize("deletion", RELATIVE_DELETIONS)
def test_the_trash_has_the_permissions_of_the_deletion(deletion, later):
    async def scene(stage: Stage) -> None:
        here, there = await private_project(stage)
        working_directory = (await here.look(PROJECT)).inode
        await there.change(PRIVATE, NewAttributes(mode=0o710))  # recalls the lease on the ancestor
        await settled(RELATIVE_DELETIONS[deletion](here.vfs, working_directory))
        await there.change(PRIVATE, NewAttributes(mode=later))
        await here.sync_directory(())
        assert (await in_trash(there, PRIVATE)).mode == 0o710

    play(scene)


@pytest.mark.parametrize("mode", ["strict", "nfs"])
@pytest.mark.parametrize("deletion", RELATIVE_DELETIONS)
def test_a_buffered_change_of_an_ancestor_precedes_a_deletion(deletion, mode):
    async def scene(stage: Stage) -> None:
        here, there = await private_project(stage)
        here = here if mode == "strict" else await stage.mount("c2", mode)
        working_directory = (await here.look(PROJECT)).inode
        for name in (b"1", b"2", b"3"):
            await there.mkdir((*PRIVATE, name), 0o755)
            await trio.sleep(0.1)
        await there.sync_directory(())
        await there.change(PRIVATE, NewAttributes(mode=0o500))
        assert there.vfs.core.write_back.is_any, "the change is written back"
        await settled(RELATIVE_DELETIONS[deletion](here.vfs, working_directory))
        await here.sync_directory(())
        assert (await in_trash(there, PRIVATE)).mode == 0o500

    play(scene)


@pytest.mark.parametrize("fault", [reconnection, new_leader, expiry])
@pytest.mark.parametrize("deletion", DELETIONS)
def test_a_deletion_that_outlives_its_leases_keeps_its_permissions(deletion, fault, monkeypatch):
    monkeypatch.setattr(schedule, "WRITE_BACK_MS", 60_000)

    async def scene(stage: Stage) -> None:
        here, there = await private_project(stage)
        await DELETIONS[deletion](here)
        async with fault(stage):
            await CHANGES["chmod"](there)
        await here.sync_directory(())
        assert (await in_trash(there, PRIVATE)).mode == 0o700
        assert (await in_trash(there, PROJECT)).mode == 0o755
        assert (await in_trash(there, KEYS)).mode == 0o600

    play(scene)


ACL = struct.pack("<I" + "HHi" * 5, 2, 1, 7, -1, 2, 7, 7, 4, 5, -1, 16, 5, -1, 32, 5, -1)
"""Mode 755, with an entry for user 7."""


@pytest.mark.parametrize(
    ("change", "path"),
    [
        (lambda user: user.rename(PROJECT, (b"public",), 0), (b"public",)),
        (lambda user: user.change(PROJECT, NewAttributes(uid=7)), PROJECT),
        (lambda user: user.change(PROJECT, NewAttributes(gid=7)), PROJECT),
        (lambda user: user.set_xattr(PROJECT, ACCESS, ACL, 0), PROJECT),
    ],
)
def test_only_root_enters_an_ancestor_whose_earlier_permissions_are_gone(change, path):
    async def scene(stage: Stage) -> None:
        here, there = await private_project(stage)
        await here.unlink(KEYS)
        async with expiry(stage):
            await change(there)
        await here.sync_directory(())
        found = await in_trash(there, path)
        assert (found.mode, found.uid, found.has_xattrs) == (0o700, 0, False)
        await in_trash(there, (*path, KEYS[-1]))

    play(scene)


@pytest.mark.parametrize("deletion", DELETIONS)
def test_own_changes_and_unchanged_acls_restrict_nothing(deletion):
    async def scene(stage: Stage) -> None:
        here, there = await private_project(stage)
        await here.set_xattr(PRIVATE, ACCESS, ACL, 0)
        await (await here.create((*PROJECT, b"first"), 0o644)).close()
        await here.unlink((*PROJECT, b"first"))
        await here.change(PROJECT, NewAttributes(mode=0o777, uid=7))
        await DELETIONS[deletion](here)
        assert here.vfs.core.write_back.is_any, "the deletion is written back"
        async with expiry(stage):
            await there.mkdir((*PRIVATE, b"other"), 0o755)
        await here.sync_directory(())
        assert (await in_trash(there, PRIVATE)).mode == 0o755
        assert (await in_trash(there, PROJECT)).mode == 0o777

    play(scene)


@pytest.mark.parametrize("deletion", DELETIONS)
def test_a_late_deletion_leaves_a_file_that_was_opened_up_meanwhile(deletion):
    async def scene(stage: Stage) -> None:
        here, there = await private_project(stage)
        keys, new = await here.look(KEYS), await here.look(NEW)
        await DELETIONS[deletion](here)
        async with expiry(stage):
            await there.change(KEYS, NewAttributes(mode=0o666))
        if deletion == "unlink":
            with pytest.raises(TideError, match="another client has changed it"):
                await here.sync_directory(PROJECT)
        else:
            await here.sync_directory(PROJECT)
            (copy,) = (one for one in await there.entries(PROJECT) if is_conflict_name(one.name))
            assert copy.attributes.inode == new.inode
        found = await there.look(KEYS)
        assert (found.inode, found.mode) == (keys.inode, 0o666)

    play(scene)


def test_a_deep_deletion_waits_for_a_buffered_change_of_a_known_ancestor():
    async def scene(stage: Stage) -> None:
        here, there = await stage.mount("c0"), await stage.mount("c1", "nfs")
        await there.vfs.core.meta.call(SetTrash(ROOT, 3_600))
        deep = (*PRIVATE, *WALK_MIN * (b"d",))
        for depth in range(len(deep)):
            await there.mkdir(deep[: depth + 1], 0o755)
        for name in (b"1", b"2"):
            await there.symlink((*deep, name), b"target")
        top, bottom = (await there.look(PRIVATE)).inode, (await there.look(deep)).inode
        await here.mkdir((b"other",), 0o755)
        await here.vfs.core.leases.request_write_lease((await here.look((b"other",))).inode)
        await settled(there.vfs.unlink(bottom, b"1"))  # the leader finds no write lease above it
        await here.vfs.core.leases.request_write_lease(top)
        await trio.sleep(0.1)
        await here.change(PRIVATE, NewAttributes(mode=0o700))
        assert here.vfs.core.write_back.is_any, "the change is written back"
        await settled(there.vfs.unlink(bottom, b"2"))
        await in_trash(there, (*deep, b"2"))
        assert (await in_trash(there, PRIVATE)).mode == 0o700

    play(scene)
