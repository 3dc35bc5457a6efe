"""What the mount of a subdirectory is told of the trash and the snapshots above it."""

from tidefs.fs.messages import meta
from tidefs.fs.messages.self_service import ListPastViews
from tidefs.fs.messages.snapshots import CreateSnapshot, SetTrash
from tidefs.metaserver.state import past_views as module

from .snapshot_steps import in_snapshot
from .trash_steps import at, listed, write


def pages(cluster, directory, may_read=lambda request: True):
    found = [module.past_views(cluster.state, ListPastViews(directory), may_read)]
    while after := found[-1].after:
        found.append(module.past_views(cluster.state, ListPastViews(directory, after), may_read))
    return found


def views(cluster, directory, **options):
    return [view for page in pages(cluster, directory, **options) for view in page.views]


def delete(cluster, name, directory):
    write(cluster, name, b"x", directory)
    cluster.do(meta.Unlink(directory, name))


def test_snapshots_above_are_listed_in_pages_if_they_have_the_directory(cluster, monkeypatch):
    monkeypatch.setattr(module, "SEARCHED_AT_ONCE", 2)
    above = cluster.directory(b"above")
    cluster.do(CreateSnapshot(above, b"early", b"early"))
    top = cluster.directory(b"top", above)
    for directory, name in ((above, b"a"), (above, b"b"), (1, b"c"), (top, b"own")):
        cluster.do(CreateSnapshot(directory, name, name))
    assert len(pages(cluster, top)) == 2
    a, b, c = views(cluster, top)
    assert [(one.snapshot, one.levels) for one in (a, b, c)] == [(b"a", 1), (b"b", 1), (b"c", 2)]
    assert c.inode == at(cluster, in_snapshot(cluster.state, b"c"), b"above", b"top")
    assert views(cluster, top, may_read=lambda request: request.inode == b.inode) == [b]
    assert views(cluster, 1) == []


def test_the_trash_omits_private_times_and_earlier_directories(cluster):
    cluster.do(SetTrash(0, 86_400))
    above = cluster.directory(b"above")
    earlier = cluster.directory(b"top", above)
    delete(cluster, b"foreign", earlier)
    cluster.do(meta.RemoveDirectory(above, b"top"))
    top = cluster.directory(b"top", above)
    for name, mode in ((b"first", 0o755), (b"private", 0o700), (b"last", 0o711)):
        cluster.do(meta.SetAttributes(above, mode=mode))
        delete(cluster, name, top)

    def names():
        return sorted(name for view in views(cluster, top) for name in listed(cluster, view.inode))

    assert names() == [b"first", b"last"]
    assert pages(cluster, top)[0].withheld_hours == 1
    cluster.do(meta.SetAttributes(above, mode=0o700))
    assert names() == [b"first", b"last", b"private"]
