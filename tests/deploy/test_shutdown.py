"""A shutdown signals mounts and servers together. `tests/guest/` does that with systemd."""

import os
import signal
from pathlib import Path

import pytest
import tidefs
from tidefs.client.wholefile.cache_dir import directory_of
from tidefs.tests.live_cluster import clients, kill_and_wait
from tidefs.tests.mount.unsent import LARGE, Program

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
def test_a_stop_that_waits_saves_what_nfs_buffers(make_cluster, stage, is_killed, wait_until):
    cluster, options = make_cluster(), ("--mode", "nfs", f"-ocache_dir={stage}/cache")
    point = cluster.mount("mnt", *options)
    (client,), (chunkserver,) = clients(stage), cluster.pids("chunkserver").values()
    os.kill(chunkserver, signal.SIGKILL)
    with Program(point) as program:
        program.do("os.write(os.open('notes', os.O_WRONLY | os.O_CREAT), LARGE[:200_000])")
        os.kill(client, signal.SIGTERM)
        wait_until(lambda: [one for one in stage.glob("cache/*/aside/*") if one.stat().st_size])
    if is_killed:
        kill_and_wait(client)  # as systemd does after its timeout
    cluster.up()
    wait_until(lambda: not list(clients(stage)))
    said = cluster.call("mount", cluster.directory, point, *options).stdout
    assert ("1 lost change" in said) == is_killed
    if is_killed:
        cluster.call("salvage", point, stage / "rescued")
    saved = stage / "rescued/files/notes" if is_killed else point / "notes"
    assert saved.read_bytes() == LARGE[:200_000]


def test_a_note_of_release_0_7_enters_the_record(embedded, stage):
    note = Path(directory_of(f"{stage}/cache", f"{stage}/mnt") + "+x.unsent")
    note.parent.mkdir()
    note.write_text("it had not sent './notes/a'")
    point = embedded.mount("mnt", f"-ocache_dir={stage}/cache")
    assert "./notes/a" in embedded.call("salvage", point).stdout
    assert not note.exists()
