"""The paths of changes are found with little work for the leader, in trees of any shape."""

import pytest
import trio
from tidefs.deploy.admin import paths
from tidefs.deploy.admin.changes import What, find_changes
from tidefs.deploy.admin.paths import Directories
from tidefs.fs.codec import convert, pack, unpack
from tidefs.fs.errors import TideError
from tidefs.fs.messages.meta import Compound, Rename, SetAttributes
from tidefs.fs.messages.names import FindNames
from tidefs.fs.messages.snapshots import CreateSnapshot, ListChanges, RemoveSnapshot
from tidefs.metaserver.service.compound import Execution, parse
from tidefs.metaserver.state.read_requests import READS
from tidefs.tests.metaserver.conftest import Cluster


class Leader:
    """Answers from a state. ``names``: at how many each request could look."""

    def __init__(self, cluster, after=lambda request: None):
        self.names = []
        self._state = cluster.state
        self._after = after

    async def ask(self, request):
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
    """A tree with so many directories in each one of a level; those of the last, by path."""
    level = {b"": 1}
    for width in widths:
        level = {
            b"%s/%d" % (path, number): cluster.directory(b"%d" % number, parent)
            for path, parent in level.items()
            for number in range(width)
        }
    return level


def snapshot(cluster, name):
    return cluster.do(CreateSnapshot(1, name)).number


@pytest.mark.parametrize("widths", [[150], [2] * 7, [15, 10]])
def test_directories_are_not_looked_for_one_by_one(widths, monkeypatch):
    monkeypatch.setattr(paths, "NAMES_LOOKED_AT_MAX", 50)
    cluster = Cluster()
    leaves = grow(cluster, widths)
    directories = cluster.state.totals.inodes
    since = snapshot(cluster, b"since")
    for leaf in leaves.values():
        cluster.file(b"new", leaf)
    leader = Leader(cluster)
    found = trio.run(find_changes, leader, 1, since, snapshot(cluster, b"until"))
    assert [(one.path, one.what) for one in found] == sorted(
        (path + b"/new", What.MADE) for path in leaves
    )
    assert len(leader.names) < directories / 5
    assert sum(leader.names) < 2 * directories
    assert max(leader.names) <= 50


def test_what_was_read_or_changed_back_between_other_snapshots_is_no_change():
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
    assert [(one.path, one.what) for one in found] == [(b"/changed", What.CHANGED)]


def test_directories_that_are_gone_or_elsewhere_have_no_path():
    cluster = Cluster()
    top, beside = cluster.directory(b"top"), cluster.directory(b"beside")
    one, two = (cluster.directory(name, top) for name in (b"one", b"two"))
    directories = Directories(Leader(cluster), top)
    found = trio.run(directories.paths, [0, 1, top, beside, one, two, 999])
    assert found == {top: b"", one: b"/one", two: b"/two"}


def test_directories_that_change_places_meanwhile_lead_in_no_circle():
    cluster = Cluster()
    outer = cluster.directory(b"outer")
    inner = cluster.directory(b"inner", outer)

    def swap(request):
        if isinstance(request, FindNames) and request.inodes == [inner]:
            cluster.do(Rename(outer, b"inner", 1, b"inner", 0))
            cluster.do(Rename(1, b"outer", inner, b"outer", 0))

    assert trio.run(Directories(Leader(cluster, swap), 1).paths, [inner]) == {}


def test_a_snapshot_that_is_removed_meanwhile_gives_no_short_list():
    cluster = Cluster()
    folder = cluster.directory(b"folder")
    since = snapshot(cluster, b"since")
    cluster.file(b"new", folder)
    until = snapshot(cluster, b"until")

    def remove(request):
        if isinstance(request, ListChanges):
            cluster.do(RemoveSnapshot(1, b"until"))

    with pytest.raises(TideError, match="snapshot was removed"):
        trio.run(find_changes, Leader(cluster, remove), 1, since, until)
