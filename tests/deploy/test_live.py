"""Clusters of real processes: up, status and down, also after kills and with invalid input."""

import json
import os
import socket
import subprocess
import sys
import threading

import pytest
from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.live_cluster import kill_and_wait

pytestmark = pytest.mark.timeout(400)
"""These tests start dozens of processes, and each start takes seconds on a busy machine."""

NAMES = ["meta-1", "chunk-1", "chunk-2", "chunk-3"]


@pytest.fixture
def cluster(make_cluster):
    return make_cluster(chunkservers=3, replicas=3)


def test_up_status_down(cluster, tidefs_command, wait_until):

    def says_so():
        done = tidefs_command("status", cluster.directory, check=False)
        return done.returncode == 0 and "healthy" in done.stdout

    wait_until(says_so)
    reports = []

    def healthy():
        reports.append(cluster.status())
        return reports[-1]["healthy"]

    wait_until(healthy)
    report = reports[-1]
    assert [server["name"] for server in report["servers"]] == NAMES
    for server in report["servers"]:
        assert server["state"] == ("leader" if server["role"] == "metaserver" else "up")
        assert len(server["id"]) == 16
        assert server["addresses"]
        os.kill(server["pid"], 0)
    assert report["replicas"] == 3
    assert report["free_bytes"] > 0

    pids = cluster.pids()
    assert "stopped" in cluster.down().stdout
    assert not any(os.path.exists(f"/proc/{pid}/cwd") for pid in pids.values())
    assert cluster.pids() == {}
    assert "nothing was running" in cluster.down().stdout
    done = tidefs_command("status", cluster.directory, check=False)
    assert done.returncode == Exit.UNREACHABLE
    assert f"{', '.join(pids)} do not run: `tidefs up" in done.stdout


def test_a_second_up_starts_the_stopped_servers(cluster, tidefs_command, wait_until):
    before = cluster.pids()
    kill_and_wait(before["chunk-2"])

    def told():
        done = tidefs_command("status", cluster.directory, check=False)
        assert "chunk-2 does not run" in done.stdout
        return done.returncode == Exit.FAILURE  # not UNREACHABLE: the metaserver has answered

    wait_until(told)
    assert "started chunk-2\n" in cluster.up().stdout
    after = cluster.pids()
    assert after.pop("chunk-2") != before.pop("chunk-2")
    assert after == before
    assert "everything was running already" in cluster.up().stdout


def test_the_cluster_restarts_after_all_servers_are_killed(cluster, wait_until):
    for pid in cluster.pids().values():
        kill_and_wait(pid)
    cluster.up()
    wait_until(lambda: cluster.status()["healthy"])


def test_a_killed_metaserver(cluster, tidefs_command, wait_until):
    kill_and_wait(cluster.pids()["meta-1"])
    done = tidefs_command("status", cluster.directory, "--json", check=False)
    assert done.returncode == Exit.UNREACHABLE
    report = json.loads(done.stdout)
    assert not report["reachable"]
    states = {server["name"]: server["state"] for server in report["servers"]}
    assert states["meta-1"] == "down"
    assert report["servers"][1]["pid"]
    cluster.up()
    wait_until(lambda: cluster.status()["healthy"])


@pytest.mark.parametrize("address", ["tcp:127.0.0.1:{port}", "127.0.0.1:{port}", "unix:{sock}"])
def test_addresses_are_sources_too(cluster, tidefs_command, address, wait_until):
    found = open_cluster(cluster.directory)
    sock = found.socket_directory() / "meta-1.sock"
    source = address.format(port=found.file.members[0].port, sock=sock)
    wait_until(lambda: tidefs_command("status", source, check=False).returncode == 0)


def test_a_chunkserver_address_is_refused_as_a_source(cluster, tidefs_command, wait_until):
    port = open_cluster(cluster.directory).file.members[1].port

    def answered():
        done = tidefs_command("status", f"127.0.0.1:{port}", check=False)
        assert done.returncode == Exit.UNREACHABLE
        return "expected a metaserver, but a chunkserver answered" in done.stdout

    wait_until(answered)
    for words in ("volume", "list"), ("ls", "/", "--cluster"):
        done = tidefs_command(*words, f"127.0.0.1:{port}", check=False)
        assert "give the port of a metaserver" in done.stderr


def test_another_shape_is_refused(cluster, tidefs_command):
    done = tidefs_command("up", cluster.directory, "--chunkservers", "5", check=False)
    assert done.returncode == Exit.USAGE
    assert "created with 3" in done.stderr


def test_a_port_in_use(cluster, tidefs_command):
    cluster.down()
    port = open_cluster(cluster.directory).file.members[0].port
    with socket.socket() as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        other.bind(("127.0.0.1", port))
        other.listen()
        done = tidefs_command("up", cluster.directory, check=False)
    assert done.returncode == Exit.BUSY
    assert str(port) in done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.parametrize("role", ["metaserver", "chunkserver"])
def test_one_server_in_the_foreground_and_its_port_in_use(role, cluster, tidefs_command):
    found = open_cluster(cluster.directory)
    member = found.file.of(role)[0]
    home = found.member_directory(member)
    second = home / "second.toml"
    text = (home / "config.toml").read_text()
    text = text.replace(f'"{home}/data"', f'"{home}/other"').replace("/ready", "/ready2")
    second.write_text(text.replace(f"/{member.name}.sock", "/second.sock"))
    if role == "metaserver":
        tidefs_command("metaserver", "--config", second, "--format")
    done = subprocess.run(
        [sys.executable, "-m", "tidefs.deploy", role, "--config", second],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == Exit.CONFIG
    assert str(member.port) in done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.parametrize("role", ["metaserver", "chunkserver"])
def test_two_servers_on_one_directory(role, cluster):
    """The second server must not touch the data of the first."""
    found = open_cluster(cluster.directory)
    member = found.file.of(role)[0]
    home = found.member_directory(member)
    second = home / "second.toml"
    text = (home / "config.toml").read_text().replace("/ready", "/ready2")
    lines = [line for line in text.splitlines() if not line.startswith("listen")]
    second.write_text("\n".join([*lines, f'listen = ["unix:{home}/s"]']))
    done = subprocess.run(
        [sys.executable, "-m", "tidefs.deploy", role, "--config", second],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode not in (0, None)
    assert "Traceback" not in done.stderr


def test_a_server_that_cannot_start_is_reported(cluster, tidefs_command):
    cluster.down()
    data = open_cluster(cluster.directory).directory / "chunk-3" / "data"
    data.rename(data.with_name("kept"))
    data.write_text("a file in the way")
    done = tidefs_command("up", cluster.directory, check=False)
    assert done.returncode == Exit.FOREIGN, "as the server says"
    assert "chunk-3 did not start" in done.stderr
    assert "Traceback" not in done.stderr
    data.unlink()
    data.with_name("kept").rename(data)
    assert "started chunk-3\n" in cluster.up().stdout


def test_concurrent_up_commands_start_one_cluster(stage, tidefs_command):
    directory = stage / "cluster"
    done = []

    def up():
        done.append(tidefs_command("up", directory, "--chunkservers", "1", check=False))

    threads = [threading.Thread(target=up) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert [one.returncode for one in done] == [0, 0, 0], [one.stderr for one in done]
    started = [one.stdout for one in done if "started meta-1, chunk-1" in one.stdout]
    assert len(started) == 1


def test_a_moved_cluster_starts_at_its_new_path(cluster, wait_until):
    cluster.down()
    new = cluster.directory.with_name("moved")
    cluster.directory.rename(new)
    cluster.directory = new
    cluster.up()
    wait_until(lambda: cluster.status()["healthy"])
