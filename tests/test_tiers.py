"""The selection of tests by tier, cost and journal, in real runs of pytest."""

import subprocess
import sys

import pytest
from tidefs.tests import costs, journal

MARKERS = "[pytest]\nmarkers =\n full\n smoke\n exhaustive"
TESTS = """
import pathlib, pytest
from tidefs.tests import costs, tiers

costs.read = lambda: {"test_it.py::test_costly": 9 * costs.BUDGET_S}

def test_plain(): pass
def test_costly(): pass
def test_servers(stage): pass

@pytest.mark.smoke
@pytest.mark.parametrize("n", [1, tiers.full(2), tiers.exhaustive(3)])
def test_smoke(stage, n): pass
"""
FAILS_ONCE = """
import pathlib, pytest

@pytest.fixture
def fails_at_first_teardown():
    yield
    assert pathlib.Path("ran").read_text() != "ab"

def test_a(): print(end="a", file=open("ran", "a"), flush=True)
def test_b(fails_at_first_teardown): print(end="b", file=open("ran", "a"), flush=True)
"""
QUICK = {"plain", "smoke[1]"}
FULL = {*QUICK, "costly", "servers", "smoke[2]"}


def run(directory, source, *options):
    (directory / "test_it.py").write_text(source)
    (directory / "pytest.ini").write_text(MARKERS)
    words = ["-p", "tidefs.tests.conftest", "--timeout=300", "--journal=journal", *options]
    command = [sys.executable, "-m", "pytest", *words]
    return subprocess.run(command, cwd=directory, check=False).returncode


@pytest.mark.full
@pytest.mark.parametrize("tier", ["quick", "full", "exhaustive"])
def test_each_tier_runs_its_cases(tmp_path, tier):
    assert run(tmp_path, TESTS, f"--tier={tier}") == 0
    ran = {one.case.partition("::test_")[2] for one in journal.read(tmp_path / "journal")}
    assert ran == {"quick": QUICK, "full": FULL, "exhaustive": {*FULL, "smoke[3]"}}[tier]


@pytest.mark.full
def test_a_resumed_run_omits_only_what_has_passed(tmp_path):
    assert run(tmp_path, FAILS_ONCE, "--numprocesses=1", "--dist=loadgroup") == 1
    for _ in range(2):
        assert run(tmp_path, FAILS_ONCE, "--resume") == 0
        assert (tmp_path / "ran").read_text() == "abb"
    assert run(tmp_path, FAILS_ONCE) == 0
    assert (tmp_path / "ran").read_text() == "abbab"


def test_a_costly_function_retains_a_fixed_share_of_its_cases():
    first, second = (costs.affordable(range(40), 4 * costs.BUDGET_S) for _ in range(2))
    assert first == second
    assert len(set(first)) == 10
