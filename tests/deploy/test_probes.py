"""The probes find the true obstacle, and the commands that must mount name it."""

import os
import subprocess
import sys
from contextlib import closing

import pytest
from tidefs.deploy.machine import probes
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.deploy.private_machine import USER, Machine
from tidefs.tests.live_cluster import TIDEFS


def without(capability, *command):
    """Run a command as a root who lacks one capability of capabilities(7), as in a container."""
    limited = ["setpriv", "--inh-caps=-all", f"--bounding-set=-{capability}"]
    return subprocess.run([*limited, *command], capture_output=True, text=True, check=False)


def assert_names_what_works(message):
    for text in (probes.FUSE_IN_DOCKER, "`tidefs semantics`", "`tidefs up DIR`", "Python API"):
        assert text in message


@pytest.mark.parametrize(
    ("probe", "capability", "cause"),
    [
        pytest.param(*case, marks=pytest.mark.requires("root", needed))
        for needed, *case in [
            ("fuse", "fuse", "sys_admin", "lacks the capability SYS_ADMIN"),
            ("loop", "loop_devices", "sys_admin", "lacks the capability SYS_ADMIN"),
            ("users", "other_users", "chown", "cannot give a file to user"),
            ("users", "other_users", "setuid", "cannot act as user"),
            ("devices", "device_files", "mknod", "cannot create a device file"),
            ("networks", "networks", "net_admin", "Operation not permitted"),
            ("tun", "tun_devices", "net_admin", "cannot create a TUN device"),
        ]
    ],
)
def test_a_probe_notices_a_missing_privilege(probe, capability, cause):
    script = f"from tidefs.deploy.machine import probes; print(probes.{probe}())"
    assert cause in without(capability, sys.executable, "-c", script).stdout


def test_the_probes_leave_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(probes.tempfile, "tempdir", str(tmp_path))
    for probe in (probes.fuse, probes.other_users, probes.device_files, probes.namespaces):
        probe()
    probes.loop_devices.__wrapped__()
    assert os.listdir(tmp_path) == []


@pytest.mark.mount
@pytest.mark.requires("root")
@pytest.mark.parametrize("command", ["mount", "stress"])
def test_a_root_with_the_device_but_without_sys_admin_is_refused(command, tmp_path):
    arguments = [tmp_path / "tide", tmp_path] if command == "mount" else ["--duration=1s"]
    done = without("sys_admin", *TIDEFS, command, *arguments)
    assert done.returncode == Exit.MISSING_PREREQUISITE
    assert "lacks the capability SYS_ADMIN" in done.stderr
    assert "loop" not in done.stderr
    assert_names_what_works(done.stderr)
    assert os.listdir(tmp_path) == []


@pytest.mark.mount
@pytest.mark.full
def test_an_ordinary_user_whose_fusermount_lacks_sys_admin_is_refused():
    limited = "setpriv", "--bounding-set=-sys_admin", f"--reuid={USER.pw_uid}", "--"
    with closing(Machine()) as machine:
        machine.user("mkdir", "mnt")
        done = machine.root(*limited, *TIDEFS, "mount", "tide", "mnt", check=False)
    assert done.returncode == Exit.MISSING_PREREQUISITE
    assert "fusermount3: " in done.stderr
    assert_names_what_works(done.stderr)


@pytest.mark.requires("mounts")
def test_bench_names_a_read_only_proc(tmp_path):
    script = 'mount --bind -o ro /proc/sys /proc/sys && exec "$@"'
    command = [*TIDEFS, "bench", tmp_path, "--quick", "--drop-caches"]
    done = subprocess.run(
        ["unshare", "--mount", "sh", "-c", script, "sh", *command],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == Exit.MISSING_PREREQUISITE
    assert "Read-only file system" in done.stderr
    assert "--remount" in done.stderr
