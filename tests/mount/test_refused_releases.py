"""Processes of releases before the last one are refused, with the cause and a remedy."""

import os
import signal

import pytest
from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.deploy.local_cluster.processes import STOP_TIMEOUT_MS, wait_for_end
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.rpc.handshake import TOO_OLD
from tidefs.tests.live_cluster import LiveCluster
from tidefs.tests.released.source import LAST_RELEASE, REFUSED_RELEASE, unpack

pytestmark = pytest.mark.mount


def of(release, stage):
    return LiveCluster(stage / "cluster", release and unpack(release))


def addresses(cluster):
    return ",".join(open_cluster(cluster.directory).metaserver_addresses())


def check_refused(cluster, *words):
    done = cluster.call(*words, check=False)
    said = " ".join((done.stdout + done.stderr).split())
    assert (bool(done.returncode), TOO_OLD in said, "Traceback" in said) == (True, True, False), (
        said
    )


@pytest.mark.parametrize("release", ["0.3", REFUSED_RELEASE])
def test_old_clients_are_refused(release, stage):
    old, new = of(release, stage), of(None, stage)
    new.up("--chunkservers", 1)
    point = new.mount()
    (stage / "other").mkdir()
    check_refused(old, "mount", addresses(new), stage / "other")
    check_refused(old, "status", addresses(new))
    takeover = old.call("mount", "--takeover", addresses(new), point, check=False)
    assert takeover.returncode
    assert ("later release" if release == "0.3" else TOO_OLD) in " ".join(takeover.stderr.split())
    (point / "file").write_text("still mounted")
    assert point.is_mount()


def test_an_old_chunkserver_is_refused(stage, wait_until):
    old, new = of(REFUSED_RELEASE, stage), of(None, stage)
    old.up("--chunkservers", 1)
    pid = old.pids()["meta-1"]
    os.kill(pid, signal.SIGTERM)
    wait_for_end([pid], STOP_TIMEOUT_MS)
    new.call("up", new.directory, check=False)
    wait_until(lambda: TOO_OLD in (new.directory / "chunk-1/log").read_text())
    new.down()
    new.up()
    new.healthy()


@pytest.mark.parametrize("release", ["0.3", REFUSED_RELEASE])
def test_old_processes_can_be_stopped_for_the_upgrade(release, stage):
    old, new = of(release, stage), of(None, stage)
    old.up("--chunkservers", 1)
    point = old.mount("mnt", "--mode", "coda")
    (point / "file").write_text("kept")
    new.umount(point)
    new.down()
    new.up()
    assert (new.mount() / "file").read_text() == "kept"


@pytest.mark.parametrize("release", ["0.3", REFUSED_RELEASE])
def test_old_servers_are_refused(release, stage):
    old, new = of(release, stage), of(None, stage)
    old.up("--chunkservers", 1)
    point = old.mount("mnt", "--mode", "coda")
    (stage / "other").mkdir()
    check_refused(new, "mount", addresses(new), stage / "other")
    check_refused(new, "status", new.directory)
    check_refused(new, "up", new.directory)
    check_refused(new, "disconnect", point)
    # Servers that refuse are not lost.
    check_refused(new, "cluster", "recover", new.directory, "--yes")


def test_an_old_mount_is_taken_over_only_through_the_last_release(stage):
    """Servers of the last release accept all these mounts."""
    old, last, new = (of(one, stage) for one in (REFUSED_RELEASE, LAST_RELEASE, None))
    last.up("--chunkservers", 1)
    point = old.mount()
    takeover = "mount", "--takeover", last.directory, point
    with (point / "file").open("w") as file:
        for successor in (new, old):
            done = successor.call(*takeover, check=False)
            assert done.returncode == Exit.MISSING_PREREQUISITE
            assert "each release in between first" in done.stderr
            last.call(*takeover)
            successor.call(*takeover)
        file.write("still open")
    assert (point / "file").read_text() == "still open"


def test_a_mount_without_a_takeover_must_be_remounted(stage):
    of("0.2", stage).up("--chunkservers", 1)
    point, new = of("0.2", stage).mount(), of(None, stage)
    done = new.call("mount", "--takeover", new.directory, point, check=False)
    assert (done.returncode, "0.2" in done.stderr) == (Exit.MISSING_PREREQUISITE, True)
    (point / "file").write_text("still mounted")
