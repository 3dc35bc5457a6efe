"""The emulator gets changes that were made while there were servers, and knows less than these."""

import pytest
from tidefs.client.modlog.log import Record, SentBatch, attributes_in
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages import meta
from tidefs.tests.client.disconnected.offline import START_NS, Offline

NOTHING = SentBatch(0, 0, 0)


def create(name, parent=ROOT):
    return meta.Create(parent, name, Kind.FILE, 0o644, 0, 0, 0, exclusive=True, open=False)


def made(cluster, request, before=None):
    """A change with the result that the servers would have."""
    reply = cluster.apply(request)
    return Record(request, b"", START_NS, before, attributes_in(reply))


def test_names_are_as_the_changes_say(cluster):
    """Others had removed, replaced and added some, and this machine has not listed them since."""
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


def test_a_batch_that_was_sent_stays_as_it_is(cluster):
    """The servers answer for each of its changes, by its place in the batch."""
    offline = Offline(cluster.state)
    first = made(cluster, create(b"first"))
    inode = first.created_inode
    changes = [
        first,
        made(cluster, meta.SetAttributes(inode, mode=0o600), first.after[0]),
        made(cluster, meta.SetAttributes(inode, mode=0o400), first.after[0]),
        made(cluster, meta.Unlink(ROOT, b"first"), first.after[0]),
    ]
    assert offline.emulator.take_over(changes, SentBatch(7, 3, 2)) == []
    assert offline.changes()[:2] == ["Create", "SetAttributes"]
    assert offline.changes()[-1] == "Unlink"
    sending = offline.log.sending
    assert (sending.log, sending.batch, sending.changes) == (7, 3, [1, 2])
    assert sending.made == [(inode, inode)]
    with pytest.raises(TideError):
        offline.emulator.answer(meta.Lookup(ROOT, b"first"))
