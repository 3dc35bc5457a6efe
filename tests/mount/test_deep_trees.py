"""Each command and API walk works on a tree that is deeper than Python's stack, and whose paths
are longer than PATH_MAX and not UTF-8."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from urllib.parse import quote

import pytest
import tidefs
from tidefs import admin
from tidefs.deploy.api.fsspec.file_system import TideFileSystem
from tidefs.tests.api.urls import address_of
from tidefs.tests.deploy.dashboard.running import Dashboard
from tidefs.tests.live_cluster import TIDEFS, LiveCluster
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.mount

DEPTH = sys.getrecursionlimit() + 50
NAME = os.fsdecode(b"dir\xff")
BOTTOM = "/".join(DEPTH * [NAME])
_NUMBERS = count()


@contextmanager
def at_bottom(top, *, creates=False):
    """Make the deepest directory the working directory."""
    earlier = os.open(".", os.O_PATH)
    try:
        os.chdir(top)
        for _ in range(DEPTH):
            if creates:
                os.mkdir(NAME)
            os.chdir(NAME)
        yield
    finally:
        os.chdir(earlier)
        os.close(earlier)


def write(name, text):
    with open(name, "w") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())


def check(top):
    with at_bottom(top), open("link") as file:
        assert (file.read(), sorted(os.listdir())) == ("old", ["file", "link"])


class Site:
    """A volume with the tree in ``top``, which has the snapshot "then"."""

    def __init__(self, cluster, point, scratch):
        self.source = cluster.directory
        self.volume = f"v{next(_NUMBERS)}"
        self.scratch = scratch
        self.path = f"/{self.volume}/top"
        self.top = point / self.volume / "top"
        self.url = f"tidefs://{address_of(cluster)}{self.path}"
        self.call("volume", "create", self.source, self.volume)
        self.top.mkdir()
        with at_bottom(self.top, creates=True):
            os.symlink("file", "link")
            write("file", "old")
            os.setxattr("file", "user.colour", b"blue")
        admin.create_snapshot(self.source, self.path, "then")

    def call(self, *arguments):
        command = [*TIDEFS, *map(str, arguments)]
        done = subprocess.run(command, capture_output=True, errors="surrogateescape", check=False)
        assert not done.returncode, done.stderr[-1_000:]
        return done

    def change(self):
        with at_bottom(self.top):
            write("file", "new")
            os.mkdir("more")
            write("more/file", "")

    def delete(self):
        subprocess.run(["rm", "-r", self.top / NAME], check=True)


def snapshot_restore(site):
    site.change()
    site.call("snapshot", "restore", site.top, "then")
    check(site.top)
    assert "previous" not in site.call("snapshot", "restore", site.top, "then").stdout


def snapshot_restore_of_the_whole_tree(site):
    site.delete()
    site.call("snapshot", "restore", site.top, "then")
    check(site.top)


def snapshot_restore_that_removes_the_tree(site):
    (site.top / NAME).rename(site.top.with_name("aside"))
    site.call("snapshot", "create", site.top, "empty")
    site.top.with_name("aside").rename(site.top / NAME)
    site.call("snapshot", "restore", site.top, "empty")
    assert not os.listdir(site.top)


def snapshot_of_the_deepest_directory(site):
    site.call("snapshot", "create", site.top / BOTTOM, "deep")
    assert "deep" in site.call("snapshot", "list", site.source).stdout
    site.change()
    site.call("snapshot", "restore", site.top / BOTTOM, "deep")
    check(site.top)


def changes(site):
    site.change()
    site.call("snapshot", "create", site.top, "now")
    listed = site.call("changes", site.top, "--since", "then", "--until", "now").stdout
    assert "/more/file" in listed


def trash_list_and_empty(site):
    site.delete()
    assert len(site.call("trash", "list", site.top).stdout.splitlines()) > DEPTH
    site.call("trash", "empty", site.top, "--yes")
    assert not admin.list_trash(site.source, site.path).entries


def trash_restore(site):
    site.delete()
    site.call("trash", "restore", site.top / NAME)
    check(site.top)


def trash_restore_of_a_deep_file(site):
    with at_bottom(site.top):
        os.unlink("file")
    site.call("trash", "restore", site.top / BOTTOM / "file")
    check(site.top)


def snapshot_restore_of_the_library(site):
    site.change()
    admin.restore_snapshot(site.source, site.path, "then", replace=True)
    check(site.top)


def trash_restore_of_the_library(site):
    site.delete()
    site.call("snapshot", "create", site.top, "sent")
    admin.restore_trash(site.source, f"{site.path}/{NAME}")
    check(site.top)


def clone(site):
    site.call("clone", site.top, site.top.with_name("clone"))
    check(site.top.with_name("clone"))


def cp(site):
    site.call("cp", "-r", site.url, site.scratch / "copy")
    check(site.scratch / "copy")
    site.call("cp", "-r", site.scratch / "copy", f"{site.url}.copy")
    check(site.top.with_name("top.copy"))


def ls_and_cat(site):
    assert "link" in site.call("ls", "-l", f"{site.url}/{BOTTOM}").stdout
    assert site.call("cat", f"{site.url}/{BOTTOM}/link").stdout == "old"


def du(site):
    found = json.loads(site.call("du", "--json", "--depth", DEPTH, site.top).stdout)
    assert len(found["paths"]) == DEPTH + 1


def locks_and_why(site):
    with tidefs.connect(site.source) as fs, fs.lock(f"{site.path}/{BOTTOM}/file"):
        assert "/file" in site.call("locks", site.source).stdout
        site.call("why", site.top / BOTTOM / "file")


def quota_and_fsck(site):
    site.call("quota", "set", site.source, site.volume, "--user", "0", "--bytes", "1GiB")
    site.call("quota", "list", site.source, site.volume)
    site.call("fsck", site.source)


def volume_remove(site):
    admin.remove_volume(site.source, site.volume, force=True, yes=True)
    wait_until(lambda: site.volume not in {one.name for one in admin.list_volumes(site.source)})


def api(site):
    with tidefs.connect(site.source) as fs:
        assert fs.read_bytes(f"{site.path}/{BOTTOM}/file") == b"old"
        fs.rmtree(f"{site.path}/{NAME}")
        assert not fs.listdir(site.path)


def fsspec(site):
    fs = TideFileSystem(site.source, skip_instance_cache=True)
    try:
        assert f"{site.path}/{BOTTOM}/file" in fs.find(site.path)
    finally:
        fs.connection.close()


def dashboard(site):
    path = quote(os.fsencode(f"{site.path}/{BOTTOM}"))
    with Dashboard(site.source) as running:
        assert running.get(f"/api/files/entry?path={path}").status == 200
        assert running.get(f"/api/files/download?path={path}/file").body == b"old"
        site.delete()
        assert running.get(f"/api/files/trash?path={site.path}").status == 200


@contextmanager
def second_cluster(site):
    other = LiveCluster(site.source.with_name(f"second-{site.volume}")).start()
    yield other
    check(other.mount(f"mnt-{site.volume}", "--volume", site.volume) / "top")


def mirror(site):
    with second_cluster(site) as other:
        site.call("mirror", "run", site.source, other.directory, "--volume", site.volume)
        site.call("mirror", "verify", site.source, other.directory)


def backup(site):
    copy = sys.executable, Path(__file__).with_name("copy_deep_tree.py")
    saved = site.scratch / "{part}"
    site.call("backup", "run", site.source, "--", *copy, ".", saved)
    check(site.scratch / f"volume-{site.volume}" / "top")
    manifest = site.scratch / "manifest" / "manifest.json"
    with second_cluster(site) as other:
        site.call("backup", "restore-files", manifest, other.directory, "--", *copy, saved, ".")


@pytest.fixture(scope="module")
def point(standing):
    return standing.cluster.mount()


@pytest.mark.parametrize(
    "command",
    [
        snapshot_restore,
        snapshot_restore_of_the_whole_tree,
        snapshot_restore_that_removes_the_tree,
        snapshot_of_the_deepest_directory,
        changes,
        trash_list_and_empty,
        trash_restore,
        trash_restore_of_a_deep_file,
        snapshot_restore_of_the_library,
        trash_restore_of_the_library,
        clone,
        cp,
        ls_and_cat,
        du,
        locks_and_why,
        quota_and_fsck,
        volume_remove,
        api,
        fsspec,
        dashboard,
        mirror,
        backup,
    ],
)
def test_command(standing, point, tmp_path, command):
    site = Site(standing.cluster, point, tmp_path)
    try:
        command(site)
    finally:
        subprocess.run(["rm", "-rf", *tmp_path.iterdir()], check=True)  # pytest's would recurse
        if command is not volume_remove:
            admin.remove_volume(site.source, site.volume, force=True, yes=True)
