"""The status file of a mount: its process, its progress, and what an unmount reports."""

import itertools
import json
import os
import stat
import subprocess
import sys
import threading

import pytest
from tidefs.client.fuse import mountinfo
from tidefs.client.fuse.mountinfo import Mount
from tidefs.client.mount import status_file, unmount
from tidefs.fs.errors import Code, TideError
from tidefs.tests.waiting import wait_until

MOUNT = Mount("/mnt", mountinfo.TYPE, "tidefs:x", "0:0")
"""No mount of this machine has that number."""

SERVER = f"""if True:
    import sys
    from pathlib import Path
    from tidefs.client.mount import status_file
    from tidefs.client.fuse.mountinfo import Mount
    folder = Path(sys.argv[1])
    status_file.runtime_directory = lambda: folder
    note = status_file.StatusFile(Mount(*{tuple(MOUNT)!r}), "kernel")
    note.publish()
    print("ready", flush=True)
    for line in sys.stdin:
        exec(line)
        print("done", flush=True)
"""


@pytest.fixture
def runtime(tmp_path, monkeypatch):
    directory = tmp_path / "run"
    monkeypatch.setattr(status_file, "runtime_directory", lambda: directory)
    directory.mkdir()
    return directory


class Server:
    """A process that maintains the status file of ``MOUNT``."""

    def __init__(self, directory):
        self.process = subprocess.Popen(
            [sys.executable, "-c", SERVER, directory],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        assert self.process.stdout.readline() == "ready\n"

    def do(self, line):
        self.process.stdin.write(line + "\n")
        self.process.stdin.flush()
        assert self.process.stdout.readline() == "done\n"


@pytest.fixture
def server(runtime):
    server = Server(runtime)
    with server.process:
        yield server
        server.process.kill()


def test_a_running_server_is_found_until_its_status_file_is_removed(runtime):
    assert status_file.status_of(MOUNT) is None
    note = status_file.StatusFile(MOUNT, "kernel")
    note.publish()
    assert status_file.status_of(MOUNT).pid == os.getpid()
    assert status_file.status_of(MOUNT).driver == "kernel"
    assert status_file.status_of(MOUNT._replace(point="/other")) is None
    (file,) = runtime.iterdir()
    note.update(10**9, "x" * 5_000)
    assert status_file.status_of(MOUNT).unwritten_bytes == 10**9
    text = file.read_text()
    file.write_text(text.replace(str(os.getpid()), "1"))
    assert status_file.status_of(MOUNT) is None, "another process has that number now"
    file.write_text("{")
    assert status_file.status_of(MOUNT) is None
    note.close("")
    assert not file.exists()


def test_the_status_file_of_the_next_mount_with_that_number_is_preserved(runtime):
    first = status_file.StatusFile(MOUNT, "kernel")
    first.publish()
    second = status_file.StatusFile(MOUNT._replace(point="/other"), "kernel")
    second.publish()
    first.close("")
    assert status_file.status_of(MOUNT._replace(point="/other")) is not None
    second.close("")
    assert list(runtime.iterdir()) == []


def test_commands_find_the_new_mount_while_the_last_one_with_that_number_ends(runtime):
    """Each process has its own socket: the old process neither answers for the new one nor removes
    the new socket."""
    old = status_file.StatusFile(MOUNT._replace(point="/other"), "kernel")
    old.publish()
    old.socket.touch()
    server = Server(runtime)
    with server.process:
        found = status_file.socket_of(MOUNT)
        assert str(server.process.pid) in found.name
        assert found != old.socket
        found.touch()
        server.process.kill()
    new = status_file.StatusFile(MOUNT, "kernel")
    new.publish()
    new.close("")
    assert list(runtime.iterdir()) == [old.socket], "that of a killed process goes"


def test_a_mount_of_an_older_release_has_its_socket_beside_the_status(runtime):
    note = status_file.StatusFile(MOUNT, "kernel")
    note.publish()
    (file,) = runtime.iterdir()
    words = json.loads(file.read_text())
    del words["socket"]
    file.write_text(json.dumps(words))
    assert status_file.socket_of(MOUNT) == file.with_suffix(".sock")
    note.close("")


def test_the_outcome_is_readable_after_the_status_file_is_removed(server):
    watch = status_file.watch(MOUNT)
    server.do("note.update(5, 'servers')")
    assert watch.read().waits_for == "servers"
    server.do("note.close('5 bytes are lost')")
    assert status_file.watch(MOUNT) is None
    assert watch.read().outcome == "5 bytes are lost"
    watch.close()


class Unmounting:
    """An unmount in a thread, with its progress reports and its outcome."""

    def __init__(self, monkeypatch):
        self.said = []
        self.news = threading.Event()
        self.failure = None
        monkeypatch.setattr(unmount, "find", lambda path: (path, MOUNT))
        monkeypatch.setattr(unmount, "REPORT_EACH", 1)
        monkeypatch.setattr(unmount, "POLL_MS", 10)
        self.thread = threading.Thread(target=self._run)

    def _run(self):
        try:
            unmount.unmount("/mnt", report=self._tell)
        except TideError as error:
            self.failure = error

    def _tell(self, text):
        self.said.append(text)
        self.news.set()

    def wait_for(self, word):
        while not any(word in text for text in self.said):
            assert self.news.wait(60), self.said
            self.news.clear()

    def join(self):
        self.thread.join(60)
        assert not self.thread.is_alive()


def test_an_unmount_reports_what_it_waits_for(server, monkeypatch):
    monkeypatch.setattr(unmount, "detach", lambda point, *, lazy: None)
    server.do(f"note.update({3 << 20}, 'chunkserver 1f is not there')")
    one = Unmounting(monkeypatch)
    one.thread.start()
    one.wait_for("3 MiB to be written (chunkserver 1f is not there)")
    server.do("note.update(0, '')")
    one.wait_for("last changes to be sent")
    server.do("note.close('')")
    one.wait_for("servers that it started")
    assert one.thread.is_alive()
    server.process.stdin.close()
    one.join()
    assert one.failure is None


def test_an_unmount_waits_for_a_thread_that_outlives_the_main_thread(server, monkeypatch):
    await_end, waits = unmount._await_end, itertools.count(1)

    def end_main_thread(point, *, lazy):
        server.do("import ctypes, os, threading; note.close('')")
        server.do(
            "threading.Thread(target=lambda: (os.read(0, 1), os._exit(0))).start();"
            " print('done', flush=True); ctypes.CDLL(None).pthread_exit(None)"
        )
        wait_until(lambda: status_file.began(server.process.pid) is None)

    def end_last_thread_at_second_wait(process, timeout_ms):
        if next(waits) == 2:
            server.process.stdin.close()
        return await_end(process, timeout_ms)

    monkeypatch.setattr(unmount, "find", lambda path: (path, MOUNT))
    monkeypatch.setattr(unmount, "detach", end_main_thread)
    monkeypatch.setattr(unmount, "_await_end", end_last_thread_at_second_wait)
    unmount.unmount("/mnt")
    assert server.process.poll() == 0


def test_an_unmount_reports_progress_while_the_kernel_blocks(server, monkeypatch):
    go_on = threading.Event()

    def detach(point, *, lazy):
        assert go_on.wait(60)
        raise TideError(Code.BUSY, "in use")

    monkeypatch.setattr(unmount, "detach", detach)
    one = Unmounting(monkeypatch)
    server.do("note.update(5, 'servers')")
    one.thread.start()
    one.wait_for("(servers)")
    go_on.set()
    one.join()
    assert one.failure.code is Code.BUSY


@pytest.mark.parametrize("how", ["lost", "killed"])
def test_data_loss_at_shutdown_fails_the_unmount(how, server, monkeypatch):
    def detach(point, *, lazy):
        if how == "lost":
            server.do("note.close('5 bytes are lost')")
        server.process.kill()

    monkeypatch.setattr(unmount, "detach", detach)
    one = Unmounting(monkeypatch)
    one.thread.start()
    one.join()
    assert one.failure.code is Code.DEVICE_ERROR
    assert ("5 bytes are lost" if how == "lost" else "was killed") in str(one.failure)


@pytest.mark.requires("users")
def test_the_runtime_directory_must_be_owned_by_the_user(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    monkeypatch.setattr(status_file.os, "geteuid", lambda: 1234)
    with pytest.raises(TideError) as failed:
        status_file.runtime_directory()
    assert failed.value.code is Code.ACCESS_DENIED
    assert str(tmp_path) in str(failed.value)
    os.chown(tmp_path / "tidefs", 1234, 1234)
    assert stat.S_IMODE(status_file.runtime_directory().stat().st_mode) == 0o700
    (tmp_path / "tidefs").chmod(0o777)
    with pytest.raises(TideError):
        status_file.runtime_directory()


def test_only_tidefs_mounts_are_unmounted(tmp_path):
    for path, said in ((str(tmp_path), "not mounted"), ("/proc", "proc")):
        with pytest.raises(TideError) as failed:
            unmount.unmount(path)
        assert failed.value.code is Code.INVALID
        assert said in str(failed.value)
    assert os.path.ismount("/proc")


def test_a_late_report_does_not_write_to_a_reused_descriptor(runtime, tmp_path):
    note = status_file.StatusFile(MOUNT, "kernel")
    note.publish()
    note.close("")
    with (tmp_path / "other").open("w+b") as other:
        note.set_member_troubles(["its client is closed"])
        assert other.read() == b""
