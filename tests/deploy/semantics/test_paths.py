"""`tidefs semantics --path` and `--file` on a local disk."""

import errno
import fcntl
import json
import re
import shutil
import threading
from concurrent.futures import wait

import pytest
from click.testing import CliRunner
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.fstest.semantics import run
from tidefs.deploy.fstest.semantics.calls import KernelCalls
from tidefs.deploy.fstest.semantics.catalogue import CATALOGUE
from tidefs.deploy.fstest.semantics.fit import fit_of
from tidefs.deploy.fstest.semantics.lesson import TOPICS
from tidefs.deploy.fstest.semantics.machines import Machine
from tidefs.deploy.fstest.semantics.model import (
    BLOCKED,
    FAILED,
    UNSUPPORTED,
    LitmusResult,
    LitmusRun,
)
from tidefs.deploy.terminal.exits import Exit

LOCKS = "file x contains old\nA opens x\nB opens x\nA locks x\nB locks x"


def semantics(*arguments, exit_code=Exit.OK):
    done = CliRunner().invoke(tidefs, ["semantics", *map(str, arguments)], catch_exceptions=False)
    assert done.exit_code == exit_code, done.output
    return done


@pytest.fixture
def on_disk(tmp_path):
    """Run the experiments in ``texts``, check the clean-up, and return the output."""
    (disk := tmp_path / "disk").mkdir()

    def call(*options, texts=(), **expected):
        for at, text in enumerate(texts):
            (tmp_path / f"mine{at}.txt").write_text(text)
            options += ("--file", tmp_path / f"mine{at}.txt")
        done = semantics("--path", disk, "--path", disk, "--rounds=1", *options, **expected)
        assert not list(disk.iterdir())
        return done.stdout

    return call


def test_a_local_disk_fits_sequential_semantics(on_disk):
    output = on_disk("--only", ",".join(topic.test for topic in TOPICS), "--only=iriw,slow-link")
    assert "not exercised: needs 4 paths" in output
    assert "unsupported: a fault needs" in output
    assert "session is ruled out by read-after-write" in output
    assert output.endswith("The observations fit sequential semantics.\n")


@pytest.mark.parametrize("outcome", [BLOCKED, UNSUPPORTED, FAILED])
def test_a_call_without_a_result_is_no_evidence(outcome):
    fit = fit_of(
        [
            LitmusResult(test, "path", "", [LitmusRun(outcome, {}, [])])
            for test in CATALOGUE.values()
        ]
    )
    assert (fit.fits, fit.ruled_out) == ([], {})


def test_a_printed_test_runs_and_its_expectation_can_fail(on_disk):
    texts = [semantics("--print", "read-after-write").stdout]
    assert "every expectation is met" in on_disk("--as-if=sequential", texts=texts)
    assert "UNEXPECTED: mine0" in on_disk("--as-if=session", texts=texts, exit_code=Exit.FAILURE)


def test_a_wrong_prediction_violates_no_guarantee(on_disk, tmp_path):
    texts, report = ["A creates x\nB looks up x\nexpect session: absent"], tmp_path / "report.html"
    on_disk("--as-if=session", "--report", report, texts=texts, exit_code=Exit.FAILURE)
    assert "an expectation was not met" in report.read_text()


def test_orders_are_grouped_by_outcome(on_disk):
    output = on_disk("--permute", texts=["A creates x\nA deletes x\nB looks up x"])
    assert "absent 2 of 3: AAB BAA there 1 of 3: ABA" in " ".join(output.split())


@pytest.mark.full
def test_a_blocked_step_is_named_and_the_next_experiment_runs(on_disk, monkeypatch):
    monkeypatch.setattr(run, "BLOCKED_S", 3)
    blocked, after = json.loads(on_disk("--json", texts=[LOCKS, "B looks up x"]))["results"]
    assert (blocked["observed"], after["observed"]) == ({BLOCKED: 1}, {"absent": 1})
    assert [blocked["steps"][-1][key] for key in ("mount", "sees")] == ["B", BLOCKED]


def test_a_file_system_without_locks(on_disk, monkeypatch):
    def flock(*arguments):
        raise OSError(errno.ENOLCK, "")

    monkeypatch.setattr(fcntl, "flock", flock)
    assert "A locks x: unsupported" in on_disk(texts=[LOCKS])


@pytest.mark.parametrize(
    ("text", "outcome"),
    [
        ("A creates x with v1\nB opens, reads and closes x\nB gets the size of x", "v1, 1 block"),
        ("A creates x", "done"),
        ("file x is empty\nA deletes x\nB opens x\nB reads x", FAILED),
        ("file x is empty\nA opens x to write\nA maps x\nA unmaps x", FAILED),
        ("file x contains old\nA reads the number in x", FAILED),
        (
            "file x is empty\nA deletes x\nB opens x\nB reads x\nB closes x\nB looks up x",
            "ENOENT, absent",
        ),
        ("A creates x\nA looks up x\nB creates x\nB lists the top directory", "there, EEXIST, x"),
        (
            "directory d is empty\nA lists d\nA renames d to e\nB creates e/b\nB lists e",
            "nothing, b",
        ),
        ("file d/x contains old\nA replaces d/x with D\nB opens d/x as f\nB reads f", "D"),
        (
            "file x is empty\nA opens x to append\n"
            + "A appends 1 record to x\n" * 2
            + "B counts the records in x",
            "2 records",
        ),
    ],
)
def test_outcomes_of_unusual_steps(on_disk, text, outcome):
    output = on_disk("--json", "--as-if=strict", texts=[f"{text}\nexpect all: {outcome}"])
    assert json.loads(output)["results"][0]["observed"] == {outcome: 1}


def test_a_wrong_prediction_names_the_step_and_the_origin_of_its_value(on_disk):
    text = "file x contains old\nB looks up x\nA creates x with new\nB opens, reads and closes x\n"
    text += "expect all: absent, new or there, old"
    output = " ".join(on_disk("--as-if=strict", texts=[text], exit_code=Exit.FAILURE).split())
    assert (
        'Line 4, "B opens, reads and closes x", sees new, not old. "new" comes from line 3'
        in output
    )


@pytest.mark.parametrize(
    ("lines", "reason"),
    [
        (
            "B creates x\nB looks up x\nexpect all: there",
            'Line 2, "B creates x", fails with EEXIST',
        ),
        ("B creates y\nB looks up x\nexpect all: EEXIST, there", "No step has failed with EEXIST"),
        ("A deletes x\nB gets the size of x\noutcome any = *\nexpect all: any", "with ENOENT"),
    ],
)
def test_an_error_refutes_a_prediction(on_disk, lines, reason):
    output = on_disk("--as-if=strict", texts=[f"A creates x\n{lines}"], exit_code=Exit.FAILURE)
    assert reason in " ".join(output.split())


def test_failed_stands_for_every_error(on_disk):
    text = "A creates x\nB creates x\nexpect nfs: failed\nexpect strict: EEXIST"
    assert "every expectation is met" in on_disk("--as-if=nfs", texts=[text])


def test_the_printed_table_is_an_experiment(on_disk):
    files = "file x contains 2 blocks of old\n"
    steps = """A opens x to write as f
        A writes new to block 2 of f
        A syncs f
        together:
        A reads f
        B looks up y
        end
        B creates x
        repeat: 1"""
    table = on_disk(texts=[files + steps]).split("\n\n")[1].splitlines()
    *rows, (_, outcome) = (re.split("   *", line.strip()) for line in table[1:])
    text = files + "\n".join(row[0] for row in rows)
    assert [line.strip() for line in steps.splitlines()[:-1]] == text.splitlines()[1:]
    # One run may not overlap the steps of the race, which the row of the outcome then says.
    assert outcome in ("old new, absent, EEXIST", "not exercised")
    values = ", ".join(value for row in rows for value in row[1:])
    assert "UNEXPECTED" not in on_disk("--as-if=strict", texts=[f"{text}\nexpect all: {values}"])


def test_a_run_waits_until_its_files_have_reached_the_other_mount(tmp_path, monkeypatch):
    """The directory b receives the files of a during each pause of at least 3 s."""
    a, b = tmp_path / "a", tmp_path / "b"
    a.mkdir()
    b.mkdir()

    def pause(stop, duration_ms):
        if duration_ms >= 3_000:
            shutil.copytree(a, b, dirs_exist_ok=True)

    monkeypatch.setattr(run, "pause", pause)
    runner = run.LitmusRunner(
        [Machine(KernelCalls(top)) for top in (a, b)], ".", None, threading.Event(), is_foreign=True
    )
    runs = [runner.run(CATALOGUE["read-after-close"], at, measure=False) for at in range(2)]
    wait(runner.close())
    assert [one.outcome for one in runs] == ["old", "old"]


def test_paths_that_are_not_one_directory_are_refused_and_left_clean(tmp_path, monkeypatch):
    monkeypatch.setattr(run, "FOUND_MAX_S", 0)
    monkeypatch.chdir(tmp_path)
    for name in "ab":
        (tmp_path / name).mkdir()
    for pair, cause in (("ab", "b: a new directory"), ("ac", "c: No such"), ("ca", "c: No such")):
        done = semantics(*(f"--path={one}" for one in pair), exit_code=Exit.MISSING_PREREQUISITE)
        assert done.stderr.startswith(f"tidefs: --path {cause}")
        assert not list(tmp_path.glob("*/*"))


@pytest.mark.parametrize(
    ("line", "remedy"),
    [
        ("--path a", "2 to 4 mounts"),
        ("--path a --path b --modes nfs", "leave out --modes"),
        ("--permute", "give --file or --only"),
        ("--file none.txt", "give a text file"),
        ("--file mine.txt", "mine.txt, line 1: "),
        ("mine.txt", "put --file before it"),
        ("--print none", "choose from own-write"),
    ],
)
def test_invalid_arguments(line, remedy, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "mine.txt").touch()
    assert remedy in semantics(*line.split(), exit_code=Exit.USAGE).stderr


def test_too_few_paths_are_no_success(on_disk):
    texts = ["A creates x\nB looks up x\nC looks up x", "B looks up x"]
    assert not on_disk(texts=texts, exit_code=Exit.USAGE)
    assert not on_disk("--only=iriw", exit_code=Exit.USAGE)
