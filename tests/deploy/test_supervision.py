"""``tidefs up --foreground`` as a service manager sees it, beside the other commands."""

import os
import signal
import socket

import pytest
from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.deploy.local_cluster.supervisor import supervisor_of
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.deploy.service_manager import service
from tidefs.tests.waiting import wait_until

__all__ = ["service"]


def running(cluster):
    return open_cluster(cluster.directory).running()


def crash(cluster, name):
    """Kill a server, and wait for its restart."""
    pid = running(cluster)[name]
    os.kill(pid, signal.SIGKILL)
    wait_until(lambda: running(cluster).get(name, pid) != pid)


def test_servers_are_restarted_survive_the_supervisor_and_stop_at_sigterm(embedded, service):
    service.start(embedded, "--chunkservers=1")
    service.wait_for("WATCHDOG=1")
    crash(embedded, "meta-1")
    before = running(embedded)
    service.end(signal.SIGKILL)
    service.start(embedded, "--no-create")
    assert running(embedded) == before
    service.wait_for("STATUS=2 of 2 local servers run; the leader is on")
    crash(embedded, "chunk-1")
    assert (service.end(signal.SIGTERM), running(embedded)) == (0, {})
    service.wait_for("STOPPING=1")


def test_no_create_makes_no_cluster_on_a_missing_disk(embedded):
    done = embedded.call("up", embedded.directory, "--foreground", "--no-create", check=False)
    assert (done.returncode, embedded.directory.exists()) == (Exit.FOREIGN, False)


@pytest.mark.full
def test_commands_change_the_servers_under_a_supervisor(embedded, service):
    directory = embedded.directory
    service.start(embedded, "--chunkservers=1")
    second = embedded.call("up", directory, "--foreground", check=False)
    assert (second.returncode, f"pid {service.process.pid}" in second.stderr) == (Exit.BUSY, True)
    embedded.call("chunkserver", "add", directory)
    embedded.call("cluster", "add", directory)
    embedded.call("cluster", "replace", directory, "meta-2")
    embedded.call("access", "enable", directory, "--address", "127.0.0.1")
    embedded.call("chunkserver", "drain", directory, "chunk-1")
    embedded.call("chunkserver", "remove", directory, "chunk-1")
    embedded.call("cluster", "remove", directory, "meta-1", "meta-3", "--yes")
    embedded.healthy()
    assert set(running(embedded)) == {"meta-2", "chunk-2"}
    assert supervisor_of(directory).failures == {}

    assert "supervisor" in embedded.down().stdout
    service.wait_for("stopped by `tidefs down`")
    assert running(embedded) == {}
    embedded.up()
    service.wait_for("2 of 2")
    for _ in range(3):
        crash(embedded, "chunk-2")
    wait_until(lambda: "chunk-2 is in a crash loop" in str(embedded.status()["problems"]))

    embedded.down()
    directory.rename(directory.with_name("moved"))
    assert service.process.wait() == Exit.FOREIGN


@pytest.mark.full
def test_without_a_majority_the_servers_run_and_wait(make_cluster, service):
    cluster = make_cluster(metaservers=3)
    cluster.down()
    absent = open_cluster(cluster.directory).file.of("metaserver")[1:]
    with (
        socket.create_server(("127.0.0.1", absent[0].port)),
        socket.create_server(("127.0.0.1", absent[1].port)),
    ):
        service.start(cluster)
        assert f":{absent[0].port}" in service.wait_for("majority of the metaservers (1 of 3")
        assert set(running(cluster)) == {"meta-1", "chunk-1"}
    service.wait_for("4 of 4 local servers run; the leader is on")


@pytest.mark.slow
def test_a_plain_up_without_a_majority_leaves_its_servers_running(make_cluster):
    cluster = make_cluster(metaservers=3)
    frozen = [running(cluster)[name] for name in ("meta-2", "meta-3")]
    open_cluster(cluster.directory).stop(print, only=["meta-1", "chunk-1"])
    for pid in frozen:
        os.kill(pid, signal.SIGSTOP)
    try:
        done = cluster.call("up", cluster.directory, check=False)
    finally:
        for pid in frozen:
            os.kill(pid, signal.SIGCONT)
    assert done.returncode == Exit.UNREACHABLE
    assert "waiting for a majority of the metaservers (1 of 3 answer)" in done.stderr
    assert "keep running" in done.stderr
    cluster.healthy()
