"""The trash grants no more access to a file than its machine saw when it deleted it offline."""

from unittest.mock import patch

import pytest
from msgspec.structs import replace
from tidefs.fs import acl
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.snapshots import SetTrash
from tidefs.fs.messages.volumes import CreateVolume, Settings
from tidefs.metaserver.state import trash_view

from .merge_table import play

FILE = "/top/private/sub/f"
DELETIONS = {
    "unlink": [("remove", FILE)],
    "replace": [("put", "/top/new", b"new"), ("move", "/top/new", FILE)],
    "rm -r": [("remove", "/top/private")],
}


async def prepare(anna, mode=0o700):
    anna.cluster.apply(SetTrash(0, 3_600))
    await play(anna, [("mkdir", "/top"), ("mkdir", "/top/private"), ("mkdir", "/top/private/sub")])
    await play(anna, [("put", FILE, b"secret"), ("chmod", "/top/private", mode)])


def modes_in_trash(laptop, path=FILE, volume=ROOT):
    """The modes along a path, beginning with that of the hourly directory."""
    tables = laptop.cluster.state.tables
    tree = tables.trash.tree
    (hour,) = tree.hours(volume)
    *names, last = path.encode().split(b"/")[1:]
    found = [tree.directory(hour.number)]
    for name in names:
        found.append(tree.directory(tree.find(found[-1], name).target))
    file = trash_view.number_of(tree.find(found[-1], last))
    return [one.mode for one in (*found, trash_view.attributes_at(tables, file))]


async def admit(laptop, uid):
    entries = (
        acl.AclEntry(acl.Tag.USER_OBJ, 7),
        acl.AclEntry(acl.Tag.USER, 5, uid),
        acl.AclEntry(acl.Tag.GROUP_OBJ, 0),
        acl.AclEntry(acl.Tag.MASK, 5),
        acl.AclEntry(acl.Tag.OTHER, 0),
    )
    await laptop.user.set_xattr((b"top", b"private"), acl.ACCESS, acl.encode(entries), 0)


@pytest.mark.parametrize("deletion", DELETIONS)
@pytest.mark.parametrize("has_ancestors", [True, False], ids=["this release", "0.3"])
async def test_a_directory_is_opened_meanwhile(autojump_clock, two, deletion, has_ancestors):
    async with two() as (anna, bert):
        await prepare(anna)
        await anna.leave()
        await play(anna, DELETIONS[deletion])
        for number, change in [] if has_ancestors else list(anna.local.log.all()):
            anna.local.log.put(number, replace(change, ancestors=b""))
        await bert.chmod("/top/private", 0o755)
        await anna.come_back()
        assert modes_in_trash(anna) == [0o755, 0o755, 0o700, 0o755, 0o600]


async def test_the_mount_restarts_and_sees_the_new_mode_before_it_sends(autojump_clock, two):
    async with two() as (anna, bert):
        await prepare(anna)
        await anna.leave()
        await anna.remove(FILE)
        await bert.chmod("/top/private", 0o755)
        anna.local.parts.merger.update_inode(await bert.look("/top/private"))
        await anna.local.journal.sync()
        anna.kill()
        await anna.start()
        await anna.come_back()
        assert modes_in_trash(anna)[2] == 0o700


async def test_a_file_is_opened_meanwhile(autojump_clock, two):
    async with two() as (anna, bert):
        await prepare(anna, 0o755)
        await anna.chmod(FILE, 0o600)
        await anna.leave()
        await anna.remove(FILE)
        await bert.chmod(FILE, 0o644)
        await anna.come_back()
        assert modes_in_trash(anna)[-1] == 0o600


async def test_a_directory_leaves_its_private_parent_meanwhile(autojump_clock, two):
    async with two() as (anna, bert):
        await prepare(anna)
        await anna.leave()
        await anna.remove(FILE)
        await bert.move("/top/private/sub", "/sub")
        await anna.come_back()
        assert not modes_in_trash(anna, "/sub/f")[1] & 0o077


@pytest.mark.parametrize("is_changed", [True, False])
@pytest.mark.parametrize("is_cached", [True, False])
async def test_an_acl_is_compared(autojump_clock, two, is_changed, is_cached):
    async with two() as (anna, bert):
        await prepare(anna)
        if not is_cached:
            await admit(bert, 1001)
        await anna.leave()
        if is_cached:
            await admit(anna, 1001)
            await anna.come_back()
            await anna.leave()
        await anna.remove(FILE)
        if is_changed:
            await admit(bert, 1002)
        await anna.come_back()
        assert modes_in_trash(anna)[2] & 0o077 == (0 if is_changed else 0o050)


async def test_own_changes_of_the_ancestors_restrict_nothing(autojump_clock, two):
    async with two() as (anna, _):
        await prepare(anna)
        await anna.put("/top/private/sub/g", b"earlier")
        await anna.leave()
        await anna.remove("/top/private/sub/g")
        await admit(anna, 1001)
        await play(anna, [("mkdir", "/new"), ("move", "/top/private", "/new/private")])
        await play(anna, [("remove", "/new/private/sub/f"), ("move", "/new/private", "/last")])
        await anna.come_back()
        assert modes_in_trash(anna, "/top/private/sub/g") == [0o755, 0o755, 0o700, 0o755, 0o600]
        assert modes_in_trash(anna, "/new/private/sub/f") == [0o755, 0o755, 0o750, 0o755, 0o600]


async def test_the_root_of_a_volume_is_not_restricted(autojump_clock, two):
    async with two() as (anna, _):
        await prepare(anna)
        volume = anna.cluster.apply(CreateVolume("v", ROOT, b"v", 0o755, 0, 0, Settings())).root
        await anna.put("/v/f", b"data")
        await anna.leave()
        await anna.remove("/v/f")
        await anna.come_back()
        assert modes_in_trash(anna, "/f", volume) == [0o755, 0o600]


async def test_a_directory_whose_parent_is_not_cached_is_not_restricted(autojump_clock, two):
    """As at the top of a mount that is limited to a path."""
    async with two() as (anna, _):
        await prepare(anna)
        await anna.leave()
        top, entry = (await anna.look("/top")).inode, anna.local.tree.entry
        with patch.object(anna.local.tree, "entry", lambda one: None if one == top else entry(one)):
            await anna.remove(FILE)
        await anna.come_back()
        assert modes_in_trash(anna) == [0o755, 0o755, 0o700, 0o755, 0o600]
