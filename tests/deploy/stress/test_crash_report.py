"""The verdicts and the report of a crash test, with real checks of scripted runs."""

import os
from pathlib import Path

import pytest
import trio
from tidefs.deploy.fstest.stress.crash_states import checking, report
from tidefs.deploy.fstest.stress.crash_states.outcome import CrashOutcome
from tidefs.deploy.fstest.stress.crash_states.user_commands import CommandResult, UserCommands
from tidefs.deploy.fstest.stress.model import CannotContinueError, StressPlan
from tidefs.tests.deploy.stress.crash_programs import OUTPUT, daemon
from tidefs.tests.deploy.stress.crash_scripts import Script
from tidefs.tests.deploy.stress.liveness import is_alive

pytestmark = pytest.mark.ci

OWNER = os.geteuid(), os.getegid()


def plan_of(check="true", run="true"):
    return StressPlan("", [], "strict", "strict", 1, [], [], [run], 600, 1, check=check)


@pytest.fixture
def judged(tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))

    def judge(script, check, **options):
        outcome = CrashOutcome(plan_of(check), **options)
        commands = UserCommands(outcome.plan, tmp_path / "top")
        arguments = outcome, script.run(), commands, lambda text: None
        trio.run(trio.to_thread.run_sync, checking.judge, *arguments)
        return outcome

    return judge


def rewrite():
    return Script(OWNER, f=b"old").open("f", truncates=True).write("f", b"new").print()


def words(outcome):
    return " ".join(" ".join(report.lines(outcome)).split())


def test_no_daemon_of_a_check_answers_for_another_state(judged, tmp_path):
    pid, loaded = tmp_path / "pid", tmp_path / "loaded"
    start = f"kill -0 $(cat {pid}) || {{ rm -f {pid}; cp f {loaded}; {daemon(pid)}; }}"
    outcome = judged(rewrite(), f"{start}; test ! -s {OUTPUT} || grep new {loaded}")
    assert outcome.verdict.value == "violated"
    assert not is_alive(pid.read_text().strip())


@pytest.fixture
def hanging_check(tmp_path, monkeypatch):
    """A command that hangs, and thereby lets the time limit pass."""
    marker, check = tmp_path / "hangs", UserCommands.check

    def check_anew(self, reaper) -> CommandResult:
        marker.unlink(missing_ok=True)
        return check(self, reaper)

    clock = "tidefs.deploy.fstest.stress.crash_states.user_commands.now_s"
    monkeypatch.setattr(clock, lambda: 1000 * marker.exists())
    monkeypatch.setattr(UserCommands, "check", check_anew)
    return f"{{ touch {marker}; sleep 1000; }}"


def test_a_state_in_which_the_check_hangs_is_named_and_retained(judged, hanging_check):
    outcome = judged(rewrite(), f"test -s f || {hanging_check}")
    failure = report.as_json(outcome)["crash_states"][0]["failure"]
    assert (outcome.verdict.value, failure["hangs"]) == ("violated", True)
    assert "(open f with O_TRUNC)" in failure["detail"]
    assert Path(failure["directory"], "files/f").read_bytes() == b""
    assert "did not end within 600 s, but it ends without a crash" in words(outcome)
    assert "longer --duration" not in words(outcome)


def test_a_check_that_hangs_without_a_crash_gives_no_verdict(judged, hanging_check):
    with pytest.raises(CannotContinueError, match="longer --duration"):
        judged(rewrite(), hanging_check)


def test_the_test_can_continue_and_retains_each_kind_of_failure_once(judged, tmp_path):
    script = Script(OWNER, a=b"old", b=b"old").write("a", b"new").write("b", b"new").print()
    check = f"test ! -s {OUTPUT} || {{ grep new a && grep new b; }}"
    _, result = report.as_json(outcome := judged(script, check, keeps_going=True))["crash_states"]
    assert (result["checked"], result["failed"]) == (result["states"], 3)
    remedies = [failure["remedy"] for failure in result["failures"]]
    assert remedies == [f"Call fsync(2) on {name} before call 3." for name in "ab"]
    assert "checked 8 of 8, 3 failed" in words(outcome)
    assert "tidefs crash-test --mode strict --keep-going" in words(outcome)
    _, result = report.as_json(judged(script, check))["crash_states"]
    assert (result["failed"], result["checked"] < result["states"]) == (1, True)


def test_a_tail_of_zeros_is_found_and_explained(judged):
    script = Script(OWNER, log=b"old").write("log", b"new", appends=True).sync("log")
    in_mode, only_synced = report.as_json(judged(script, r"tr -d '\0' < log | cmp - log"))[
        "crash_states"
    ]
    failure = only_synced["failure"]
    assert in_mode["verdict"] == "passed"
    assert failure["detail"].endswith("leaves zeros in place of the data of that call.")
    assert [(call["loss"], call["zeros"]) for call in failure["calls"]] == [("partly lost", True)]
    assert Path(failure["directory"], "files/log").read_bytes() == b"old\0\0\0"


@pytest.mark.parametrize(
    ("check", "is_blind"),
    [
        ("grep -x outside configuration", True),
        ("test -e f", False),
        ("test ! -e f || grep -x -e old -e new f", False),
    ],
)
def test_a_check_that_does_not_depend_on_the_changed_files_gets_a_warning(judged, check, is_blind):
    script = Script(OWNER, configuration=b"outside", f=b"old").write("f", b"new")
    outcome = judged(script, check)
    assert outcome.verdict.value == "passed"
    assert ("Is the data outside the test's directory?" in words(outcome)) == is_blind


@pytest.mark.parametrize("warns", [False, True])
def test_a_pass_fits_one_screen_and_names_what_it_does_not_cover(warns):
    plan = plan_of("long check\n" * 50, "long program\n" * 50)
    misses = dict.fromkeys(("misses_output", "misses_ranges", "misses_damage"), warns)
    outcome = CrashOutcome(plan, calls=100_000, **misses)
    for judgement in outcome.judgements:
        judgement.states = judgement.checked = 1_000
    lines, result = report.lines(outcome), report.as_json(outcome)
    assert (len(lines) <= 24, max(map(len, lines)) <= 80) == (True, True)
    assert len(result["warnings"]) == words(outcome).count("Warning: ") == 3 * warns
    assert all(f"Warning: {warning}" in words(outcome) for warning in result["warnings"])
    assert f"Not covered: {' '.join(result['not_covered'])}" in words(outcome)
    assert "outside the sample of --seed 1" in words(outcome)
