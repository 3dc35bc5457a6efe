"""Restores and copies of ``tidefs.admin``, which use no mount. A mount only builds and compares."""

import errno
import os
import shutil
import stat
import subprocess

import pytest
import tidefs
import trio
from tidefs import admin
from tidefs.fs import acl
from tidefs.tests.api.conftest import live  # noqa: F401
from tidefs.tests.api.urls import address_of
from tidefs.tests.deploy.admin.api.sample_volumes import (
    ANN,
    BOB,
    MIB,
    ODD,
    SHARED,
    as_ann,
    cluster,
    fill,
    look,
    volume,
)
from tidefs.tests.waiting import wait_until

__all__ = ["cluster", "volume"]


pytestmark = pytest.mark.requires("users", "devices")


@pytest.fixture(scope="module")
def point(live):  # noqa: F811
    return live.mount("mnt", "-o", "writeback=off")


def test_a_copy_in_a_detached_volume_equals_the_snapshot(cluster, volume, point):
    top, progress = volume(), []
    (top / ".snapshots").mkdir()
    (top / ".trash").mkdir()
    fill(top)
    os.utime(top / "empty", ns=(5, 7))
    cluster.create_snapshot("/", ODD, volume=top.name)
    seen = look(top)
    (top / "large").write_text("later")
    cluster.create_volume("copy", detached=True, bytes_max=10 * MIB)
    done = cluster.copy_snapshot(
        "/", ODD, volume=top.name, to_volume="copy", on_progress=lambda *now: progress.append(now)
    )
    assert (done.files, done.copied_bytes) == progress[-1]
    assert done.files == len(seen)
    cluster.move_volume("copy", "/copy")
    assert (point / "copy/empty").stat().st_atime_ns == 5
    assert look(point / "copy") == seen
    assert (point / "copy/sparse").stat().st_blocks * 512 <= 2 * MIB
    assert (point / "copy/medium").samefile(point / "copy/tree/link")
    with pytest.raises(OSError, match="replace=True") as caught:
        cluster.copy_snapshot("/", ODD, volume=top.name, to_volume="copy")
    assert caught.value.errno == errno.ENOTEMPTY


def test_a_cancelled_copy_is_resumed(live, cluster, volume):  # noqa: F811
    top, target = volume(), volume()
    for number in range(100):  # more than one batch
        (top / str(number)).write_text(str(number))
    cluster.create_snapshot(f"/{top.name}", "one")
    arguments = {"path": f"/{top.name}", "name": "one", "to_volume": target.name}

    async def interrupted():
        async with admin.connect_async(live.directory) as connection:
            with trio.CancelScope() as scope:
                await connection.copy_snapshot(
                    **arguments, on_progress=lambda names, _: names > 5 and scope.cancel()
                )

    trio.run(interrupted)
    names = os.listdir(target)
    assert 5 <= len(names) < 100
    assert all((target / name).read_text() == name for name in names if name.isdigit())
    assert cluster.copy_snapshot(**arguments, replace=True, yes=True).files <= 101 - len(names)
    assert look(target) == look(top)


def test_a_copy_that_cannot_fit_changes_nothing(cluster, volume):
    top, target = volume(), volume(bytes_max=MIB)
    (top / "large").write_bytes(b"x" * 2 * MIB)
    cluster.create_snapshot(f"/{top.name}", "one")
    with pytest.raises(OSError, match="needs space") as caught:
        cluster.copy_snapshot(f"/{top.name}", "one", to_volume=target.name)
    assert (caught.value.errno, os.listdir(target)) == (errno.EDQUOT, [])
    for path, name, to in (("/none", "one", "/"), ("/", "none", "/"), ("/", "one", "/none")):
        with pytest.raises(FileNotFoundError, match="none"):
            cluster.copy_snapshot(path, name, volume=top.name, to_volume=target.name, to=to)


def test_a_tree_is_replaced_only_on_request_and_the_previous_state_is_saved(cluster, volume, point):
    top = volume()
    path = f"/{top.name}"
    fill(top)
    seen = look(top)
    cluster.create_snapshot(path, "one")
    assert cluster.restore_snapshot(path, "one") == admin.SnapshotRestore(path, 0, 0, "")
    (top / "medium").write_text("changed")
    (top / "empty").unlink()
    (top / "empty/new").mkdir(parents=True)
    (top / "tree/deep").rename(top / "moved")
    (top / "tree/deep").symlink_to("../moved")
    changed = look(top)
    with pytest.raises(FileExistsError, match="replace=True"):
        cluster.restore_snapshot(path, "one")
    assert look(top) == changed
    done = cluster.restore_snapshot(path, "one", replace=True)
    assert look(top) == seen
    assert look(point / done.previous[1:]) == changed


def test_a_real_directory_named_snapshots_is_not_taken_for_a_snapshot(cluster, volume):
    top = volume()
    path = f"/{top.name}"
    (top / "file").write_text("old")
    cluster.create_snapshot(path, "one")
    for name in ("one", "two"):
        (top / "forged" / name).mkdir(parents=True)
        (top / "forged" / name / "file").write_text("forged")
    (top / "forged").rename(top / ".snapshots")
    cluster.restore_snapshot(path, "one", entry="file", to=f"{path}/restored")
    assert (top / "restored").read_text() == "old"
    with pytest.raises(FileNotFoundError):
        cluster.restore_snapshot(path, "two", entry="file", to=f"{path}/other")


def test_one_file_is_restored_in_place_beside_itself_or_with_its_ancestors(cluster, volume, point):
    top = volume()
    path, file = f"/{top.name}", top / "a/b/file"
    file.parent.mkdir(parents=True)
    file.parent.chmod(0o711)
    file.write_text("old")
    (top / "a/b/other").touch()
    cluster.create_snapshot(path, "one")
    file.write_text("new")
    (top / "later").touch()
    for to in (None, f"{path}/later"):
        with pytest.raises(FileExistsError):
            cluster.restore_snapshot(path, "one", entry="a/b/file", to=to)
    with pytest.raises(OSError, match="another volume"):
        cluster.restore_snapshot(path, "one", entry="a/b/file", to=path, replace=True)
    with pytest.raises(FileNotFoundError):
        cluster.restore_snapshot(path, "one", entry="later", replace=True)
    assert cluster.restore_snapshot(path, "one", entry="a/b/file", to=f"{path}/x").previous == ""
    assert ((top / "x").read_text(), file.read_text()) == ("old", "new")

    done = cluster.restore_snapshot(path, "one", entry="a/b/file", replace=True)
    assert (file.read_text(), (point / done.previous[1:] / "a/b/file").read_text()) == (
        "old",
        "new",
    )

    (top / "a").rename(top / "moved")
    assert cluster.restore_snapshot(path, "one", entry="a/b/file").restored == 3
    assert (os.listdir(file.parent), stat.S_IMODE(file.parent.stat().st_mode)) == (["file"], 0o711)
    assert (top / "later").exists()


def test_a_restore_from_the_trash_reports_what_it_keeps_private(cluster, volume):
    top = volume()
    top.chmod(0o755)
    (top / "keys").mkdir(0o700)
    (top / "keys/token").write_text("secret")
    subprocess.run(
        "sync keys; rm -r keys; mkdir -m755 keys; sync .", shell=True, cwd=top, check=True
    )
    assert cluster.restore_trash("/keys", volume=top.name).confined == ("/keys/token",)
    with tidefs.connect(top.parent) as fs:
        assert stat.S_IMODE(fs.stat(f"/{top.name}/keys/token").st_mode) == 0o600


def test_the_trash_is_restored_into_another_volume_with_all_attributes(cluster, volume):
    top, other = volume(), volume()
    (top / "all").mkdir()
    os.setxattr(other, acl.DEFAULT, SHARED)
    fill(top / "all")
    seen = look(top / "all")
    with tidefs.connect(top.parent) as fs:
        fs.rmtree(f"/{top.name}/all")
    assert [one.path for one in cluster.list_trash(volume=top.name, trees=True).entries] == ["/all"]
    cluster.restore_trash(f"/{top.name}/all", to=f"/{other.name}/all")

    def without_directory_times(found):
        return {k: v[:3] + v[4:] if stat.S_ISDIR(v[0]) else v for k, v in found.items()}

    assert without_directory_times(look(other / "all")) == without_directory_times(seen)
    assert cluster.list_trash(volume=top.name).entries == ()


def test_a_directory_named_like_the_trash_is_restored(cluster, volume):
    top = volume()
    (top / ".trash").mkdir(mode=0o750)
    (top / ".trash/file").write_text("mine")
    with tidefs.connect(top.parent) as fs:
        fs.rmtree(f"/{top.name}/.trash")
    cluster.restore_trash("/.trash", volume=top.name)
    wait_until(lambda: os.listdir(top) == [".trash"] and os.listdir(top / ".trash") == ["file"])
    assert stat.S_IMODE((top / ".trash").stat().st_mode) == 0o750


def test_an_earlier_deletion_is_listed_in_pages_and_restored(cluster, volume):
    top = volume()
    for text in ("1", "22", "333"):
        (top / "file").write_text(text)
        (top / "file").unlink()
    page = cluster.list_trash(volume=top.name, newest=1, skip=1)
    assert ([one.size_bytes for one in page.entries], page.older) == ([2], 1)
    cluster.restore_trash("/file", volume=top.name, in_trash=page.entries[0].in_trash)
    assert (top / "file").read_text() == "22"
    with pytest.raises(FileNotFoundError, match="list the trash again"):
        cluster.restore_trash("/file", volume=top.name, in_trash="/.trash/none")


def test_the_permissions_of_the_user_apply_on_request(live, volume, monkeypatch):  # noqa: F811
    monkeypatch.setenv("XDG_CONFIG_HOME", "/nonexistent")  # the keyring of root is private
    with admin.connect(address_of(live)) as cluster:
        check_permissions_of_ann(cluster, volume())


def check_permissions_of_ann(cluster, top):
    path = f"/{top.name}"
    for name, owner, mode in (("ann", ANN, 0o755), ("bob", BOB, 0o700), ("open", BOB, 0o755)):
        (top / name).mkdir(mode=mode)
        for file in ("file", "deleted"):
            (top / name / file).write_text("old")
        for one in (top / name, *(top / name).iterdir()):
            os.chown(one, owner, owner)
    cluster.create_snapshot(path, "one")
    for name in ("ann", "bob", "open"):
        (top / name / "file").write_text("new")
        (top / name / "deleted").unlink()
    cluster.restore_snapshot(path, "one", entry="ann/file", to=f"{path}/copy")
    before = look(top / "bob"), look(top / "open")
    with as_ann():
        listed = cluster.list_trash(path, as_user=True)
        assert [one.path for one in listed.entries] == [f"{path}/ann/deleted"]
        assert len(listed.denied) == 1
        with pytest.raises(PermissionError):
            cluster.restore_trash(f"{path}/open/deleted", as_user=True)
        for entry, to in (
            ("open/file", None),
            ("bob/file", f"{path}/ann/stolen"),
            ("ann/file", f"{path}/open/planted"),
            (".", None),
        ):
            with pytest.raises(PermissionError):
                cluster.restore_snapshot(
                    path, "one", entry=entry, to=to, replace=True, as_user=True
                )
        cluster.restore_trash(f"{path}/ann/deleted", as_user=True)
        done = cluster.restore_snapshot(path, "one", entry="ann/file", replace=True, as_user=True)
    assert done.previous.startswith(f"{path}/ann/.snapshots/before-restore-")
    assert {one.name: one.read_text() for one in (top / "ann").iterdir()} == {
        "file": "old",
        "deleted": "old",
    }
    assert (look(top / "bob"), look(top / "open")) == before


def test_a_user_restores_only_own_files_from_a_shared_directory(live, volume, monkeypatch):  # noqa: F811
    monkeypatch.setenv("XDG_CONFIG_HOME", "/nonexistent")  # the keyring of root is private
    top = volume()
    top.chmod(0o777)
    (tree := top / "tree").mkdir()
    tree.chmod(0o777)
    for name, owner in (("ann", ANN), ("bob", BOB), ("db", ANN), ("db.lock", ANN)):
        (tree / name).write_text(name)
        os.chown(tree / name, owner, owner)
    subprocess.run(["rm", tree / "db.lock"], check=True)
    shutil.rmtree(tree)
    with admin.connect(address_of(live)) as cluster:
        assert cluster.list_trash(volume=top.name).entries  # only root can open the connection
        with as_ann():
            with pytest.raises(PermissionError, match="tree/bob"):
                cluster.restore_trash("/tree", volume=top.name, as_user=True)
            left = cluster.list_trash(volume=top.name, as_user=True).entries
    assert left[0].path == "/tree/db.lock"
    assert sorted(os.listdir(tree)) == ["ann", "db"]


def test_a_user_cannot_copy_from_a_snapshot_that_was_private(live, volume, monkeypatch):  # noqa: F811
    monkeypatch.setenv("XDG_CONFIG_HOME", "/nonexistent")  # the keyring of root is private
    top = volume()
    top.chmod(0o777)
    (top / "private/tree").mkdir(parents=True)
    (top / "private/tree/file").write_text("secret")
    os.chown(top / "private/tree/file", ANN, ANN)
    (top / "private").chmod(0o700)
    path = f"/{top.name}/private/tree"
    with admin.connect(address_of(live)) as cluster:
        cluster.create_snapshot(path, "one")
        (top / "private").chmod(0o755)
        with as_ann(), pytest.raises(PermissionError, match=r"\.snapshots"):
            cluster.restore_snapshot(
                path, "one", entry="file", to=f"/{top.name}/copy", as_user=True
            )


def test_what_leaves_a_private_directory_stays_private(cluster, volume):
    top = volume()
    (top / "private/tree").mkdir(parents=True)
    (top / "private").chmod(0o700)
    (top / "private/tree/file").write_text("secret")
    os.setxattr(top / "private/tree", acl.ACCESS, SHARED)
    (top / "copy").mkdir()
    cluster.create_snapshot("/private/tree", "s", volume=top.name)
    of_tree = {"path": "/private/tree", "name": "s", "volume": top.name}
    for _ in range(2):  # the second call finds nothing to do
        cluster.restore_snapshot(**of_tree, entry="file", to="/file")
        cluster.restore_snapshot(**of_tree, to="/tree")
    cluster.restore_snapshot(**of_tree, to="/private/beside")
    cluster.copy_snapshot(**of_tree, to="/copy", to_volume=top.name)
    cluster.clone("/private/tree", "/clone", volume=top.name)
    cluster.clone("/private/tree", "/private/clone", volume=top.name)
    names = "file", "tree", "copy", "clone", "private/beside", "private/clone"
    modes = [stat.S_IMODE((top / name).stat().st_mode) for name in names]
    assert modes == [0o600, 0o700, 0o700, 0o700, 0o750, 0o750]


def test_a_copy_has_the_modes_of_directories_and_retains_that_of_its_volume(cluster, volume):
    top, target = volume(), volume(mode="uncached")
    (top / "sub").mkdir()
    os.setxattr(top / "sub", "user.tidefs.mode", b"nfs")
    cluster.create_snapshot("/", "one", volume=top.name)
    cluster.copy_snapshot("/", "one", volume=top.name, to_volume=target.name)
    assert os.getxattr(target / "sub", "user.tidefs.mode") == b"nfs"
    assert cluster.get_volume(target.name).mode == "uncached"
