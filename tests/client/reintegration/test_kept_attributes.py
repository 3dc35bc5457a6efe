"""A file preserved after a conflict retains its extended attributes, and thus its ACL."""

import pytest
from tidefs.fs.messages.meta import GetXattr
from tidefs.tests.sim.harness.user import settled


@pytest.mark.parametrize("is_removed", [True, False], ids=["removed", "changed"])
async def test_the_local_version_retains_its_extended_attributes(autojump_clock, two, is_removed):
    async with two() as (anna, bert):
        await anna.put("/f", b"old")
        await settled(anna.vfs.setxattr((await anna.look("/f")).inode, b"user.tag", b"blue", 0))
        await anna.leave()
        await anna.put("/f", b"ours")
        await (bert.remove("/f") if is_removed else bert.put("/f", b"theirs"))
        await anna.come_back()
        (conflict,) = anna.conflicts()
        ours = await bert.look(conflict.ours)
        assert (await bert.remote.call(GetXattr(ours.inode, b"user.tag"))).value == b"blue"
