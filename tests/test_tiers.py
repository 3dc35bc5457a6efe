"""The selection of tests by tier and journal, in real runs of pytest."""

import subprocess
import sys

import pytest
from tidefs.tests import journal, tiers

MARKERS = "[pytest]\nmarkers =\n full\n smoke\n exhaustive\n ci\n outside_ci\n crossed"
TESTS = """
import pytest
from tidefs.tests import tiers

def test_plain(): pass

@pytest.mark.full
def test_costly(): pass

def test_servers(stage): pass

@pytest.mark.outside_ci
def test_long(): pass

@pytest.mark.ci
def test_chosen(stage): pass

@pytest.mark.smoke
@pytest.mark.parametrize("n", [1, tiers.full(2), tiers.exhaustive(3)])
def test_smoke(stage, n): pass
"""
OF_THE_CORE = """
import pytest
from tidefs.tests import tiers

tiers.CORE = ("test_it.py",)
each = pytest.mark.parametrize

def test_servers(stage): pass

@pytest.mark.outside_ci
def test_long(): pass

@pytest.mark.slow
@each("n", [1, 2, tiers.exhaustive(3)])
def test_named(n): pass

@each("seed", tiers.seeds(9, quick=1))
@each("mode", ["a", tiers.full("b"), tiers.full("c")])
def test_seeded(mode, seed): pass

@pytest.mark.full
@pytest.mark.crossed
@each("size", [1, 2])
@each("mode", "abc")
def test_crossed(mode, size): pass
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
CI = {*QUICK, "chosen"}
FULL = {*CI, "costly", "long", "servers", "smoke[2]"}


def run(directory, source, *options):
    (directory / "test_it.py").write_text(source)
    (directory / "pytest.ini").write_text(MARKERS)
    words = ["-p", "tidefs.tests.conftest", "--timeout=300", "--journal=journal", *options]
    command = [sys.executable, "-m", "pytest", *words]
    return subprocess.run(command, cwd=directory, check=False).returncode


def cases_of(tier, directory, source):
    assert run(directory, source, f"--tier={tier}") == 0
    return {one.case.partition("::test_")[2] for one in journal.read(directory / "journal")}


@pytest.mark.full
@pytest.mark.parametrize("tier", tiers.TIERS)
def test_each_tier_runs_its_cases(tmp_path, tier):
    expected = {"quick": QUICK, "ci": CI, "full": FULL, "exhaustive": {*FULL, "smoke[3]"}}
    assert cases_of(tier, tmp_path, TESTS) == expected[tier]


@pytest.mark.ci
@pytest.mark.full
def test_the_ci_tier_runs_each_scene_of_the_core_once(tmp_path):
    ran = cases_of("ci", tmp_path, OF_THE_CORE)
    seeded, crossed = (
        sorted(case.partition("[")[2][:-1].split("-") for case in ran if case.startswith(name))
        for name in ("seeded", "crossed")
    )
    assert {"servers", "named[1]", "named[2]", "seeded[a-0]"} <= ran
    assert ran.isdisjoint({"named[3]", "long"})
    assert [mode for mode, _ in seeded] == [mode for mode, _ in crossed] == ["a", "b", "c"]
    assert {size for _, size in crossed} == {"1", "2"}
    assert cases_of("ci", tmp_path, OF_THE_CORE) == ran


@pytest.mark.full
def test_a_resumed_run_omits_only_what_has_passed(tmp_path):
    assert run(tmp_path, FAILS_ONCE, "--numprocesses=1", "--dist=loadgroup") == 1
    for _ in range(2):
        assert run(tmp_path, FAILS_ONCE, "--resume") == 0
        assert (tmp_path / "ran").read_text() == "abb"
    assert run(tmp_path, FAILS_ONCE) == 0
    assert (tmp_path / "ran").read_text() == "abbab"
