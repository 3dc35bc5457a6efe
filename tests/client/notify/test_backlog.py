"""The selection of the changes that inotify reports."""

from tidefs.client.fuse.nodeids import OTHER_MODES, node_in
from tidefs.client.fuse.protocol.opcodes import ROOT_NODE
from tidefs.client.notify.backlog import Change, ReplayBacklog, names_of
from tidefs.fs.attributes import Kind
from tidefs.fs.limits import INOTIFY_NEW_DIRECTORY_MS, INOTIFY_QUEUE_MAX, INOTIFY_WATCH_LINGER_MS
from tidefs.fs.messages.feed import Event, EventKind

ROOT, DIRECTORY, OTHER, NEW = 7, 10, 11, 12


def change(directory, inode=100, at_s=0.0, path=b"d/f", kind=EventKind.CREATE, of=Kind.FILE):
    names = names_of(path)
    return Change(Event("", kind, inode, of, directory, names[-1], path, 0, 1), names, (), at_s)


def watching(*nodes):
    backlog = ReplayBacklog(ROOT, [])
    backlog.scanned(set(nodes), 0)
    return backlog


def test_a_watch_belongs_to_the_inode_of_its_node():
    node = node_in(OTHER_MODES, DIRECTORY)
    assert watching(ROOT_NODE, DIRECTORY, node).nodes == {
        ROOT: {ROOT},
        DIRECTORY: {DIRECTORY, node},
    }


def test_a_new_watch_gets_the_changes_since_the_previous_scan():
    backlog, old, recent = watching(OTHER), change(DIRECTORY, at_s=0.5), change(DIRECTORY, at_s=1.5)
    backlog.offer(old)
    assert backlog.scanned({OTHER}, 1) == (set(), [])
    backlog.offer(recent)
    assert not backlog.queue
    assert backlog.scanned({OTHER, DIRECTORY}, 2) == ({DIRECTORY}, [recent])


def test_a_watch_lingers_and_then_ends():
    backlog = watching(DIRECTORY)
    backlog.scanned(set(), 1)
    assert backlog.is_watched(DIRECTORY, ())
    backlog.scanned(set(), 2 + INOTIFY_WATCH_LINGER_MS / 1000)
    assert not backlog.nodes


def test_a_new_directory_counts_as_watched_for_a_while():
    backlog = watching(DIRECTORY)
    backlog.offer(change(DIRECTORY, NEW, of=Kind.DIRECTORY))
    assert backlog.is_watched(NEW, ())
    backlog.scanned({DIRECTORY}, 1 + INOTIFY_NEW_DIRECTORY_MS / 1000)
    assert not backlog.is_watched(NEW, ())


def test_a_named_subtree_is_watched_without_a_watch():
    backlog = ReplayBacklog(ROOT, [(b"src",)])
    for path in (b"src/a/b", b"srcs/a", b"other/src/a"):
        backlog.offer(change(DIRECTORY, path=path))
    assert [one.path for one in backlog.queue] == [(b"src", b"a", b"b")]


def test_the_queue_is_bounded_and_merges_repeated_writes():
    backlog = watching(DIRECTORY)
    for _ in range(2):
        backlog.offer(change(DIRECTORY, kind=EventKind.MODIFY))
    accepted = [backlog.offer(change(DIRECTORY)) for _ in range(INOTIFY_QUEUE_MAX)]
    assert (accepted.count(False), len(backlog.queue)) == (1, INOTIFY_QUEUE_MAX)


def test_a_held_change_that_is_displaced_is_known_until_the_next_scan():
    backlog = watching(OTHER)
    for _ in range(INOTIFY_QUEUE_MAX + 1):
        assert not backlog.has_overflowed
        backlog.offer(change(DIRECTORY, at_s=0.5))
    assert backlog.has_overflowed
    backlog.scanned({OTHER}, 1)
    assert not backlog.has_overflowed
