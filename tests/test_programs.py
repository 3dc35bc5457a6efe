"""A test may be skipped for lack of a program or a package. These tests then fail the full tier."""

import configparser
import re
import shutil
import subprocess
from importlib.metadata import distributions
from pathlib import Path

import pytest
from tidefs.tests.capabilities import OF_DEBIAN, REMEDIES
from tidefs.tests.deploy.bare_machine import Machine
from tidefs.tests.exports.gateway import PACKAGES
from tidefs.tests.tidy.packages import ROOT


def python_packages():
    """The distributions that `make test-full` installs for the tests."""
    config = configparser.ConfigParser()
    config.read(ROOT / "setup.cfg")
    extras = config["options.extras_require"]
    return re.findall(r"^[\w-]+", extras["test"] + extras["test-full"], re.MULTILINE)


@pytest.mark.full
@pytest.mark.parametrize("program", REMEDIES)
def test_the_full_tier_has(program):
    assert shutil.which(program), f"{program} is not in PATH: {REMEDIES[program]}"


@pytest.mark.full
def test_the_full_tier_has_its_python_packages():
    missing = [one for one in python_packages() if not list(distributions(name=one))]
    assert not missing, "run `pip install '.[test,test-full]'`, as `make test-full` does"


@pytest.mark.full
def test_the_full_tier_has_an_rclone_that_serves_s3():
    shown = subprocess.check_output(["rclone", "version"], text=True)
    assert [int(one) for one in re.findall(r"\d+", shown)[:2]] >= [1, 65], REMEDIES["rclone"]


@pytest.mark.full
def test_the_full_tier_has_samba_and_nfs_ganesha():
    assert (PACKAGES / ".ready").exists(), f"run `deploy/system-packages exports {PACKAGES}`"


def test_no_test_skips_by_its_own_guess_about_the_machine():
    """Such a skip would be missing from the summary, and would pass where all is required."""
    guess = re.compile(r"importorskip|skipif\([^)]*(?:uid|which|exists|access|environ)\b")
    paths = {*(ROOT / "tests").rglob("*.py")} - {Path(__file__).resolve()}
    assert [path for path in paths if guess.search(path.read_text())] == []


def test_the_set_up_installs_the_packages_of_debian(tmp_path):
    assert set(Machine(tmp_path).set_up("full").stderr.split()) >= set(OF_DEBIAN.values())


def test_the_set_up_installs_from_conda_forge_until_that_succeeds(tmp_path):
    machine = Machine(tmp_path)
    assert "without micromamba" in machine.set_up("conda", tmp_path).stdout
    for code in (1, 0, 0):
        machine.put("micromamba", f'#!/bin/sh\necho "$@" >>{machine.log}\nexit {code}\n')
        assert machine.set_up("conda", tmp_path).returncode == code
    failed, repeated = machine.log.read_text().splitlines()
    assert failed == repeated
    assert "--override-channels -c conda-forge rclone>=1.65 etcd" in repeated


def test_the_set_up_takes_a_missing_python_from_conda_forge(tmp_path):
    machine, environment = Machine(tmp_path), tmp_path / "my environment"
    done = machine.set_up("python", environment, "3.99")
    assert (done.returncode, "python3.99 in PATH, or micromamba" in done.stderr) == (1, True)
    programs = tmp_path / "my environment.conda" / "bin"
    programs.mkdir(parents=True)
    (programs / "python").symlink_to(machine.directory / "micromamba")
    machine.put("micromamba", f'#!/bin/sh\necho "$@" >>{machine.log}\n')
    assert machine.set_up("python", environment, "3.99").returncode == 0
    created, used = machine.log.read_text().splitlines()
    assert created.endswith(f"-p {programs.parent} --override-channels -c conda-forge python=3.99")
    assert used == f"-m venv {environment}"
