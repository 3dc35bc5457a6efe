"""An internal error shows in ``tidefs status``, and fails a test."""

import os
import signal
import subprocess
import sys

import pytest
from tidefs.fs.messages.health import InternalErrors
from tidefs.tests.deploy.builds import changed_build
from tidefs.tests.live_cluster import LiveCluster, call
from tidefs.tests.waiting import wait_until

START = "    count_internal_errors()\n"
BUG_ON_SIGNAL = """\
    from threading import Thread
    signal.signal(signal.SIGUSR1, lambda *_: Thread(target=lambda: 1 / 0).start())
"""
TESTS = """
import logging, subprocess, sys, pytest

def serve(code):
    start = "from tidefs.fs.process.process import *; set_up_diagnostics(); import weakref; "
    subprocess.run([sys.executable, "-c", start + code], stderr=subprocess.DEVNULL)

def test_crash(): serve("1 / 0")
def test_expected_condition(): serve("log.error('Traceback (most recent call last)')")
def test_unraisable(): serve("a = set(); b = weakref.ref(a, lambda _: 1 / 0); del a")
def test_clean_up(request): request.addfinalizer(lambda: serve("1 / 0"))
def test_in_process(stage): logging.getLogger("tidefs.x").error("x", exc_info=KeyError())
def test_log(stage):
    (stage / "mounts").mkdir()
    (stage / "cluster.toml").touch()
    (stage / "mounts/a.log").write_text("Traceback (most recent call last):")

@pytest.mark.internal_error("ZeroDivisionError")
@pytest.mark.parametrize("code", ["1/0", "other", "pass"])
def test_marked(code): serve(code)
"""


@pytest.mark.full
def test_an_internal_error_fails_a_test(tmp_path):
    (tmp_path / "test_it.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-p", "tidefs.tests.conftest", "--timeout=300"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    lines = [line for line in done.stdout.splitlines() if line.startswith("ERROR test_it.py")]
    assert {line.split()[1].removeprefix("test_it.py::test_") for line in lines} == {
        "crash",
        "unraisable",
        "clean_up",
        "in_process",
        "log",
        "marked[other]",
        "marked[pass]",
    }, done.stdout + done.stderr


def test_the_texts_of_a_client_cannot_control_the_terminal():
    sentence = InternalErrors(2, "\x1b[2J" * 10_000).alert_of_client("a\nb", 7).sentence()
    assert sentence.isprintable()
    assert len(sentence) < 2_000


@pytest.fixture
def buggy(stage):
    """A cluster whose processes have an internal error at SIGUSR1."""
    build = changed_build(stage, ("fs/process/process.py", START, START + BUG_ON_SIGNAL))
    return LiveCluster(stage / "cluster", build)


def findings(cluster):
    alerts = LiveCluster(cluster.directory).status()["alerts"]
    return [f"{one['cause']}: {one['remedy']}" for one in alerts if one["name"] == "INTERNAL_ERROR"]


@pytest.mark.mount
@pytest.mark.internal_error("ZeroDivisionError")
def test_status_names_the_log_of_each_process_until_it_ends(buggy):
    point = buggy.start(metaservers=3).mount()
    status = buggy.healthy()
    for one in *status["servers"], *status["mounts"]:
        os.kill(one["pid"], signal.SIGUSR1)
    logs = [*buggy.directory.glob("*/log"), *buggy.directory.glob("mounts/*.log")]
    assert len(logs) == 5
    # With an address, status does not know the mount, so all findings are the leader's.
    address = status["servers"][0]["addresses"][-1]
    wait_until(lambda: call("status", address, check=False).stdout.count("INTERNAL_ERROR") == 5)
    done = call("status", buggy.directory, check=False)
    assert [done.stdout.count(f"traceback in {log};") for log in logs] == [1] * 5
    assert done.returncode == 1
    buggy.call("mount", buggy.directory, point, "--takeover")
    wait_until(lambda: len(findings(buggy)) == 4)
