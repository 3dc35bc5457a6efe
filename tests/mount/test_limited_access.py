"""A laptop with limited access, on a real mount: its user works as usual, and its root cannot do
more."""

import os
import pwd
import re
import subprocess

import pytest
from tidefs.tests.mount.drivers import needs_fuse
from tidefs.tests.mount.laptop import Laptop

pytestmark = [pytest.mark.mount, needs_fuse]

USER = pwd.getpwnam("nobody")
WORK = """
mkdir -p mine/deep mine/closed
seq 200000 > mine/large
echo small > mine/deep/small
echo more >> mine/large
cp -a mine/large mine/closed/copy
chmod 444 mine/closed/copy
chmod 555 mine/closed
ln mine/large mine/link
ln -s large mine/arrow
mv mine/deep mine/moved
echo and mine >> shared
mv theirs renamed
rm needless
"""
LARGE = "".join(f"{number}\n" for number in range(1, 200_001)) + "more\n"


def as_user(script, folder):
    who = {"user": USER.pw_uid, "group": USER.pw_gid, "extra_groups": []}
    done = subprocess.run(
        ["sh", "-ec", script], cwd=folder, capture_output=True, text=True, check=False, **who
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture
def cluster(embedded):
    embedded.up("--chunkservers", 1, "--address", "127.0.0.1")
    embedded.call("volume", "create", embedded.folder, "projects")
    return embedded


@pytest.fixture
def projects(cluster):
    """The volume on the machine of the servers, with files of root."""
    projects = cluster.mount() / "projects"
    projects.chmod(0o777)
    (projects / "passage").mkdir(mode=0o711)
    modes = {"shared": 0o666, "theirs": 0o644, "needless": 0o644, "secret": 0o600}
    for name, mode in (modes | {"passage/open": 0o644}).items():
        (projects / name).write_text(f"{name}\n")
        (projects / name).chmod(mode)
    return projects


def let_in(cluster, mode, *limits):
    laptop = Laptop(cluster.folder.parent, "laptop")
    said = cluster.call("access", "add", cluster.folder, "laptop", "--volume", "projects", *limits)
    laptop.mount(None, re.search(r"tidefs mount (\S+)", said.stdout)[1], "--mode", mode)
    return laptop.point


def check_work(projects):
    assert (projects / "mine" / "link").read_text() == LARGE
    assert (projects / "mine" / "closed" / "copy").read_text() == LARGE
    assert (projects / "mine" / "moved" / "small").stat().st_uid == USER.pw_uid
    assert (projects / "shared").read_text() == "shared\nand mine\n"
    assert sorted(os.listdir(projects)) == ["mine", "passage", "renamed", "secret", "shared"]


@pytest.mark.parametrize("mode", ["strict", "nfs", "afs"])
def test_its_user_works_and_its_root_is_nobody_special(cluster, projects, mode):
    point = let_in(cluster, mode, "--user", USER.pw_name)
    as_user(WORK, point)
    assert as_user("cat passage/open; ls mine/moved", point) == "passage/open\nsmall\n"
    check_work(projects)
    for forbidden in (
        (point / "secret").read_text,
        lambda: os.listdir(point / "passage"),
        (point / "passage" / "open").unlink,
        lambda: os.chown(point / "mine" / "large", 0, 0),
    ):
        with pytest.raises(PermissionError):
            forbidden()


@pytest.mark.smoke
def test_work_without_servers_is_checked_when_it_arrives(cluster, projects):
    point = let_in(cluster, "coda", "--user", USER.pw_name)
    cluster.call("hoard", "add", "--recursive", point)
    cluster.call("hoard", "walk", point, check=False)  # it may not read everything
    as_user("cat passage/open", point)
    cluster.call("disconnect", point)
    (point / "passage" / "open").write_text("by the root of the laptop\n")
    as_user(WORK, point)
    cluster.call("reconnect", point, check=False)
    check_work(projects)
    assert (projects / "passage" / "open").read_text() == "passage/open\n"
    assert "passage/open" in cluster.call("conflicts", "list", point, check=False).stdout


def test_a_reader_reads(cluster, projects):
    (projects / "large").write_text(LARGE)
    point = let_in(cluster, "strict", "--read-only")
    assert (point / "large").read_text() == LARGE
    with pytest.raises(OSError, match="Read-only"):
        (point / "large").unlink()


@pytest.mark.parametrize("mode", ["strict", "nfs"])
def test_its_user_appends_to_files_that_it_may_not_read(cluster, projects, mode):
    before = {"empty": "", "small": "secret\n", "large": LARGE}
    for name, text in before.items():
        (projects / name).write_text(text)
        (projects / name).chmod(0o622)
    point = let_in(cluster, mode, "--user", USER.pw_name)
    for name, text in before.items():
        as_user(f"echo x >> {name}", point)
        with (projects / name).open("a") as file:
            file.write("by root\n")
        as_user(f"echo y >> {name}; seq 200000 >> {name}; echo more >> {name}", point)
        assert (projects / name).read_text() == f"{text}x\nby root\ny\n{LARGE}"
        with pytest.raises(PermissionError):
            (point / name).read_text()
