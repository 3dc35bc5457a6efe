"""What /proc shows of a real process."""

import os
import shutil
import subprocess
import threading

import pytest
from tidefs.client.fuse import callers
from tidefs.client.mount.status_file import began


@pytest.mark.parametrize("name", ["cat", "копирование", "a) R (b"])
def test_a_process_is_inspected_whatever_its_name(tmp_path, name):
    """Linux truncates the second name within a character."""
    program = tmp_path / name
    program.symlink_to(shutil.which("cat"))
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(["cat"], executable=program, bufsize=0, **pipes) as process:
        process.stdin.write(b"x")
        assert process.stdout.read(1) == b"x"
        while not callers.Callers().is_idle(process.pid):
            os.sched_yield()
        assert not callers.is_exiting(process.pid)
        assert not callers.is_dying(process.pid)
        assert callers.started_before(process.pid, callers.uptime_s() + 1)
        assert not callers.started_before(process.pid, 0)
        assert began(process.pid)
    assert callers.Callers().is_idle(process.pid), "it has ended"


def test_a_running_or_hidden_thread_is_not_idle(tmp_path, monkeypatch):
    assert not callers.Callers().is_idle(threading.get_native_id())
    monkeypatch.setattr(callers._Processes, "directory", str(tmp_path))
    assert not callers.Callers().is_idle(os.getppid())
