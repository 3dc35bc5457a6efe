"""``BatchSender`` on its own, against the state machine of the metaservers."""

import pytest
from tidefs.client.modlog.sender import BatchSender
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.base import to_wire
from tidefs.fs.messages.meta import MakeDirectory
from tidefs.fs.messages.modlog import BatchedChange, BeginLog
from tidefs.fs.replicated_limits import LOG_INODES_MIN
from tidefs.tests.client.conftest import FakeMeta


@pytest.fixture
def meta(cluster):
    return FakeMeta(cluster)


async def mkdir_batch(sender, name):
    if not sender.inodes_left:
        await sender.begin()
    inode = sender.next_inode
    sender.take_inodes(1)
    request = MakeDirectory(ROOT, name, 0o755, 0, 0, 0)
    return sender.request([BatchedChange(request.METHOD, list(to_wire(request)), 1, inode=inode)])


def names(cluster):
    return [entry.name for entry in cluster.state.listing(ROOT, 0, 100).entries]


async def test_another_sender_recovers_a_lost_reply(autojump_clock, cluster, meta):
    batch = await mkdir_batch(BatchSender(meta), b"sent")
    reply = await meta.call(batch)
    assert await BatchSender(FakeMeta(cluster)).probe(batch.log, batch.batch) == reply


async def test_a_probed_batch_cannot_arrive_late(autojump_clock, cluster, meta):
    sender = BatchSender(meta)
    late = await mkdir_batch(sender, b"late")
    assert await sender.probe(late.log, late.batch) is None
    await meta.call(late)
    await meta.call(await mkdir_batch(sender, b"next"))
    assert names(cluster) == [b"next"]


async def test_an_inode_range_is_exhausted(autojump_clock, cluster, meta):
    sender = BatchSender(meta)
    await sender.begin()
    sender.take_inodes(LOG_INODES_MIN - 1)
    assert sender.inodes_left == 1
    sender.take_inodes(1)
    assert sender.inodes_left == sender.next_inode == 0


async def test_a_forgotten_log_is_replaced_at_the_same_offset(autojump_clock, cluster, meta):
    sender = BatchSender(meta)
    await sender.begin()
    sender.take_inodes(3)
    unused = sender.next_inode
    await meta.call(BeginLog(sender.log))
    with pytest.raises(TideError) as caught:
        await sender.probe(sender.log, sender.batch)
    assert caught.value.code is Code.INVALID
    shift = await sender.replace_forgotten()
    assert sender.next_inode == unused + shift
    reply = await meta.call(await mkdir_batch(sender, b"new"))
    assert (reply.refused, names(cluster)) == ([], [b"new"])
