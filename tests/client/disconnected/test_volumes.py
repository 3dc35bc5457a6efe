"""Offline, a mount refuses what the servers refuse at the boundaries of volumes."""

import os

import pytest
import trio
from tidefs.client.coda.tree import records
from tidefs.fs.errors import Code
from tidefs.fs.messages.meta import Lookup, RenameFlags
from tidefs.fs.messages.volumes import CreateVolume, Settings
from tidefs.tests.client.disconnected.cut_link import ME, ROOT
from tidefs.tests.client.wholefile.link_scenes import SOON, hoarding, new_disk, refused


def volume(cluster, name, parent=ROOT):
    return cluster.apply(CreateVolume(name, parent, name.encode(), 0o777, 0, 0, Settings())).root


async def mkdir(mount, parent, name):
    return (await mount.mkdir(parent, name, 0o755, ME)).attributes.inode


async def hoard_all(mount):
    mount.hoard.add("/", 10, recursive=True)
    assert (await mount.hoard.walk()).missing == []


@pytest.mark.parametrize("is_offline", [False, True])
async def test_the_same_errors_online_and_offline(autojump_clock, cluster, is_offline):
    a, b = volume(cluster, "a"), volume(cluster, "b")
    inner = volume(cluster, "inner", a)
    async with hoarding(cluster) as (mount, other):
        old = await other.write_file(a, b"old", b"old")
        await other.write_file(b, b"there", b"there")
        await hoard_all(mount)
        if is_offline:
            await mount.leave()
        below = await mkdir(mount, a, b"below")
        new = await mount.write_file(below, b"new", b"new")
        unnamed, opened = await mount.tmpfile(below, 0o644, os.O_RDWR, ME)
        for refusal in (
            mount.rename(a, b"old", b, b"old", 0),
            mount.rename(a, b"old", ROOT, b"old", 0),
            mount.rename(a, b"old", b, b"there", RenameFlags.EXCHANGE),
            mount.rename(a, b"below", inner, b"below", 0),
            mount.rename(below, b"new", b, b"there", 0),
            *(mount.link(one, b, b"link") for one in (old, new, unnamed.attributes.inode)),
        ):
            assert await refused(refusal) is Code.CROSS_DEVICE
        for refusal in (
            mount.rmdir(a, b"inner"),
            mount.rename(ROOT, b"a", ROOT, b"c", 0),
            mount.rename(a, b"below", a, b"inner", 0),
        ):
            assert await refused(refusal) is Code.IN_USE
        assert await refused(mount.rename(a, b"none", b, b"none", 0)) is Code.NO_ENTRY
        await mount.rename(below, b"new", a, b"new", 0)
        await mount.link(old, below, b"link")
        await mount.link(unnamed.attributes.inode, a, b"named")
        await mount.release(opened.handle)
        await mount.come_back()
        assert not list(mount.local.conflicts.all())


async def test_a_later_volume_is_learned_and_survives_a_remount(autojump_clock, cluster):
    disk = new_disk()
    async with hoarding(cluster, disk=disk) as (mount, _):
        await mount.write_file(ROOT, b"file", b"file")
        await trio.sleep(SOON)
        late = volume(cluster, "late")
        await mount.servers.call(Lookup(ROOT, b"late"))
        await trio.sleep(SOON)
        await mount.local.journal.close()
    async with hoarding(cluster, disk=disk, linked=False) as (mount, _):
        await mount.leave()
        assert await refused(mount.rename(ROOT, b"file", late, b"file", 0)) is Code.CROSS_DEVICE


async def test_a_cache_without_roots_gets_them_from_the_first_server(autojump_clock, cluster):
    """Release 0.2 does not store volume roots."""
    disk, a = new_disk(), volume(cluster, "a")
    async with hoarding(cluster, disk=disk) as (mount, _):
        await mount.write_file(ROOT, b"file", b"file")
        await hoard_all(mount)
        assert mount.local.journal.delete(records.VOLUME_ROOTS)
        await mount.local.journal.close()
    async with hoarding(cluster, disk=disk, linked=False) as (mount, _):
        await mount.come_back()
        await trio.sleep(SOON)
        await mount.leave()
        assert await refused(mount.rename(ROOT, b"file", a, b"file", 0)) is Code.CROSS_DEVICE
