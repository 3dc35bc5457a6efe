"""A laptop with limited access sends its offline work after its session has ended."""

import json

import pytest
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.live_cluster import LiveCluster
from tidefs.tests.mount.limited_laptop import LARGE, USER, WORK, as_user, offline_laptop

pytestmark = [pytest.mark.mount, pytest.mark.requires("root")]

VOLUME = ("--volume", "projects")
BOTH_SIDES = """
echo laptop > both
echo laptop > gone/file
echo laptop > base.db
echo laptop > base.db-wal
echo saved > saved.new
mv saved.new saved
"""


@pytest.mark.parametrize(
    "limits",
    [VOLUME, ("--path", "/projects/part"), (*VOLUME, "--user", USER.pw_name)],
    ids=["volume", "path", "user"],
)
def test_all_work_arrives_after_the_session_has_ended(stage, tidefs_command, limits):
    cluster = LiveCluster(stage / "cluster")
    office, laptop, address = offline_laptop(cluster, *limits)
    as_user(WORK + BOTH_SIDES, laptop.point)
    tidefs_command("umount", laptop.point)
    for name in ("both", "base.db"):
        (office / name).write_text("office\n")
    (office / "gone" / "file").unlink()
    (office / "gone").rmdir()
    laptop.mount(None, address, "--mode", "coda")

    told = json.loads(tidefs_command("reconnect", laptop.point, "--json", check=False).stdout)
    assert [one["detail"] for one in told["unresolved"] if one["kind"] == "refused"] == []
    assert (office / "mine" / "link").read_text() == LARGE
    assert (office / "shared").read_text() == "shared\nand mine\n"
    assert (office / "saved").read_text() == "saved\n"
    assert (office / "gone" / "file").read_text() == "laptop\n"
    assert {path.read_text() for path in office.glob("both*")} == {"laptop\n", "office\n"}
    assert {path.read_text() for path in office.glob("base*.db")} == {"laptop\n", "office\n"}
    assert ((office / "renamed").exists(), (office / "needless").exists()) == (True, False)


def test_saves_in_a_directory_of_another_user_are_not_refused(embedded):
    office, laptop, _ = offline_laptop(embedded, *VOLUME, "--user", USER.pw_name)
    as_user(
        "echo x > .file.swp; echo new > file; rm .file.swp; touch ../shared", laptop.point / "gone"
    )
    assert json.loads(embedded.call("reconnect", laptop.point, "--json").stdout)["unresolved"] == []
    assert (office / "gone" / "file").read_text() == "new\n"


def test_work_is_exported_after_access_was_removed(embedded, stage, monkeypatch):
    _, laptop, address = offline_laptop(embedded, *VOLUME)
    (laptop.point / "gone" / "file").write_text("a week of work")
    embedded.call("umount", laptop.point)
    embedded.call("access", "remove", embedded.directory, "laptop")
    with pytest.raises(AssertionError, match=r"(?s)no access.*1 unsent change.*tidefs salvage"):
        laptop.mount(None, address, "--mode", "coda")
    monkeypatch.setenv("XDG_STATE_HOME", str(laptop.directory))
    assert embedded.call("salvage", laptop.point, stage / "out").returncode == Exit.OK
    assert (stage / "out" / "files" / "gone" / "file").read_text() == "a week of work"


@pytest.mark.full
def test_reconnect_names_the_remedy_after_access_was_removed(embedded):
    _, laptop, _ = offline_laptop(embedded, *VOLUME)
    (laptop.point / "shared").write_text("work")
    embedded.call("access", "remove", embedded.directory, "laptop")
    done = embedded.call("reconnect", laptop.point, check=False)
    assert (done.returncode, "no server answers" in done.stderr) == (Exit.UNREACHABLE, False)
    assert "with a new token" in done.stderr
