"""What users see of the journals of real mounts."""

import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.live_cluster import TIDEFS, clients, kill_and_wait
from tidefs.tests.mount.unsent import LARGE, Program, last_moment, leased_directory

pytestmark = pytest.mark.mount


def notes(cluster):
    return " ".join(cluster.status()["notes"])


def test_a_second_signal_leaves_the_changes_in_the_journal(make_cluster, stage, wait_until):
    cluster, option = make_cluster(), f"-ocache_dir={stage}/state"
    point = cluster.mount("mnt", option)
    [client] = clients(stage)
    work = leased_directory(point)
    with last_moment(cluster):
        (work / "file").write_bytes(LARGE)
    assert not json.loads(cluster.call("salvage", "--json").stdout)["caches"], "it is in use"
    with subprocess.Popen([*TIDEFS, "umount", point], stderr=subprocess.PIPE, text=True) as umount:
        wait_until(lambda: str(point) not in Path("/proc/self/mounts").read_text())
        os.kill(client, signal.SIGTERM)
        os.kill(client, signal.SIGINT)
        said = " ".join(umount.stderr.read().split())
    assert umount.returncode == Exit.UNREACHABLE, said
    assert "2 unsent changes stay in the journal" in said
    assert "lost" not in said
    status = cluster.call("status", cluster.directory, check=False).stdout
    assert f"an earlier mount on {point} has 2 unsent changes" in status
    assert f"mount the same file system again with -o cache_dir={stage}/state" in status
    cluster.up()
    assert "unsent" not in cluster.call("mount", cluster.directory, point, option).stdout
    assert (work / "file").read_bytes() == LARGE


@pytest.mark.requires("root")
def test_a_mount_outlasts_a_full_and_a_deleted_journal(make_cluster, stage, wait_until):
    state = stage / "state"
    state.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=16m", "tmpfs", state], check=True)
    try:
        cluster = make_cluster()
        subprocess.run(["fallocate", "-l", "16M", state / "filler"], check=True)
        point = cluster.mount("mnt", f"-ocache_dir={state}")
        work = leased_directory(point)
        wait_until(lambda: "the journal cannot be written" in notes(cluster))

        (state / "filler").unlink()
        shutil.rmtree(state / "+journals", ignore_errors=True)
        (state / "+journals").write_text("no directory")
        wait_until(lambda: (work / "tried").touch() or "creating the directory" in notes(cluster))
        (state / "+journals").unlink()

        def has_segment():
            (work / "tried").touch()
            return list(state.glob("+journals/*.[0-9]"))

        wait_until(has_segment)
        shutil.rmtree(state / "+journals", ignore_errors=True)
        wait_until(has_segment)
        assert "journal" not in notes(cluster)
        [client] = clients(stage)
        with Program(work) as program, last_moment(cluster):
            program.do("open('file', 'w').write('kept')")
            kill_and_wait(client)
        cluster.up()
        cluster.mount("mnt", f"-ocache_dir={state}")
        assert (work / "file").read_text() == "kept"
        cluster.umount(point)
    finally:
        subprocess.run(["umount", "-l", state], check=True)
