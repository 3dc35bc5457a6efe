"""Mounts that systemd starts, with a simulated control group and autofs trigger."""

import math
import os
import signal
import subprocess
import sys
from contextlib import nullcontext

import pytest
from tidefs.client.fuse import mountinfo
from tidefs.client.mount.status_file import status_of
from tidefs.deploy.cli.commands import mount_helper
from tidefs.deploy.cli.commands.fstab_options import retry_time_ms
from tidefs.deploy.local_cluster.cluster import make_directory, open_or_create
from tidefs.deploy.local_cluster.cluster_file import EMBEDDED
from tidefs.deploy.terminal.exits import Exit, Failure
from tidefs.deploy.terminal.waits import quiet_for, report_wait
from tidefs.tests.live_cluster import COMMAND_TIMEOUT_S, TIDEFS

TRIGGER = """
import os, subprocess
from tidefs.client.fuse import mountinfo

def run(program, run=subprocess.run, **options):
    if "look" in program and (options["start_new_session"] or os.getpgrp() != {group}):
        os.kill(os.getpid(), {kill})  # autofs would block this call until the timeout
    return run(program, **options)

subprocess.run = run
trigger = mountinfo.Mount("{point}", "autofs", "systemd-1", "0:0")
mountinfo.mounts = lambda real=mountinfo.mounts: [trigger, *real()]
"""


@pytest.mark.mount
def test_a_mount_on_a_trigger_leaves_the_process_group_only_when_it_is_ready(embedded, stage):
    point = stage / "mnt"
    point.mkdir()
    text = TRIGGER.format(point=point, group=os.getpgrp(), kill=signal.SIGKILL)
    (stage / "sitecustomize.py").write_text(text)
    path = os.pathsep.join(filter(None, [str(stage), os.environ.get("PYTHONPATH")]))
    command = [*TIDEFS, "mount", embedded.directory, point]
    environment = os.environ | {"PYTHONPATH": path}
    subprocess.run(command, env=environment, check=True, timeout=COMMAND_TIMEOUT_S)
    pid = status_of(mountinfo.mount_at(str(point))).pid
    assert os.getsid(pid) == pid
    embedded.call("umount", point)


@pytest.mark.parametrize(
    ("unit", "code", "succeeds"),
    [
        ("srv-files.mount", Exit.UNREACHABLE, True),
        ("srv-files.mount", Exit.FOREIGN, False),
        ("session-1.scope", Exit.UNREACHABLE, False),
    ],
)
def test_a_mount_unit_waits_for_the_servers(unit, code, succeeds, tmp_path, monkeypatch):
    failures = [Failure(code, "told to fail")] * 3

    def tidefs(*_, **__):
        if failures:
            raise failures.pop()

    (tmp_path / "cgroup").write_text(f"0::/system.slice/{unit}\n")
    monkeypatch.setattr(mount_helper, "CGROUPS", tmp_path / "cgroup")
    monkeypatch.setattr(mount_helper, "RETRY_PAUSE_S", 0)
    monkeypatch.setattr(mount_helper, "tidefs", tidefs)
    with nullcontext() if succeeds else pytest.raises(Failure):
        mount_helper.mount([f"unix:{tmp_path}/none", str(tmp_path)], standalone_mode=False)
    assert len(failures) == (0 if succeeds else 2)


@pytest.mark.parametrize(
    ("value", "time_ms"), [("10min", 600_000), ("30", 30_000), ("0", math.inf), ("soon", 0)]
)
def test_a_timeout_that_reaches_the_helper(value, time_ms):
    assert retry_time_ms([f"nofail,x-systemd.mount-timeout={value}"], "") == time_ms


SLOW_HELPER = """
from tidefs.deploy.cli.commands import mount_helper, mount_process
from tidefs.deploy.local_cluster import processes
mount_process.PROGRESS_AFTER_MS = processes.PROGRESS_AFTER_MS = 0
mount_helper.QUIET_MS = 400_000
mount_helper.main_mount()
"""


@pytest.mark.mount
@pytest.mark.parametrize("options", [[], ["-v"]])
def test_a_slow_mount_is_silent_without_a_terminal(stage, options):
    source, point = make_directory(stage / "fs"), stage / "mnt"
    open_or_create(source, EMBEDDED)
    point.mkdir()
    words = [sys.executable, "-P", "-c", SLOW_HELPER, source, point, *options]
    said = subprocess.check_output(words, stderr=subprocess.STDOUT, text=True)
    assert said.count("waiting for") == 2 if options else said == ""


def test_a_long_wait_is_reported(wait_until):
    said = []
    with quiet_for(50):
        report_wait(said.append, "held")
        wait_until(lambda: said)
        report_wait(said.append, "at once")
        assert said == ["held", "at once"]
