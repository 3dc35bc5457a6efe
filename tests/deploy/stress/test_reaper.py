"""All processes of a user's command end with it, and no other process does."""

import signal
import subprocess
import sys
from contextlib import closing

import pytest
from tidefs.deploy.fstest.testbed.process_group import Reaper, running
from tidefs.tests.deploy.stress.crash_programs import daemon
from tidefs.tests.deploy.stress.liveness import is_alive
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.ci


def has_ended(pid_file):
    return not is_alive(pid_file.read_text().strip())


def test_a_daemon_ends_with_its_command_and_other_programs_run_on(tmp_path):
    other, own = tmp_path / "other", tmp_path / "own"
    with running(["sh", "-c", f"{daemon(other)}; sleep 1000"], tmp_path, {}) as neighbour:
        wait_until(other.exists)
        with running(["sh", "-c", f"{daemon(own)}; exit 3"], tmp_path, {}) as program:
            assert program.wait(None) == 3
            assert (has_ended(own), has_ended(other)) == (True, False)
    assert (neighbour.wait(0), has_ended(other)) == (-signal.SIGTERM, True)


def test_a_daemon_ends_when_the_caller_is_killed(tmp_path):
    script = (
        "import sys; from tidefs.deploy.fstest.testbed.process_group import running\n"
        "with running(['sh', '-c', sys.argv[1]], '.', {}) as program: program.wait(None)"
    )
    command = f"{daemon(tmp_path / 'pid')}; sleep 1000"
    with subprocess.Popen([sys.executable, "-c", script, command], cwd=tmp_path) as caller:
        try:
            wait_until((tmp_path / "pid").exists)
        finally:
            caller.kill()
    wait_until(lambda: has_ended(tmp_path / "pid"))


def test_programs_of_one_reaper_behave_as_children_of_a_shell(tmp_path):
    pid = tmp_path / "pid"
    expected = {
        "kill -KILL 0": (-signal.SIGKILL, b""),
        "yes | head -1; cat; echo $NAME >&2": (0, b"y\nvalue\n"),
        "ls /proc/$$/fd; true": (0, b"0\n1\n2\n"),
        f"{daemon(pid)}; kill -9 $(cat pid); while test -e /proc/$(cat pid); do :; done": (0, b""),
    }
    with closing(Reaper()) as reaper:
        for command, result in expected.items():
            with reaper.running(["sh", "-c", command], tmp_path, {"NAME": "value"}) as program:
                status = program.wait(None)
            assert (status, program.output) == result
