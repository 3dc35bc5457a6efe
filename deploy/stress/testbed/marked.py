"""Finds and ends the processes of one stress test, which inherit a marker in their environment."""

import os
import select
import signal
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

from ....client.fuse.attach import process_ids
from ....fs import linux
from ..time_source import now_s


class MarkedProcesses:
    """The processes with the environment variable ``marker``, and the others in their sessions:
    a program can overwrite its environment. In ``own_session``, that of the user's shell, only the
    marker counts. ``is_exempt``: whether a process must be left alone in any case."""

    def __init__(self, marker: str, own_session: int, is_exempt: Callable[[int], bool]) -> None:
        self._entry = f"{marker}=".encode()
        self._own_session = own_session
        self._is_exempt = is_exempt
        self._dying: dict[int, int] = {}
        self.killed: set[int] = set()

    def kill(self, spared_sessions: Iterable[int] = ()) -> None:
        """Send SIGKILL to all of them."""
        sessions = {}
        for pid in process_ids():
            with suppress(OSError):
                sessions[pid] = os.getsid(pid)
        marked = set(filter(self._is_marked, sessions))
        doomed = {sessions[pid] for pid in marked} - {self._own_session}
        spared = {*spared_sessions}
        for pid, session in sessions.items():
            if (pid in marked or session in doomed) and session not in spared:
                self._kill(pid, session)

    def _is_marked(self, pid: int) -> bool:
        try:
            entries = Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
        except OSError:
            return False  # the process has exited, or belongs to another user
        return any(entry.startswith(self._entry) for entry in entries)

    def _kill(self, pid: int, session: int) -> None:
        if pid in self._dying or self._is_exempt(pid):
            return
        try:
            descriptor = linux.pidfd_open(pid)
        except ProcessLookupError:
            return
        self._dying[pid] = descriptor
        self.killed.add(pid)
        with suppress(OSError):
            if os.getsid(pid) == session:  # or the process id has been reused
                linux.pidfd_send_signal(descriptor, signal.SIGKILL)

    def wait(self, timeout_s: float) -> list[int]:
        """Wait for the killed processes to exit, and return those that have not."""
        deadline_s = now_s() + timeout_s
        for pid, descriptor in [*self._dying.items()]:
            if has_ended(descriptor, deadline_s - now_s()):
                os.close(self._dying.pop(pid))
        return [*self._dying]


def has_ended(descriptor: int, timeout_s: float = 0) -> bool:
    """Whether the process of a pidfd_open(2) descriptor exits within the timeout."""
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(max(0, timeout_s) * 1000))
