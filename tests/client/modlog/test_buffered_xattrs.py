"""Changes of extended attributes in the write-back log have the results of the servers."""

from itertools import product

import pytest
from tidefs.fs import acl
from tidefs.fs.acl import AclEntry, Tag
from tidefs.fs.attributes import Kind
from tidefs.fs.codec import pack
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import FRAME_HEADER_MAX_BYTES, INLINE_MAX_BYTES, SYMLINK_MAX_BYTES
from tidefs.fs.messages.meta import XattrFlags
from tidefs.fs.messages.modlog import Reintegrate
from tidefs.tests.client.file_io.write_back_scenes import ME, ROOT, calls, compare, make, on_alone

__all__ = ["on_alone"]

MINIMAL = (AclEntry(Tag.USER_OBJ, 6), AclEntry(Tag.GROUP_OBJ, 4), AclEntry(Tag.OTHER, 0))
NAMED = tuple(sorted((*MINIMAL, AclEntry(Tag.USER, 4, 7), AclEntry(Tag.MASK, 4))))
NAMES = b"user.a", b"user.b", acl.ACCESS
CHANGES = [
    (b"user.a", b"1", XattrFlags.NONE),
    (b"user.a", b"", XattrFlags.CREATE),
    (b"user.a", b"3", XattrFlags.REPLACE),
    (b"user.a", None, 0),
    (b"user.b", bytes(INLINE_MAX_BYTES), 0),
    *(
        (acl.ACCESS, acl.encode(one), 0)
        for one in (MINIMAL, NAMED, acl.with_mode(NAMED, 0o700), ())
    ),
    (acl.ACCESS, b"damaged", 0),
    (acl.ACCESS, None, 0),
    (acl.DEFAULT, None, 0),
    (b"unknown.a", None, 0),
]


async def result_of(call):
    try:
        return await call
    except TideError as error:
        return error.code


async def change(mount, inode, name, value, flags):
    if value is None:
        return await result_of(mount.removexattr(inode, name))
    return await result_of(mount.setxattr(inode, name, value, flags))


async def state_of(mount, inode):
    values = [await result_of(mount.getxattr(inode, name)) for name in NAMES]
    mode = (await mount.getattr(inode, None)).attributes.mode
    return mode, values, await mount.listxattr(inode)


@pytest.mark.parametrize("first", range(len(CHANGES)))
async def test_the_results_are_those_of_the_servers(autojump_clock, cluster, on_alone, first):
    async with on_alone("strict", "uncached") as (mount, direct):
        home = (await direct.mkdir(ROOT, b"direct", 0o755, ME)).attributes.inode
        own = (await mount.mkdir(ROOT, b"own", 0o755, ME)).attributes.inode
        for at, changes in enumerate(product([CHANGES[first]], CHANGES)):
            ours = (await mount.mknod(own, b"%d" % at, Kind.FILE, 0o644, 0, ME)).attributes.inode
            theirs = (
                await direct.mknod(home, b"%d" % at, Kind.FILE, 0o644, 0, ME)
            ).attributes.inode
            for one in changes:
                assert await change(mount, ours, *one) == await change(direct, theirs, *one)
                assert await state_of(mount, ours) == await state_of(direct, theirs), changes
            await mount.vfs.core.write_back.flush()
            compare(cluster, mount)
            assert await state_of(direct, ours) == await state_of(direct, theirs), changes
        assert "Reintegrate" in calls(cluster)


async def test_a_new_file_needs_no_request(autojump_clock, cluster, on_alone):
    async with on_alone() as mount:
        inode, _ = await make(mount)
        calls(cluster)
        assert await change(mount, inode, b"user.a", None, 0) is Code.NO_ATTRIBUTE
        for name, value in (b"user.a", b"1"), (acl.ACCESS, acl.encode(NAMED)):
            assert await change(mount, inode, name, value, 0) is None
        assert await state_of(mount, inode) == (
            0o640,
            [b"1", Code.NO_ATTRIBUTE, acl.encode(NAMED)],
            [acl.ACCESS, b"user.a"],
        )
        assert calls(cluster) == []


async def test_only_a_chmod_is_buffered_for_a_stored_file(autojump_clock, cluster, on_alone):
    async with on_alone() as mount:
        inode, _ = await make(mount)
        await mount.vfs.core.write_back.flush()
        calls(cluster)
        await mount.setxattr(inode, acl.ACCESS, acl.encode(MINIMAL), 0)
        await mount.removexattr(inode, acl.ACCESS)
        assert calls(cluster) == []
        await mount.setxattr(inode, acl.ACCESS, acl.encode(NAMED), 0)
        assert calls(cluster) == ["Reintegrate", "SetXattr"]


@pytest.mark.parametrize("kind", ["xattr", "symlink"])
async def test_a_batch_fits_into_a_frame(autojump_clock, cluster, on_alone, kind):
    async with on_alone() as mount:
        await result_of(mount.lookup(ROOT, b"links"))
        inode, _ = await make(mount)
        directory = (await mount.mkdir(ROOT, b"links", 0o755, ME)).attributes.inode
        for at in range(600):
            if kind == "xattr":
                await mount.setxattr(inode, b"user.a", bytes(8_000), 0)
            else:
                target = b"t" * SYMLINK_MAX_BYTES
                await mount.symlink(directory, b"%d" % at, target, ME)
        await mount.vfs.core.write_back.flush()
        sizes = [len(pack(call)) for call in cluster.calls if isinstance(call, Reintegrate)]
        assert max(sizes) < FRAME_HEADER_MAX_BYTES < sum(sizes)
