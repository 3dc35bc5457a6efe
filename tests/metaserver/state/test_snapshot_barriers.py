"""A snapshot stays as private as the directories that were above it."""

import pytest
from tidefs.fs import acl
from tidefs.fs.acl import AclEntry, Tag
from tidefs.fs.messages import meta
from tidefs.fs.messages.access import Access
from tidefs.fs.messages.snapshots import CreateSnapshot, RemoveSnapshot
from tidefs.fs.messages.volumes import CreateVolume, Settings
from tidefs.fs.snapshot_inodes import inode_in
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.state.path_rights import PathRights

from .snapshot_steps import ask, in_snapshot

ANN, BOB, TEAM = 1000, 1001, 100


def directory(cluster, parent, name, mode, gid=TEAM):
    number = cluster.directory(name, parent)
    cluster.do(meta.SetAttributes(number, mode=mode, uid=ANN, gid=gid))
    return number


def snapshots_of(state, number):
    return ask(state, meta.Lookup(number, b".snapshots")).message.attributes


def acl_for_bob(bits):
    named = AclEntry(Tag.USER, bits, BOB)
    others = [AclEntry(tag, 5) for tag in (Tag.GROUP_OBJ, Tag.MASK, Tag.OTHER)]
    return acl.encode((AclEntry(Tag.USER_OBJ, 7), named, *others))


@pytest.mark.parametrize(
    ("mode", "gid", "shown"),
    [(0o700, TEAM, 0o500), (0o750, TEAM, 0o550), (0o750, TEAM + 1, 0o500), (0o711, TEAM, 0o555)],
)
def test_the_former_ancestors_restrict_only_the_directory_of_snapshots(cluster, mode, gid, shown):
    home = directory(cluster, 1, b"home", mode, gid)
    between = directory(cluster, home, b"between", 0o755)
    project = directory(cluster, between, b"project", 0o755)
    cluster.do(CreateSnapshot(project, b"old"))
    cluster.do(meta.Rename(between, b"project", 1, b"project", 0))
    cluster.do(meta.SetAttributes(home, mode=0o755))
    cluster.do(CreateSnapshot(project, b"new"))
    for state in (cluster.state, State(cluster.state.tables.kv)):
        assert snapshots_of(state, project).mode == shown
        top = in_snapshot(state, b"old", project)
        assert ask(state, meta.GetAttributes(top)).message.attributes.mode == 0o755
    cluster.do(RemoveSnapshot(project, b"old"))
    assert snapshots_of(cluster.state, project).mode == 0o555
    cluster.do(meta.SetAttributes(1, mode=0o700))
    cluster.do(CreateSnapshot(project, b"newest"))
    assert snapshots_of(cluster.state, project).mode == 0o500


def test_a_former_acl_excludes_users_whom_the_present_one_admits(cluster):
    home = directory(cluster, 1, b"home", 0o755)
    project = directory(cluster, home, b"project", 0o755)
    cluster.do(meta.SetXattr(home, acl.ACCESS, acl_for_bob(0), 0))
    cluster.do(CreateSnapshot(project, b"old"))
    cluster.do(meta.RemoveXattr(home, acl.ACCESS))
    cluster.do(meta.SetXattr(project, acl.ACCESS, acl_for_bob(5), 0))
    found = snapshots_of(cluster.state, project)
    value = ask(cluster.state, meta.GetXattr(found.inode, acl.ACCESS)).message.value
    assert found.mode == acl.mode_bits(acl.decode(value)) == 0o500


def test_a_new_owner_does_not_get_the_private_snapshots(cluster):
    project = directory(cluster, directory(cluster, 1, b"home", 0o700), b"project", 0o755)
    cluster.do(CreateSnapshot(project, b"old"))
    assert snapshots_of(cluster.state, project).uid == ANN
    cluster.do(meta.SetAttributes(project, uid=BOB))
    found = snapshots_of(cluster.state, project)
    assert (found.uid, found.mode) == (0, 0o500)


def test_directories_above_the_volume_do_not_count(cluster):
    home = directory(cluster, 1, b"home", 0o700)
    volume = cluster.do(CreateVolume("v", home, b"v", 0o755, 0, 0, Settings())).root
    for number in (volume, directory(cluster, volume, b"project", 0o755)):
        cluster.do(CreateSnapshot(number, b"old"))
        assert snapshots_of(cluster.state, number).mode == 0o555


def test_a_limited_machine_needs_the_former_path(cluster):
    home = directory(cluster, 1, b"home", 0o700)
    project = directory(cluster, home, b"project", 0o755)
    file = cluster.file(parent=project)
    old = cluster.do(CreateSnapshot(project, b"old"))
    cluster.do(meta.SetAttributes(home, mode=0o755))
    new = cluster.do(CreateSnapshot(project, b"new"))

    def reaches(uid, snapshot):
        paths = PathRights(cluster.state, Access(7, "laptop", uid=uid))
        return paths.refusal(inode_in(snapshot.number, file)) is None

    assert (reaches(ANN, old), reaches(BOB, old), reaches(BOB, new)) == (True, False, True)
