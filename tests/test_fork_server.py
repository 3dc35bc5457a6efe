"""A forked command behaves as an executed one."""

import os
import signal
import subprocess
from pathlib import Path

import pytest
from tidefs.tests.live_cluster import TIDEFS

PIPES = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}


@pytest.fixture(autouse=True)
def _forking(monkeypatch):
    monkeypatch.delenv("FORK", raising=False)


@pytest.mark.parametrize("words", [["--version"], ["status", "missing"], ["\udcff", ""]], ids=ascii)
def test_output_and_exit_code_are_the_same(words, tmp_path):
    outcomes = {}
    for environment in os.environ, os.environ | {"FORK": "0"}:
        with subprocess.Popen([*TIDEFS, *words], cwd=tmp_path, env=environment, **PIPES) as one:
            outcomes[one.is_forked] = one.communicate(), one.returncode
    assert outcomes[True] == outcomes[False]


def test_proc_shows_the_process_as_it_was_requested(tmp_path):
    os.mkfifo(tmp_path / "blocks")
    words = [*TIDEFS, "metaserver", "--config", "blocks"]
    with (
        open(tmp_path / "kept", "w") as kept,
        subprocess.Popen(
            words,
            cwd=tmp_path,
            env=os.environ | {"OWN": "value"},
            pass_fds=[kept.fileno()],
            start_new_session=True,
        ) as process,
        open(tmp_path / "blocks", "w"),
    ):
        shown = Path(f"/proc/{process.pid}")
        assert process.is_forked
        assert (shown / "cmdline").read_text().split("\0")[:-2] == words
        assert b"OWN=value" in (shown / "environ").read_bytes().split(b"\0")
        assert (shown / "cwd").samefile(tmp_path)
        copies = [one.name for one in shown.glob("fd/*") if os.readlink(one) == kept.name]
        assert copies == [str(kept.fileno())]
        assert os.getsid(process.pid) == process.pid
        assert process.poll() is None
        process.kill()
        assert process.wait() == -signal.SIGKILL


def test_another_pythonpath_is_executed(tmp_path):
    (tmp_path / "sitecustomize.py").write_text("print('customized')")
    environment = os.environ | {"PYTHONPATH": str(tmp_path)}
    assert b"customized" in subprocess.check_output([*TIDEFS, "--version"], env=environment)
