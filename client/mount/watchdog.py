"""Aborts the FUSE connection of a mount when its client has died.

A thread that sends a notification about a name waits for processes that are busy in the directory,
and those may be waiting for a reply from the client. After kill -9 this is a deadlock: the thread
cannot die while it waits, and the kernel keeps the connection while the thread lives. Every process
that accesses the mount then hangs too. So a separate process waits for the death of the client's
main thread (PR_SET_PDEATHSIG in prctl(2)), and then aborts the connection.

This file is also that process's program, so it imports nothing from TideFS.
"""

import ctypes
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

CONNECTIONS = Path("/sys/fs/fuse/connections")
PR_SET_PDEATHSIG = 1  # linux/prctl.h
MNT_FORCE = 1  # umount2(2)
UMOUNT_NOFOLLOW = 8


@contextmanager
def watchdog(point: str, connection: int) -> Iterator[None]:
    """Within this context, the mount on ``point`` cannot outlive this process. Call it from the
    main thread.

    ``connection`` is the minor number of the mount's device.
    """
    program = [sys.executable, "-I", "-S", __file__, str(os.getpid()), point, str(connection)]
    nothing = subprocess.DEVNULL
    # In a session of its own, so that Ctrl-C does not end it.
    waiting = subprocess.Popen(
        program, stdin=nothing, stdout=nothing, stderr=nothing, cwd="/", start_new_session=True
    )
    try:
        yield
    finally:
        waiting.kill()
        waiting.wait()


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
    if point in _points(connection):  # else another mount may have its number
        abort(point, connection)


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
