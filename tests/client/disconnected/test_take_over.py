"""The emulator takes over changes made online, with a cache that is older than those changes."""

import pytest
from msgspec.structs import astuple
from tidefs.client.modlog.log import Record, SentBatch
from tidefs.fs.attributes import Attributes, Kind
from tidefs.fs.errors import TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages import meta
from tidefs.tests.client.disconnected.offline import START_NS, Offline

NOTHING = SentBatch(0, 0, 0)


def create(name, parent=ROOT):
    return meta.Create(parent, name, Kind.FILE, 0o644, 0, 0, 0, exclusive=True, open=False)


def made(cluster, request, before=None):
    """Apply the request and return a record with the servers' result."""
    reply = cluster.apply(request)
    result, *others = (field for field in astuple(reply) if isinstance(field, Attributes))
    return Record(request, b"", START_NS, before, result, tuple(others))


def test_the_cached_names_follow_the_changes_taken_over(cluster):
    """Other clients removed, replaced and added entries after this client's last listing."""
    directory = cluster.apply(meta.MakeDirectory(ROOT, b"folder", 0o755, 0, 0, 0)).attributes
    for request in (create(b"gone"), create(b"other"), create(b"in it", directory.inode)):
        cluster.apply(request)
    offline = Offline(cluster.state)
    for request in (
        meta.Unlink(ROOT, b"gone"),
        meta.Unlink(ROOT, b"other"),
        create(b"other"),
        create(b"new"),
        meta.Unlink(directory.inode, b"in it"),
    ):
        cluster.apply(request)
    before = {name: cluster.state.lookup(ROOT, name).attributes for name in (b"other", b"new")}
    empty = cluster.state.attributes(directory.inode)
    changes = [
        made(cluster, create(b"gone")),
        made(cluster, meta.Rename(ROOT, b"new", ROOT, b"other", 0), before[b"new"]),
        made(cluster, meta.RemoveDirectory(ROOT, b"folder"), empty),
    ]
    assert offline.emulator.take_over(changes, NOTHING) == []
    assert offline.changes() == ["Create", "Rename", "RemoveDirectory"]
    assert offline.tree.find(ROOT, b"gone") == changes[0].created_inode
    assert offline.tree.find(ROOT, b"other") == before[b"new"].inode
    assert offline.tree.find(ROOT, b"new") == 0
    assert offline.tree.find(ROOT, b"folder") == 0
    moved = offline.log.change(2)
    assert (moved.target, moved.displaced) == (before[b"new"].inode, before[b"other"].inode)


def test_a_batch_that_was_sent_is_not_modified(cluster):
    """The servers report the result of each change by its position in the batch."""
    offline = Offline(cluster.state)
    first = made(cluster, create(b"first"))
    inode = first.created_inode
    changes = [
        first,
        made(cluster, meta.SetAttributes(inode, mode=0o600), first.result),
        made(cluster, meta.SetAttributes(inode, mode=0o400), first.result),
        made(cluster, meta.Unlink(ROOT, b"first"), first.result),
    ]
    assert offline.emulator.take_over(changes, SentBatch(7, 3, 2)) == []
    assert offline.changes()[:2] == ["Create", "SetAttributes"]
    assert offline.changes()[-1] == "Unlink"
    sending = offline.parts.send_progress.sending
    assert (sending.log, sending.batch, sending.changes) == (7, 3, [1, 2])
    assert sending.made == [(inode, inode)]
    with pytest.raises(TideError):
        offline.emulator.answer(meta.Lookup(ROOT, b"first"))
