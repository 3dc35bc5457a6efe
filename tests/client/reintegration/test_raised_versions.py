"""A data version that the servers raise after a lost session is not a change by another client."""

import pytest
from tidefs.fs.messages.modlog import Reintegrate
from tidefs.metaserver.state.entries import DoubtChunks

from .conftest import Link

OLD, NEW = b"1" * 50_000, b"2" * 60_000

CHANGES = {
    "link": lambda laptop: laptop.link("/file", "/third"),
    "unlink": lambda laptop: laptop.remove("/second"),
    "xattr": lambda laptop: laptop.user.set_xattr((b"file",), b"user.tag", b"value", 0),
}
"""Changes that update the ctime of the file and leave its bytes alone."""


def raise_version(cluster, inode):
    """Apply the entry that the leader logs when an exclusive holder loses its session."""
    version = cluster.state.attributes(inode).data_version
    cluster.apply(DoubtChunks([chunk.handle for chunk in cluster.state.chunks(inode, 0, 1)]))
    assert cluster.state.attributes(inode).data_version == version + 1


@pytest.mark.parametrize("change", CHANGES)
async def test_a_write_after_a_ctime_change_does_not_conflict(
    autojump_clock, two, monkeypatch, change
):
    monkeypatch.setattr("tidefs.client.coda.reintegration.sender.UNITS_MAX", 1)
    async with two() as (anna, bert):
        await anna.put("/file", OLD)
        await anna.link("/file", "/second")
        inode = (await anna.look("/file")).inode
        await anna.leave()
        await CHANGES[change](anna)
        await anna.put("/file", NEW)
        expected = await anna.tree()
        raise_version(anna.cluster, inode)
        await anna.come_back()
        assert not anna.conflicts()
        assert await bert.tree() == expected


@pytest.mark.parametrize("is_changed", [False, True])
@pytest.mark.parametrize("action", ["write", "remove"])
async def test_a_version_is_raised_before_the_outcome_of_a_batch_is_recorded(
    autojump_clock, two, monkeypatch, action, is_changed
):
    """That happens if the sender was killed: its session ends while the next process recovers the
    batch. A real change at that moment is still a conflict."""
    exchange, is_pending, theirs = Link.exchange, True, b"3" * len(OLD)

    async def interfering(link, request, *arguments, **named):
        nonlocal is_pending
        reply = await exchange(link, request, *arguments, **named)
        if isinstance(request, Reintegrate) and is_pending:
            is_pending = False
            await (anna.put("/file", NEW) if action == "write" else anna.remove("/file"))
            link.forget_leases()
            raise_version(anna.cluster, (await bert.look("/file")).inode)
            if is_changed:
                await bert.put("/file", theirs)
        return reply

    async with two() as (anna, bert):
        await anna.leave()
        await anna.put("/file", OLD)
        monkeypatch.setattr(Link, "exchange", interfering)
        await anna.come_back()
        assert not is_pending
        assert len(anna.conflicts()) == is_changed
        ours = NEW if action == "write" else None
        assert (await bert.tree()).get("/file") == (theirs if is_changed else ours)


async def test_a_raised_version_changes_no_time_offline(autojump_clock, two):
    async with two() as (anna, _):
        await anna.put("/file", OLD)
        await anna.leave()
        await anna.come_back()
        before = await anna.look("/file")
        raise_version(anna.cluster, before.inode)
        anna.local.parts.merger.update_inode(anna.cluster.state.attributes(before.inode))
        assert anna.local.parts.merger.take_replaced()[before.inode]
        assert anna.local.parts.merger.show_version(
            before.inode, before.data_version, before.size, None, is_stated=True
        )
        assert anna.local.tree.inode(before.inode).ctime_ns == before.ctime_ns
