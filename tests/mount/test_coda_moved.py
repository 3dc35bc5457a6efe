"""A volume moves to another cluster while real mounts work in it offline."""

import errno
import os
import signal

import pytest
import tidefs
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.deploy.several_clusters import migrate, start
from tidefs.tests.live_cluster import call

pytestmark = pytest.mark.mount

CODA = ("--mode", "coda")
NEW = os.fsdecode(b"new/\xff")


def work_offline(point, volume):
    assert {one.read_text() for one in volume.iterdir()} == {"old"}
    call("disconnect", point)
    (volume / "edited").write_text("offline")
    (volume / "new").mkdir()
    (volume / NEW).write_text("created")
    (volume / "removed").unlink()


def check_listed(point):
    done = call("reconnect", point, check=False)
    assert done.returncode == Exit.PARTIAL, done.stderr
    for text in ("connected, but", "has left this cluster", "/removed", "tidefs salvage"):
        assert text in done.stdout


def check_exported(point, destination, top):
    call("salvage", point, destination)
    files = destination / "files" / top
    assert [(files / name).read_text() for name in ("edited", NEW)] == ["offline", "created"]


def test_offline_work_is_listed_and_exported(stage):
    home, member = start(stage)
    call("volume", "create", home.directory, "v")
    whole = home.mount("whole", *CODA)
    for name in ("edited", "removed"):
        (whole / "v" / name).write_text("old")
    call("hoard", "add", whole, "--recursive")
    call("hoard", "walk", whole)
    part, killed = (home.mount(name, *CODA, "--volume", "v") for name in ("part", "killed"))
    for point in (part, killed):
        work_offline(point, point)
    work_offline(whole, whole / "v")
    (whole / "outside").write_text("sent")
    migrate(home, "v", member, "--force", "--leave-history")

    check_listed(whole)
    assert {one.name: one.read_text() for one in (whole / "v").iterdir()} == {
        "edited": "old",
        "removed": "old",
    }
    with tidefs.connect(home.directory) as fs:
        assert fs.read_bytes("/outside") == b"sent"
    assert "4 refused changes" in call("status", home.directory, check=False).stdout
    check_exported(whole, stage / "rescued", "v")
    assert "by hand" in call("conflicts", "resolve", whole, 1, "ours", check=False).stderr
    call("conflicts", "resolve", whole, 1, "theirs")
    assert "--volume" in call("hoard", "add", whole / "v" / "edited", check=False).stderr
    assert "/v is not covered" in call("hoard", "walk", whole).stdout
    assert call("hoard", "status", whole, check=False).returncode == Exit.FAILURE

    check_listed(part)
    check_exported(part, stage / "rescued-part", "")
    for number in range(1, 5):
        call("conflicts", "resolve", part, number, "theirs")
    home.umount(part)
    assert (home.mount("part", *CODA, "--volume", "v") / "edited").read_text() == "old"

    (pid,) = (one["pid"] for one in home.status()["mounts"] if one["mount_point"] == str(killed))
    os.kill(pid, signal.SIGKILL)
    call("umount", killed, check=False)
    again = call("mount", home.directory, killed, *CODA, "--volume", "v", check=False)
    assert again.returncode == Exit.FOREIGN
    assert "tidefs salvage" in again.stderr
    check_exported(killed, stage / "rescued-killed", "")


def test_hoarded_files_of_a_moved_volume_are_named_and_fail_offline(stage):
    home, member = start(stage)
    call("volume", "create", home.directory, "v")
    point = home.mount("laptop", *CODA)
    (thesis := point / "v" / "thesis").mkdir()
    (thesis / "file").write_text("text")
    call("hoard", "add", thesis, "--recursive")
    call("hoard", "walk", point)
    migrate(home, "v", member, "--force", "--leave-history")
    assert (thesis / "file").read_text() == "text"
    for command in ("status", "walk"):
        done = call("hoard", command, point, check=False)
        assert done.returncode == Exit.FAILURE
        assert "/v/thesis: it is below a referral" in done.stdout

    def check_offline():
        for use in (
            (thesis / "file").read_text,
            (thesis / "new").touch,
            lambda: os.listdir(thesis),
        ):
            with pytest.raises(OSError, check=lambda error: error.errno == errno.ENONET):
                use()
        assert (point / "v").is_dir()

    call("disconnect", point)
    check_offline()
    call("reconnect", point)
    assert (thesis / "file").read_text() == "text"

    leaders = home.leader(), member.leader()
    try:
        for leader in leaders:
            os.kill(leader, signal.SIGSTOP)
        with pytest.raises(OSError, check=lambda error: error.errno == errno.ENONET):
            (thesis / "waits").mkdir()
        check_offline()
    finally:
        for leader in leaders:
            os.kill(leader, signal.SIGCONT)
    call("reconnect", point)
    assert (thesis / "file").read_text() == "text"
