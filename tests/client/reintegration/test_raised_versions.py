"""A data version that the servers raise after a lost session is not a change by another client."""

import pytest
from tidefs.client.coda.reintegration.batch import Batches
from tidefs.metaserver.state.entries import DoubtChunks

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
    """The unchanged ctime identifies a raised version, so the merger must compare the versions
    before it applies the first change."""

    async def send_no_batch(self, is_due):
        return 0

    monkeypatch.setattr(Batches, "send", send_no_batch)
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
