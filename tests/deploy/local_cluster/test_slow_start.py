"""A start may take any time while it makes progress."""

import os
import socket
import threading
from types import SimpleNamespace

import click
import pytest
from tidefs.client.mount import sd_notify
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.local_cluster import processes
from tidefs.fs.process import start_progress
from tidefs.fs.process.start_progress import Work, work_of


@pytest.mark.parametrize(
    ("per_second", "is_ready"), [(Work(50, 0), True), (Work(0, 512), True), (Work(5, 0), False)]
)
def test_a_server_that_needs_ten_minutes(per_second, is_ready, tmp_path, monkeypatch):
    now_s, ready = 0, tmp_path / "ready"

    def wait(*_):
        nonlocal now_s
        now_s += 1
        if now_s == 600:
            ready.touch()

    monkeypatch.setattr(processes, "wait_for_end", wait)
    monkeypatch.setattr(processes, "_clock", SimpleNamespace(monotonic_ns=lambda: now_s * 10**9))
    monkeypatch.setattr(
        start_progress, "work_of", lambda pid: Work(*(one * now_s for one in per_second))
    )
    process = SimpleNamespace(pid=0, poll=lambda: None)
    server = processes.Spawned("meta-1", process, ready, tmp_path / "log", 0)
    assert (processes.wait_ready([server], lambda text: None) == {}) is is_ready


def test_the_work_of_a_real_process():
    assert work_of(os.getpid()).cpu_ms == pytest.approx(sum(os.times()[:2]) * 1000, abs=500)
    assert work_of(0) == Work()


def test_a_mount_service_extends_its_timeout_once_for_each_advance(tmp_path, monkeypatch):
    monkeypatch.setattr(sd_notify, "CHECK_S", 0.01)
    monkeypatch.setattr(sd_notify, "_ready", threading.Event())
    monkeypatch.setattr(start_progress, "work_of", lambda pid: Work(0, 512))
    monkeypatch.setenv(sd_notify.SOCKET, str(tmp_path / "notify"))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(30)
        tidefs.resolve_command(click.Context(tidefs), ["mount", "--foreground"])
        [thread] = (one for one in threading.enumerate() if one.name == "start progress")
        assert manager.recv(100) == b"EXTEND_TIMEOUT_USEC=60000000"
        sd_notify.notify_ready("mounted")
        thread.join()
        assert manager.recv(100).startswith(b"READY=1")
