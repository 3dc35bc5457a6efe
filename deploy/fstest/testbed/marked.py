"""Finds and ends the processes of one test, which inherit a marker in their environment."""

import os
import select
import signal
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

from ....client.fuse.attach import process_ids
from ....fs import linux
from .time_source import now_s


class MarkedProcesses:
    """The processes with the environment variable ``marker``, and the others in their sessions:
    a program can overwrite its environment. In ``own_session``, that of the user's shell, only the
    marker counts. ``is_exempt``: whether a process must be left alone in any case."""

    def __init__(self, marker: str, own_session: int, is_exempt: Callable[[int], bool]) -> None:
        self._entry = f"{marker}=".encode()
        self._own_session = own_session
        self._is_exempt = is_exempt
        self._sessions: set[int | None] = set()
        self._dying: dict[int, int] = {}
        self.killed: set[int] = set()

    def kill(self, spared_sessions: Iterable[int] = ()) -> None:
        """Send SIGKILL to all of them."""
        spared = {*spared_sessions}
        self._sessions.update(_session_of(pid) for pid in process_ids() if self._is_marked(pid))
        self._sessions -= {self._own_session, None}
        for pid in process_ids():
            if pid not in self._dying and self._is_doomed(pid, spared):
                self._kill(pid, spared)

    def _is_doomed(self, pid: int, spared: set[int]) -> bool:
        session = _session_of(pid)
        is_ours = session in self._sessions or self._is_marked(pid)
        return is_ours and session not in spared and not self._is_exempt(pid)

    def _is_marked(self, pid: int) -> bool:
        try:
            entries = Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
        except OSError:
            return False  # the process has exited, or belongs to another user
        return any(entry.startswith(self._entry) for entry in entries)

    def _kill(self, pid: int, spared: set[int]) -> None:
        try:
            descriptor = linux.pidfd_open(pid)
        except ProcessLookupError:
            return
        self.killed.add(pid)
        if not self._is_doomed(pid, spared):  # the process id has been reused
            os.close(descriptor)
            return
        self._dying[pid] = descriptor
        with suppress(OSError):
            linux.pidfd_send_signal(descriptor, signal.SIGKILL)

    def wait(self, timeout_s: float) -> list[int]:
        """Wait for the killed processes to exit, and return those that have not."""
        deadline_s = now_s() + timeout_s
        for pid, descriptor in [*self._dying.items()]:
            if has_ended(descriptor, deadline_s - now_s()):
                os.close(self._dying.pop(pid))
        return [*self._dying]


def _session_of(pid: int) -> int | None:
    try:
        return os.getsid(pid)
    except OSError:
        return None


def has_ended(descriptor: int, timeout_s: float = 0) -> bool:
    """Whether the process of a pidfd_open(2) descriptor exits within the timeout."""
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(max(0, timeout_s) * 1000))
