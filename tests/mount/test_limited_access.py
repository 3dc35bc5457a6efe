"""A laptop with limited access, on a real mount: its user works normally, and root gains
nothing."""

import json
import os
import re
import shutil

import pytest
from tidefs.tests.mount.laptop import Laptop
from tidefs.tests.mount.limited_laptop import LARGE, USER, WORK, as_user

pytestmark = [pytest.mark.mount, pytest.mark.requires("root")]


@pytest.fixture
def cluster(embedded):
    embedded.up("--chunkservers", 1, "--address", "127.0.0.1")
    embedded.call("volume", "create", embedded.directory, "projects")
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
    laptop = Laptop(cluster.directory.parent, "laptop")
    said = cluster.call(
        "access", "add", cluster.directory, "laptop", "--volume", "projects", *limits
    )
    laptop.mount(None, re.search(r"tidefs mount (\S+)", said.stdout)[1], "--mode", mode)
    return laptop.point


def repeat_removal(cluster, point, projects):
    """A removal that follows refused data is listed, and not applied."""
    assert (projects / "needless").exists()
    listed = cluster.call("conflicts", "list", point, check=False).stdout
    number = re.search(r"^ *(\d+) .*needless", listed, re.MULTILINE)[1]
    cluster.call("conflicts", "resolve", point, number, "local")


def check_work(projects):
    assert (projects / "mine" / "link").read_text() == LARGE
    assert (projects / "mine" / "closed" / "copy").read_text() == LARGE
    assert (projects / "mine" / "moved" / "small").stat().st_uid == USER.pw_uid
    assert (projects / "shared").read_text() == "shared\nand mine\n"
    assert sorted(os.listdir(projects)) == ["mine", "passage", "renamed", "secret", "shared"]


@pytest.mark.parametrize("mode", ["strict", "nfs", "afs"])
def test_the_user_can_work_and_root_has_no_privileges(cluster, projects, mode):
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
def test_offline_work_is_authorised_at_reintegration(cluster, projects):
    point = let_in(cluster, "coda", "--user", USER.pw_name)
    cluster.call("hoard", "add", "--recursive", point)
    cluster.call("hoard", "walk", point, check=False)  # some files are not readable
    as_user("cat passage/open", point)
    cluster.call("disconnect", point)
    (point / "passage" / "open").write_text("by the root of the laptop\n")
    as_user(WORK, point)
    cluster.call("reconnect", point, check=False)
    repeat_removal(cluster, point, projects)
    check_work(projects)
    assert (projects / "passage" / "open").read_text() == "passage/open\n"
    assert "passage/open" in cluster.call("conflicts", "list", point, check=False).stdout


def test_a_read_only_machine_reads_but_cannot_write(cluster, projects):
    (projects / "large").write_text(LARGE)
    point = let_in(cluster, "strict", "--read-only")
    assert (point / "large").read_text() == LARGE
    with pytest.raises(OSError, match="Read-only"):
        (point / "large").unlink()


@pytest.mark.parametrize("mode", ["strict", "nfs"])
def test_the_user_appends_to_files_without_read_permission(cluster, projects, mode):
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


@pytest.fixture
def web(cluster, projects):
    """A directory for the user, below one that only root may search."""
    web = projects / "private" / "web"
    web.mkdir(parents=True)
    web.parent.chmod(0o700)
    web.chmod(0o777)
    for name in ("shared", "theirs", "needless", "secret", "passage"):
        (projects / name).rename(web / name)
    (projects / "outside").write_text("outside\n")
    return web


def let_into_web(cluster, mode, *limits):
    laptop = Laptop(cluster.directory.parent, "laptop")
    path = "/projects/private/web"
    said = cluster.call("access", "add", cluster.directory, "laptop", "--path", path, *limits)
    laptop.mount(None, re.search(r"tidefs mount (\S+)", said.stdout)[1], "--mode", mode)
    return laptop.point


def test_a_machine_works_in_its_directory_during_remote_renames(cluster, projects, web):
    point = let_into_web(cluster, "strict", "--user", USER.pw_name)
    web = web.rename(projects / "site")
    assert (
        "directory /projects/site, as user"
        in cluster.call("access", "list", cluster.directory).stdout
    )
    as_user(WORK, point)
    check_work(web)
    (projects / "outside").rename(web / "inside")
    assert (point / "inside").read_text() == "outside\n"
    (web / "listed").mkdir(mode=0o744)
    (web / "listed" / "name").touch()
    assert os.listdir(point / "listed") == ["name"]
    with open(point / "mine" / "large", "r+") as opened:
        (web / "mine").rename(projects / "gone")
        assert not (point / "mine").exists()
        assert opened.read() == LARGE
        opened.write("still open\n")
    assert (projects / "gone" / "large").read_text() == LARGE + "still open\n"
    assert json.loads(cluster.call("du", "--json", point).stdout)["paths"][0]["files"] == 6


def test_offline_work_in_a_directory_is_authorised_at_reintegration(cluster, projects, web):
    for name in ("leaves", "closes"):
        (web / name / "deep").mkdir(parents=True)
        for directory in (web / name, web / name / "deep"):
            directory.chmod(0o777)
    point = let_into_web(cluster, "coda", "--user", USER.pw_name)
    cluster.call("hoard", "add", "--recursive", point)
    cluster.call("hoard", "walk", point, check=False)  # some files are not readable
    cluster.call("disconnect", point)
    assert "offline" in cluster.call("du", point, check=False).stderr
    as_user("echo 1 > leaves/deep/new; echo 2 > closes/deep/new; echo 3 > closes/new" + WORK, point)
    (web / "leaves").rename(projects / "left")
    (web / "closes").chmod(0o700)
    cluster.call("reconnect", point, check=False)
    assert os.listdir(projects / "left" / "deep") == os.listdir(web / "closes" / "deep") == []
    conflicts = cluster.call("conflicts", "list", point, check=False).stdout
    assert "closes/deep/new" in conflicts
    assert "closes/new" in conflicts
    assert "/leaves" in conflicts  # for this machine it was removed, so it is created again
    again = web / "leaves" / "deep" / "new"
    assert (again.read_text(), again.parent.stat().st_uid) == ("1\n", USER.pw_uid)
    shutil.rmtree(web / "leaves")
    shutil.rmtree(web / "closes")
    repeat_removal(cluster, point, web)
    check_work(web)


def test_a_path_that_is_not_a_directory_is_refused(cluster, projects):
    for options, words in (
        (["--path", "/missing"], "no such directory"),
        (["--path", "/projects/shared"], "not a directory"),
        (["--path", ""], "is empty"),
        (["--path", "/projects", "--volume", "projects"], "either"),
    ):
        done = cluster.call("access", "add", cluster.directory, "laptop", *options, check=False)
        assert done.returncode
        assert words in done.stderr
