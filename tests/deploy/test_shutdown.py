"""A shutdown signals mounts and servers together. `tests/guest/` does that with systemd."""

import os
import signal
import subprocess

import pytest
import tidefs
from tidefs.tests.live_cluster import clients

pytestmark = pytest.mark.mount


@pytest.mark.smoke
def test_closed_files_survive_the_end_of_a_login(embedded, stage, wait_until):
    point = embedded.mount()
    (client,), servers = clients(stage), embedded.pids().values()
    names = [f"file{number}" for number in range(200)]
    for name in names:
        (point / name).write_bytes(b"text")
    for pid in (*servers, client):
        os.kill(pid, signal.SIGTERM)
    wait_until(lambda: not embedded.pids())
    for pid in clients(stage):
        os.kill(pid, signal.SIGKILL)  # as systemd does after its timeout
    embedded.up()
    with tidefs.connect(embedded.directory) as fs:
        assert {fs.read_bytes(name) for name in names} == {b"text"}


@pytest.mark.parametrize("mode", ["strict", "afs"])
def test_servers_stop_after_a_running_mount_has_sent_its_changes(embedded, stage, mode, wait_until):
    point, data = embedded.mount("mnt", "--mode", mode), os.urandom(200_000)
    (client,), servers = clients(stage), embedded.pids().values()
    for number in range(20):
        (point / f"{number}").write_bytes(data[: number * 10_000])
    for pid in servers:
        os.kill(pid, signal.SIGTERM)
        os.kill(pid, signal.SIGHUP)
    wait_until(lambda: not embedded.pids())
    os.kill(client, signal.SIGKILL)
    embedded.up()
    with tidefs.connect(embedded.directory) as fs:
        assert all(fs.read_bytes(f"{number}") == data[: number * 10_000] for number in range(20))


@pytest.mark.parametrize("is_killed", [pytest.param(True, marks=pytest.mark.smoke), False])
def test_the_next_mount_reports_what_was_lost(make_cluster, stage, is_killed, wait_until):
    def records():
        return [one for one in stage.glob("cache/*.unsent") if one.stat().st_size]

    cluster, options = make_cluster(), ("--mode", "nfs", f"-ocache_dir={stage}/cache")
    point = cluster.mount("mnt", *options)
    (point / "notes").mkdir()
    (client,), (chunkserver,) = clients(stage), cluster.pids("chunkserver").values()
    os.kill(chunkserver, signal.SIGKILL)
    with subprocess.Popen(["dd", "if=/dev/zero", "bs=1M", "count=1", f"of={point}/notes/a"]):
        wait_until(records)
        if is_killed:
            os.kill(client, signal.SIGKILL)
        cluster.up()
    for is_cleared in False, False, True:
        if is_cleared:
            cluster.call("salvage", "--discard", "--yes", point)
        cluster.call("umount", point, check=False)
        said = cluster.call("mount", cluster.directory, point, *options)
        status = cluster.call("status", cluster.directory, check=False)
        for text in said.stdout + said.stderr, status.stdout:
            assert ("./notes/a" in text) == (is_killed and not is_cleared)
