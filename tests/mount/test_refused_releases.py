"""Processes of releases before the last one are refused, with the cause and a remedy."""

import pytest
from tidefs.deploy.exits import Exit
from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.fs.rpc.handshake import TOO_OLD
from tidefs.tests.conftest import LiveCluster
from tidefs.tests.mount.drivers import needs_fuse
from tidefs.tests.released.source import LAST_RELEASE, REFUSED_RELEASE, unpack

pytestmark = [pytest.mark.mount, needs_fuse]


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


def test_old_clients_are_refused(stage):
    old, new = of(REFUSED_RELEASE, stage), of(None, stage)
    new.up("--chunkservers", 1)
    point = new.mount()
    (stage / "other").mkdir()
    check_refused(old, "mount", addresses(new), stage / "other")
    check_refused(old, "status", addresses(new))
    check_refused(old, "mount", "--takeover", addresses(new), point)
    (point / "file").write_text("still mounted")
    assert point.is_mount()


def test_old_servers_are_refused_but_can_be_stopped_for_the_upgrade(stage):
    old, new = of(REFUSED_RELEASE, stage), of(None, stage)
    old.up("--chunkservers", 1)
    point = old.mount("mnt", "--mode", "coda")
    (point / "file").write_text("kept")
    (stage / "other").mkdir()
    check_refused(new, "mount", addresses(new), stage / "other")
    check_refused(new, "status", new.directory)
    check_refused(new, "up", new.directory)
    check_refused(new, "disconnect", point)
    # Servers that refuse are not lost.
    check_refused(new, "cluster", "recover", new.directory, "--yes")

    new.umount(point)
    new.down()
    new.up()
    assert (new.mount() / "file").read_text() == "kept"


@pytest.mark.parametrize("release", ["0.2", REFUSED_RELEASE])
def test_an_old_mount_is_not_taken_over(release, stage):
    last, new = of(LAST_RELEASE, stage), of(None, stage)
    last.up("--chunkservers", 1)
    point = of(release, stage).mount()
    takeover = "mount", "--takeover", new.directory, point
    with (point / "file").open("w") as file:
        done = new.call(*takeover, check=False)
        assert done.returncode == Exit.MISSING_PREREQUISITE
        assert f"is of release {release}" in done.stderr
        if release == REFUSED_RELEASE:
            assert f"with release {LAST_RELEASE} first" in done.stderr
            last.call(*takeover)
            new.call(*takeover)
        file.write("still open")
    assert (point / "file").read_text() == "still open"
