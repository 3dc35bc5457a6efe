"""``status``, ``cluster set`` and ``maintenance`` on a cluster of real processes."""

import json
import os
import shutil
import signal
import subprocess

import pytest
import tidefs
from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.deploy.terminal.exits import Exit

pytestmark = pytest.mark.full


def test_a_leader_and_a_chunkserver_go_down_in_maintenance(
    make_cluster, tidefs_command, wait_until
):
    cluster = make_cluster(metaservers=3, chunkservers=3, replicas=3, background=True)
    servers = cluster.healthy()["servers"]
    leader = next(one for one in servers if one["state"] == "leader")

    def maintenance(command, *words, **options):
        return tidefs_command("maintenance", command, cluster.directory, *words, **options)

    assert maintenance("start", "nowhere", check=False).returncode == Exit.USAGE
    assert maintenance("start", "chunk-1", "--for", "8d", check=False).returncode == Exit.USAGE
    assert "not a majority" in maintenance("start", leader["host"], check=False).stderr
    assert "leads now" in maintenance("start", leader["name"], "chunk-1").stderr
    listed = json.loads(maintenance("list", "--json").stdout)["maintenance"]
    assert [one["name"] for one in listed] == [leader["name"], "chunk-1"]
    for one in servers:
        if one["name"] in (leader["name"], "chunk-1"):
            os.kill(one["pid"], signal.SIGKILL)

    def severities():
        return {one["name"]: one["severity"] for one in cluster.status()["alerts"]}

    wait_until(lambda: {"METASERVER_DOWN", "CHUNKSERVER_DOWN"} <= severities().keys())
    assert severities()["SERVER_NOT_RUNNING"] == "notice"
    assert cluster.healthy()
    assert "has ended; the server is still down" in maintenance("stop").stdout
    shown = tidefs_command("status", cluster.directory, check=False)
    assert shown.returncode == Exit.FAILURE
    (problem,) = [line for line in shown.stdout.splitlines() if line.startswith("  warning")]
    assert problem.startswith(f"  warning SERVERS_DOWN: {leader['name']}, chunk-1 do not run")
    assert f"`tidefs up {cluster.directory}` starts them" in problem


def test_three_chunkservers_on_one_disk_promise_no_more_than_they_give(make_cluster):
    cluster = make_cluster(chunkservers=3, replicas=3, background=True)
    status = cluster.healthy()
    disk = shutil.disk_usage(cluster.directory)
    assert status["capacity_bytes"] == disk.total // 3
    assert 0 < status["writable_bytes"] < status["capacity_bytes"]
    assert status["survival"]["losses"] == 0
    assert cluster.call("status", cluster.directory).stdout.startswith(
        f"{cluster.directory}: healthy, but does not survive the loss of its only machine\n"
    )
    said = cluster.call("up", cluster.directory).stdout
    assert "3 replicas of chunks, 1 of names and small files" in said


def test_lowering_the_replica_count_needs_a_confirmation(make_cluster, tidefs_command):
    cluster = make_cluster(chunkservers=2, replicas=2, background=True)

    def set_count(*words):
        return tidefs_command("cluster", "set", cluster.directory, "--copies", *words, check=False)

    assert "need 3 chunkservers" in set_count(3).stderr
    assert "--yes" in set_count(1).stderr
    assert cluster.healthy()["replicas"] == 2
    assert "is 1 (it was 2)" in set_count(1, "--yes").stdout
    assert cluster.healthy()["replicas"] == 1
    assert "2 chunkservers, 1 replica of all data" in tidefs_command("up", cluster.directory).stdout


def alerts(cluster, name):
    return [one for one in cluster.status()["alerts"] if one["name"] == name]


def test_a_reverted_metaserver_is_named_and_replaced(make_cluster, tmp_path, wait_until):
    cluster = make_cluster(metaservers=3)
    name = next(one["name"] for one in cluster.healthy()["servers"] if one["state"] == "follower")
    local, data = open_cluster(cluster.directory), cluster.directory / name / "data"

    def group():
        done = cluster.call("cluster", "status", cluster.directory, "--json", check=False)
        return json.loads(done.stdout)

    local.stop(print, only=[name])
    shutil.copytree(data, tmp_path / "old")
    cluster.up()
    cluster.call("volume", "create", cluster.directory, "later")
    wait_until(lambda: not any(one["lag"] for one in group()["members"]))
    local.stop(print, only=[name])
    shutil.rmtree(data)
    (tmp_path / "old").rename(data)
    cluster.up()
    (alert,) = wait_until(lambda: alerts(cluster, "METASERVER_REVERTED"))
    assert f"cluster replace DIR {name}" in alert["remedy"]
    assert group()["problems"] == [f"{alert['cause']}: {alert['remedy']}"]
    cluster.call("cluster", "replace", cluster.directory, name)
    assert cluster.healthy()


@pytest.mark.mount
def test_a_mount_with_unsent_data_is_shown_and_then_its_death(make_cluster, wait_until):
    cluster = make_cluster()
    point = cluster.mount()
    (mount,) = cluster.healthy()["mounts"]
    open_cluster(cluster.directory).stop(print, only=["chunk-1"])
    with subprocess.Popen(["dd", "if=/dev/urandom", f"of={point}/file", "bs=1M", "count=1"]):
        try:
            note = f"{point} is waiting for 1"
            wait_until(lambda: any(note in one for one in cluster.status()["notes"]))
        finally:
            os.kill(mount["pid"], signal.SIGKILL)
    cluster.up()
    wait_until(lambda: alerts(cluster, "MOUNT_DEAD"))
    assert cluster.healthy()
    shown = cluster.call("status", point, check=False)
    assert (shown.returncode, "warning MOUNT_DEAD" in shown.stdout) == (Exit.FAILURE, True)
    assert "may be incomplete" in cluster.umount(point).stderr


def test_a_stopped_chunkserver_with_the_last_replica_is_not_drained(make_cluster, wait_until):
    cluster = make_cluster(chunkservers=2, background=True)
    with tidefs.connect(cluster.directory) as fs, fs.open("/file", "wb") as file:
        file.write(b"x" * 200_000)
    (holder,) = wait_until(lambda: [one for one in cluster.healthy()["servers"] if one["chunks"]])
    open_cluster(cluster.directory).stop(print, only=[holder["name"]])
    wait_until(lambda: alerts(cluster, "CHUNKSERVER_DOWN"))
    done = cluster.call("chunkserver", "drain", cluster.directory, holder["name"], check=False)
    assert done.returncode == Exit.PARTIAL, done.stderr
    assert f"start {holder['name']}" in done.stderr


def test_access_enable_restarts_the_servers_that_an_interruption_left_behind(make_cluster):
    cluster = make_cluster()
    before = cluster.pids()
    opened = open_cluster(cluster.directory)
    opened.set_address("127.0.0.2")
    cluster.call("access", "enable", cluster.directory)
    after = cluster.pids()
    assert all(after[name] != pid for name, pid in before.items())
    cluster.call("access", "enable", cluster.directory)
    assert cluster.pids() == after
