"""The API gives the results and the errno of the kernel, for several users."""

import pytest
from tidefs.fs import acl
from tidefs.tests.api.kernel_comparison import CALLS, compare
from tidefs.tests.api.random_calls import ACLS, acting_as
from tidefs.tests.mount.posix import failed
from tidefs.tests.tiers import seeds

pytestmark = [pytest.mark.smoke, pytest.mark.requires("users")]


@pytest.mark.parametrize("seed", seeds(5, quick=1))
@pytest.mark.requires("root")  # for trusted attributes
def test_random_calls(fs, tmp_path, seed):
    outcomes = compare(fs, tmp_path, (seed, CALLS))
    assert {"EACCES", "EPERM", "ENOTDIR"} <= {one[0] for one in outcomes if type(one) is tuple}
    assert outcomes.count(None) > CALLS // 8, "many changes succeed"


@pytest.mark.full
def test_long_paths_and_chains_of_links(fs, tmp_path):
    calls = [("mkdir", ("d/" * depth,)) for depth in range(1, 70)]
    calls += [
        ("symlink", (f"l{number - 1}" if number else "d", f"l{number}")) for number in range(42)
    ]
    calls += [("stat", (path,)) for path in ("l39", "l40", "l19/../l19", "l20/../l19", "d/" * 69)]
    calls += [("stat", ("d/" * 40 + "../" * 50 + "l0/d",)), ("listdir", ("d/" * 31 + "x/d",))]
    outcomes = compare(fs, tmp_path, [((0, 0, []), 0, *call) for call in calls])
    assert ("ELOOP", "OSError") in outcomes


def test_put_retains_owner_mode_and_acl(fs):
    fs.put("file", b"old")
    fs.chown("file", 1001, 2000)
    fs.setxattr("file", acl.ACCESS, ACLS[0])
    fs.chmod("file", 0o4750)
    before = fs.getxattr("file", acl.ACCESS)
    after = fs.put("file", b"new")
    assert (after.st_mode, after.st_uid, after.st_gid) == (0o100750, 1001, 2000)
    assert fs.getxattr("file", acl.ACCESS) == before


def test_put_by_another_user_widens_no_access(fs):
    fs.put("file", b"old", permissions=0o644)
    fs.setxattr("/", acl.DEFAULT, ACLS[0])
    with acting_as(1003, 1003):
        assert failed(fs.put, "file", b"new") == "EACCES"
    fs.chmod("file", 0o672)
    fs.chmod("/", 0o1777)
    with acting_as(1003, 1003):
        assert failed(fs.put, "file", b"new") in ("EPERM", "EACCES")  # fs.protected_regular
    fs.chmod("/", 0o777)
    with acting_as(1003, 1003):
        after = fs.put("file", b"new")
    assert (after.st_mode, after.st_uid, after.st_gid) == (0o100622, 1003, 1003)
    assert fs.listxattr("file") == []


def test_a_listing_without_search_permission_has_only_names(fs):
    fs.mkdir("d", 0o744)
    fs.put("d/secret", b"")
    with acting_as(1001, 1001):
        (entry,) = fs.scandir("d")
        assert (entry.name, failed(entry.stat)) == ("secret", "EACCES")
        assert failed(fs.exists, "d/secret") == "EACCES"
        with pytest.raises(PermissionError) as refusal:
            fs.rmtree("d")
    assert refusal.value.filename == "d/secret"
