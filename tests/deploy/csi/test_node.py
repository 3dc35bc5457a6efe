"""Publishing with real mounts."""

import errno
import json
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
import tidefs
from tidefs.client.fuse.mountinfo import mount_at, mounts, options_of
from tidefs.client.mount import status_file
from tidefs.deploy.kubernetes.csi.init_process import children
from tidefs.tests.deploy.csi.calls import MIB, Caller, Container, in_process, sockets, status
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.mount


def client_of(point):
    return status_file.status_of(mount_at(str(point))).pid


@contextmanager
def paused(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@pytest.mark.smoke
def test_publishing_can_be_repeated(csi, live, stage):
    name, other, point = csi.create("one").volume_id, csi.create("two").volume_id, stage / "a b"
    csi.publish(name, point, mount_flags=["noexec"])
    pid = client_of(point)
    csi.publish(name, f"{point}/", mount_flags=["noexec"])
    assert client_of(point) == pid
    assert "noexec" in options_of(mount_at(str(point)))
    assert {
        status(csi.publish, name, point),
        status(csi.publish, name, point, mount_flags=["noexec"], readonly=True),
        status(csi.publish, other, point, mount_flags=["noexec"]),
    } == {"ALREADY_EXISTS"}
    exclusive = status(csi.publish, name, stage / "b", mode="SINGLE_NODE_SINGLE_WRITER")
    assert exclusive == status(csi.unpublish, other, point) == "FAILED_PRECONDITION"
    assert status(csi.stats, other, point) == "NOT_FOUND"
    with (point / "file").open("wb") as file:
        file.write(b"content")
        assert status(csi.unpublish, name, point) == "FAILED_PRECONDITION"
    for _ in range(2):
        csi.unpublish(name, point)
    assert list(stage.iterdir()) == []
    assert not (status_file.runtime_directory() / status_file.log_name(str(point))).exists()
    with tidefs.connect(live.directory, volume=name) as fs:
        assert fs.read_bytes("/file") == b"content"


@pytest.mark.smoke
def test_files_at_the_target_are_never_deleted(csi, stage):
    (stage / "full").mkdir()
    (stage / "full/file").write_text("precious")
    (stage / "link").symlink_to("full")
    for point in ("full/file", "link", "missing/target"):
        assert status(csi.publish, "root", stage / point) == "INVALID_ARGUMENT"
    for point in ("full", "full/file", "link", "missing/target"):
        csi.unpublish("root", stage / point)
    assert (stage / "link/file").read_text() == "precious"


def test_pods_share_their_volume_and_see_no_other(csi, cluster, stage):
    name = csi.create("shared", 4 * MIB).volume_id
    cluster.create_volume("home")
    writer, reader, home = stage / "writer", stage / "reader", stage / "home"
    csi.publish(name, writer)
    csi.publish(name, reader, readonly=True, mount_flags=["rw"])
    csi.publish("home", home, mode="MULTI_NODE_READER_ONLY")
    assert (os.listdir(writer), writer.stat().st_mode & 0o777) == ([], 0o777)
    (writer / "file").write_bytes(bytes(range(256)) * 4096)
    assert (reader / "file").read_bytes() == (writer / "file").read_bytes()
    assert os.listdir(home) == []
    for point in (reader, home):
        with pytest.raises(OSError, match=os.strerror(errno.EROFS)):
            (point / "new").touch()

    reply = csi.stats(name, reader)
    space, inodes = reply.usage
    assert (space.total, space.used, space.available) == (4 * MIB, MIB, 3 * MIB)
    assert (inodes.used, reply.volume_condition.abnormal) == (2, False)
    with pytest.raises(OSError, match=os.strerror(errno.EDQUOT)):
        (writer / "large").write_bytes(b"x" * 5 * MIB)
    csi.call("ControllerExpandVolume", volume_id=name, capacity_range={"required_bytes": 16 * MIB})
    (writer / "large").write_bytes(b"x" * 5 * MIB)
    wait_until(lambda: csi.stats(name, writer).usage[0].total == 16 * MIB)

    csi.delete(name)
    wait_until(lambda: csi.stats(name, reader).volume_condition.abnormal)
    for volume, point in ((name, writer), (name, reader), ("home", home)):
        csi.unpublish(volume, point)
    assert list(stage.iterdir()) == []


@pytest.mark.requires("mounts")
def test_another_mount_on_the_target_stays(csi, live, stage):
    point = live.mount("by-hand")
    subprocess.run(["mount", "-t", "tmpfs", "none", stage], check=True)
    try:
        for target in (point, stage):
            assert status(csi.publish, "root", target) == "ALREADY_EXISTS"
            assert status(csi.unpublish, "root", target) == "FAILED_PRECONDITION"
    finally:
        subprocess.run(["umount", stage], check=True)
    live.umount(point)


def test_a_hung_or_dead_mount_is_reported_and_can_be_replaced(csi, stage):
    name, point = csi.create("dying").volume_id, stage / "target"

    def kill_client():
        os.kill(client_of(point), signal.SIGKILL)
        wait_until(lambda: "has ended" in csi.stats(name, point).volume_condition.message)
        assert csi.stats(name, point).volume_condition.abnormal

    csi.publish(name, point)
    with (point / "file").open("wb", buffering=0) as file:
        file.write(b"synced")
        os.fsync(file.fileno())
    with paused(client_of(point)):
        assert "does not answer" in csi.stats(name, point, 5).volume_condition.message
    kill_client()
    csi.publish(name, point)
    assert not csi.stats(name, point).volume_condition.abnormal
    assert (point / "file").read_bytes() == b"synced"
    held = os.open(point, os.O_PATH)
    kill_client()
    csi.unpublish(name, point)
    os.close(held)
    assert not point.exists()


@pytest.mark.parametrize("mode", ["afs", "coda"])
def test_the_file_cache_is_removed_once_the_servers_have_everything(csi, live, stage, mode):
    name, point = csi.create(mode, parameters={"mode": mode}).volume_id, stage / "target"
    caches = live.directory.parent / "caches/csi.tidefs.io"
    csi.publish(name, point)
    assert len(os.listdir(caches)) == 1
    if mode == "coda":
        os.listdir(point)
        live.call("disconnect", point)
    (point / "file").write_bytes(b"content")
    if mode == "coda":
        assert "offline" in csi.stats(name, point).volume_condition.message
        assert status(csi.unpublish, name, point) == "UNAVAILABLE"
        live.call("reconnect", point)
    csi.unpublish(name, point)
    assert os.listdir(caches) == []
    with tidefs.connect(live.directory, volume=name, mode="nfs") as fs:
        assert fs.read_bytes("/file") == b"content"


def test_a_driver_that_is_killed_while_it_mounts_leaves_one_mount(live, stage):
    def start():
        driver = Container(live.directory, "--endpoint", caller.socket, has_own_pids=False)
        driver.wait_until(caller.answers)
        return driver

    with sockets() as directory:
        caller, point = Caller(directory / "csi.sock"), stage / "target"
        driver = start()
        try:
            with ThreadPoolExecutor(1) as pool:
                pool.submit(caller.publish, "root", point)
                (command,) = wait_until(lambda: children(driver.pid))
                wait_until(lambda: b"mount\0" in Path(f"/proc/{command}/cmdline").read_bytes())
                with paused(command):
                    driver.kill()
                    driver = start()
                    code = status(caller.publish, "root", point, timeout_s=3)
                    assert code in ("ABORTED", "DEADLINE_EXCEEDED")
                    assert children(driver.pid) == []
            caller.publish("root", point)
            assert [one.point for one in mounts()].count(str(point)) == 1
            driver.process.terminate()
            assert driver.process.wait() == 0
            (point / "file").write_text("the client outlives the driver")
        finally:
            driver.kill()


def test_the_mounts_of_a_node_share_a_disk_cache(csi, live, stage, tmp_path):
    name, point, data = csi.create("cached").volume_id, stage / "pod", os.urandom(MIB)
    with tidefs.connect(live.directory, volume=name) as fs, fs.open("/data", "wb") as file:
        file.write(data)
    with in_process(live.directory, tmp_path / "caches", disk_cache_bytes=64 * MIB) as node:
        for is_first in True, False:
            node.publish(name, point)
            node.publish(name, point)
            assert (point / "data").read_bytes() == data
            requests = json.loads(os.getxattr(point, "user.tidefs.stats"))["round_trips"]
            assert ("ReadChunk" in requests) == is_first
            node.unpublish(name, point)
