"""Snapshots on real mounts: they stay unchanged on every mount, and restore lost files."""

import filecmp
import json
import os
import shutil
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from tidefs.client.mount import status_file
from tidefs.deploy.admin.snapshots import mounted
from tidefs.fs.errors import Code, TideError

from .posix import a_list
from .sample_trees import MIB, grow, look

pytestmark = pytest.mark.mount


@pytest.fixture
def snapshot(tidefs_command):
    """``tidefs snapshot``: ``snapshot("create", path, "name")``."""
    return lambda *arguments, **options: tidefs_command("snapshot", *arguments, **options)


@pytest.mark.smoke
def test_a_snapshot_is_unchanged_on_each_mount_and_is_restored(make_cluster, snapshot):
    cluster = make_cluster(chunkservers=3, replicas=2)
    here, there = cluster.mount("here"), cluster.mount("there", "--mode", "nfs")
    directory = here / "work"
    directory.mkdir()
    grow(directory)
    assert not (there / "work" / ".snapshots").exists()
    seen = look(directory)
    assert "see " in snapshot("create", directory, "first").stdout
    assert ".snapshots" not in os.listdir(directory)

    with (directory / "large").open("r+b") as file:
        file.seek(MIB)
        file.write(b"changed")
    (there / "work" / "small").write_text("changed elsewhere")
    (directory / "link").unlink()
    shutil.rmtree(directory / "sub")
    (directory / "new").mkdir()
    for mount in (here, there):
        assert look(mount / "work" / ".snapshots" / "first") == seen
    with pytest.raises(OSError, match="Read-only"):
        (directory / ".snapshots" / "first" / "small").write_text("no")

    said = snapshot("restore", directory, "first").stdout
    assert look(directory) == seen
    assert "is as it was at first; the previous state is in " in said
    before = Path(said.strip().rpartition(" ")[2])
    assert (before / "small").read_text() == "changed elsewhere"
    assert "is as it was at first\n" in snapshot("restore", directory, "first").stdout

    refused = snapshot("create", directory, "first", check=False)
    assert "has a snapshot first already" in refused.stderr
    assert "has no snapshot ." in snapshot("restore", directory, ".", check=False).stderr
    assert "is in a snapshot" in snapshot("create", before, check=False).stderr
    assert "there are: " in snapshot("remove", directory, "none", check=False).stderr
    listed = json.loads(snapshot("list", directory, "--json").stdout)["snapshots"]
    names = [one["name"] for one in listed]
    for path in directory.iterdir():
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    with pytest.raises(OSError, match="not empty"):
        directory.rmdir()  # its snapshots would be lost
    snapshot("remove", directory, *names, "--yes")
    assert not (directory / ".snapshots").exists()
    directory.rmdir()


def test_a_restore_leaves_other_volumes_alone(make_cluster, snapshot):
    """Other volumes are in no snapshot of the directory, so they could not be recovered."""
    cluster = make_cluster()
    point = cluster.mount()
    cluster.call("volume", "create", cluster.directory, "older")
    (point / "file").write_text("before")
    snapshot("create", point, "first")
    cluster.call("volume", "create", cluster.directory, "newer")
    for path in ("file", "older/file", "newer/file"):
        (point / path).write_text("after")
    snapshot("restore", point, "first")
    assert (point / "file").read_text() == "before"
    assert [path.read_text() for path in point.glob("*er/file")] == ["after", "after"]


def test_a_restore_recreates_directories_replaced_by_other_types(make_cluster, snapshot):
    directory = make_cluster().mount() / "work"
    for name in ("linked", "replaced", "written"):
        (directory / name).mkdir(parents=True)
        (directory / name / "file").write_text(name)
    seen = look(directory)
    snapshot("create", directory, "first")
    (directory / "linked").rename(directory / "moved")
    (directory / "linked").symlink_to("moved")
    shutil.rmtree(directory / "replaced")
    (directory / "replaced").touch()
    (directory / "written" / "file").write_text("in place")
    snapshot("restore", directory, "first")
    assert look(directory) == seen


def test_a_restore_into_a_full_volume_is_not_started(make_cluster, snapshot):
    cluster = make_cluster()
    cluster.call("volume", "create", cluster.directory, "team", "--quota", "3MiB")
    team = cluster.mount() / "team"
    (team / "old").write_bytes(bytes([1]) * 2 * MIB)
    snapshot("create", team, "first")
    (team / "old").rename(team / "new")
    assert "needs space" in snapshot("restore", team, "first", check=False).stderr
    assert os.listdir(team) == ["new"]


def test_a_snapshot_recalls_only_leases_in_use_and_misses_nothing(make_cluster, snapshot):
    cluster = make_cluster()
    here, there = cluster.mount("here"), cluster.mount("there")
    (there / "work").mkdir()
    paths = [there / "work" / str(number) for number in range(2_000)]
    for path in paths:
        path.write_text("made")
    with paths[-1].open("wb", buffering=0) as file:
        os.fsync(file.fileno())
        file.write(b"open" * MIB)
        snapshot("create", here, "first")
    assert json.loads(cluster.call("stats", there, "--json").stdout)["recalls"] < 100
    paths[-2].write_text("changed")
    assert (here / "work" / "1998").read_text() == "changed"
    (here / "work" / "1997").write_text("changed here")
    assert paths[-3].read_text() == "changed here"
    kept = here / ".snapshots" / "first" / "work"
    assert [(kept / name).read_text() for name in ("1998", "1999")] == ["made", "open" * MIB]
    assert sum(path.read_text() == "made" for path in kept.iterdir()) == 1_999


def test_a_newly_created_directory_can_have_a_snapshot(make_cluster):
    """The test bypasses the command, whose start-up would give the mount time for write-back."""
    point = make_cluster().mount()
    for number in range(50):
        (point / str(number)).mkdir()
    mounted.create(mounted.directory_at(point / "49"), "first")
    assert os.listdir(point / "49" / ".snapshots") == ["first"]


def test_the_command_imports_no_slow_modules(make_cluster):
    """On a busy machine the imports of a session take longer than a second."""
    point = make_cluster().mount()
    command = [sys.executable, "-X", "importtime", "-m", "tidefs.deploy", "snapshot", "create"]
    done = subprocess.run([*command, point, "first"], capture_output=True, text=True, check=True)
    imported = {line.rpartition("|")[2].strip() for line in done.stderr.splitlines()}
    assert "click" in imported
    assert not imported & {"trio", "cryptography", "ssl", "lmdb"}
    assert os.listdir(point / ".snapshots") == ["first"]


def test_a_snapshot_is_created_once_if_the_mounts_reply_is_lost(make_cluster, monkeypatch):
    point = make_cluster().mount()
    call_mount, made = mounted.call_mount, []

    def lose_reply(*arguments):
        made.append(call_mount(*arguments).name)
        raise TideError(Code.DISCONNECTED, "the reply is lost")

    monkeypatch.setattr(mounted, "call_mount", lose_reply)
    mounted.create(mounted.directory_at(point), "first")
    assert made == os.listdir(bytes(point / ".snapshots")) == [b"first"]


def test_a_snapshot_is_created_without_the_mounts_control_socket(make_cluster, snapshot):
    point = make_cluster().mount()
    status_file.socket_of(mounted.directory_at(point).mount).unlink()
    snapshot("create", point, "first")
    assert os.listdir(point / ".snapshots") == ["first"]


def test_truncated_data_is_not_in_a_later_snapshot(make_cluster, snapshot):
    """The first truncation is in an unshared chunk, the second in a chunk shared with a
    snapshot."""
    cluster = make_cluster()
    here, there = cluster.mount("here"), cluster.mount("there")
    with (here / "file").open("wb", buffering=0) as file:
        file.write(b"x" * MIB)
        os.fsync(file.fileno())
    for kept in (200_000, 100_000):
        os.truncate(here / "file", kept)
        os.truncate(here / "file", MIB)
        snapshot("create", here, kept)
    for kept in (200_000, 100_000):
        content = (there / ".snapshots" / str(kept) / "file").read_bytes()
        assert (len(content), content.count(b"x")) == (MIB, kept)


def test_a_volume_below_a_snapshot_can_be_removed(make_cluster, snapshot, wait_until):
    cluster = make_cluster()
    cluster.call("volume", "create", cluster.directory, "team")
    point = cluster.mount()
    (point / "team" / "file").write_bytes(b"x" * MIB)
    snapshot("create", point, "first")
    cluster.call("volume", "remove", cluster.directory, "team", "--force", "--yes")
    wait_until(lambda: "team" not in cluster.call("volume", "list", cluster.directory).stdout)
    cluster.call("fsck", cluster.directory)


def test_a_snapshot_retains_only_its_own_files_and_status_shows_them(
    make_cluster, snapshot, wait_until
):
    cluster = make_cluster()
    cluster.call("volume", "set", cluster.directory, "root", "--trash", "none", "--yes")
    point = cluster.mount()
    for name, size in ("inside", 2 * MIB), ("beside", 3 * MIB):
        (point / name).mkdir()
        (point / name / "file").write_bytes(b"x" * size)
    snapshot("create", point / "inside", "first")
    for name in "inside", "beside":
        (point / name / "file").unlink()

    def space():
        status = json.loads(cluster.call("status", cluster.directory, "--json").stdout)
        return status["stored_bytes"], status["snapshot_bytes"], status["trash_bytes"]

    wait_until(lambda: space() == (0, 2 * MIB, 0))
    assert (
        "2 MiB in snapshots, 0 B in the trash" in cluster.call("status", cluster.directory).stdout
    )
    assert (point / "inside/.snapshots/first/file").read_bytes() == b"x" * 2 * MIB
    cluster.call("fsck", cluster.directory)


@pytest.mark.requires("users")
def test_the_hidden_directory_obeys_the_acl_of_its_parent(make_cluster, snapshot):
    cluster = make_cluster()
    top, there = cluster.mount("here") / "top", cluster.mount("there") / "top"
    top.mkdir()
    snapshot("create", top, "first")

    def may_list(user):
        options = {"user": user, "group": user, "capture_output": True}
        command = ["ls", ".snapshots"]
        runs = [subprocess.run(command, cwd=one, check=False, **options) for one in (top, there)]
        assert runs[0].returncode == runs[1].returncode
        return runs[0].returncode == 0

    assert may_list(1001)
    for permissions, others in (1, 5), (7, 1):
        acl = a_list(USER_OBJ=7, USER=(permissions, 1001), GROUP_OBJ=0, MASK=7, OTHER=others)
        os.setxattr(top, "system.posix_acl_access", acl)
        assert (may_list(1001), may_list(1002)) == (permissions == 7, others == 5)
    top.chmod(0o715)
    assert (may_list(1001), may_list(1002)) == (False, True)
    os.removexattr(top, "system.posix_acl_access")
    assert may_list(1001)


def test_a_schedule_begins_at_once(make_cluster, snapshot, wait_until):
    directory = make_cluster().mount() / "work"
    directory.mkdir()
    snapshot("create", directory, "daily-report")  # not created by the schedule
    assert "2 hourly and 1 daily" in snapshot("keep", directory, "--hourly", 2, "--daily", 1).stdout
    made = directory / ".snapshots"
    wait_until(lambda: made.exists() and len(os.listdir(made)) == 3)
    assert {name[:6] for name in os.listdir(directory / ".snapshots")} == {"hourly", "daily-"}
    assert "none" in snapshot("keep", directory).stdout


def test_a_snapshot_contains_all_earlier_acknowledged_writes(make_cluster, snapshot):
    """Two mounts write in turn. A snapshot that contains a write contains all earlier writes."""
    cluster = make_cluster(chunkservers=2, replicas=2)
    mounts = [cluster.mount("one"), cluster.mount("two")]
    directory = mounts[0] / "work"
    directory.mkdir()
    stopped, failures = threading.Event(), []

    def write():
        count = 0
        try:
            while not stopped.is_set():
                path = mounts[count % 2] / "work" / f"{count % 7}-{count % 2}"
                path.write_text(f"{count}\n" * (1 + 9_000 * (count % 3)))
                count += 1
        except OSError as error:
            failures.append(error)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        for number in range(5):
            snapshot("create", directory, f"n{number}")
    finally:
        stopped.set()
        writer.join()
    assert failures == []
    for number in range(5):
        found = directory / ".snapshots" / f"n{number}"
        counts = sorted(
            int(text.partition("\n")[0]) for path in found.iterdir() if (text := path.read_text())
        )
        # There are 14 names, and one file may have been truncated for rewriting.
        missing = {*range(max(0, counts[-1] - 12), counts[-1])} - {*counts}
        assert not missing, (number, counts)


def test_snapshots_during_an_untar(make_cluster, snapshot, tmp_path):
    cluster = make_cluster()
    directory = cluster.mount() / "work"
    directory.mkdir()
    source = tmp_path / "source"
    for number in range(40):
        (source / str(number)).mkdir(parents=True)
        for name in range(25):
            (source / str(number) / str(name)).write_bytes(b"%d" % name * 2_000)
    subprocess.run(["tar", "-cf", tmp_path / "all.tar", "-C", source, "."], check=True)
    with subprocess.Popen(["tar", "-xf", tmp_path / "all.tar", "-C", directory]) as untar:
        made = 0
        while untar.poll() is None:
            snapshot("create", directory, str(made))
            made += 1
    assert untar.returncode == 0
    assert made
    compared = filecmp.dircmp(source, directory)
    assert (compared.left_only, compared.right_only, compared.diff_files) == ([], [], [])
    for number in range(made):
        for path in (directory / ".snapshots" / str(number)).rglob("*/*"):
            # tar writes in pieces
            assert (path.name.encode() * 2_000).startswith(path.read_bytes())


def test_a_restore_brings_back_the_modes_of_directories(make_cluster, snapshot):
    top = make_cluster().mount() / "work"
    modes = {"removed": b"nfs", "unset": b"afs", "changed": b"uncached", "set": b""}
    for name, mode in modes.items():
        (top / name).mkdir(parents=True)
        (top / name / "file").write_text(name)
        if mode:
            os.setxattr(top / name, "user.tidefs.mode", mode)
    snapshot("create", top, "first")
    seen = look(top)
    shutil.rmtree(top / "removed")
    os.removexattr(top / "unset", "user.tidefs.mode")
    for name in ("changed", "set"):
        os.setxattr(top / name, "user.tidefs.mode", b"nfs")
    snapshot("restore", top, "first")
    assert {name: os.getxattr(top / name, "system.tidefs.mode") for name in modes} == modes
    assert look(top) == seen
