"""An ordinary user mounts, works and unmounts without root; on both drivers."""

import json

import pytest
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.deploy.private_machine import USER, Machine
from tidefs.tests.mount.drivers import NEEDS_PYFUSE3, both_drivers

pytestmark = [
    pytest.mark.full,
    pytest.mark.mount,
    pytest.mark.requires("root"),
]

WORK = """
cd "$1"
mkdir -p d/e
echo one > d/e/f
cp -a d copy
mv copy/e/f g
ln g h
chmod 600 g
head -c 3000000 /dev/zero > big
sync big
ls -la . d
rm -r copy
cmp g d/e/f
"""


@pytest.fixture(scope="module")
def machine():
    machine = Machine()
    yield machine
    machine.close()


@pytest.fixture
def point(machine):
    """The user's mount point, which is unmounted at the end of the test."""
    point = machine.directory / "mnt"
    machine.user("mkdir", "-p", point)
    yield point
    while machine.mounted(point):
        machine.root("umount", "-i", "-l", point)


def kill_client(machine, directory):
    """Send SIGKILL to the only client."""
    done = machine.tidefs("status", directory, "--json", check=False)
    (mount,) = json.loads(done.stdout)["mounts"]
    machine.kill(mount["pid"])


@both_drivers
def test_a_user_mounts_works_and_unmounts(driver, machine, point):
    directory = machine.directory / driver
    machine.tidefs("mount", directory, point, "-o", f"driver={driver}")
    line = machine.mounted(point)
    assert f"user_id={USER.pw_uid}" in line
    assert "nosuid,nodev" in line
    assert f", {driver} driver)" in machine.tidefs("status", directory, check=False).stdout
    machine.user("sh", "-e", "-c", WORK, "work", point)
    assert machine.user("stat", "-c", "%u %a", point / "g").stdout == f"{USER.pw_uid} 600\n"
    machine.tidefs("umount", point)
    assert not machine.mounted(point)
    assert machine.user("ls", point).stdout == ""

    machine.tidefs("mount", directory, point, "-o", f"driver={driver}")
    assert machine.user("cat", point / "g").stdout == "one\n"
    assert machine.user("stat", "-c", "%s", point / "big").stdout == "3000000\n"
    machine.tidefs("umount", point)


def test_the_owner_of_a_mount_clones_a_directory(machine, point):
    machine.tidefs("mount", machine.directory / "clones", point)
    machine.user("sh", "-e", "-c", WORK, "work", point)
    assert "3 files" in machine.tidefs("clone", "mnt/d", "mnt/clone").stdout
    machine.user("diff", "-r", point / "d", point / "clone")
    machine.user("chmod", "200", point / "d/e/f")
    assert "mnt/d/e/f" in machine.tidefs("clone", "mnt/d", "mnt/other", check=False).stderr
    assert machine.user("ls", "-A", point).stdout.split() == ["big", "clone", "d", "g", "h"]
    machine.tidefs("umount", point)


@pytest.mark.parametrize(
    ("driver", "by"),
    [("kernel", "user"), pytest.param("pyfuse3", "user", marks=NEEDS_PYFUSE3), ("kernel", "root")],
)
def test_the_stale_mount_of_a_users_crashed_client_is_replaced(driver, by, machine, point):
    directory = machine.directory / f"crash-{driver}-{by}"
    machine.tidefs("mount", directory, point, "-o", f"driver={driver}")
    machine.user("touch", point / "file")
    kill_client(machine, directory)
    assert "not connected" in machine.user("ls", point, check=False).stderr
    who = machine.user if by == "user" else machine.root
    machine.tidefs("mount", directory, point, "-o", f"driver={driver}", by=who)
    assert who("ls", point).stdout == "file\n"
    machine.tidefs("umount", point, by=who)


def test_root_unmounts_the_mount_of_a_user(machine, point):
    """The command also waits for the user's mount process, as it would for root's."""
    directory = machine.directory / "by-root"
    machine.tidefs("mount", directory, point)
    machine.tidefs("umount", point, by=machine.root)
    assert not machine.mounted(point)
    done = machine.tidefs("status", directory, "--json", check=False)
    assert json.loads(done.stdout)["mounts"] == []


@both_drivers
@pytest.mark.parametrize("word", ["suid", "dev"])
def test_options_for_root_only_are_refused(word, driver, machine, point):
    directory = machine.directory / "refused"
    words = ["mount", directory, point, "-o", f"{word},driver={driver}"]
    done = machine.tidefs(*words, check=False)
    assert done.returncode == Exit.MISSING_PREREQUISITE
    assert f"-o {word}: only root" in done.stderr
    assert not machine.mounted(point)


@both_drivers
def test_the_error_message_of_fusermount_is_reported(driver, machine, point):
    directory = machine.directory / "refused"
    closed = machine.directory / "closed"
    machine.root("mkdir", "-p", closed)
    done = machine.tidefs("mount", directory, closed, "-o", f"driver={driver}", check=False)
    assert done.returncode == Exit.MISSING_PREREQUISITE
    assert "no write access to mountpoint" in done.stderr
    assert str(closed) in done.stderr


def test_a_user_runs_the_semantics_command(machine, point):
    directory = machine.directory / "shared"
    chosen = ["--only", "read-after-close", "--rounds", "1", "--modes", "nfs"]
    machine.tidefs("mount", directory, point)
    done = machine.tidefs("semantics", directory, *chosen)
    assert "every outcome that was seen is allowed" in done.stdout
    assert machine.user("ls", point).stdout == "", "what was made for it is removed"

    machine.user("chmod", "500", point)
    done = machine.tidefs("semantics", directory, *chosen, check=False)
    assert done.returncode == Exit.MISSING_PREREQUISITE
    assert "as a user who may write there" in done.stderr
    assert "Traceback" not in done.stderr
    machine.tidefs("umount", point)


def test_a_user_backs_up_and_restores_files(machine, point):
    old, new, store = (machine.directory / name for name in ("old", "new", "store"))
    machine.user("mkdir", store)
    machine.tidefs("mount", old, point)
    machine.tidefs("volume", "create", old, "home")
    machine.user("sh", "-ec", WORK, "sh", point / "home")
    machine.tidefs("backup", "run", old, "--", "cp", "-a", ".", store / "{part}")
    machine.tidefs("umount", point)
    machine.tidefs("mount", new, point)
    copy = "cp", "-a", f"{store}/{{part}}/.", "."
    machine.tidefs("backup", "restore-files", store / "manifest/manifest.json", new, "--", *copy)
    assert machine.user("cat", point / "home/h").stdout == "one\n"
    machine.tidefs("umount", point)


def test_umount_names_a_copy_in_the_namespace_of_another_user(machine, point):
    machine.tidefs("mount", machine.directory / "copied", point)
    keep = "sleep infinity >/dev/null 2>&1 & echo $!"
    holder = machine.root("unshare", "--mount", "sh", "-c", keep).stdout.strip()
    try:
        assert (
            f"still mounted on {point} in a container, and"
            in machine.tidefs("umount", point).stderr
        )
    finally:
        machine.kill(holder)
