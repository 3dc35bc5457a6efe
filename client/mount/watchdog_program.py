"""The program of `watchdog.py`. It imports nothing from TideFS."""

import ctypes
import os
import select
import signal
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

CONNECTIONS = Path("/sys/fs/fuse/connections")
PR_SET_PDEATHSIG = 1  # linux/prctl.h
MNT_FORCE = 1  # umount2(2)
UMOUNT_NOFOLLOW = 8


def abort(point: str, connection: int) -> None:
    """Abort a connection, so that all further calls on the mount fail. It stays mounted."""
    try:
        (CONNECTIONS / str(connection) / "abort").write_text("1")
    except OSError:  # fusectl is not mounted, as in some containers
        with suppress(OSError):
            used = os.open(point, os.O_PATH | os.O_NOFOLLOW)  # a busy mount stays mounted
            ctypes.CDLL(None).umount2(os.fsencode(point), MNT_FORCE | UMOUNT_NOFOLLOW)
            os.close(used)


def _watch(client: int, point: str, connection: int) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGUSR1)
    if not _is_dead(client):
        signal.sigwait([signal.SIGUSR1])
    is_armed = select.select([sys.stdin], [], [], 0)[0] and os.read(sys.stdin.fileno(), 1)
    # A new mount can have the number and the point of a connection that has ended. It ends with the
    # last thread of the client, which closes /dev/fuse.
    if is_armed and point in _points(connection) and _has_other_threads(client):
        abort(point, connection)


def _has_other_threads(client: int) -> bool:
    """A dead main thread stays listed until the process is reaped (proc_pid_task(5))."""
    try:
        return len(os.listdir(f"/proc/{client}/task")) > 1
    except OSError:
        return False


def _is_dead(client: int) -> bool:
    """Whether the client, or its main thread, died before the kernel could send the signal."""
    try:
        return Path(f"/proc/{client}/stat").read_bytes().rpartition(b")")[2].split()[0] == b"Z"
    except OSError:
        return True


def _points(connection: int) -> Iterator[str]:
    """The mount points of a connection (proc_pid_mountinfo(5))."""
    for line in Path("/proc/self/mountinfo").read_bytes().removesuffix(b"\n").split(b"\n"):
        fields = line.split(b" ")
        if fields[2] == b"0:%d" % connection:
            yield os.fsdecode(fields[4].decode("unicode_escape").encode("latin-1"))


if __name__ == "__main__":
    _watch(int(sys.argv[1]), sys.argv[2], int(sys.argv[3]))
