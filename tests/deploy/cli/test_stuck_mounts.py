"""Commands answer, and obey Ctrl-C, while a mount or its servers are stuck."""

import json
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
from tidefs.client.fuse.mountinfo import mount_at
from tidefs.client.mount import unmount
from tidefs.client.mount.status_file import began, status_of
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.errors import TideError
from tidefs.fs.process.proc_stat import stat_fields
from tidefs.tests.live_cluster import TIDEFS

pytestmark = [pytest.mark.mount, pytest.mark.full]


def pid_of(point):
    return status_of(mount_at(str(point))).pid


@contextmanager
def stopped(*pids):
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def run_all(cluster, commands):
    with ThreadPoolExecutor(len(commands)) as threads:
        return [*threads.map(lambda words: cluster.call(*words, check=False), commands)]


def has_child(pid):
    return any(stat_fields(one)[1:2] == [b"%d" % pid] for one in Path("/proc").glob("[0-9]*"))


def test_commands_name_a_stopped_process(make_cluster, stage):
    cluster = make_cluster()
    point = cluster.mount("mnt", "--mode", "coda")
    (stage / "link").symlink_to("mnt")
    inside, pid = point / "a/b", pid_of(point)
    commands = [
        ("stats", point),
        ("stats", stage / "link", "--watch"),
        ("why", inside),
        ("status", point),
        ("status", inside),
        ("locks", inside),
        ("hoard", "status", inside),
        ("conflicts", "list", point),
        ("salvage", inside),
    ]
    with stopped(pid):
        *refused, salvage = run_all(cluster, [*commands, ("salvage", point)])
    for done in refused:
        assert done.returncode in (Exit.FAILURE, Exit.UNREACHABLE), done
        assert f"kill -CONT {pid}" in done.stdout + done.stderr, done
    assert salvage.returncode == Exit.OK, salvage


def test_commands_answer_in_an_outage(make_cluster):
    cluster = make_cluster()
    point = cluster.mount("mnt", "--mode", "uncached")
    with stopped(*cluster.pids().values()):
        stats, why, *others = run_all(
            cluster,
            [
                ("stats", point, "--json"),
                ("why", point / "file"),
                ("status", point),
                ("locks", point),
                ("clients", "list", point),
                ("cluster", "status", point),
            ],
        )
    assert (stats.returncode, json.loads(stats.stdout)["mode"]) == (Exit.OK, "uncached")
    for done in stats, why:
        assert f"tidefs status {point}" in done.stderr
    assert {done.returncode for done in (why, *others)} == {Exit.UNREACHABLE}


def test_ctrl_c_ends_the_wait_for_a_mount(make_cluster, wait_until, own_children):
    point = make_cluster().mount()
    with stopped(pid_of(point)):
        words = [*TIDEFS, "stats", str(point), "--watch"]
        with subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as command:
            wait_until(lambda: has_child(command.pid))
            command.send_signal(signal.SIGINT)
            assert "interrupted" in command.communicate()[1]
    assert command.returncode == Exit.INTERRUPTED


@pytest.mark.requires("mounts")
def test_umount_names_a_copy_that_it_cannot_see(make_cluster, stage, monkeypatch, wait_until):
    """No mount table shows a copy that was unmounted lazily, like one that hidepid hides."""
    monkeypatch.setattr(unmount, "UNMOUNT_IDLE_MS", 500)
    point, copy = make_cluster().mount(), stage / "copy"
    pid = pid_of(point)
    copy.mkdir()
    subprocess.run(["mount", "--bind", point, copy], check=True)
    held = os.open(copy, os.O_PATH)
    try:
        subprocess.run(["umount", "--lazy", "--no-canonicalize", "-i", copy], check=True)
        with pytest.raises(TideError, match=f"process {pid} still serves .* hidepid"):
            unmount.unmount(str(point))
        os.kill(pid, signal.SIGTERM)
        wait_until(lambda: began(pid) is None)
    finally:
        os.close(held)
