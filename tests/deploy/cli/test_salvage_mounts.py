"""An ordinary user loses changes on real mounts and in the Python API, and salvages them."""

import json
import os
import re
import shlex
import sys

import pytest
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.deploy.cli.salvaging import files_in
from tidefs.tests.deploy.private_machine import Machine
from tidefs.tests.waiting import wait_until

pytestmark = [
    pytest.mark.full,
    pytest.mark.mount,
    pytest.mark.requires("root"),
]

EVICT = """
import contextlib, fcntl, os, sys, tidefs, tidefs.admin

@contextlib.contextmanager
def then_evicted(pid):
    with tidefs.admin.connect("cluster") as admin:
        sessions = [one.session for one in admin.list_clients() if one.pid == pid]
        yield
        admin.evict_clients(sessions, force=True)
"""
ON_MOUNT = f"""{EVICT}
os.chdir(sys.argv[2])  # the inherited directory is outside the mount namespace
os.mkdir("mnt/d")
lock = open("mnt/lock", "wb")
os.fsync(lock)
fcntl.flock(lock, fcntl.LOCK_EX)
with then_evicted(int(sys.argv[1])):
    file = open("mnt/d/report", "wb", buffering=0)
    file.write(b"precious")
with contextlib.suppress(OSError), file:
    os.fsync(file)
    sys.exit("the write was not lost")
"""
IN_API = f"""{EVICT}
with contextlib.suppress(OSError), tidefs.connect("cluster", mode=sys.argv[1]) as fs:
    fs.mkdir("d")
    with fs.lock("lock"), fs.open("d/report", "wb", buffering=0) as file:
        with then_evicted(os.getpid()):
            file.write(b"precious")
with tidefs.connect("cluster", mode="afs") as fs:  # removes the caches of earlier connections
    fs.open("other", "wb").close()
"""


@pytest.fixture
def machine(monkeypatch):
    machine = Machine()
    try:
        monkeypatch.setenv("XDG_STATE_HOME", str(machine.directory / "cache"))
        machine.user("mkdir", "mnt")
        machine.tidefs("up", "cluster")
        yield machine
    finally:
        machine.close()


def status(machine, *words):
    return machine.tidefs("status", "cluster", *words, check=False).stdout


def status_file(machine):
    (path,) = machine.directory.glob("run/tidefs/mount-*.json")
    return json.loads(path.read_text())


def lose_a_write(machine, mode):
    machine.tidefs("mount", "cluster", "mnt", "--mode", mode)
    machine.user(sys.executable, "-c", ON_MOUNT, status_file(machine)["pid"], machine.directory)


def follow_the_advice(machine):
    """Run the commands that ``status`` names, and return the exported files."""
    export, discard = map(shlex.split, re.findall(r"`tidefs (salvage .*?)`", status(machine)))
    machine.tidefs(*export)
    machine.tidefs(*discard, "--yes")
    assert "tidefs salvage" not in status(machine)
    files = files_in(machine.directory / "DESTINATION")
    del files["changes.txt"]
    return files


@pytest.mark.parametrize("mode", ["strict", "nfs", "afs"])
def test_a_lost_write_outlasts_the_mount(machine, mode):
    lose_a_write(machine, mode)
    wait_until(lambda: f"the mount on {machine.directory}/mnt has" in status(machine))
    machine.tidefs("mount", "cluster", "mnt", "--takeover")
    machine.kill(status_file(machine)["pid"])
    for words in (("mount", "cluster", "mnt", "--mode", mode), ("umount", "mnt")):
        done = machine.tidefs(*words)
        assert "tidefs salvage" in done.stdout + done.stderr
    assert follow_the_advice(machine) == {"files/d/report": b"precious"}


@pytest.mark.parametrize("mode", ["nfs", "afs"])
def test_a_lost_write_outlasts_an_api_connection(machine, mode):
    machine.user(sys.executable, "-c", IN_API, mode)
    assert follow_the_advice(machine) == {"files/d/report": b"precious"}


def test_a_failure_to_save_is_reported(machine):
    machine.user("mkdir", "-m", "500", "cache")
    lose_a_write(machine, "nfs")
    wait_until(lambda: "could not be saved" in status(machine))
    done = machine.tidefs("umount", "mnt", check=False)
    assert (done.returncode, "could not be saved" in done.stderr) == (Exit.FAILURE, True)


def test_a_lost_write_is_saved_once_the_local_disk_accepts_it(machine):
    machine.user("mkdir", "-m", "500", "cache")
    lose_a_write(machine, "nfs")
    wait_until(lambda: "could not be saved" in status(machine))
    machine.user("chmod", "700", "cache")
    wait_until(lambda: "could not be saved" not in status(machine))
    machine.tidefs("umount", "mnt", check=False)
    assert follow_the_advice(machine) == {"files/d/report": b"precious"}


def test_a_lost_write_stays_in_the_journal_until_a_mount_can_save_it(machine):
    for directory in ("cache", "cache/tidefs", "cache/tidefs/+journals"):
        machine.user("mkdir", "-p", "-m", "700", directory)
    machine.user("chmod", "500", "cache/tidefs")
    lose_a_write(machine, "strict")
    done = machine.tidefs("umount", "mnt", check=False)
    assert (done.returncode, "The journal retains" in done.stderr) == (Exit.FAILURE, True)
    assert "unsent change" in status(machine)
    machine.user("chmod", "700", "cache/tidefs")
    machine.tidefs("mount", "cluster", "mnt")
    machine.tidefs("umount", "mnt")
    assert follow_the_advice(machine) == {"files/d/report": b"precious"}


def test_the_next_mount_ends_the_session_of_a_killed_one(machine):
    def sessions():
        listed = json.loads(machine.tidefs("clients", "list", "cluster", "--json").stdout)
        return [one["session"] for one in listed["clients"]]

    machine.tidefs("mount", "cluster", "mnt")
    machine.tidefs("mount", "cluster", "mnt", "--takeover")
    wait_until(lambda: status_file(machine)["sessions"])
    (session,) = sessions()
    machine.kill(status_file(machine)["pid"])
    machine.tidefs("mount", "cluster", "mnt")
    wait_until(lambda: session not in sessions())
    assert not os.listdir(machine.directory / "cache/tidefs")
