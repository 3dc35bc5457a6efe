"""The system calls behave the same through CPython and through ctypes."""

import errno
import importlib.util
import os
import select
import signal
import socket
import subprocess

import pytest
from tidefs.fs import linux as installed

MISSING = {
    os: ["RWF_NOWAIT", "copy_file_range", "pidfd_open"],
    signal: ["pidfd_send_signal"],
}


@pytest.fixture(params=["this build", "glibc 2.17"])
def linux(request, monkeypatch):
    """A new instance of the module, loaded as on that build of CPython."""
    if request.param == "glibc 2.17":
        for module, names in MISSING.items():
            for name in names:
                monkeypatch.delattr(module, name, raising=False)
    loaded = importlib.util.module_from_spec(installed.__spec__)
    installed.__spec__.loader.exec_module(loaded)
    return loaded


def test_a_process_is_signalled_and_awaited_by_its_descriptor(linux):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        descriptor = linux.pidfd_open(process.pid)
        assert not os.get_inheritable(descriptor)
        assert select.select([descriptor], [], [], 0)[0] == []
        linux.pidfd_send_signal(descriptor, signal.SIGTERM)
        assert select.select([descriptor], [], [])[0] == [descriptor]
    assert process.returncode == -signal.SIGTERM
    with pytest.raises(ProcessLookupError):
        linux.pidfd_send_signal(descriptor, signal.SIGTERM)
    os.close(descriptor)
    with pytest.raises(ProcessLookupError):
        linux.pidfd_open(2**31 - 1)


def test_a_range_is_copied_at_the_file_positions_or_at_offsets(linux, tmp_path):
    (tmp_path / "source").write_bytes(b"0123456789")
    with (tmp_path / "source").open("rb", 0) as source, (tmp_path / "target").open("wb", 0) as to:
        assert linux.copy_file_range(source.fileno(), to.fileno(), 4) == 4
        assert linux.copy_file_range(source.fileno(), to.fileno(), 1 << 33, 8, 6) == 2
        assert (source.tell(), to.tell()) == (4, 4)
        with pytest.raises(OSError, match=os.strerror(errno.EBADF)):
            linux.copy_file_range(to.fileno(), source.fileno(), 1)
    assert (tmp_path / "target").read_bytes() == b"0123" + bytes(2) + b"89"


def test_a_read_that_must_not_wait_returns_what_is_ready(linux):
    """A socket supports RWF_NOWAIT on every kernel; some file systems do not."""
    reader, writer = socket.socketpair()
    with reader, writer:
        buffer = memoryview(bytearray(b"......"))
        with pytest.raises(BlockingIOError):
            linux.pread_nowait(reader.fileno(), buffer, -1)
        writer.send(b"abcdef")
        assert linux.pread_nowait(reader.fileno(), buffer[1:4], -1) == 3
        assert bytes(buffer) == b".abc.."


def test_a_cached_page_is_read_beyond_4_gib(linux, tmp_path):
    with (tmp_path / "file").open("w+b", 0) as file:
        os.pwrite(file.fileno(), b"cached", 5 << 30)
        buffer = memoryview(bytearray(8))
        try:
            count = linux.pread_nowait(file.fileno(), buffer, 5 << 30)
        except OSError as error:
            if error.errno != errno.EOPNOTSUPP:
                raise
            pytest.skip("the temporary directory does not support RWF_NOWAIT")
        assert buffer[:count] == b"cached"
