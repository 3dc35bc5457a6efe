"""What ``--service`` refuses. `tests/guest/test_service.py` runs it with systemd."""

import pytest
from click.testing import CliRunner
from tidefs.deploy.admin.servers import boot_service
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.terminal.exits import Exit


def run(*words):
    return CliRunner().invoke(tidefs, [*map(str, words), "--service"])


@pytest.fixture
def _without_systemd(monkeypatch, tmp_path):
    monkeypatch.setattr(boot_service, "SYSTEMD_RUNS", tmp_path / "absent")


@pytest.mark.usefixtures("_without_systemd")
def test_without_systemd_nothing_is_created(tmp_path):
    done = run("up", tmp_path / "tide")
    assert (done.exit_code, list(tmp_path.iterdir())) == (Exit.MISSING_PREREQUISITE, [])
    assert "tidefs up --foreground" in done.output
    assert run("up", tmp_path / "tide", "--foreground").exit_code == Exit.USAGE


@pytest.mark.usefixtures("_without_systemd")
def test_without_systemd_the_token_is_not_spent(embedded):
    embedded.up("--chunkservers", 1, "--address", "127.0.0.1")
    said = embedded.call("invite", embedded.directory, "beta", "--chunkserver").stdout
    source = next(word for word in said.split() if "@" in word)
    directory = embedded.directory.with_name("beta")
    done = run("join", source, directory)
    assert (done.exit_code, directory.exists()) == (Exit.MISSING_PREREQUISITE, False)
    embedded.call("join", source, directory)


def test_a_directory_that_a_reboot_deletes_is_refused(monkeypatch, tmp_path):
    monkeypatch.setattr(boot_service, "SYSTEMD_RUNS", tmp_path)
    monkeypatch.setattr(boot_service, "EMPTIED_AT_BOOT", tmp_path)
    done = run("up", tmp_path / "tide")
    assert (done.exit_code, "a reboot can delete" in done.output) == (Exit.USAGE, True)
