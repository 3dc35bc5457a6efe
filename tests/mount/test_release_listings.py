"""The listings show each stage of an upgrade, with real processes of the last release."""

import json
import os
import re
import signal

import pytest
from tidefs import __version__
from tidefs.deploy.local_cluster.processes import STOP_TIMEOUT_MS, wait_for_end
from tidefs.tests.live_cluster import LiveCluster
from tidefs.tests.released.held_back import held_back
from tidefs.tests.released.source import LAST_RELEASE, unpack

pytestmark = pytest.mark.mount

OLD, NEW = "0.6 or older", __version__


def notices(status):
    found = [alert for alert in status["alerts"] if alert["name"] == "UPGRADE_UNFINISHED"]
    assert all(alert["severity"] == "notice" for alert in found)
    return [f"{alert['cause']}: {alert['remedy']}" for alert in found]


def releases(status):
    return {server["name"]: server["release"] for server in status["servers"]}


def upgrade(cluster, *names):
    pids = [pid for name, pid in cluster.pids().items() if name in names]
    for pid in pids:
        os.kill(pid, signal.SIGTERM)
    wait_for_end(pids, STOP_TIMEOUT_MS)
    cluster.up()
    return cluster.healthy()


def listed(cluster, command, key):
    """The releases in a listing. Its text and its JSON must agree."""
    rows = json.loads(cluster.call(*command.split(), cluster.directory, "--json").stdout)[key]
    lines = cluster.call(*command.split(), cluster.directory).stdout.splitlines()
    heading, *shown = lines[-len(rows) - 1 :]
    found = [row["release"] for row in rows]
    assert [line[heading.index("RELEASE") :] for line in shown] == found
    return found


def test_status_follows_an_upgrade_to_its_end(stage, wait_until):
    old, new = (LiveCluster(stage / "cluster", one) for one in (unpack(LAST_RELEASE), None))
    old.up("--metaservers", 3, "--chunkservers", 1, "--replicas", 1)
    point = old.mount()
    status = new.healthy()
    # The old leader does not know the release of a chunkserver.
    assert releases(status) == {"meta-1": OLD, "meta-2": OLD, "meta-3": OLD, "chunk-1": ""}
    assert notices(status) == []

    follower = next(one["name"] for one in status["servers"] if one["state"] == "follower")
    others = sorted({"meta-1", "meta-2", "meta-3"} - {follower})
    [notice] = notices(upgrade(new, follower))
    assert f"release {NEW}, but not {', '.join(others)} ({OLD})" in notice
    assert "next metaserver" in notice
    assert sorted(listed(new, "cluster status", "members")) == sorted([OLD, OLD, NEW])

    upgrade(new, *others)
    wait_until(lambda: any("in 1 session" in note for note in new.status()["notes"]))
    [notice] = notices(new.healthy())
    assert f"but not chunk-1 ({OLD})" in notice
    assert "next chunkserver" in notice
    assert listed(new, "status", "servers") == [NEW, NEW, NEW, OLD]  # with exit code 0
    assert listed(new, "chunkserver list", "chunkservers") == [OLD]
    assert listed(new, "clients list", "clients") == [OLD]
    for command in "status", "cluster status", "chunkserver list", "clients list":
        old.call(*command.split(), old.directory)

    status = upgrade(new, "chunk-1")
    assert (notices(status), set(releases(status).values())) == ([], {NEW})
    assert [mount["release"] for mount in status["mounts"]] == [OLD]

    new.call("mount", "--takeover", new.directory, point)
    wait_until(lambda: not any("older release" in note for note in new.status()["notes"]))
    assert listed(new, "clients list", "clients") == [NEW]
    assert f", release {NEW}, " in new.call("status", new.directory).stdout


def test_status_names_the_metaserver_that_holds_back_the_cluster_version(stage, wait_until):
    cluster = held_back("0.5", stage / "cluster")
    [notice] = wait_until(lambda: notices(cluster.status()))
    assert "the cluster version is 5, and cannot rise to 6 without meta-3" in notice
    (stage / "cluster-absent").rename(cluster.directory / "meta-3" / "data")
    cluster.up()
    assert notices(cluster.healthy()) == []
    metrics = "status", cluster.directory, "--metrics"
    wait_until(lambda: re.search(r"cluster_version\S* 6\n", cluster.call(*metrics).stdout))
