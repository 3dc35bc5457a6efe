"""The node driver and the mount service in pid namespaces, as in their containers."""

import errno
import fcntl
import os
import re
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest
import tidefs
from tidefs.client.fuse.mountinfo import TYPE, Mount, mount_at
from tidefs.deploy.kubernetes.csi import mount_service, roster
from tidefs.deploy.kubernetes.csi.init_process import children
from tidefs.tests.capabilities import require
from tidefs.tests.deploy.csi.calls import Caller, Container, sockets, status
from tidefs.tests.deploy.verifying_writer import VerifyingWriter
from tidefs.tests.live_cluster import clear
from tidefs.tests.waiting import wait_until


class Node:
    """A machine of Kubernetes. ``pods`` is a shared mount, as Bidirectional propagation needs."""

    def __init__(self, source, pods, directory, stack):
        self.pods, self.caller = pods, Caller(directory / "csi.sock")
        self._source, self._directory, self._stack = source, directory, stack
        self._service = f"--mount-service={directory}/service"

    def _start(self, *arguments, **options):
        container = Container(*arguments, self._service, **options)
        self._stack.callback(container.kill)
        return container

    def driver(self):
        container = self._start("--role=node", f"--endpoint=unix://{self.caller.socket}")
        container.wait_until(self.caller.answers)
        return container

    def mount_service(self, *arguments, **options):
        ready = self._directory / f"ready-{len(list(self._directory.iterdir()))}"
        ready.with_suffix(".taken").touch()
        paths = [f"--ready-file={ready}", f"--cache-dir={self._directory}/caches"]
        container = self._start(self._source, "--role=mounts", *paths, *arguments, **options)
        container.wait_until(ready.exists)
        return container


@pytest.fixture
def node(live, stage, monkeypatch):
    require("root")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(stage / "keyring"))
    said = live.call("access", "add", live.directory, "driver", "--trusted").stdout
    token, source = re.search(r"(\w+)@(\S+)", said).groups()
    tidefs.connect(source, token=token).close()
    pods = stage / "pods"
    pods.mkdir()
    subprocess.run(["mount", "--bind", "--make-shared", pods, pods], check=True)
    try:
        with sockets() as directory, ExitStack() as stack:
            yield Node(source, pods, directory, stack)
    finally:
        clear(pods)
        subprocess.run(["umount", "--lazy", pods], check=True)


def worker_of(service):
    def is_worker(pid):
        return b"\0csi\0" in Path(f"/proc/{pid}/cmdline").read_bytes()

    return next(filter(is_worker, children(service.pid)))


@pytest.mark.mount
def test_restarts_and_replacements_do_not_disturb_a_pod(node, csi, live):
    name, point, bound = csi.create("busy").volume_id, node.pods / "mount", node.pods / "in-pod"
    first, driver = node.mount_service(), node.driver()
    node.caller.publish(name, point, mount_flags=["noexec"])
    bound.mkdir()
    subprocess.run(["mount", "--bind", point, bound], check=True)
    writer = VerifyingWriter(bound / "work", blocks=50)
    writer.prepare()
    writer.start()

    def check_progress():
        calls = len(writer.calls)
        wait_until(lambda: writer.failure or len(writer.calls) > calls + 50)
        assert writer.failure == ""
        wait_until(lambda: status(node.caller.stats, name, point) == "OK")
        node.caller.publish(name, point, mount_flags=["noexec"])
        assert not node.caller.stats(name, point).volume_condition.abnormal

    try:
        with (bound / "locked").open("w") as locked:
            fcntl.flock(locked, fcntl.LOCK_EX)
            driver.kill()
            node.driver()
            check_progress()

            os.kill(worker_of(first), signal.SIGKILL)
            check_progress()

            # A rolling update: the successor is ready first.
            second = node.mount_service(has_own_pids=False)
            first.kill()
            check_progress()

            # A deleted pod: the successor starts late.
            os.kill(second.pid, signal.SIGTERM)
            wait_until(lambda: status(node.caller.publish, name, point) == "UNAVAILABLE")
            third = node.mount_service()
            assert second.process.wait() == 0
            check_progress()
            with tidefs.connect(live.directory, volume=name) as fs, pytest.raises(BlockingIOError):
                fs.lock("/locked", timeout=0)
    finally:
        writer.stop()
        subprocess.run(["umount", bound], check=True)
    assert writer.failure == ""
    os.kill(third.pid, signal.SIGTERM)
    node.caller.unpublish(name, point)
    assert third.process.wait() == 0


@pytest.mark.mount
def test_a_service_without_a_successor_writes_back_and_leaves_a_dead_mount(node, csi):
    name, point = csi.create("abandoned").volume_id, node.pods / "mount"
    first, _ = node.mount_service("--stop-timeout=1s"), node.driver()
    node.caller.publish(name, point)
    (point / "file").write_text("buffered")
    os.kill(first.pid, signal.SIGTERM)
    assert first.process.wait() == 0
    with pytest.raises(OSError, match=os.strerror(errno.ENOTCONN)):
        (point / "other").write_text("must not reach the disk of the node")

    second = node.mount_service()
    assert node.caller.stats(name, point).volume_condition.abnormal
    node.caller.publish(name, point)
    assert (point / "file").read_text() == "buffered"

    second.kill()
    node.mount_service()
    assert node.caller.stats(name, point).volume_condition.abnormal
    node.caller.unpublish(name, point)
    assert mount_at(str(point)) is None


def test_the_newest_service_that_is_not_stopping_is_current(tmp_path):
    (tmp_path / "7.lock").touch()
    assert roster.running(tmp_path) == []
    with roster.registered(tmp_path) as old:
        with roster.registered(tmp_path) as new:
            assert roster.running(tmp_path) == [new, old]
            new.stopping.touch()
            assert roster.running(tmp_path) == [old, new]
        old.stopping.touch()
        assert roster.running(tmp_path) == [old]
    assert list(tmp_path.iterdir()) == []


def test_a_new_service_names_dead_mounts(tmp_path, monkeypatch, caplog):
    mount = Mount(str(tmp_path), TYPE, "", "0:0")
    monkeypatch.setattr(mount_service, "mount_at", lambda point: mount)
    publisher = SimpleNamespace(targets=SimpleNamespace(mounts=lambda: [mount]))
    probes = SimpleNamespace(is_dead=lambda mount: True)
    assert mount_service.MountService(None, None, publisher, probes)._take_over_all()
    assert f"{tmp_path} is dead" in caplog.text
