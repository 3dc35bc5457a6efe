"""A server or a client as the target of faults: its process and its log."""

import os
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

import trio

from ....fs import linux
from ...local_cluster.processes import last_log_line
from .layout import LOG
from .marked import has_ended

TRACEBACK = b"Traceback (most recent call last)"
TRACEBACK_LINES = 40
LOG_MAX_BYTES = 8 << 20
STOP_POLL_S = 0.005


class Process:
    """The successive processes of one server or client, which run in ``directory``."""

    def __init__(self, name: str, directory: Path) -> None:
        self.name = name
        self.directory = directory
        self.log = directory / LOG
        self._descriptor: int | None = None
        self._child: subprocess.Popen[bytes] | None = None
        self._scanned_bytes = self.log.stat().st_size if self.log.exists() else 0
        self._crash = ""
        self._pid = 0

    def follow(self, pid: int, child: subprocess.Popen[bytes] | None = None) -> None:
        """Record the process that now runs. ``child``: given if this process has started it."""
        self.close()
        self._pid, self._child = pid, child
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
            threads = [one.read_text() for one in Path(f"/proc/{self._pid}/task").glob("*/stat")]
        except OSError:
            return False
        return all(thread.rpartition(")")[2].split()[0] in "TtZX" for thread in threads)

    async def kill(self) -> None:
        """Send SIGKILL, and wait until the process has exited. That does not count as a crash."""
        self.crash()
        self.signal(signal.SIGKILL)
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            try:
                await trio.lowlevel.wait_readable(descriptor)
            finally:
                os.close(descriptor)
                self.close()

    def crash(self) -> str:
        """Describe the first exit that no fault has caused; empty if there was none."""
        if not self._crash and self._descriptor is not None and not self.is_running:
            code = None if self._child is None else self._child.poll()
            status = "" if code is None else f" with status {code}"
            self._crash = f"{self.name} has exited{status}: {last_log_line(self.log, 0)}"
        return self._crash

    def traceback(self) -> str:
        """Describe the first traceback that was logged since the last call; empty if none was."""
        try:
            with self.log.open("rb") as file:
                file.seek(self._scanned_bytes)
                text = file.read()
        except OSError:
            return ""
        self._scanned_bytes += len(text)
        before, found, after = text.partition(TRACEBACK)
        if not found:
            return ""
        lines = [*before.splitlines()[-2:-1], *(found + after).splitlines()[:TRACEBACK_LINES]]
        excerpt = b"\n".join(lines).decode(errors="replace")
        return f"{self.name} has logged a traceback:\n{excerpt}"

    def rotate_log(self) -> None:
        """Move a long log, which ``traceback`` has just scanned, to ``log.1``."""
        if self._scanned_bytes > LOG_MAX_BYTES:
            self.log.with_suffix(".1").write_bytes(self.log.read_bytes())
            os.truncate(self.log, 0)  # the process appends
            self._scanned_bytes = 0
