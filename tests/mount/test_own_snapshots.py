"""``tidefs snapshot`` for ordinary users, and restores that must not begin, on real mounts."""

import json
import os
import re
import tempfile
from pathlib import Path

import pytest
from click.testing import CliRunner
from tidefs.deploy.admin.restores.steps import RestoreChecks
from tidefs.deploy.cli.commands import snapshot as _loaded  # noqa: F401 - users may not read the source
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.fs.codec import pack
from tidefs.fs.messages.own_snapshots import REQUEST_XATTR, CreateOwnSnapshot
from tidefs.fs.messages.snapshots import CreateSnapshot
from tidefs.tests.mount.laptop import Laptop
from tidefs.tests.mount.posix import as_user
from tidefs.tests.mount.sample_trees import look

pytestmark = [
    pytest.mark.mount,
    pytest.mark.requires("users"),
]

USER, OTHER = 1234, 1235
MIB = 1 << 20


def run(uid, *arguments):
    """The exit code and the output of ``tidefs snapshot`` in a process of that user."""

    def work():
        done = CliRunner().invoke(
            tidefs, ["snapshot", *map(str, arguments)], catch_exceptions=False
        )
        return done.exit_code, done.output

    return as_user(uid, uid, work)


def succeeds(uid, *arguments):
    code, output = run(uid, *arguments)
    assert code == 0, output
    return output


def fails(uid, *arguments):
    code, output = run(uid, *arguments)
    assert code != 0, output
    return output


@pytest.fixture
def tmp_path():
    """Other users cannot pass through the temporary directories of pytest."""
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o755)
        yield Path(directory)


def home_in(point):
    home = point / "home"
    home.mkdir()
    os.chown(home, USER, USER)
    return home


def write(directory):
    (directory / "closed").mkdir()
    (directory / "closed" / "file").write_text("first")
    os.setxattr(directory / "closed" / "file", "user.colour", b"blue")
    (directory / "closed" / "file").chmod(0o444)
    (directory / "closed").chmod(0o555)


def rewrite(directory):
    (directory / "closed").chmod(0o755)
    (directory / "closed" / "file").rename(directory / "closed" / "renamed")
    (directory / "closed").chmod(0o555)
    (directory / "newer").mkdir()
    (directory / "newer" / "file").touch()
    (directory / "newer").chmod(0o555)


def check_all_commands(home):
    assert as_user(USER, USER, lambda: write(home)) is None
    seen = look(home)
    succeeds(USER, "create", home, "first")
    assert "has a snapshot first already" in fails(USER, "create", home, "first")
    assert as_user(USER, USER, lambda: rewrite(home)) is None
    for arguments in (["create"], ["remove", "first"], ["keep"], ["restore", "first"]):
        assert "belongs to another user" in fails(OTHER, arguments[0], home, *arguments[1:])
    assert "first" in succeeds(OTHER, "list", home)
    succeeds(USER, "restore", home, "first")
    assert look(home) == seen
    home.chmod(0o500)  # the owner needs no write permission
    assert "may not read" in fails(OTHER, "list", home)
    succeeds(USER, "keep", home, "--hourly", 2)
    assert "2 hourly and 3 daily" in succeeds(USER, "keep", home, "--daily", 3)
    assert "limit of 200" in fails(USER, "keep", home, "--daily", 400)
    assert "none" in succeeds(USER, "keep", home)
    names = [one["name"] for one in json.loads(succeeds(USER, "list", home, "--json"))["snapshots"]]
    assert {name[:5] for name in names} == {"first", "befor", "hourl", "daily"}
    succeeds(USER, "remove", home, *names, "--yes")
    assert "has no snapshots" in succeeds(USER, "list", home)
    assert os.listxattr(home) == []


@pytest.mark.parametrize("mode", ["strict", "nfs", "coda"])
def test_an_owner_needs_only_the_mount(make_cluster, mode):
    cluster = make_cluster()
    cluster.directory.chmod(0o700)
    check_all_commands(home_in(cluster.mount("mnt", "--mode", mode)))
    assert "cluster that you may use" in fails(USER, "list", cluster.directory)


def test_an_owner_on_a_machine_that_is_limited_to_a_volume(embedded):
    embedded.up("--chunkservers", 1, "--address", "127.0.0.1")
    embedded.call("volume", "create", embedded.directory, "projects")
    said = embedded.call(
        "access", "add", embedded.directory, "laptop", "--volume", "projects"
    ).stdout
    laptop = Laptop(embedded.directory.parent, "laptop")
    laptop.mount(None, re.search(r"tidefs mount (\S+)", said)[1])
    check_all_commands(home_in(laptop.point))


def test_the_mount_takes_the_callers_identity_only_from_the_kernel(make_cluster):
    point = make_cluster().mount()
    home, name = home_in(point), REQUEST_XATTR + b"token"

    def send(directory, value):
        def work():
            os.setxattr(directory, name, value)
            os.getxattr(directory, name)

        return as_user(USER, USER, work)

    as_root = pack((CreateOwnSnapshot.METHOD, [point.stat().st_ino, 0, b"one", bytes(16)]))
    assert [send(point, as_root), send(home, as_root)] == [None, None]
    assert not (point / ".snapshots").exists()
    assert os.listdir(home / ".snapshots") == ["one"]
    logged = pack((CreateSnapshot.METHOD, [1, b"one"]))
    assert {send(home, one) for one in (logged, pack([[], []]), bytes(2_000))} == {"EINVAL"}
    assert send(home, b"\xc1") == "EBADMSG"


def test_an_owner_is_notified_of_files_that_only_root_can_restore(make_cluster):
    home = home_in(make_cluster().mount())
    (home / "of-root").write_text("first")
    succeeds(USER, "create", home, "first")
    (home / "of-root").unlink()
    assert "home/of-root. Nothing was changed: ask root" in fails(USER, "restore", home, "first")
    assert (os.listdir(home), os.listdir(home / ".snapshots")) == ([], ["first"])


def test_a_restore_reports_newer_directories_that_have_snapshots(make_cluster):
    cluster = make_cluster()
    work = home_in(cluster.mount())
    (work / "older").mkdir()
    (work / "replaced").write_text("a file")
    seen = look(work)
    cluster.call("snapshot", "create", work, "first")
    (work / "replaced").unlink()
    inner = [work / "later" / "deep", work / "replaced"]
    for path in (*inner, work / "older"):
        path.mkdir(parents=True, exist_ok=True)
        cluster.call("snapshot", "create", path, "inner")
    changed = look(work)
    said = cluster.call("snapshot", "restore", work, "first", check=False).stderr
    assert f"{inner[0]} (inner), {inner[1]} (inner). Nothing was changed: move" in said
    assert (look(work), os.listdir(work / ".snapshots")) == (changed, ["first"])
    inner[0].rename(work.parent / "moved")
    cluster.call("snapshot", "remove", inner[1], "inner", "--yes")
    cluster.call("snapshot", "restore", work, "first")
    assert look(work) == seen


def test_a_restore_that_exceeds_the_file_quota_is_not_started(make_cluster):
    cluster = make_cluster()
    cluster.call("volume", "create", cluster.directory, "team", "--files", 5)
    team = cluster.mount() / "team"
    for name in "abc":
        (team / name).write_text(name)
    cluster.call("snapshot", "create", team, "first")
    for name in "abc":
        (team / name).rename(team / name.upper())
    said = cluster.call("snapshot", "restore", team, "first", check=False).stderr
    assert "needs space for 3 more files" in said
    assert sorted(os.listdir(team)) == ["A", "B", "C"]


def test_a_restore_that_meets_the_quota_halfway_loses_nothing(make_cluster, monkeypatch):
    """This happens when other users exhaust the quota after the check."""
    cluster = make_cluster()
    cluster.call("volume", "create", cluster.directory, "team", "--quota", "5MiB")
    team = cluster.mount() / "team"
    (team / "a").write_text("first")
    (team / "b").write_bytes(b"1" * 3 * MIB)
    seen = look(team)
    succeeds(0, "create", team, "first")
    (team / "a").write_text("second")
    (team / "b").write_bytes(b"2" * 3 * MIB)
    changed = look(team)
    monkeypatch.setattr(RestoreChecks, "_check_space", lambda self: None)
    said = fails(0, "restore", team, "first")
    assert "team/b: Disk quota exceeded" in said
    assert "have the quota raised" in said
    assert {path.name: path.read_bytes()[:5] for path in team.iterdir()} == {
        "a": b"first",
        "b": b"22222",
    }
    (before,) = (team / ".snapshots").glob("before-restore-*")
    assert look(before) == changed
    cluster.call("volume", "set", cluster.directory, "team", "--quota", "9MiB")
    succeeds(0, "restore", team, "first")
    assert look(team) == seen


def test_the_list_of_a_cluster_has_paths_space_and_schedules(make_cluster):
    cluster = make_cluster()
    point = cluster.mount()
    home = home_in(point)
    with (home / "file").open("wb", buffering=0) as file:
        file.write(b"x" * MIB)
        os.fsync(file.fileno())
    cluster.call("snapshot", "create", home, "first")
    (home / "file").write_text("short")
    cluster.call("snapshot", "keep", home, "--daily", 2)

    def listed(where):
        return json.loads(cluster.call("snapshot", "list", where, "--json").stdout)

    found = listed(cluster.directory)
    assert [(one["path"], one["held_bytes"]) for one in found["snapshots"]] == [
        ("/home", MIB),
        ("/home", 0),
    ]
    assert found["schedules"] == [{"path": "/home", "hourly": 0, "daily": 2, "problem": ""}]
    assert listed(home)["snapshots"][0]["held_bytes"] == MIB
    assert re.search(
        r"/home +first .* MiB", cluster.call("snapshot", "list", cluster.directory).stdout
    )


@pytest.mark.parametrize("mode", ["strict", "coda"])
def test_a_snapshot_stays_private_when_its_directory_is_published(make_cluster, mode):
    point = make_cluster().mount("mnt", "--mode", mode)
    home = home_in(point)
    home.chmod(0o700)

    def read(uid, path):
        return as_user(uid, uid, path.read_text)

    def create(directory):
        directory.mkdir()
        directory.chmod(0o755)
        (directory / "config").write_text("secret")
        (directory / "config").chmod(0o644)

    def publish(directory):
        assert as_user(USER, USER, lambda: create(directory)) is None
        succeeds(USER, "create", directory, "private")
        assert read(USER, directory / ".snapshots/private/config") == "secret"  # fills the caches
        (directory / "config").write_text("public")

    publish(home / "moved")
    publish(home / "opened")
    (home / "moved").rename(point / "moved")
    home.chmod(0o755)
    for directory in (point / "moved", home / "opened"):
        assert read(OTHER, directory / "config") == "public"
        assert read(OTHER, directory / ".snapshots/private/config") == "EACCES"
        succeeds(USER, "create", directory, "public")
        succeeds(USER, "restore", directory, "private")
        assert directory.stat().st_mode & 0o777 == 0o755
        assert read(OTHER, directory / ".snapshots/public/config") == "EACCES"
        succeeds(USER, "remove", directory, "private", "--yes")
        assert read(OTHER, directory / ".snapshots/public/config") == "public"
