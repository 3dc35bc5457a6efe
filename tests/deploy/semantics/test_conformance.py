"""The result of the conformance suite, and the progress of long tests."""

import sys

from tidefs.deploy.fstest import status_line
from tidefs.deploy.fstest.semantics.catalogue import CATALOGUE
from tidefs.deploy.fstest.semantics.conformance import brief
from tidefs.deploy.fstest.semantics.model import LitmusResult, LitmusRun
from tidefs.deploy.terminal.console import ERASE_LINE
from tidefs.tests.client.litmus.results import ALL


def test_a_pass_fits_one_screen_and_names_what_was_not_exercised():
    results = [
        LitmusResult(test, mode, mode, [LitmusRun(min(guarantee.allowed), {}, [])])._replace(
            skipped="not tried: give --kill-leader" * test.kills, is_exercised=test.repeats == 1
        )
        for test in CATALOGUE.values()
        for mode, guarantee in test.guarantees.items()
    ]
    lines = [*brief(results, "tidefs semantics c")]
    assert len(lines) <= 16
    assert max(map(len, lines)) <= 80
    assert "leader-dies: not tried: give --kill-leader." in lines
    assert "more: not exercised." in " ".join(" ".join(lines).split())
    decided = sum(result.is_exercised and not result.skipped for result in results)
    assert lines[-1].startswith(f"Passed: {decided} tests ")
    assert [*brief(results, "", is_complete=False)][-1].startswith("Unknown: ")


def test_a_failure_has_the_guarantee_and_a_command():
    lines = [*brief(ALL, "tidefs semantics c")]
    assert lines[2].split() == ["nfs", "3", "1", "1", "1", "1"]
    assert "FORBIDDEN: nfs, already-open: B keeps seeing the file as it was." in " ".join(lines)
    assert lines[-2].endswith("tidefs semantics c --only already-open --modes nfs --steps")
    assert lines[-1].startswith("Violated: 1 test ")


def progress_of_an_hour(monkeypatch):
    monkeypatch.setattr(status_line, "now_s", lambda: 0)
    line = status_line.StatusLine()
    for second in range(3_600):
        monkeypatch.setattr(status_line, "now_s", lambda second=second: second)
        line.show(str(second))
    line.clear()


def test_progress_is_sparse_in_a_log(monkeypatch, capsys):
    progress_of_an_hour(monkeypatch)
    assert [*map(int, capsys.readouterr().err.split())] == [30, 90, 210, *range(450, 3_600, 300)]


def test_progress_is_one_line_on_a_terminal(monkeypatch, capsys):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    progress_of_an_hour(monkeypatch)
    assert capsys.readouterr().err.split(ERASE_LINE) == ["", *map(str, range(3_600)), ""]
