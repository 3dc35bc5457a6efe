"""The paths of changes are found with little work for the leader, in trees of any shape."""

import pytest
import trio
from tidefs.deploy.admin.leader import paths
from tidefs.deploy.admin.leader.paths import Directories
from tidefs.deploy.admin.snapshots.changes import ChangeKind, find_changes
from tidefs.fs.codec import convert, pack, unpack
from tidefs.fs.errors import TideError
from tidefs.fs.messages.meta import Compound, Link, Rename, SetAttributes
from tidefs.fs.messages.names import FindNames, GetNames
from tidefs.fs.messages.snapshots import CreateSnapshot, ListChanges, RemoveSnapshot
from tidefs.fs.messages.volumes import CreateVolume, Settings
from tidefs.metaserver.service.compound import Execution, parse
from tidefs.metaserver.state.read_requests import READS
from tidefs.metaserver.upgrade.opening import upgrade_unlogged
from tidefs.tests.metaserver.conftest import Cluster

WITHOUT_BACK_REFERENCES = 2
"""A cluster version whose snapshots must be searched for names, also after the upgrade."""


class Leader:
    """A leader that answers from a state. ``names`` has the name scan limit of each request."""

    def __init__(self, cluster, after=lambda request: None):
        self.names = []
        self._state = cluster.state
        self._after = after

    async def call(self, request):
        self.names.append(0)
        if isinstance(request, Compound):
            reply = Execution(parse(request), self._read).start().message
        else:
            reply = self._read(request).message
        return convert(type(reply), unpack(pack(reply)))

    def _read(self, request):
        if isinstance(request, FindNames):
            self.names[-1] += request.count_max
        answer = READS[type(request)](self._state, request)
        self._after(request)
        return answer


def grow(cluster, widths):
    """Build a tree with the given fan-out at each level; return the leaf directories by path."""
    level = {b"": 1}
    for width in widths:
        level = {
            b"%s/%d" % (path, number): cluster.directory(b"%d" % number, parent)
            for path, parent in level.items()
            for number in range(width)
        }
    return level


def upgraded(cluster):
    cluster.state = upgrade_unlogged(cluster.state, lambda: None)
    return cluster


def snapshot(cluster, name):
    return cluster.do(CreateSnapshot(1, name)).number


@pytest.mark.full
@pytest.mark.parametrize("widths", [[150], [2] * 7, [15, 10]])
def test_directory_paths_are_resolved_in_batches(widths, monkeypatch):
    monkeypatch.setattr(paths, "NAMES_SCANNED_MAX", 50)
    cluster = Cluster(WITHOUT_BACK_REFERENCES)
    leaves = grow(cluster, widths)
    directories = cluster.state.totals.inodes
    since = snapshot(cluster, b"since")
    for leaf in leaves.values():
        cluster.file(b"new", leaf)
    until = snapshot(cluster, b"until")
    leader = Leader(upgraded(cluster))
    found = trio.run(find_changes, leader, 1, since, until)
    assert [(one.path, one.what) for one in found] == sorted(
        (path + b"/new", ChangeKind.MADE) for path in leaves
    )
    assert len(leader.names) < directories / 5
    assert sum(leader.names) < 2 * directories
    assert max(leader.names) <= 50


def test_atime_updates_and_reverted_changes_are_not_listed():
    cluster = Cluster()
    read, back, changed = (cluster.file(name) for name in (b"read", b"back", b"changed"))
    since = snapshot(cluster, b"since")
    cluster.do(SetAttributes(read, atime_ns=5))
    for inode in (back, changed):
        cluster.do(SetAttributes(inode, mode=0o600))
    snapshot(cluster, b"between")
    cluster.do(SetAttributes(back, mode=0o644))
    cluster.do(SetAttributes(changed, atime_ns=5))
    found = trio.run(find_changes, Leader(cluster), 1, since, snapshot(cluster, b"until"))
    assert [(one.path, one.what) for one in found] == [(b"/changed", ChangeKind.CHANGED)]


def test_missing_and_outside_directories_have_no_path():
    cluster = Cluster()
    top, beside = cluster.directory(b"top"), cluster.directory(b"beside")
    one, two = (cluster.directory(name, top) for name in (b"one", b"two"))
    directories = Directories(Leader(cluster), top)
    found = trio.run(directories.paths, [0, 1, top, beside, one, two, 999])
    assert found == {top: b"", one: b"/one", two: b"/two"}


def test_concurrent_directory_renames_cause_no_path_cycle():
    cluster = Cluster()
    outer = cluster.directory(b"outer")
    inner = cluster.directory(b"inner", outer)

    def swap(request):
        if isinstance(request, GetNames) and request.inodes == [inner]:
            cluster.do(Rename(outer, b"inner", 1, b"inner", 0))
            cluster.do(Rename(1, b"outer", inner, b"outer", 0))

    assert trio.run(Directories(Leader(cluster, swap), 1).paths, [inner]) == {}


def test_concurrent_snapshot_removal_fails_the_listing():
    cluster = Cluster()
    directory = cluster.directory(b"folder")
    since = snapshot(cluster, b"since")
    cluster.file(b"new", directory)
    until = snapshot(cluster, b"until")

    def remove(request):
        if isinstance(request, ListChanges):
            cluster.do(RemoveSnapshot(1, b"until"))

    with pytest.raises(TideError, match="snapshot was removed"):
        trio.run(find_changes, Leader(cluster, remove), 1, since, until)


def count_reads(cluster, monkeypatch):
    """Return a list that receives the key of each record read after this call."""
    kv, reads = cluster.state.tables.kv, []
    get, scan = kv.get, kv.scan

    def counted_get(key):
        reads.append(key)
        return get(key)

    def counted_scan(*arguments):
        for pair in scan(*arguments):
            reads.append(pair[0])
            yield pair

    monkeypatch.setattr(kv, "get", counted_get)
    monkeypatch.setattr(kv, "scan", counted_scan)
    return reads


def test_the_work_depends_on_the_changes_and_not_on_the_size_of_the_tree(monkeypatch):
    def work(files):
        cluster = Cluster()
        leaves = [*grow(cluster, [2, 2]).values()]
        inodes = [cluster.file(b"%d" % at, leaves[at % 4]) for at in range(files)]
        since = snapshot(cluster, b"since")
        for inode in inodes[:5]:
            cluster.do(SetAttributes(inode, mode=0o600))
        cluster.do(Rename(leaves[1], b"5", leaves[2], b"moved", 0))
        until, leader = snapshot(cluster, b"until"), Leader(cluster)
        reads = count_reads(cluster, monkeypatch)
        found = trio.run(find_changes, leader, 1, since, until)
        return len(found), len(leader.names), len(reads)

    small = work(40)
    assert small[0] == 6
    assert small[2] > 0
    assert work(400) == small


def test_the_leader_omits_changes_outside_the_directory():
    cluster = Cluster()
    top, beside = cluster.directory(b"top"), cluster.directory(b"beside")
    volume = cluster.do(CreateVolume("inner", top, b"inner", 0o755, 0, 0, Settings())).root
    inside, outside, linked = (
        cluster.file(name, parent) for name, parent in ((b"a", top), (b"b", beside), (b"c", beside))
    )
    cluster.do(Link(linked, top, b"c"))
    since = cluster.do(CreateSnapshot(top, b"since")).number
    for inode in (inside, outside, linked):
        cluster.do(SetAttributes(inode, mode=0o600))
    for parent in (top, beside, volume):
        cluster.file(b"new", parent)
    until = cluster.do(CreateSnapshot(top, b"until")).number
    changes = trio.run(Leader(cluster).call, ListChanges(since, until))
    assert changes.inodes == [inside, linked]
    assert [(one.directory, one.name) for one in changes.names] == [(top, b"new")]


def test_all_names_are_found_in_pages(monkeypatch):
    monkeypatch.setattr("tidefs.metaserver.state.read_requests.NAMES_MAX", 3)
    cluster = Cluster()
    directory = cluster.directory()
    expected = {}
    for number, links in enumerate((2, 0, 7, 0, 0, 0, 0, 1)):
        inode = cluster.file(b"%d" % number)
        for link in range(links):
            cluster.do(Link(inode, directory, b"%d-%d" % (number, link)))
        expected[inode] = [f"/{number}", *(f"/dir/{number}-{link}" for link in range(links))]
    leader = Leader(cluster)
    assert trio.run(paths.paths_of, leader, [*expected, 999]) == expected
    assert not any(leader.names), "nothing is searched for"


def test_names_are_searched_for_where_there_are_no_back_references():
    cluster = Cluster(WITHOUT_BACK_REFERENCES)
    file = cluster.file(parent=cluster.directory())
    since = snapshot(cluster, b"since")
    cluster.do(SetAttributes(file, mode=0o600))
    until = snapshot(cluster, b"until")
    leader = Leader(upgraded(cluster))
    found = trio.run(find_changes, leader, 1, since, until)
    assert [(one.path, one.what) for one in found] == [(b"/dir/file", ChangeKind.CHANGED)]
    assert trio.run(paths.paths_of, leader, [file]) == {file: ["/dir/file"]}
