"""The consistency mode of a directory, which is returned with its other attributes."""

from tidefs.fs.attributes import MODE_XATTR
from tidefs.fs.errors import Code
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.meta import RemoveXattr, Rename, SetXattr, XattrFlags
from tidefs.fs.messages.volumes import CreateVolume, Settings, SetVolume
from tidefs.metaserver.sessions.read_write_sets import write_set


def give(directory, mode, flags=0):
    return SetXattr(directory, MODE_XATTR, mode, flags)


def mode_of(cluster, directory):
    return cluster.state.attributes(directory).caching


def test_mode_is_returned_with_the_attributes_and_not_stored_as_an_xattr(cluster):
    outer = cluster.directory(b"outer")
    inner, file = cluster.directory(b"inner", outer), cluster.file(b"file", outer)
    told = cluster.do(give(outer, b"strict")).attributes
    assert (told.caching, told.has_xattrs) == ("strict", False)
    assert cluster.state.xattr_names(outer) == []
    assert {mode_of(cluster, one) for one in (ROOT, inner, file)} == {""}
    cluster.do(Rename(ROOT, b"outer", ROOT, b"moved", 0))
    assert cluster.state.lookup(ROOT, b"moved").attributes.caching == "strict"
    assert cluster.do(RemoveXattr(outer, MODE_XATTR)).attributes.caching == ""


def test_invalid_mode_changes_are_refused(cluster):
    directory, file = cluster.directory(), cluster.file()
    assert cluster.refused(give(file, b"strict")) is Code.NOT_A_DIRECTORY
    for wrong in (b"", b"no mode", b"x" * 65, b"\xff"):
        assert cluster.refused(give(directory, wrong)) is Code.INVALID
    assert cluster.refused(RemoveXattr(directory, MODE_XATTR)) is Code.NO_ATTRIBUTE
    assert cluster.refused(give(directory, b"nfs", XattrFlags.REPLACE)) is Code.NO_ATTRIBUTE
    cluster.do(give(directory, b"nfs", XattrFlags.CREATE))
    assert cluster.refused(give(directory, b"afs", XattrFlags.CREATE)) is Code.EXISTS
    cluster.do(give(directory, b"afs", XattrFlags.REPLACE))
    assert mode_of(cluster, directory) == "afs"


def test_the_mode_of_a_volume_is_that_of_its_root(cluster):
    settings = Settings(mode="strict")
    root = cluster.do(CreateVolume("work", ROOT, b"work", 0o755, 0, 0, settings)).root
    assert mode_of(cluster, root) == "strict"
    for number in (root, ROOT):
        change = cluster.state.attributes(number).change
        cluster.do(SetVolume(number, Settings(mode="uncached")))
        assert mode_of(cluster, number) == "uncached"
        assert cluster.state.attributes(number).change > change
        cluster.do(give(number, b"afs"))
        assert next(v.mode for v in cluster.state.volumes() if v.root == number) == "afs"
        cluster.do(SetVolume(number, Settings(copies=2)))
        assert mode_of(cluster, number) == "afs"
        cluster.do(SetVolume(number, Settings(mode="")))
        assert mode_of(cluster, number) == ""


def test_mode_change_includes_the_parent_in_its_write_set(cluster):
    """The directory entry resolves to a different object after the change."""
    outer = cluster.directory(b"outer")
    inner = cluster.directory(b"inner", outer)
    assert set(write_set(cluster.state, give(inner, b"nfs"))) == {inner, outer}
    assert set(write_set(cluster.state, RemoveXattr(inner, MODE_XATTR))) == {inner, outer}
    assert write_set(cluster.state, SetXattr(inner, b"user.x", b"", 0)) == (inner,)
    assert write_set(cluster.state, give(77, b"nfs")) == (77,)
