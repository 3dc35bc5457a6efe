"""``--check``, ``--fault-command`` and ``--repair-command``, as a user runs them."""

import os
import re
import shlex
import signal
import subprocess

import pytest
from tidefs.deploy.fstest.testbed import user_command
from tidefs.deploy.terminal.exits import Exit, Failure
from tidefs.tests.deploy.stress.liveness import is_alive
from tidefs.tests.deploy.stress.runs import TIDEFS, stress, violations
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.full

FAULT, REPAIR = "mv top away", "mv away top"


@pytest.fixture
def top(tmp_path):
    (tmp_path / "top").mkdir()
    return tmp_path / "top"


def with_faults(fault=FAULT, repair=REPAIR):
    return "--path", "top", "--fault-command", fault, "--repair-command", repair


SAVE = """#!/bin/sh -e
numbers() { for n in $(seq 20); do echo $n; sleep 0.05; done; }
for version in 1 2 3 4 5; do
    case $1 in
        in-place) numbers > list ;;
        rename) numbers > list.new; sync list.new; mv list.new list ;;
    esac
done
"""


def save_under_kills(directory, method, *options):
    (directory / "save").write_text(SAVE)
    (directory / "save").chmod(0o755)
    commands = "--run", f"./save {method}", "--check", "! test -e list || seq 20 | cmp - list"
    return stress(directory, "--mounts=1", "--fault=kill-client", *commands, *options)


@pytest.mark.mount
def test_the_check_catches_a_rewrite_in_place(tmp_path):
    """Most crashes show the bug, and the test ends at the first that does."""
    code, result = save_under_kills(tmp_path, "in-place", "--duration=5m")
    (violation,) = violations(result)
    assert code == Exit.FAILURE
    assert re.search(r"after the kill -9.*\ncmp: EOF on list", violation["detail"])


@pytest.mark.mount
def test_the_check_passes_fsync_and_rename(tmp_path):
    code, result = save_under_kills(tmp_path, "rename", "--duration=40s")
    assert [check for check in result["checks"] if check["verdict"] != "passed"] == []
    (check,) = (one for one in result["checks"] if one["guarantee"].startswith("the check"))
    assert (code, check["checked"]) == (Exit.OK, len(result["faults"]))


def test_a_check_follows_each_repair_and_no_fault_overlaps_it(top, tmp_path):
    log = tmp_path / "log"
    faults = with_faults(f"printf F >> log; {FAULT}", f"{REPAIR}; printf R >> log")
    check = f"test ! -s seed || grep $TIDEFS_STRESS_SEED seed && sleep 3 && printf C >> {log}"
    program = "--run", "echo $TIDEFS_STRESS_SEED > seed", "--check", check
    code, result = stress(tmp_path, *faults, *program, "--duration=15s")
    assert (code, os.listdir(top)) == (Exit.OK, [])
    assert log.read_text() == "C" + "FRC" * len(result["faults"])
    assert shlex.join([*faults[2:], *program]) in result["command"]


def test_the_check_sees_the_files_of_the_run_and_has_no_excuse(top, tmp_path):
    faults = with_faults('for d in top/*/run/*/run-*; do echo TORN > "$d"/data; done; :', "true")
    code, result = stress(tmp_path, *faults, "--run", "sleep 1", "--check", "! cat data")
    (violation,) = violations(result)
    assert (code, os.listdir(top)) == (Exit.FAILURE, [])
    assert violation["detail"].endswith("after the fault command. Its output ends with:\nTORN")


@pytest.mark.parametrize(
    ("check", "code", "words"),
    [("false", Exit.FAILURE, "has had no fault"), ("gti", Exit.PARTIAL, "did not find a program")],
)
def test_a_wrong_check_is_found_before_any_fault(top, tmp_path, check, code, words):
    found, result = stress(tmp_path, *with_faults(), "--run", "true", "--check", check)
    assert (found, result["faults"]) == (code, [])
    assert any(words in one["detail"] for one in result["checks"])


@pytest.mark.parametrize(
    "faults",
    [
        with_faults(fault=f"{FAULT}; expr 6 + 1; false"),
        with_faults(repair=f"if mkdir once; then expr 6 + 1; false; else {REPAIR}; fi"),
    ],
)
def test_a_failed_command_is_no_violation_and_the_repair_follows(top, tmp_path, faults):
    code, result = stress(tmp_path, *faults, "--run", "true")
    assert (code, len(result["faults"]), os.listdir(top)) == (Exit.PARTIAL, 1, [])
    assert any(one["detail"].endswith("\n7") for one in result["checks"])


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_the_repair_follows_a_signal_and_its_server_lives_on(top, tmp_path, number):
    faults = with_faults(
        f"{FAULT}; kill -{number:d} $PPID", f"sleep 1000 & echo $! > pid; {REPAIR}"
    )
    line = [*TIDEFS, "stress", *faults, "--run", "true"]
    # The janitor holds the pipe of standard error until it has finished.
    done = subprocess.run(line, cwd=tmp_path, capture_output=True, check=False)
    server = int((tmp_path / "pid").read_text())
    assert is_alive(server)
    os.kill(server, signal.SIGKILL)
    assert done.returncode == (Exit.INTERRUPTED if number == signal.SIGINT else -number)
    wait_until(lambda: os.listdir(top) == [])


def test_a_command_that_hangs_is_ended(monkeypatch):
    monkeypatch.setattr(user_command, "COMMAND_MAX_S", 0)
    with pytest.raises(Failure, match="did not finish"):
        user_command.run_user_command("sleep 1000", os.environ)
