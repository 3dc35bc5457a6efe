"""Tests of the simulator's command: seeds pass, repeat their traces, and can be replayed."""

import json

import pytest
from tidefs.client.modes import MODES
from tidefs.tests import tiers
from tidefs.tests.depth import deep

from .command import run


@pytest.mark.timeout(300)
@pytest.mark.full
def test_some_seeds_pass_twice_with_the_same_trace():
    seeds = deep(8)
    done = run("--seeds", str(seeds), "--twice-every", "4")
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-2000:]
    assert f"{seeds} seeds passed" in done.stdout
    assert "excuses used:" in done.stdout or "no excuse was used" in done.stdout
    assert f"{-(-seeds // 4)} of them run twice with the same trace" in done.stdout


@pytest.mark.timeout(300)
@pytest.mark.smoke
@pytest.mark.parametrize(
    "mode", [one if one in ("strict", "coda") else tiers.full(one) for one in MODES]
)
@pytest.mark.parametrize("part", [0, tiers.full(1)])
def test_seeds_pass_in_every_mode(mode, part):
    seeds = deep(1)
    chosen = "--first", str(1 + part * seeds), "--seeds", str(seeds)
    done = run("--mode", mode, *chosen, "--jobs", "1", "--twice-every", "0")
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-2000:]
    assert f"{seeds} seeds passed" in done.stdout


def test_a_trace_of_one_seed_is_written(tmp_path):
    trace = tmp_path / "trace.txt"
    done = run("--seed", "3", "--trace", str(trace))
    assert done.returncode == 0, done.stdout[-4000:]
    lines = trace.read_text().splitlines()
    assert any(" op " in line for line in lines)
    assert any(" net " in line for line in lines)
    assert any(" disk " in line for line in lines)


def test_a_failure_prints_its_replay_command():
    mutation = "sees-no-circle"
    done = run("--seeds", "20", "--twice-every", "0", "--mutation", mutation)
    assert done.returncode == 1, done.stdout[-1000:]
    assert "replay: .venv/bin/python tests/sim/run.py --seed" in done.stdout
    assert f"--mutation {mutation}" in done.stdout


def test_json_has_one_line_for_each_seed_and_continues_after_a_failure():
    seeds = ("--first", "5", "--seeds", "2", "--jobs", "1", "--twice-every", "0")
    done = run("--json", *seeds, "--mutation", "forgets-to-publish")
    assert done.returncode == 1, done.stderr[-2000:]
    lines = [json.loads(line) for line in done.stdout.splitlines()]
    assert [(line["seed"], line["mode"]) for line in lines] == [(5, "afs"), (6, "afs")]
    assert all(line["violation"] and line["excuses"] == [] for line in lines)


def test_invalid_arguments_are_refused():
    assert run("--trace", "x").returncode == 2
    assert run("--mutation", "nonsense").returncode == 2
