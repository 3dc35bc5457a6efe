"""The workloads that run programs, on a local directory."""

import json
import os
import re
import subprocess
import sys
from contextlib import nullcontext

import pytest
from tidefs.deploy.fstest.stress.model import (
    CannotContinueError,
    Fault,
    StressMount,
    Verdict,
    ViolationError,
)
from tidefs.deploy.fstest.stress.outcome import StressOutcome
from tidefs.deploy.fstest.stress.report import text as text_report
from tidefs.deploy.fstest.stress.report.as_json import as_json
from tidefs.deploy.fstest.stress.report.page import page
from tidefs.deploy.fstest.stress.worker import STATS
from tidefs.deploy.fstest.stress.workloads import programs
from tidefs.deploy.fstest.stress.workloads.commands import anchored
from tidefs.deploy.fstest.stress.workloads.programs import Fio, StressNg
from tidefs.tests.deploy.stress.liveness import is_alive
from tidefs.tests.deploy.stress.local_round import local_round
from tidefs.tests.deploy.stress.outcomes import PLAN
from tidefs.tests.waiting import wait_until


def commands(tmp_path, *lines):
    return local_round("run", tmp_path, commands=lines)


def test_each_run_has_an_empty_directory_no_input_and_the_variables(tmp_path):
    line = (
        'test -z "$(ls -A)$(cat)" && mkdir -m 500 left &&'
        ' echo $TIDEFS_STRESS_SEED $TIDEFS_STRESS_MOUNT >> "$TIDEFS_STRESS_SHARED"/log'
    )
    with commands(tmp_path, line, "true") as round_:
        assert round_.workload.needs_time()
        round_.run(4)
        assert not round_.workload.needs_time()
        assert [*round_.check().values()] == [4, 4]
    logged = [line.split() for line in (round_.top / "shared/log").read_text().splitlines()]
    assert len({seed for seed, _ in logged}) == 4
    assert {point for _, point in logged} == {str(tmp_path)}
    assert not [*round_.top.glob("*/run-*")]


def test_a_relative_program_is_found_in_the_working_directory(tmp_path, monkeypatch):
    origin = tmp_path / "my work"
    origin.mkdir()
    (origin / "my-test").write_text('#!/bin/sh\ntest "$1" = word\n')
    (origin / "my-test").chmod(0o755)
    monkeypatch.chdir(origin)
    with commands(tmp_path, "./my-test word") as round_:
        round_.run(1)
    for unchanged in ("./other", "my-test", "A=./my-test env", "/bin/true", "./my-test$X"):
        assert anchored(unchanged, str(origin)) == unchanged


def test_a_mistyped_command_is_no_violation(tmp_path):
    with commands(tmp_path, "gti status") as round_, pytest.raises(CannotContinueError) as caught:
        round_.run(1)
    for words in ("exit code 127", "mistake is in the command", "TIDEFS_STRESS_ORIGIN"):
        assert words in str(caught.value)


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("seq 100000; exit 3", ["exit code 3", "check the command itself", "\n99999\n100000"]),
        ("kill -9 $$", ["killed by signal 9", "printed nothing"]),
    ],
)
def test_a_failure_is_explained(tmp_path, line, words):
    with commands(tmp_path, line) as round_, pytest.raises(ViolationError) as caught:
        round_.run(1)
    assert all(word in caught.value.detail for word in words), caught.value.detail
    assert len(caught.value.detail) < 1000


@pytest.mark.parametrize("name", ["fio", "stress-ng"])
@pytest.mark.parametrize(
    ("script", "error"),
    [("exit 1", CannotContinueError), ('case "$PWD" in */run-1) exit 1; esac', ViolationError)],
)
def test_a_program_that_fails_everywhere_is_no_violation(
    name, script, error, tmp_path, monkeypatch
):
    (programs_directory := tmp_path / "bin").mkdir()
    (programs_directory / name).write_text(f"#!/bin/sh\necho cannot start\n{script}\n")
    (programs_directory / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{programs_directory}:{os.environ['PATH']}")
    with (
        local_round(name, tmp_path, mounts=1) as round_,
        pytest.raises(error, match="cannot start"),
    ):
        round_.run(1)


@pytest.mark.parametrize(
    ("effects", "is_excused"),
    [
        ({}, False),
        ({"isolates": ("m3",)}, False),
        ({"isolates": ("m1", "m2")}, True),
        ({"fills_disk": True}, True),
    ],
)
def test_only_a_fault_that_can_cause_errors_excuses_a_failure(tmp_path, effects, is_excused):
    with commands(tmp_path, "false") as round_:
        round_.fault(**effects)
        if is_excused:
            round_.run(1)
            assert round_.excuses() == {"failed-program"}
        else:
            with pytest.raises(ViolationError):
                round_.run(1)


@pytest.mark.parametrize("state", ["connected", "disconnected"])
def test_a_fault_excuses_a_coda_mount_only_if_it_was_offline(tmp_path, state):
    status = {"connection": {"state": state, "state_ms": 10**6}}
    os.setxattr(tmp_path, STATS, json.dumps(status).encode())
    with commands(tmp_path, "false") as round_:
        for worker in round_.workers:
            worker.mount = StressMount(worker.mount.name, str(tmp_path), "coda")
        round_.fault()
        with pytest.raises(ViolationError) if state == "connected" else nullcontext():
            round_.run(1)


@pytest.mark.parametrize("excused_runs", [0, 2])
def test_a_program_that_stays_broken_fails_its_last_run(tmp_path, excused_runs):
    with commands(tmp_path, "true", f"! cat {tmp_path}/damage") as round_:
        round_.run(2)
        round_.fault(loses_power=True)
        (tmp_path / "damage").write_text("DAMAGED")
        round_.run(excused_runs)
        with pytest.raises(ViolationError, match=r"the last run.*\nDAMAGED"):
            round_.check()


def test_a_program_that_recovers_passes_and_its_first_output_is_shown(tmp_path):
    outcome = StressOutcome(PLAN, {}, 0, 0)
    with commands(tmp_path, f"! cat {tmp_path}/damage") as round_:
        round_.fault(loses_power=True)
        for text in "<FIRST>", "SECOND":
            (tmp_path / "damage").write_text(text)
            round_.run(1)
        (tmp_path / "damage").unlink()
        assert [*round_.check().values()] == [2]
    outcome.add_excuses(round_.workers[0].ledger.usages())
    assert "  <FIRST>" in text_report.lines(outcome)
    assert "<pre>&lt;FIRST&gt;</pre>" in page(outcome)
    (output,) = as_json(outcome)["excuses"][0]["outputs"]
    assert output.endswith("\n<FIRST>")


def test_a_last_run_that_hangs_does_not_pass(tmp_path, monkeypatch):
    monkeypatch.setattr(programs, "LAST_S", 0)
    with commands(tmp_path, f". {tmp_path}/script") as round_:
        round_.fault(loses_power=True)
        for script in "true", "false":
            (tmp_path / "script").write_text(script)
            round_.run(1)
        (tmp_path / "script").write_text("sleep 1000")
        for worker in round_.workers:
            worker.stopping.set()
        assert [check.verdict for check in round_.workload.check()] == [Verdict.UNKNOWN]


@pytest.mark.parametrize(
    ("line", "is_mismatch"),
    [
        ("READ BAD DATA: offset = 0x1f, size = 0x20, fname = file", True),
        ("Mapped Read: non-zero data past EOF (0x1f) page offset 0x20 is 0x0001", True),
        ("Size error: expected 0x20 stat 0x0 seek 0x0", True),
        ("Size error: expected 0x20 stat 0x20 seek 0xffffffffffffffff", False),
        ("dowrite: write: Input/output error", False),
    ],
)
def test_no_fault_excuses_a_mismatch_of_fsx(tmp_path, line, is_mismatch):
    (tmp_path / "output").write_text(f"{line}\n")
    with commands(tmp_path, f"cat {tmp_path}/output; seq 100000; false") as round_:
        round_.fault(loses_power=True)
        if is_mismatch:
            with pytest.raises(ViolationError, match=re.escape(line)):
                round_.run(1)
        else:
            round_.run(1)
            assert round_.excuses() == {"failed-program"}


def test_an_old_fault_excuses_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(programs, "AFTERMATH_S", 0)
    with commands(tmp_path, "false") as round_:
        round_.fault(fills_disk=True)
        with pytest.raises(ViolationError):
            round_.run(1)


def test_a_run_that_outlasts_the_round_is_terminated_with_its_children(tmp_path, monkeypatch):
    monkeypatch.setattr(programs, "FINISH_S", 0)
    pids = tmp_path / "pids"
    with commands(tmp_path, f"sleep 1000 & echo $! $$ > {pids}; wait") as round_:
        worker = round_.workers[0]
        monkeypatch.setattr(worker.stopping, "is_set", lambda: pids.exists() and pids.read_text())
        round_.workload.step(worker)
        (check,) = round_.workload.check()
    assert check.count == 0
    assert "--duration" in check.if_unchecked
    wait_until(lambda: not any(map(is_alive, pids.read_text().split())))


def test_programs_end_when_the_workload_is_killed(tmp_path):
    script = (
        "from tidefs.deploy.fstest.testbed.process_group import running\n"
        "with running(['sh', '-c', 'echo $$ > pid; exec sleep 1000'], '.', {}) as program:\n"
        "    program.wait(1000)"
    )
    pid = tmp_path / "pid"
    with subprocess.Popen([sys.executable, "-c", script], cwd=tmp_path) as caller:
        try:
            wait_until(lambda: pid.exists() and pid.read_text())
        finally:
            caller.kill()
    wait_until(lambda: not is_alive(pid.read_text().strip()))


@pytest.mark.full
@pytest.mark.requires(programs=["fio"])
def test_no_fault_excuses_a_verification_failure_of_fio(tmp_path, monkeypatch):
    job = Fio.job

    def damaging(self, worker, number):
        line = " ".join(word for word in job(self, worker, number).line if "rate" not in word)
        damage = "dd if=/dev/zero of=data bs=4k count=128 conv=notrunc"
        script = f"{line} && {damage} && {line} --verify_only"
        return job(self, worker, number)._replace(line=["sh", "-c", script])

    with local_round("fio", tmp_path, mounts=1) as round_:
        round_.run(1)
        assert round_.check()[Fio.VERIFIES] == 1
    monkeypatch.setattr(Fio, "job", damaging)
    (tmp_path / "second").mkdir()
    with local_round("fio", tmp_path / "second", mounts=1) as round_:
        round_.log.end(Fault("test", "a fault", 0, fills_disk=True))
        with pytest.raises(ViolationError, match="verify"):
            round_.run(1)


@pytest.mark.full
@pytest.mark.requires(programs=["stress-ng"])
def test_stress_ng_accepts_the_options_of_every_stressor(tmp_path):
    with local_round("stress-ng", tmp_path, mounts=1) as round_:
        round_.run(len(StressNg.STRESSORS))
        assert round_.check()[StressNg.SUCCEEDS] >= len(StressNg.STRESSORS) - 1  # xattr can skip
