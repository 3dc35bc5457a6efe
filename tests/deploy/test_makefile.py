"""The Makefile passes a user's paths on as they are, and `make test` installs little."""

import configparser
import os
import re
import shlex
import subprocess

import pytest
from tidefs.tests.tidy.packages import ROOT

RECORDER = """#!/bin/sh
printf '%s\\n' "$@" >arguments
"""
NAMES = ["plain", "my  mnt", 'it\'s, "(a)"', "$HOME `id`; * \\n #"]


def make(directory, *words):
    """Run the Makefile as if all were installed, with programs that record their arguments."""
    (directory / "bin").mkdir(exist_ok=True)
    for name in ("tidefs", "python"):
        (directory / "bin" / name).write_text(RECORDER)
        (directory / "bin" / name).chmod(0o755)
    command = ["make", "-f", ROOT / "Makefile", "BIN=bin", "READY=", *words]
    environment = {"PATH": os.environ["PATH"], "HOME": str(directory)}
    return subprocess.check_output(command, cwd=directory, env=environment, text=True)


def arguments(directory):
    return (directory / "arguments").read_text().splitlines()


@pytest.mark.parametrize("name", NAMES)
def test_a_path_stays_one_word(tmp_path, name):
    cluster, point = f"./{name} dir", f"./{name}"
    paths = f"DIR={cluster}", f"MNT={point}"
    shown = make(tmp_path, "mount", *paths)
    assert arguments(tmp_path) == ["mount", cluster, point]
    assert sorted(os.listdir(tmp_path)) == sorted(["arguments", "bin", name])
    assert ["make", "umount", f"MNT={point}"] in map(shlex.split, shown.splitlines())
    assert point in make(tmp_path, "help", *paths)
    make(tmp_path, "umount", *paths)
    assert arguments(tmp_path) == ["umount", point]
    make(tmp_path, "bench", *paths)
    _, measured, *_, remount = arguments(tmp_path)
    assert (measured, shlex.split(remount)[-2:]) == (point, [cluster, point])


def test_a_tilde_is_the_home_directory(tmp_path):
    make(tmp_path, "mount", "MNT=~/my mnt")
    assert arguments(tmp_path) == ["mount", "./tide", f"{tmp_path}/my mnt"]


def test_the_quick_tier_needs_no_checker_and_no_compiler():
    command = ["make", "--dry-run", "--always-make", "test"]
    planned = subprocess.check_output(command, cwd=ROOT, text=True)
    assert re.findall(r"system-packages.*", planned) == ["system-packages venv"]
    (extra,) = re.findall(r"install-into .*\[(.*)\]", planned)
    config = configparser.ConfigParser()
    config.read(ROOT / "setup.cfg")
    quick, whole = (
        set(re.findall(r"^[\w-]+", config["options.extras_require"][name], re.MULTILINE))
        for name in (extra, "test")
    )
    assert quick <= whole
    assert {"import-linter", "mkdocs", "mypy", "pyfuse3", "ruff"} <= whole - quick
