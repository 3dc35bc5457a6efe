"""Setting a directory's consistency mode: permissions, kernel invalidation, cache validity."""

import pytest
from tidefs.client.vfs.interface import Caller
from tidefs.fs.attributes import MODE_XATTR
from tidefs.fs.errors import Code, TideError

ME = Caller(1000, 1000, 1, 0o022)
OTHER = 1001


async def code_of(awaitable):
    with pytest.raises(TideError) as caught:
        await awaitable
    return caught.value.code


async def make(mount, parent, name):
    return (await mount.mkdir(parent, name, 0o777, ME)).attributes.inode


async def test_only_the_owner_and_root_may_set_the_mode(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        directory = await make(mount, 1, b"folder")
        wrong = mount.setxattr(directory, MODE_XATTR, b"sloppy", 0, uid=ME.uid)
        assert await code_of(wrong) is Code.INVALID
        others = mount.setxattr(directory, MODE_XATTR, b"strict", 0, uid=OTHER)
        assert await code_of(others) is Code.NOT_PERMITTED
        for uid in (0, ME.uid):
            await mount.setxattr(directory, MODE_XATTR, b"strict", 0, uid=uid)
            assert cluster.state.attributes(directory).caching == "strict"
            others = mount.removexattr(directory, MODE_XATTR, uid=OTHER)
            assert await code_of(others) is Code.NOT_PERMITTED
            await mount.removexattr(directory, MODE_XATTR, uid=uid)
            assert cluster.state.attributes(directory).caching == ""


async def test_an_alias_is_stored_as_the_name_of_its_mode(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        directory = await make(mount, 1, b"folder")
        await mount.setxattr(directory, MODE_XATTR, b"session", 0)
        assert cluster.state.attributes(directory).caching == "afs"


async def test_setting_the_mode_expires_the_kernels_dentry(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        parent = await make(mount, 1, b"parent")
        directories = [await make(mount, parent, b"%d" % number) for number in range(6)]
        mount.kernel.told.clear()
        await mount.setxattr(directories[4], MODE_XATTR, b"strict", 0)
        assert mount.kernel.told == [(parent, b"4", "again")]
        await mount.setxattr(1, MODE_XATTR, b"strict", 0)
        assert len(mount.kernel.told) == 1, "the root has no name"


async def test_a_directory_in_another_mode_is_always_revalidated(autojump_clock, cluster, on):
    """The mount may change the directory in the other mode, without this vfs being notified."""
    async with on("nfs", "strict") as (here, there):
        directory = await make(here, 1, b"folder")
        await here.setxattr(directory, MODE_XATTR, b"nfs", 0)
        here.known_to_answer("lookup", 1, b"folder")
        await here.setxattr(directory, MODE_XATTR, b"strict", 0)
        await there.setxattr(directory, MODE_XATTR, b"uncached", 0)
        assert (await here.lookup(1, b"folder")).attributes.caching == "uncached"
