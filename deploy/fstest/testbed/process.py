"""A server or a client as the target of faults: its process and its log."""

import os
import re
import select
import signal
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import trio

from ....fs import linux, local_paths
from ...local_cluster.processes import last_log_line
from .layout import LOG
from .recordings import remove_ended

TRACEBACK = re.compile(rb"Traceback \(most recent call last\).*(?:\n .*)*(?:\n[^\d\n].*)?")
"""The indented lines, and a further one with the exception. The next record begins with a date."""
TRACEBACK_END_LINES = 25
LOG_MAX_BYTES = 8 << 20
STOP_POLL_S = 0.005
ENDED_RINGS_MAX = 6
NOT_RUNNING = {
    psutil.STATUS_STOPPED,
    psutil.STATUS_TRACING_STOP,
    psutil.STATUS_ZOMBIE,
    psutil.STATUS_DEAD,
}


class Process:
    """The successive processes of one server or client, which run in ``directory``."""

    def __init__(self, name: str, directory: Path) -> None:
        self.name = name
        self.directory = directory
        self.log = directory / LOG
        self._descriptor: int | None = None
        self._child: subprocess.Popen[bytes] | None = None
        self._scanned_bytes = 0
        self._crash = self._traceback = ""
        self._pid = 0

    def skip_log(self) -> None:
        """Ignore what was logged before the test."""
        self._scanned_bytes = self.log.stat().st_size if local_paths.exists(self.log) else 0

    def follow(self, pid: int, child: subprocess.Popen[bytes] | None = None) -> None:
        """Record the process that now runs. ``child``: given if this process has started it."""
        self.close()
        self._pid = pid
        self._child = child
        remove_ended(self.directory, pid, ENDED_RINGS_MAX)
        with suppress(ProcessLookupError):
            self._descriptor = linux.pidfd_open(pid)

    def close(self) -> None:
        """Forget the process."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None
        if self._child is not None:
            self._child.poll()

    @property
    def is_running(self) -> bool:
        """Whether the process exists, even if it is paused."""
        return self._descriptor is not None and not has_ended(self._descriptor)

    @property
    def exit_code(self) -> int | None:
        """None while the process runs, and if another process has started it."""
        return None if self._child is None else self._child.poll()

    def signal(self, number: signal.Signals) -> None:
        """Send a signal, unless the process has exited."""
        if self._descriptor is not None:
            with suppress(ProcessLookupError):
                linux.pidfd_send_signal(self._descriptor, number)

    async def pause(self) -> None:
        """Send SIGSTOP, and wait until all threads have stopped."""
        self.signal(signal.SIGSTOP)
        while self.is_running and not self._has_stopped():  # noqa: ASYNC110
            await trio.sleep(STOP_POLL_S)

    def _has_stopped(self) -> bool:
        try:
            threads = psutil.Process(self._pid).threads()
            return all(psutil.Process(thread.id).status() in NOT_RUNNING for thread in threads)
        except psutil.Error:
            return False

    async def kill(self) -> None:
        """Send SIGKILL, and wait until the process has exited. That does not count as a crash."""
        self.crash()
        self.signal(signal.SIGKILL)
        descriptor = self._descriptor
        self._descriptor = None
        if descriptor is not None:
            try:
                await trio.lowlevel.wait_readable(descriptor)
            finally:
                os.close(descriptor)
                self.close()

    def crash(self) -> str:
        """Describe the first exit that no fault has caused; empty if there was none."""
        if not self._crash and self._descriptor is not None and not self.is_running:
            status = "" if self.exit_code is None else f" with status {self.exit_code}"
            self._crash = f"{self.name} has exited{status}: {last_log_line(self.log, 0)}"
        return self._crash

    def traceback(self) -> str:
        """Describe the first traceback that was logged during the test; empty if none was."""
        if not self._traceback:
            with suppress(FileNotFoundError), self.log.open("rb") as file:
                file.seek(self._scanned_bytes)
                text = file.read()
                self._scanned_bytes += text.rfind(b"\n") + 1  # the last line may be incomplete
                if found := next(tracebacks_in(text), ""):
                    self._traceback = f"{self.name} has logged a traceback:\n{found}"
        return self._traceback

    async def trim(self) -> None:
        """Between rounds: remove the rings of ended processes, and move a long log to ``log.1``."""
        remove_ended(self.directory, self._pid)
        if self._scanned_bytes > LOG_MAX_BYTES:
            try:
                await self.pause()  # a line that is logged meanwhile would be lost
                self.traceback()
                self.log.with_suffix(".1").write_bytes(self.log.read_bytes())
                os.truncate(self.log, 0)  # the process appends
                self._scanned_bytes = 0
            finally:
                self.signal(signal.SIGCONT)


def tracebacks_in(log: bytes) -> Iterator[str]:
    """Each traceback in a log, with the line before it. A long one lacks its middle."""
    for found in TRACEBACK.finditer(log):
        start = log.rfind(b"\n", 0, max(0, log.rfind(b"\n", 0, found.start()))) + 1
        lines = log[start : found.end()].decode(errors="replace").splitlines()
        if len(lines) > 2 * TRACEBACK_END_LINES:
            lines[TRACEBACK_END_LINES:-TRACEBACK_END_LINES] = ["    ..."]
        yield "\n".join(lines)


def has_ended(descriptor: int, timeout_s: float = 0) -> bool:
    """Whether the process of a pidfd_open(2) descriptor exits within the timeout."""
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(max(0, timeout_s) * 1000))
