"""Real processes of different protocol versions refuse each other, with a remedy."""

import json
import os
import re
import signal

import pytest
from tidefs import __version__
from tidefs.deploy.local_cluster.processes import STOP_TIMEOUT_MS, wait_for_end
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.live_cluster import LiveCluster
from tidefs.tests.mount.later_release import NEXT, addresses, next_release, paused
from tidefs.tests.released.source import unpack

pytestmark = pytest.mark.mount

RELEASES = ["0.3", "0.7"]
"""Those whose refusals have different forms."""
RESTART = "unmount, stop all servers (`tidefs down`), copy their directories"
REMOUNT = "unmount, and mount again"


def of(release, stage):
    return LiveCluster(stage / "cluster", release and unpack(release))


def check_refused(cluster, *words, release, remedy):
    """Returns the exit code."""
    done = cluster.call(*words, check=False)
    said = " ".join((done.stdout + done.stderr).split())
    for part in (f"runs release {__version__}", f"release {release}", remedy):
        assert part in said
    assert done.returncode
    assert "Traceback" not in said
    return done.returncode


@pytest.mark.parametrize("release", RELEASES)
def test_old_clients_are_refused(release, stage):
    old, new = of(release, stage), of(None, stage)
    new.up("--chunkservers", 1)
    point = new.mount()
    (stage / "other").mkdir()
    socket, tcp = addresses(new).split(",")
    for words in ("mount", socket, stage / "other"), ("status", socket):
        check_refused(old, *words, release=release, remedy=REMOUNT)
    assert "use the same release as the server" in old.call("status", tcp, check=False).stdout
    takeover = old.call("mount", "--takeover", addresses(new), point, check=False)
    assert takeover.returncode
    assert "later release" in " ".join(takeover.stderr.split())
    (point / "file").write_text("still mounted")
    assert point.is_mount()


@pytest.mark.parametrize("release", RELEASES)
def test_old_servers_and_mounts_are_refused_and_can_be_stopped(release, stage):
    old, new = of(release, stage), of(None, stage)
    old.up("--chunkservers", 1)
    point = old.mount("mnt", "--mode", "coda")
    (stage / "other").mkdir()
    for words in (
        ("mount", addresses(new), stage / "other"),
        ("status", new.directory),
        ("cluster", "status", new.directory),
        ("cluster", "recover", new.directory, "--yes"),  # servers that refuse are not lost
    ):
        check_refused(new, *words, release=release, remedy=RESTART)
    check_refused(new, "up", new.directory, release="0.7 or older", remedy=RESTART)
    check_refused(new, "disconnect", point, release=release, remedy=REMOUNT)

    (point / "file").write_text("kept")
    new.umount(point)
    new.down()
    new.up()
    assert (new.mount() / "file").read_text() == "kept"


def test_an_old_chunkserver_is_refused(stage, wait_until):
    old, new = of("0.7", stage), of(None, stage)
    old.up("--chunkservers", 1)
    pid = old.pids()["meta-1"]
    os.kill(pid, signal.SIGTERM)
    wait_for_end([pid], STOP_TIMEOUT_MS)
    check_refused(new, "up", new.directory, release="0.7", remedy=RESTART)
    new.down()
    new.up()
    new.healthy()


@pytest.mark.parametrize("release", ["0.2", "0.7"])
def test_an_old_mount_is_not_taken_over(release, stage):
    old, new = of(release, stage), of(None, stage)
    old.up("--chunkservers", 1)
    point = old.mount()
    with (point / "file").open("w") as file:
        done = new.call("mount", "--takeover", addresses(new), point, check=False)
        said = " ".join(done.stderr.split())
        assert done.returncode == Exit.MISSING_PREREQUISITE, said
        assert f"release {release}" in said
        assert re.search("unmount.* mount.* again", said)
        file.write("still open")
    assert (point / "file").read_text() == "still open"


def test_a_forgotten_mount_of_release_0_7_makes_the_cluster_unhealthy(stage):
    old, new = of("0.7", stage), of(None, stage)
    old.up("--chunkservers", 1)
    point = old.mount()
    new.down("--force")
    new.up()
    [alert] = paused(new)
    assert alert["cause"].startswith(f"{point} is paused")
    assert REMOUNT in alert["remedy"]
    assert not new.status()["healthy"]
    new.umount(point)
    assert not paused(new)


def test_a_refused_mount_is_paused_until_servers_accept_it(stage, wait_until):
    this, later = of(None, stage), next_release(stage)
    this.up("--chunkservers", 1)
    point = this.mount()
    (point / "file").write_text("kept")
    this.down("--force")
    later.up()

    cause = f"the metaserver runs release {NEXT}, the (client|mount) release {__version__}"
    for cluster in this, later:
        [alert] = wait_until(lambda one=cluster: paused(one))
        assert re.match(f"{point} is paused: .*{cause}", alert["cause"])
        assert "`tidefs mount --takeover`" in alert["remedy"]
    logs = "".join(path.read_text() for path in this.directory.glob("*/*log"))
    assert len(re.findall(f"paused: .*{cause}", logs)) == 1

    later.down("--force")
    this.up()
    assert (point / "file").read_text() == "kept"
    wait_until(lambda: not paused(this))


def test_listings_show_the_release_of_each_process(stage):
    cluster = of(None, stage)
    cluster.up("--chunkservers", 1)
    cluster.mount()
    for command, key in {
        "status": "servers",
        "cluster status": "members",
        "chunkserver list": "chunkservers",
        "clients list": "clients",
    }.items():
        words = *command.split(), cluster.directory
        rows = json.loads(cluster.call(*words, "--json").stdout)[key]
        heading, *shown = cluster.call(*words).stdout.splitlines()[-len(rows) - 1 :]
        assert {row["release"] for row in rows} == {__version__}
        assert {line[heading.index("RELEASE") :] for line in shown} == {__version__}
    assert f", release {__version__}, " in cluster.call("status", cluster.directory).stdout
