"""The decisions of the supervisor, with real servers and a clock that the test advances."""

import os
import shutil
import signal
import socket

import pytest
from tidefs.client.mount.status_file import began
from tidefs.deploy.local_cluster.cluster import make_directory, open_or_create
from tidefs.deploy.local_cluster.cluster_directory import locked
from tidefs.deploy.local_cluster.cluster_file import EMBEDDED
from tidefs.deploy.local_cluster.mount_refs import clear_keep_running, keep_running
from tidefs.deploy.local_cluster.supervisor import (
    STABLE_MS,
    Supervisor,
    backoff_ms,
    crash_loops,
    supervisor_of,
)
from tidefs.tests.waiting import wait_until


class Site:
    """A supervised cluster of one metaserver and one chunkserver, and the supervisor's clock."""

    def __init__(self, directory):
        self.cluster, _ = open_or_create(make_directory(directory), EMBEDDED._replace(tcp=True))
        self.directory = self.cluster.directory
        self.now_ms = 0
        self.said = []
        keep_running(self.directory)
        self.supervisor = Supervisor(self.cluster, self, self.said.append)

    def monotonic_ns(self):
        return self.now_ms * 10**6

    def check(self, after_ms=0):
        """The running servers after a check."""
        self.now_ms += after_ms
        self.supervisor.check()
        return self.cluster.running()

    def settled(self):
        return wait_until(lambda: (running := self.check()) and self.is_ready() and running)

    def is_ready(self):
        return self.supervisor.summary().startswith("2 of 2")

    def kill(self, name):
        pid = self.cluster.running()[name]
        os.kill(pid, signal.SIGKILL)
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)

    def failures(self):
        return {name: one.count for name, one in supervisor_of(self.directory).failures.items()}


@pytest.fixture
def site(stage, tmp_path, own_children):
    site = Site(tmp_path / "tide")
    yield site
    site.supervisor.stop()


def test_the_backoff_doubles_up_to_a_limit():
    assert [backoff_ms(count) for count in (1, 2, 3, 8, 10**9)] == [250, 500, 1000, 30_000, 30_000]


def test_a_crash_loop_backs_off_and_is_reported_until_the_server_is_stable(site):
    first = site.check()
    for count in (1, 2, 3):
        assert not crash_loops(site.directory)
        site.kill("chunk-1")
        assert "chunk-1" not in site.check()
        assert "chunk-1" not in site.check(backoff_ms(count) - 1)
        assert "chunk-1" in site.check(1)
    [alert] = crash_loops(site.directory)
    assert alert.cause.startswith("chunk-1 is in a crash loop, with 3 failures in a row (signal 9")
    site.supervisor = Supervisor(site.cluster, site, site.said.append)
    assert site.settled()["meta-1"] == first["meta-1"]
    assert site.failures() == {"chunk-1": 3}, "the next supervisor knows them"
    site.check(STABLE_MS)
    assert site.failures() == {}


def test_a_stop_by_a_command_is_no_crash(site):
    site.check()
    with locked(site.directory, print):
        site.cluster.stop(print, only=["chunk-1"])
        assert "chunk-1" not in site.check(STABLE_MS)
    assert "chunk-1" in site.check(), "the command was interrupted before it started the server"
    assert site.failures() == {}

    site.kill("chunk-1")
    site.cluster.stop(print)  # as `tidefs down`
    clear_keep_running(site.directory)
    assert site.check() == site.check(STABLE_MS) == {}
    assert (site.failures(), site.supervisor.is_idle) == ({}, True)

    site.cluster.launch(site.cluster.file.members)  # as a mount
    site.check()
    site.kill("chunk-1")
    site.check()
    assert "chunk-1" in site.check(backoff_ms(1))


def test_a_fenced_metaserver_is_left_stopped_and_reported(site):
    site.settled()
    (site.directory / "meta-1" / "data" / "fenced").write_text("by a recovery")
    site.kill("meta-1")
    for _ in range(4):
        assert list(site.check(STABLE_MS)) == ["chunk-1"]
    assert site.failures() == {}
    assert sum("tidefs cluster rejoin" in line for line in site.said) == 1
    site.supervisor = Supervisor(site.cluster, site, site.said.append)
    site.check()
    assert site.supervisor.has_started
    assert "meta-1 is fenced" in site.supervisor.summary()


def test_a_server_without_a_pid_file_is_adopted(site):
    running = site.check()
    (site.directory / "meta-1" / "pid").unlink()
    site.supervisor = Supervisor(site.cluster, site, site.said.append)
    assert site.check() == running


def test_a_server_in_a_removed_directory_is_not_started_twice(site):
    pid = site.settled()["chunk-1"]
    (site.directory / "chunk-1").rename(site.directory / "moved")
    site.supervisor = Supervisor(site.cluster, site, site.said.append)
    try:
        assert "chunk-1" not in site.check()
        assert f"kill {pid}" in site.said[-1]
    finally:
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: began(pid) is None)


def test_a_server_that_cannot_start_does_not_stop_the_others(site):
    shutil.rmtree(site.directory / "meta-1")
    with socket.create_server(("127.0.0.1", site.cluster.file.members[1].port)):
        assert site.check() == {}
        assert site.supervisor.has_started
    (site.directory / "cluster.toml").write_text(
        (valid := (site.directory / "cluster.toml").read_text()) + "a typo"
    )
    try:
        assert list(site.check(backoff_ms(1))) == ["chunk-1"]
    finally:
        (site.directory / "cluster.toml").write_text(valid)
    assert site.failures() == {"meta-1": 2, "chunk-1": 1}
    assert sum("cannot be read" in line for line in site.said) == 1
