"""Replace: a file without a name takes the name of another file in one entry."""

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.access import Access
from tidefs.fs.messages.meta import CreateUnnamed, SetAttributes
from tidefs.fs.messages.replace import Replace
from tidefs.fs.messages.snapshots import CreateSnapshot, SetTrash
from tidefs.fs.messages.volumes import CreateVolume, Settings
from tidefs.fs.snapshot_inodes import inode_in
from tidefs.metaserver.sessions.read_write_sets import write_set
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.rights import Rights
from tidefs.tests.metaserver.state.trash_steps import at, content_of, hours, settle, write


def unnamed(cluster, parent=1, uid=0, *, linkable=True):
    return cluster.do(CreateUnnamed(parent, 0o644, uid, uid, 0, linkable)).attributes.inode


def test_the_trash_and_a_snapshot_retain_the_replaced_file(cluster):
    cluster.do(SetTrash(0, 86_400))
    old, new = write(cluster, b"file", b"old"), unnamed(cluster)
    snapshot = inode_in(cluster.do(CreateSnapshot(1, b"before")).number, 1)
    request = Replace(new, 1, b"file", old, cluster.state.attributes(old).data_version)
    assert set(write_set(cluster.state, request)) == {1, old, new}
    reply = cluster.do(request)
    assert (reply.attributes.links, reply.displaced.links, reply.parent.size) == (1, 0, 1)
    settle(cluster)
    assert at(cluster, 1, b"file") == new
    for directory in (snapshot, *hours(cluster)):
        assert content_of(cluster, at(cluster, directory, b"file")) == b"old"
    assert (len(hours(cluster)), check(cluster.state)) == (1, [])


def test_refusals(cluster):
    old, other, new = cluster.file(), cluster.file(b"other"), unnamed(cluster)
    cluster.directory()
    version = cluster.state.attributes(old).data_version
    volume = cluster.do(CreateVolume("v", 1, b"v", 0o755, 0, 0, Settings())).root
    for code, request in [
        (Code.LAYOUT_CHANGED, Replace(new, 1, b"file", old, version + 1)),
        (Code.LAYOUT_CHANGED, Replace(new, 1, b"file", other, version)),
        (Code.LAYOUT_CHANGED, Replace(new, 1, b"missing", 0, 0)),
        (Code.IS_A_DIRECTORY, Replace(new, 1, b"dir", 0, 0)),
        (Code.INVALID, Replace(new, 1, b"..", 0, 0)),
        (Code.INVALID, Replace(other, 1, b"file", 0, 0)),
        (Code.INVALID, Replace(unnamed(cluster, linkable=False), 1, b"file", 0, 0)),
        (Code.CROSS_DEVICE, Replace(unnamed(cluster, volume), 1, b"file", 0, 0)),
    ]:
        assert cluster.refused(request) is code


def test_a_limited_user_must_own_the_new_file_and_may_remove_the_old_one(cluster):
    def check_rights(inode):
        rights = Rights(cluster.state.tables, Access(7, "laptop", uid=1000, groups=[1000]))
        rights.check(Replace(inode, 1, b"file", 0, 0))

    cluster.file()
    own = unnamed(cluster, uid=1000)
    for mode, inode in [(0o755, own), (0o1777, own), (0o777, unnamed(cluster))]:
        cluster.do(SetAttributes(1, mode))
        with pytest.raises(TideError):
            check_rights(inode)
    check_rights(own)
