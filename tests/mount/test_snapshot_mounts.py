"""``tidefs mount --snapshot`` on real mounts: backups skip unchanged files."""

import errno
import fcntl
import json
import os
import random
import re
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from tidefs.client.fuse.handlers.unopened_files import FILES_MAX
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.mount.drivers import errno_of
from tidefs.tests.mount.laptop import Laptop

pytestmark = pytest.mark.mount

LARGE = random.Random(1).randbytes(3 << 20)
HELPER = "from tidefs.deploy.cli.commands.mount_helper import main_mount; main_mount()"


@pytest.fixture
def cluster(make_cluster):
    return make_cluster()


@pytest.fixture
def work(cluster):
    """A directory with the snapshot ``monday``."""
    work = cluster.mount() / "work"
    (work / "sub").mkdir(parents=True)
    (work / "large").write_bytes(LARGE)
    (work / "sub" / "small").write_text("small")
    (work / "changing").write_text("monday")
    os.link(work / "large", work / "sub" / "linked")
    (work / "link").symlink_to("large")
    os.setxattr(work / "large", "user.colour", b"blue")
    cluster.call("snapshot", "create", work, "monday")
    return work


def identities(top):
    """What a backup program compares, by path."""
    found = {}
    for path in [top, *top.rglob("*")]:
        status = path.lstat()
        found[path.relative_to(top)] = status.st_ino, status.st_ctime_ns, status.st_mtime_ns
    return found


def counters(point):
    return json.loads(os.getxattr(point, "user.tidefs.stats"))


def run(*words, **options):
    return subprocess.run(words, capture_output=True, text=True, check=True, **options).stdout


def test_a_snapshot_mount_has_the_inode_numbers_and_times_of_the_live_files(cluster, work):
    live = identities(work)
    (work / "changing").write_text("tuesday")
    (work / "sub" / "small").unlink()
    point = cluster.mount("backup", "--snapshot", "/work@monday")
    assert identities(point) == live
    for entry in os.scandir(point / "sub"):
        assert entry.inode() == entry.stat().st_ino
    assert (point / "changing").read_text() == "monday"
    assert (point / "link").read_bytes() == LARGE
    assert os.getxattr(point / "large", "user.colour") == b"blue"
    assert errno_of((point / "new").touch) == errno.EROFS
    assert errno_of((point / "large").open, "r+b") == errno.EROFS
    assert os.statvfs(point).f_blocks
    refused = cluster.call("snapshot", "remove", point, "monday", check=False)
    assert "is in a snapshot" in refused.stderr


def test_the_kernel_caches_everything(cluster, work):
    point = cluster.mount("backup", "--snapshot", "/work@monday")

    def read_all():
        identities(point)
        assert (point / "sub" / "small").read_text() == "small"
        now = counters(point)
        names = ("lookup", "getattr", "readdirplus", "read")
        return [now["operations"].get(name) for name in names], now["round_trips"]

    assert read_all()[0] == read_all()[0]
    assert not {"open", "flush", "release", "opendir"} & counters(point)["operations"].keys()
    assert read_all()[1].get("GetAttributes", 0) < 10, "the check of the root needs no request"


def test_many_files_are_read_at_once(cluster, work):
    contents = {f"{number}": LARGE[number:][:20_000] for number in range(FILES_MAX + 10)}
    for name, content in contents.items():
        (work / name).write_bytes(content)
    cluster.call("snapshot", "create", work, "many")
    point = cluster.mount("backup", "--snapshot", "/work@many")
    with (point / "large").open("rb", buffering=0) as first, ThreadPoolExecutor(8) as pool:
        assert first.read(1) == LARGE[:1]
        found = pool.map(lambda name: (point / name).read_bytes(), contents)
        assert list(found) == list(contents.values())
        assert first.read() == LARGE[1:]
        assert os.lseek(first.fileno(), 0, os.SEEK_HOLE) == len(LARGE)
        os.fsync(first.fileno())


@pytest.mark.parametrize("mode", ["strict", "coda"])
def test_sqlite_reads_a_database_in_a_snapshot(cluster, work, mode):
    """SQLite takes shared locks, and tests for other locks."""
    with closing(sqlite3.connect(work / "data.db")) as database:
        database.executescript("create table t(x); insert into t values (7)")
    cluster.call("snapshot", "create", work, "data")
    live = cluster.mount("live", "--mode", mode)
    backup = cluster.mount("backup", "--snapshot", "/work@data")
    for path in (live / "work/.snapshots/data/data.db", backup / "data.db"):
        with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as database:
            assert database.execute("select x from t").fetchall() == [(7,)]
        with path.open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH)
            fcntl.flock(file, fcntl.LOCK_UN)
            assert errno_of(fcntl.flock, file, fcntl.LOCK_EX) == errno.EROFS


def test_cached_files_of_a_removed_snapshot_cannot_be_opened(cluster, work):
    point = cluster.mount("backup", "--snapshot", "/work@monday")
    for _ in range(2):
        identities(point)
        assert (point / "sub" / "small").read_text() == "small"
    cluster.call("snapshot", "remove", work, "monday", "--yes")
    assert errno_of(os.open, point / "sub" / "small", os.O_RDONLY) == errno.ESTALE
    assert errno_of(os.listdir, point / "sub") == errno.ESTALE
    assert errno_of(os.listdir, point) == errno.ESTALE


def backups(cluster, work, back_up):
    """The results of backups of two snapshots, between which one file has changed."""
    point = cluster.mount("backup", "--snapshot", "/work@monday")
    first = back_up(point)
    cluster.call("umount", point)
    (work / "changing").write_text("tuesday")
    cluster.call("snapshot", "create", work, "tuesday")
    cluster.mount("backup", "-o", "snapshot=/work@tuesday")
    second = back_up(point)
    assert counters(point)["operations"]["read"] == 1
    return first, second


@pytest.mark.requires(programs=["restic"])
def test_a_second_restic_backup_reads_only_the_changed_file(cluster, work, tmp_path):
    restic = ["restic", "--no-cache", "--repo", tmp_path / "repository"]
    env = {**os.environ, "RESTIC_PASSWORD": "test"}
    run(*restic, "init", env=env)

    def back_up(point):
        summary = json.loads(run(*restic, "backup", "--json", point, env=env).splitlines()[-1])
        return summary["files_new"], summary["files_changed"], summary["files_unmodified"]

    assert backups(cluster, work, back_up) == ((4, 0, 0), (0, 1, 3))


def test_a_second_incremental_tar_reads_only_the_changed_file(cluster, work, tmp_path):
    def back_up(point):
        archive, state = tmp_path / "archive.tar", tmp_path / "state"
        run("tar", "--no-check-device", "-g", state, "-cf", archive, "-C", point, ".")
        return [name for name in run("tar", "-tf", archive).split() if not name.endswith("/")]

    first, second = backups(cluster, work, back_up)
    assert (len(first), second) == (5, ["./changing"])


def test_after_the_removal_of_the_snapshot_reads_fail_and_the_unmount_succeeds(cluster, work):
    point = cluster.mount("backup", "--snapshot", "/work@monday")
    directory = os.open(point / "sub", os.O_RDONLY)
    with (point / "large").open("rb", buffering=0) as file:
        cluster.call("snapshot", "remove", work, "monday", "--yes")
        cluster.call("snapshot", "create", work, "monday")
        assert errno_of(file.read, 1) == errno.ESTALE
    assert errno_of(os.listdir, directory) == errno.ESTALE
    os.close(directory)
    assert errno_of(os.listdir, point) == errno.ESTALE
    assert errno_of((point / "changing").read_text) == errno.ESTALE
    cluster.call("umount", point)


def test_names_with_at_signs_and_commas_and_a_missing_snapshot(cluster, work):
    odd = work / "a@b, c"
    odd.mkdir()
    (odd / "file").touch()
    cluster.call("snapshot", "create", odd, "d@e")
    point = cluster.mount("backup", "--snapshot", "/work/a@b, c@d@e")
    assert os.listdir(point) == ["file"]
    cluster.call("umount", point)
    refused = cluster.call("mount", cluster.directory, point, "--snapshot", "/work@x", check=False)
    assert refused.returncode == Exit.MISSING_PREREQUISITE
    assert "/work has no snapshot x (it has: monday)" in refused.stderr
    assert not os.path.ismount(point)


def test_no_file_system_is_created_for_a_snapshot(tidefs_command, tmp_path):
    refused = tidefs_command("mount", tmp_path / "new", tmp_path, "--snapshot=/@x", check=False)
    assert "there is no file system in" in refused.stderr
    assert not (tmp_path / "new").exists()


def test_the_mount_helper_never_leaves_another_snapshot_in_place(cluster, work):
    point = cluster.directory.parent / "backup"
    point.mkdir()

    def helper(words):
        command = [sys.executable, "-c", HELPER, cluster.directory, point, "-o", words]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    assert helper("rw,_netdev,snapshot=/work@monday").returncode == 0
    assert (point / "changing").read_text() == "monday"
    assert helper("rw,snapshot=/work@monday").returncode == 0
    refused = helper("rw,snapshot=/work@tuesday")
    assert refused.returncode == 32
    assert "shows the snapshot /work@monday: unmount it first" in refused.stderr


def test_a_limited_machine_mounts_snapshots_in_its_volume(embedded, wait_until):
    embedded.up("--chunkservers", 1, "--address", "127.0.0.1")
    embedded.call("volume", "create", embedded.directory, "projects")
    top = embedded.mount()
    work = top / "projects" / "work"
    work.mkdir()
    (work / "large").write_bytes(LARGE)
    for directory in (top, work):
        embedded.call("snapshot", "create", directory, "monday")
    limits = ("--volume", "projects", "--user", "nobody", "--read-only")
    said = embedded.call("access", "add", embedded.directory, "laptop", *limits).stdout
    source = re.search(r"tidefs mount (\S+)", said)[1]
    laptop = Laptop(embedded.directory.parent, "laptop")
    laptop.mount(None, source, "--snapshot", "/projects/work@monday")
    assert identities(laptop.point) == identities(work)
    assert (laptop.point / "large").read_bytes() == LARGE
    embedded.call("umount", laptop.point)
    with pytest.raises(AssertionError, match="PATH must start with /projects"):
        laptop.mount(None, source.rpartition("@")[2], "--snapshot", "/@monday")
    laptop.mount(None, source.rpartition("@")[2], "--snapshot", "/projects/work@monday")
    assert (laptop.point / "large").read_bytes() == LARGE
    embedded.call("access", "remove", embedded.directory, "laptop")
    wait_until(lambda: errno_of((laptop.point / "large").read_bytes))


def test_commands_name_the_volumes_that_a_snapshot_omits(cluster, work, stage):
    for name, path in {"inner": "/work/sub/v", "deep": "/work/sub/v/v", "beside": "/v"}.items():
        cluster.call("volume", "create", cluster.directory, name, "--at", path)
    (stage / "backup").mkdir()
    for words in (
        ("snapshot", "create", work, "now"),
        ("snapshot", "restore", work, "now"),
        ("snapshot", "keep", work, "--daily", 1),
        ("mount", cluster.directory, stage / "backup", "--snapshot", "/work@now"),
    ):
        assert "omit the volumes below it: inner, deep." in cluster.call(*words).stderr
    assert cluster.call("snapshot", "create", work / "sub/v/v").stderr == ""
