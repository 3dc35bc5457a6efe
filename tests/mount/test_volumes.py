"""Volumes on real mounts: quotas, df, and the behaviour of mv(1) and git(1)."""

import errno
import json
import os
import subprocess
import time

import pytest
from tidefs.deploy.terminal.exits import Exit
from tidefs.metaserver.sessions.orphan_reaper import REAP_TIMEOUT_MS

pytestmark = pytest.mark.mount

MIB = 1 << 20


@pytest.fixture
def volume(tidefs_command):
    """``tidefs volume``: ``volume("create", cluster, "name", ...)``."""

    def run(command, cluster, *arguments, **options):
        return tidefs_command("volume", command, cluster.directory, *arguments, **options)

    return run


def used(volume, cluster, name):
    listed = json.loads(volume("list", cluster, "--json").stdout)["volumes"]
    return next(one for one in listed if one["name"] == name)


def run(*arguments, cwd=None):
    """Run a program with messages in English."""
    environment = {**os.environ, "LC_ALL": "C", "GIT_CONFIG_GLOBAL": "/dev/null"}
    return subprocess.run(
        arguments, capture_output=True, text=True, check=False, cwd=cwd, env=environment
    )


def test_a_quota_is_enforced_for_all_programs(make_cluster, volume):
    cluster = make_cluster()
    volume("create", cluster, "team", "--quota", "10MiB")
    point = cluster.mount()
    team = point / "team"
    figures = os.statvfs(team)
    assert figures.f_blocks * figures.f_frsize == 10 * MIB
    assert os.statvfs(point).f_blocks > figures.f_blocks

    (team / "kept").write_bytes(b"k" * 6 * MIB)
    done = run("dd", "if=/dev/zero", f"of={team}/big", "bs=1M", "count=100")
    assert "Disk quota exceeded" in done.stderr
    source = point / "source"
    source.write_bytes(b"s" * 5 * MIB)
    done = run("cp", source, team / "copied")
    assert (done.returncode, "Disk quota exceeded" in done.stderr) == (1, True)
    with (team / "kept").open("r+b") as handle, pytest.raises(OSError, match="quota"):
        os.posix_fallocate(handle.fileno(), 0, 11 * MIB)
    assert (team / "kept").read_bytes() == b"k" * 6 * MIB
    (note,) = cluster.healthy()["notes"]
    assert "volume team is nearly full, 10 MiB of 10 MiB are used" in note
    assert note.endswith("`tidefs volume quota SOURCE team SIZE`")
    for name in ("big", "copied"):
        (team / name).unlink(missing_ok=True)
    assert run("cp", source, team / "copied").returncode == 1

    (team / "kept").unlink()
    unlinked_s = time.monotonic()
    while run("cp", source, team / "copied").returncode:
        passed_s = time.monotonic() - unlinked_s
        assert passed_s >= REAP_TIMEOUT_MS / 1000, "there is room at once, or it is waited for"
    figures = os.statvfs(team)
    assert figures.f_bavail * figures.f_frsize <= 5 * MIB
    assert used(volume, cluster, "team")["stored_bytes"] >= 5 * MIB


def test_git_reports_an_exceeded_quota(make_cluster, volume):
    cluster = make_cluster()
    volume("create", cluster, "team", "--files", "10")
    team = cluster.mount() / "team"
    done = run("git", "init", "-q", "repository", cwd=team)
    assert "Disk quota exceeded" in done.stderr
    volume("set", cluster, "team", "--files", "none")
    assert run("git", "init", "-q", "repository", cwd=team).returncode == 0


def test_mv_copies_from_one_volume_to_another(make_cluster, volume):
    cluster = make_cluster()
    for name in ("one", "two"):
        volume("create", cluster, name)
    point = cluster.mount()
    (point / "one" / "directory").mkdir()
    (point / "one" / "directory" / "file").write_bytes(b"content")
    with pytest.raises(OSError, match="link") as caught:
        (point / "one" / "directory").rename(point / "two" / "directory")
    assert caught.value.errno == errno.EXDEV
    assert run("mv", point / "one" / "directory", point / "two").returncode == 0
    assert (point / "two" / "directory" / "file").read_bytes() == b"content"
    assert list((point / "one").iterdir()) == []
    with pytest.raises(OSError, match="busy"):
        (point / "one").rmdir()
    assert used(volume, cluster, "two")["stored_bytes"] == 7


def test_volumes_and_quotas_outlive_a_leader(make_cluster, volume):
    cluster = make_cluster(metaservers=3)
    volume("create", cluster, "team", "--quota", "1MiB")
    point = cluster.mount()
    (point / "team" / "file").write_bytes(b"x" * 500_000)
    os.kill(cluster.leader(), 9)
    with pytest.raises(OSError, match="quota"):
        (point / "team" / "other").write_bytes(b"x" * 600_000)
    (point / "team" / "other").write_bytes(b"x" * 500_000)
    assert used(volume, cluster, "team")["stored_bytes"] == 1_000_000


def test_the_volume_command(make_cluster, volume, wait_until):
    cluster = make_cluster()
    assert volume("create", cluster, "team", "--quota", "1GiB").stdout == (
        "created volume team at /team, 1 GiB at most\n"
    )
    volume("create", cluster, "inner", "--at", "/team/inner", "--copies", "1", "--mode", "strict")
    volume("create", cluster, "apart", "--nowhere", "--files", "1,000")
    assert volume("list", cluster).stdout.split("\n")[1:-1] == [
        "root   0 B   -      1      -      -       -       /",
        "team   0 B   1 GiB  1      -      -       -       /team",
        "inner  0 B   -      1      -      1       strict  /team/inner",
        "apart  0 B   -      1      1,000  -       -       nowhere",
    ]
    assert volume("quota", cluster, "team", "none").stdout == "volume team at /team\n"
    assert volume("mount", cluster, "apart", "/apart").stdout == "volume apart at /apart\n"
    cluster.call("chunkserver", "add", cluster.directory)
    assert volume("set", cluster, "apart", "--mode", "none", "--copies", "2").returncode == 0
    assert used(volume, cluster, "apart")["copies"] == 2

    for arguments, code, words in (
        (("create", cluster, "team"), Exit.FAILURE, "/team already exists"),
        (("create", cluster, "team", "--nowhere"), Exit.FAILURE, "the volume team already exists"),
        (("create", cluster, "new", "--at", "/no/new"), Exit.FAILURE, "there is no directory /no"),
        (("create", cluster, "new", "--quota", "much"), Exit.USAGE, "a size, such as 64 MiB"),
        (("set", cluster, "team"), Exit.USAGE, "nothing to change"),
        (("mount", cluster, "team"), Exit.USAGE, "give either a PATH"),
        (("mount", cluster, "team", "/team/inner/x"), Exit.CONFIG, "in itself or below"),
        (("remove", cluster, "team"), Exit.FAILURE, "is not empty: --force deletes"),
        (
            ("remove", cluster, "none"),
            Exit.FAILURE,
            "there is no volume none; there are: root, team",
        ),
    ):
        done = volume(*arguments, check=False)
        assert (done.returncode, words in done.stderr) == (code, True), done.stderr
        assert "Traceback" not in done.stderr

    volume("remove", cluster, "team", "--force", "--yes")
    wait_until(lambda: "team" not in volume("list", cluster).stdout)
    assert used(volume, cluster, "inner")["path"] == "", "it was only mounted there"
    cluster.down()
    done = volume("list", cluster, check=False)
    assert done.returncode == Exit.UNREACHABLE
    assert "does not run: `tidefs up" in done.stderr


def test_a_volume_is_mounted_by_itself_in_its_mode(make_cluster, volume, tidefs_command):
    cluster = make_cluster()
    volume("create", cluster, "team", "--mode", "strict", "--quota", "1GiB")
    whole = cluster.mount("whole", "--mode", "strict")
    alone = cluster.mount("alone", "--volume", "team")
    assert os.getxattr(alone, "user.tidefs.mode") == b"strict"
    assert os.statvfs(alone).f_blocks * os.statvfs(alone).f_frsize == 1 << 30
    assert alone.stat().st_ino == (whole / "team").stat().st_ino
    for number in range(20):  # the kernel's cache of the root is invalidated at once
        (whole / "team" / str(number)).mkdir()
        assert len(os.listdir(alone)) == number + 1 == alone.stat().st_size
        assert not (alone / str(number) / "file").exists()
        (alone / "file").write_text(str(number))
        (alone / "file").rename(alone / str(number) / "file")
        assert (whole / "team" / str(number) / "file").read_text() == str(number)
        (whole / "team" / str(number) / "file").rename(whole / "team" / "file")
        assert (alone / "file").read_text() == str(number)
        (alone / "file").unlink()
        assert not (whole / "team" / "file").exists()

    cluster.umount(alone)
    done = tidefs_command("mount", cluster.directory, alone, "--volume", "none", check=False)
    assert "there is no volume none; there are: root, team" in done.stderr


def test_a_mount_without_a_mode_takes_that_of_the_volume(make_cluster, volume):
    cluster = make_cluster()
    volume("set", cluster, "root", "--mode", "uncached")
    assert os.getxattr(cluster.mount("one"), "user.tidefs.mode") == b"uncached"
    assert os.getxattr(cluster.mount("two", "-o", "mode=nfs"), "user.tidefs.mode") == b"nfs"
