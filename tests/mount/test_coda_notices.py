"""Conflicts, refused changes and unsent work are reported to the user, on real mounts."""

import json
import os
import signal

import pytest
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.live_cluster import LiveCluster, call
from tidefs.tests.released.source import unpack
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.mount

CODA = ("--mode", "coda")
AWKWARD = "-rf $(touch pwned);\n'x"


def connection(point):
    return json.loads(os.getxattr(point, "user.tidefs.stats"))["connection"]


@pytest.fixture
def office(embedded):
    embedded.up("--chunkservers", 1)
    return embedded.mount("office")


def offline(cluster, *options):
    point = cluster.mount("laptop", *CODA, *options)
    assert all(path.read_bytes() for path in point.rglob("*") if path.is_file())
    call("disconnect", point)
    return point


def test_refused_work_is_reported_everywhere_and_can_be_exported(embedded, office, stage):
    call("volume", "create", embedded.directory, "small")
    (office / "small" / "thesis").write_text("draft")
    point, large = offline(embedded), os.urandom(2 << 20)
    saved = point / "small" / "thesis.tmp"
    saved.write_bytes(large)
    saved.chmod(0o750)
    os.utime(saved, (10**9, 10**9))
    saved.rename(point / "small" / "thesis")
    (office / "small").chmod(0o555)
    for _ in range(2):  # the second command finds nothing left to send
        done = call("reconnect", point, check=False)
        assert done.returncode == Exit.PARTIAL
        assert "/small/thesis" in done.stdout
        assert "everything is sent" not in done.stdout
    for said in (
        call("stats", point).stdout,
        call("status", embedded.directory).stdout,
        call("umount", point).stderr,
        call("status", embedded.directory).stdout,
        call("mount", *CODA, embedded.directory, point).stdout,
    ):
        assert said.count("1 refused change") == 1
    (log,) = embedded.directory.glob("mounts/*laptop.log")
    assert f"'{point}/small/thesis'" in log.read_text()
    call("salvage", point, stage / "out")
    exported = stage / "out" / "files" / "small" / "thesis"
    assert exported.read_bytes() == large
    assert (exported.stat().st_mode & 0o777, exported.stat().st_mtime) == (0o700, 10**9)


def test_a_pause_is_reported_everywhere_and_loses_nothing(embedded, office, stage):
    call("volume", "create", embedded.directory, "small", "--quota", "1MiB")
    thesis, seen, tell = office / "small" / "thesis", stage / "seen", stage / "tell"
    thesis.write_text("draft")
    tell.write_text(f'#!/bin/sh\necho "$TIDEFS_PAUSED $TIDEFS_REFUSED $*" >> {seen}\n')
    tell.chmod(0o755)
    point, large = offline(embedded, f"-oon_conflict={tell}"), os.urandom(2 << 20)
    (point / "small" / "thesis").write_bytes(large)
    done = call("reconnect", point, check=False)
    assert (done.returncode, "everything is sent" in done.stdout) == (Exit.PARTIAL, False)
    for said in (
        done.stdout,
        call("stats", point).stdout,
        call("status", embedded.directory).stdout,
        call("conflicts", "list", point).stdout,
        call("snapshot", "create", point / "small", "early", check=False).stderr,
    ):
        # While a retry occupies the quota, `status` also has a note that the volume is nearly full.
        assert (said.count("/small/thesis"), said.count("you raise the quota")) == (1, 1), said
    wait_until(lambda: seen.exists() and seen.read_text() == f"1 0 {point}/small/thesis\n")
    embedded.mount("laptop", "--takeover")
    wait_until(lambda: "volume small" in connection(point)["paused"])
    call("salvage", point, stage / "out")
    assert (stage / "out" / "files" / "small" / "thesis").read_bytes() == large
    assert "safe on this machine" in call("umount", point).stderr
    embedded.mount("laptop", *CODA)
    wait_until(lambda: connection(point)["only_paused"])
    assert thesis.read_text() == "draft"
    call("volume", "set", embedded.directory, "small", "--quota", "none")
    wait_until(lambda: connection(point)["state"] == "connected")
    assert thesis.read_bytes() == large


def test_a_missing_conflict_command_is_reported_when_mounting(embedded, office, stage):
    point = stage / "laptop"
    point.mkdir()
    done = call("mount", *CODA, "-o", "on_conflict=/nonesuch", embedded.directory, point)
    call("umount", point)
    assert done.stderr.count("/nonesuch is not an executable file") == 1


def test_a_command_in_the_mount_reads_the_files_in_conflict(embedded, office, stage):
    seen = stage / "seen"
    (office / AWKWARD).write_text("base")
    (office / "tell").write_text(f'#!/bin/sh\ncat "$@" >> {seen}\n')
    (office / "tell").chmod(0o755)
    option = f"-oon_conflict={stage}/laptop/tell"
    point = offline(embedded, option)
    (point / AWKWARD).write_text("laptop")
    (office / AWKWARD).write_text("office")
    assert "1 unresolved conflict" in call("reconnect", point).stdout
    wait_until(lambda: seen.exists() and seen.read_text() == "office")
    assert "1 conflict to resolve" in call("umount", point).stderr
    embedded.mount("laptop", *CODA, option)
    wait_until(lambda: seen.read_text() == "office" * 2)


def test_a_disconnect_survives_a_remount_and_unsent_work_is_reported(embedded, office, stage):
    option = f"-ocache_dir={stage}/elsewhere"
    point = offline(embedded, option)
    (point / "notes").write_text("unsent")
    call("umount", point)

    other = stage / "other"
    other.mkdir()
    notice = f"an earlier mount on {point} has 2 unsent changes"
    assert notice in call("mount", *CODA, embedded.directory, other).stdout
    done = call("reconnect", other, check=False)
    assert (done.returncode, notice in done.stdout) == (Exit.PARTIAL, True)
    assert notice in next(embedded.directory.glob("mounts/*other.log")).read_text()

    said = call("mount", *CODA, option, embedded.directory, point).stdout
    assert "disconnected, as requested with `tidefs disconnect`" in said
    assert f"the mount on {point} has 2 unsent changes" in call("reconnect", other).stdout
    assert not (office / "notes").exists()
    call("reconnect", point)
    assert (office / "notes").read_text() == "unsent"
    call("umount", point)
    assert "as requested" not in call("mount", *CODA, option, embedded.directory, point).stdout
    assert "no cache has unsent work" in call("salvage").stdout


def test_a_disconnect_is_cancelled_for_a_volume_that_is_not_cached(embedded, office):
    point = offline(embedded)
    call("umount", point)
    call("volume", "create", embedded.directory, "new")
    (office / "new" / "file").write_text("x")
    embedded.mount("laptop", *CODA, "--volume", "new")
    assert (point / "file").read_text() == "x"


def test_a_snapshot_has_the_synced_work_or_a_warning(embedded, office):
    point = offline(embedded, "-ofsync=local")
    (point / "new").mkdir()
    (point / "new" / "file").write_text("today")
    assert "unsent changes are not included" in call("snapshot", "create", point, "off").stderr
    call("disconnect", "--weak", point)
    wait_until(lambda: connection(point)["state"] == "weakly connected")
    call("snapshot", "create", point / "new", "weak")
    assert (office / "new" / ".snapshots" / "weak" / "file").read_text() == "today"
    assert connection(point)["order"] == "weakly connected"

    call("reconnect", point)
    wait_until(lambda: connection(point)["state"] == "connected")
    with (point / "open").open("wb", buffering=0) as file:
        file.write(b"synced")
        os.fsync(file.fileno())
        assert f"not included: {point}/open" in call("snapshot", "create", point, "early").stderr
        assert "warning" not in call("snapshot", "create", point / "new", "beside").stderr
    call("snapshot", "create", point, "all")
    assert (office / ".snapshots" / "all" / "open").read_text() == "synced"


def test_the_reason_is_reported_when_changes_cannot_be_sent(embedded, office):
    point = offline(embedded)
    (point / "large").write_bytes(os.urandom(1 << 20))
    for pid in embedded.pids("chunkserver").values():
        os.kill(pid, signal.SIGKILL)
    done = call("reconnect", point, check=False)
    assert (done.returncode, "changes cannot be sent (" in done.stderr) == (Exit.UNREACHABLE, True)
    for command in (("stats", point), ("status", embedded.directory)):
        assert "changes cannot be sent: " in call(*command, check=False).stdout
    embedded.up()
    call("reconnect", point)
    assert (office / "large").stat().st_size == 1 << 20


def test_release_0_2_is_killed_with_an_open_file(stage):
    old = LiveCluster(stage / "cluster", unpack("0.2"))
    old.up("--chunkservers", 1)
    point = old.mount("laptop", *CODA, f"-ocache_dir={stage}/old")
    os.listdir(point)
    old.call("disconnect", point)
    (point / "closed").write_text("closed")
    descriptor = os.open(point / "open", os.O_CREAT | os.O_WRONLY)
    os.write(descriptor, b"open")
    (pid,) = (one["pid"] for one in old.status()["mounts"] if one["mount_point"] == str(point))
    os.kill(pid, signal.SIGKILL)
    with pytest.raises(OSError, match=r"not connected|connection abort"):
        os.close(descriptor)
    call("salvage", stage / "old", stage / "out")
    found = {path.name: path.read_text() for path in (stage / "out" / "files").iterdir()}
    assert found == {"closed": "closed", "open": "open"}
