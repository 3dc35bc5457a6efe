"""Server processes: identifying them, waiting for them and stopping them."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from tidefs.deploy.local_cluster import processes
from tidefs.deploy.local_cluster.processes import (
    Spawned,
    is_server_process,
    last_log_line,
    pid_of_server,
    spawn,
    stop_processes,
)
from tidefs.deploy.terminal.exits import Exit, Failure

OBEDIENT = "import signal; print('up', flush=True); signal.pause()"
STUBBORN = f"import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN); {OBEDIENT}"


def say_nothing(text):
    raise AssertionError(f"nothing was to be said: {text}")


@pytest.fixture
def python():
    """Start Python programs, and kill them at the end of the test."""
    started = []

    def start(code, *arguments, directory="/"):
        process = subprocess.Popen(
            [sys.executable, "-c", code, *arguments],
            stdout=subprocess.PIPE,
            cwd=directory,
            text=True,
        )
        started.append(process)
        assert process.stdout.readline() == "up\n"
        return process

    yield start
    for process in started:
        process.kill()
        process.wait()
        process.stdout.close()


def test_servers_are_identified_by_command_line_and_directory(python, tmp_path):
    other = tmp_path / "other"
    other.mkdir()
    ours = python(OBEDIENT, "tidefs.deploy", "chunkserver", directory=tmp_path)
    assert is_server_process(ours.pid, "chunkserver", tmp_path)
    assert not is_server_process(ours.pid, "metaserver", tmp_path)
    assert not is_server_process(ours.pid, "chunkserver", other)
    assert not is_server_process(os.getpid(), "chunkserver", Path.cwd())
    ours.kill()
    ours.wait()
    assert not is_server_process(ours.pid, "chunkserver", tmp_path)


def test_a_zombie_is_not_a_running_server(python, tmp_path):
    ours = python(OBEDIENT, "tidefs.deploy", "chunkserver", directory=tmp_path)
    ours.kill()
    os.waitid(os.P_PID, ours.pid, os.WEXITED | os.WNOWAIT)
    assert not is_server_process(ours.pid, "chunkserver", tmp_path)


def test_a_server_is_identified_after_its_directory_is_moved(python, tmp_path):
    old, new = tmp_path / "old", tmp_path / "new"
    old.mkdir()
    ours = python(OBEDIENT, "tidefs.deploy", "chunkserver", directory=old)
    old.rename(new)
    assert is_server_process(ours.pid, "chunkserver", new)


@pytest.mark.parametrize("text", [None, "", "many", "-5", "4194304"])
def test_invalid_and_stale_pid_files(text, tmp_path):
    if text is not None:
        (tmp_path / "pid").write_text(text)
    assert pid_of_server("chunkserver", tmp_path) is None


def test_stop_waits_for_the_processes_to_exit(python, monkeypatch):
    monkeypatch.setattr(processes, "PROGRESS_AFTER_MS", processes.STOP_TIMEOUT_MS)
    one, two = python(OBEDIENT), python(OBEDIENT)
    stop_processes({"one": one.pid, "two": two.pid}, say_nothing)
    assert one.poll() is not None
    assert two.poll() is not None


def test_stop_does_not_signal_other_processes(python):
    other = python(OBEDIENT)
    stop_processes({"one": other.pid}, say_nothing, still_running=lambda name, pid: False)
    assert other.poll() is None


def test_stop_reports_progress_and_times_out(python, monkeypatch):
    monkeypatch.setattr(processes, "PROGRESS_AFTER_MS", 20)
    monkeypatch.setattr(processes, "STOP_TIMEOUT_MS", 100)
    stubborn = python(STUBBORN)
    said = []
    with pytest.raises(Failure, match=r"one \(pid \d+\) did not stop") as caught:
        stop_processes({"one": stubborn.pid}, said.append)
    assert caught.value.exit_code == Exit.BUSY
    assert said == ["waiting for one to stop ..."]

    def echo(text):
        if "killing" in text:  # the kill succeeds, but may take a while
            monkeypatch.setattr(processes, "STOP_TIMEOUT_MS", 60_000)

    stop_processes({"one": stubborn.pid}, echo, kill=True)
    assert stubborn.wait() == -9


def test_a_server_that_dies_is_reported_with_its_last_log_line(tmp_path):
    log = tmp_path / "log"
    log.write_text("an older run\n")
    process = spawn(["status", "127.0.0.1:1"], tmp_path, log)
    starting = Spawned("meta-1", process, tmp_path / "ready", log, log.stat().st_size)
    trouble = processes.wait_ready([starting], lambda text: None)["meta-1"]
    assert trouble.exit_code == Exit.UNREACHABLE, "its own"
    assert "meta-1 did not start" in trouble.message
    assert "Connection refused" in trouble.message
    assert str(log) in trouble.message
    assert "older" not in trouble.message


def test_a_dead_server_does_not_abort_the_wait_for_the_others(tmp_path, python):
    log = tmp_path / "log"
    process = spawn(["status", "127.0.0.1:1"], tmp_path, log)
    ready = tmp_path / "ready"
    second = Spawned("meta-2", python(OBEDIENT), ready, log, 0)

    def echo(text):
        ready.write_text("")

    first = Spawned("meta-1", process, tmp_path / "never", log, 0)
    process.wait()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(processes, "PROGRESS_AFTER_MS", 0)
        assert list(processes.wait_ready([first, second], echo)) == ["meta-1"]


def test_a_server_that_is_never_ready_times_out(python, tmp_path, monkeypatch):
    monkeypatch.setattr(processes, "PROGRESS_AFTER_MS", 20)
    monkeypatch.setattr(processes, "START_TIMEOUT_MS", 100)
    said = []
    slow = Spawned("meta-1", python(OBEDIENT), tmp_path / "ready", tmp_path / "log", 0)
    troubles = processes.wait_ready([slow], said.append)
    assert "is not ready after" in troubles["meta-1"].message
    assert said == ["waiting for meta-1 to be ready ..."]


def test_ready_servers_are_not_waited_for(python, tmp_path):
    (tmp_path / "ready").write_text("")
    there = Spawned("meta-1", python(OBEDIENT), tmp_path / "ready", tmp_path / "log", 0)
    assert processes.wait_ready([there], say_nothing) == {}


def test_last_log_line_of_a_crash(tmp_path):
    log = tmp_path / "log"
    log.write_text("+-+---- 1 ----\n    | ValueError: a bug\n    +-----------\n")
    assert last_log_line(log, 0) == "ValueError: a bug"


def test_last_log_line_of_a_missing_or_empty_log(tmp_path):
    assert "cannot be read" in last_log_line(tmp_path / "none", 0)
    (tmp_path / "log").write_text("\n\n")
    assert last_log_line(tmp_path / "log", 0) == "it printed nothing"
