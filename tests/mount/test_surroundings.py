"""Mounts in unusual places: a user namespace, a full /run, and above the client's own files."""

import json
import socket
import sys
import sysconfig
from pathlib import Path

import pytest
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.deploy.private_machine import TREE, USER, Machine
from tidefs.tests.live_cluster import TIDEFS
from tidefs.tests.waiting import wait_until

pytestmark = [pytest.mark.mount, pytest.mark.full, pytest.mark.requires("root")]

WITHOUT_XDG = [f"--unset=XDG_{name}_HOME" for name in ("CONFIG", "CACHE", "STATE")]


@pytest.fixture
def machine():
    machine = Machine()
    yield machine
    machine.close()


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as free:
        return free.getsockname()[1]


def test_root_of_a_user_namespace_mounts(machine):
    script = """
        mkdir point && "$@" mount cluster point && echo text > point/file && sync point/file &&
        "$@" status point && "$@" umount point
    """
    inside = "unshare", "--user", "--map-root-user", "--mount", "sh", "-c", script, "sh", *TIDEFS
    said = machine.user("env", *WITHOUT_XDG, f"HOME={machine.directory}", *inside).stdout
    assert f"mount    {machine.directory}/point (pid" in said


def test_a_full_runtime_directory_leaves_no_dead_mount(machine):
    run = machine.directory / "run"
    machine.root("mount", "-t", "tmpfs", "-o", f"size=64k,uid={USER.pw_uid}", "run", run)
    machine.user("mkdir", "first", "second")
    home = "env", *WITHOUT_XDG, f"HOME={machine.directory}", *TIDEFS
    machine.user(*home, "mount", "cluster", "first")
    machine.user("cp", "/dev/zero", run / "filler", check=False)
    for words in (["first", "--takeover"], ["second"]):
        done = machine.user(*home, "mount", "cluster", *words, check=False)
        assert (done.returncode, "has free space" in done.stderr) == (Exit.FAILURE, True)
    assert not machine.mounted(machine.directory / "second")
    machine.user("sh", "-c", "echo text > first/file && sync first/file")


def test_a_mount_must_not_hide_the_runtime_directory(machine):
    done = machine.tidefs("mount", "cluster", "run", check=False)
    assert (done.returncode, "XDG_RUNTIME_DIR" in done.stderr) == (Exit.USAGE, True)


def test_a_mount_covers_the_keyring_and_the_installation(machine):
    """The mount's access log shows each path that is looked up in it."""
    home, log = machine.directory / "home", machine.directory / "access"
    python = home / "python/bin" / Path(sys.executable).resolve().name
    machine.user("mkdir", "-p", home / "python", home / "site/tidefs", home / "packages", "other")
    machine.user("ln", "-s", home, "link")
    for source, target in [
        (sys.base_prefix, "python"),
        (TREE, "site/tidefs"),
        (sysconfig.get_path("purelib"), "packages"),
    ]:
        machine.root("mount", "--bind", source, home / target)
    settings = "env", *WITHOUT_XDG, f"HOME={home}", f"PATH={home}/bin:/usr/bin:/bin"
    covered = *settings, f"PYTHONPATH={home}/site:{home}/packages", python, "-SPm", "tidefs.deploy"
    outside = *settings, *TIDEFS
    machine.tidefs("up", "cluster", "--chunkservers=1", "--replicas=1", by=machine.root)
    said = machine.tidefs("access", "add", "cluster", "ann", "--trusted", by=machine.root).stdout
    token = next(word for word in said.split() if "@" in word)
    machine.root("chmod", "-R", "go=", "cluster")

    options = f"access_log={log},metrics=127.0.0.1:{free_port()},inotify=/"
    machine.user(*covered, "mount", token, home, "-o", options)
    machine.tidefs("mount", "cluster", "other", by=machine.root)
    machine.root("mkdir", "other/remote")
    (mount,) = json.loads(machine.user(*outside, "status", "--json", home).stdout)["mounts"]
    assert len(machine.root("pgrep", "-P", mount["pid"], "-f", "watchdog").stdout.split()) == 1
    wait_until(lambda: not machine.root("pgrep", "-f", "replayer_[p]", check=False).returncode)
    machine.user("test", "-d", home / "remote")
    machine.user(*outside, "mount", "--takeover", token.partition("@")[2], home)

    (mount,) = json.loads(machine.user(*outside, "status", "--json", home).stdout)["mounts"]
    machine.root("kill", "-STOP", mount["pid"])
    assert "MOUNT_UNRESPONSIVE" in machine.user(*outside, "status", home, check=False).stdout
    assert "is stopped" not in machine.user(*outside, "umount", "--lazy", "link").stderr
    assert not machine.mounted(home)
    machine.root("kill", "-CONT", mount["pid"])
    machine.root("sh", "-c", f"while kill -0 {mount['pid']} 2>&1; do sleep 0.05; done")
    names = ".config", ".local", ".cache", "python", "site", "packages", "bin"
    lookups = [line for line in log.read_text().splitlines() if "lookup" in line.lower()]
    assert lookups
    assert not [line for line in lookups if any(name in line for name in names)]


def test_status_does_without_a_home_in_a_mount_that_hangs(machine):
    machine.root("mkdir", "homes")
    machine.tidefs("mount", "cluster", "homes", by=machine.root)
    report = json.loads(machine.tidefs("status", "--json", "homes", by=machine.root).stdout)
    machine.root("kill", "-STOP", report["mounts"][0]["pid"])
    settings = "env", *WITHOUT_XDG, f"HOME={machine.directory}/homes/ann"
    done = machine.root(*settings, *TIDEFS, "status", "homes", check=False)
    assert "continuing without the files" in done.stderr
    assert "MOUNT_UNRESPONSIVE" in done.stdout
