"""A mount can show any directory that its user can reach."""

import json
import re

import pytest
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.mount.laptop import Laptop

pytestmark = [pytest.mark.mount, pytest.mark.ci]


@pytest.fixture
def web(embedded):
    embedded.up("--chunkservers", 1, "--address", "127.0.0.1")
    directory = embedded.mount() / "projects" / "web, new"
    directory.mkdir(parents=True)
    (directory / "index").write_text("one")
    return directory


@pytest.mark.parametrize("mode", ["strict", "coda"])
def test_the_mount_shows_only_the_directory_and_follows_it(embedded, web, mode):
    part = embedded.mount("part", "--path", "projects//web, new/", "--mode", mode)
    assert [path.name for path in part.iterdir()] == ["index"]
    moved = web.rename(web.parent.parent / "moved")
    (part / "made").write_text("two")
    embedded.call("umount", part)
    assert (moved / "made").read_text() == "two"


def test_the_option_of_fstab_survives_a_takeover(embedded, web):
    part = embedded.mount("part", "-o", "path=/projects")
    embedded.call("mount", embedded.directory, part, "--takeover")
    assert [path.name for path in part.iterdir()] == [web.name]
    other = embedded.call(
        "mount", embedded.directory, part, "--takeover", "--path", "/elsewhere", check=False
    )
    assert other.returncode, "a takeover cannot show another directory"


def test_the_path_starts_in_the_volume_whose_mode_applies(embedded, web):
    embedded.call("volume", "create", embedded.directory, "notes", "--mode", "nfs")
    top = web.parent.parent
    (top / "notes" / "old").mkdir()
    (top / "notes" / "old" / "note").touch()
    for options in (("--path", "/notes/old"), ("--volume", "notes", "--path", "/old")):
        point = top.parent / f"part{len(options)}"
        point.mkdir()
        said = embedded.call("mount", embedded.directory, point, *options).stdout
        try:
            assert "(nfs" in said
            assert (point / "note").exists()
        finally:
            embedded.call("umount", point)


def test_each_refusal_names_its_cause(embedded, web, stage):
    (web / "link").symlink_to("..")
    embedded.call("snapshot", "create", web, "daily")
    web.parent.chmod(0o700)
    embedded.call("user", "add", embedded.directory, "anna")
    said = embedded.call("access", "add", embedded.directory, "laptop", "--user", "anna").stdout
    token = re.search(r"\w+@\S+", said)[0]
    point = stage / "refused"
    point.mkdir()
    for source, path, cause in (
        (embedded.directory, "/projects/none/x", "there is no /projects/none"),
        (embedded.directory, "/projects/web, new/index", "not a directory"),
        (embedded.directory, "/projects/web, new/link", "links are not followed"),
        (embedded.directory, "/projects/web, new/.snapshots/daily", "no live directory"),
        (token, "/projects/web, new", "may not search /projects"),
    ):
        done = embedded.call("mount", source, point, "--path", path, check=False)
        assert (done.returncode, cause in done.stderr) == (Exit.FAILURE, True), done.stderr


def test_a_directory_is_mounted_again_without_the_servers(embedded, web):
    laptop = Laptop(embedded.directory.parent, "laptop")
    options = "--mode", "coda", "--path", "/projects/web, new"
    laptop.mount(None, embedded.directory, *options)
    assert (laptop.point / "index").read_text() == "one"
    embedded.call("disconnect", laptop.point)
    (laptop.point / "index").write_text("offline")
    embedded.call("umount", laptop.point)
    laptop.mount(None, embedded.directory, *options)
    assert (laptop.point / "index").read_text() == "offline"
    assert json.loads(embedded.call("reconnect", laptop.point, "--json").stdout)["unresolved"] == []
    assert (web / "index").read_text() == "offline"
