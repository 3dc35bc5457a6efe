"""The reaper: runs one program at a time, and kills the processes that each has left.

A daemon leaves its process group and its session, and can overwrite its environment. But it stays a
descendant of a subreaper, whose child it becomes when its parent exits (prctl(2),
PR_SET_CHILD_SUBREAPER). The reaper kills only its own children, whose ids cannot be reused until it
has waited for them. That needs no privilege.

Standard input is a socket to ``process_group.Reaper``. The kernel closes that socket however the
caller ends, and the reaper then kills the running program. The script imports only the standard
library, so that it starts fast.
"""

import ctypes
import marshal
import os
import select
import signal
import socket
import subprocess
from contextlib import suppress

START = b"S"
TERMINATE = b"T"
KILL = b"K"
"""The orders. START comes with two descriptors: a file with the marshalled command line and
environment, and the program's output. Its answer is the marshalled exit code, with the ids of the
processes that the reaper may not kill."""
_PR_SET_CHILD_SUBREAPER = 36
_ENDING_SIGNALS = signal.SIGHUP, signal.SIGINT, signal.SIGTERM
_NOT_EXECUTABLE = 126


def _start(request: int, output: int) -> int:
    """The program gets a session of its own, so that no signal to its group or its session hits the
    reaper. ``os.posix_spawn`` cannot start a session in a Python that was built for glibc before
    2.26 (posix_spawn(3)), such as that of conda-forge."""
    with open(request, "rb") as file:
        line, environment = marshal.load(file)
    process = subprocess.Popen(
        line,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=output,
        start_new_session=True,
    )
    process.returncode = 0  # otherwise the finalizer of Popen could take the exit status
    return process.pid


def _supervise(program: int, caller: socket.socket, signals: socket.socket) -> int:
    """Return the exit code of the program. Orphans are reaped at once, because a program may wait
    until the id of its daemon is gone."""
    watched = [caller, signals]
    while True:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if pid == program:
            return os.waitstatus_to_exitcode(status)
        if pid:
            continue
        if signals in select.select(watched, [], [])[0]:
            order = KILL if set(signals.recv(64)).intersection(_ENDING_SIGNALS) else None
        elif not (order := caller.recv(1)):
            watched.remove(caller)
        if order is None:
            continue
        try:
            os.killpg(program, signal.SIGTERM if order == TERMINATE else signal.SIGKILL)
        except PermissionError:
            return -signal.SIGKILL


def _children() -> list[int]:
    """Not every kernel has /proc/PID/task/TID/children."""
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return []
    children = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError, IndexError), open(f"/proc/{pid}/stat", "rb") as file:
            if int(file.read().rpartition(b")")[2].split()[1]) == os.getpid():
                children.append(int(pid))
    return children


def _kill_descendants() -> list[int]:
    """Kill one generation after the other. Returns the children that belong to another user."""
    protected: list[int] = []
    while children := [pid for pid in _children() if pid not in protected]:
        for pid in children:
            try:
                os.kill(pid, signal.SIGKILL)
            except PermissionError:
                protected.append(pid)
        for pid in children:
            if pid not in protected:
                os.waitpid(pid, 0)
    return [pid for pid in protected if not os.waitpid(pid, os.WNOHANG)[0]]


def _run(request: int, output: int, caller: socket.socket, signals: socket.socket) -> int:
    try:
        program = _start(request, output)
    except OSError as error:
        os.write(output, f"cannot start the program: {error.strerror}\n".encode())
        return _NOT_EXECUTABLE
    finally:
        os.close(output)
    return _supervise(program, caller, signals)


def main() -> None:
    """Serve the caller until it closes the socket."""
    if ctypes.CDLL(None).prctl(*map(ctypes.c_ulong, (_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0))):
        raise SystemExit("the kernel refuses PR_SET_CHILD_SUBREAPER")
    signals, wake_up = socket.socketpair()
    wake_up.setblocking(False)
    signal.set_wakeup_fd(wake_up.fileno(), warn_on_full_buffer=False)
    for number in (signal.SIGCHLD, *_ENDING_SIGNALS):
        signal.signal(number, lambda number, frame: None)
    with socket.socket(fileno=0) as caller, suppress(ConnectionError):
        while (order := socket.recv_fds(caller, 1, 2))[0]:
            if order[0] == START:  # any other order has crossed the end of its program
                try:
                    status = _run(order[1][0], order[1][1], caller, signals)
                finally:
                    protected = _kill_descendants()
                caller.send(marshal.dumps((status, protected)))


if __name__ == "__main__":
    main()
