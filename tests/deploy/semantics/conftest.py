"""Runs `tidefs semantics` in the test's process, with mounts or without."""

import json

import pytest
from click.testing import CliRunner
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.machine import probes
from tidefs.deploy.terminal.exits import Exit


class Command:
    """The command, with its experiment files in ``directory``."""

    def __init__(self, directory, *, has_mounts):
        self._directory = directory
        self.has_mounts = has_mounts

    def __call__(self, *options, texts=(), exit_code=Exit.OK):
        for at, text in enumerate(texts):
            (self._directory / f"mine{at}.txt").write_text(text)
            options += ("--file", self._directory / f"mine{at}.txt")
        done = CliRunner().invoke(tidefs, ["semantics", *map(str, options)], catch_exceptions=False)
        assert done.exit_code == exit_code, done.output
        return done

    def results(self, *options, **arguments):
        return json.loads(self("--json", *options, **arguments).stdout)["results"]

    def outcomes(self, *options, **arguments):
        """The outcomes of all experiments, by experiment and then by mode."""
        return [name for one in self.results(*options, **arguments) for name in one["observed"]]


@pytest.fixture
def without_fuse(stage, tmp_path, monkeypatch):
    """The command on a machine that lacks the device."""
    monkeypatch.setattr(probes, "FUSE_DEVICE", str(tmp_path / "fuse"))
    return Command(tmp_path, has_mounts=False)


@pytest.fixture(params=[pytest.param("mounts", marks=pytest.mark.mount), "no FUSE"])
def either_way(request, stage, tmp_path):
    """The command with mounts, and without FUSE."""
    if request.param == "mounts":
        return Command(tmp_path, has_mounts=True)
    return request.getfixturevalue("without_fuse")
