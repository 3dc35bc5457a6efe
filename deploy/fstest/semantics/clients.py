"""The client processes of the temporary mounts.

They are children of this command, so they start and end concurrently, and none outlives it.
"""

import os
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

from ....client.fuse.attach import detach
from ....client.fuse.mountinfo import mount_at
from ....fs.errors import TideError
from ...interruption import interruption
from ...local_cluster.client_start import mount_failure, start_client
from ...local_cluster.cluster_directory import Echo
from ...local_cluster.processes import last_log_line

END_MAX_S = 30
SIGNAL_AGAIN_S = 1


class ClientProcess:
    """``tidefs mount --foreground`` on ``point``. Its log is beside the mount point."""

    def __init__(self, source: str, mode: str, point: Path, cache: Path) -> None:
        self.point = point
        self._source = source
        self._arguments = [source, str(point), "--mode", mode]
        # With -o cache_dir instead, each client would scan all other caches of the user as it
        # starts, and would leave a link among them (client/wholefile/cache_dir.py).
        self._environment = {**os.environ, "XDG_CACHE_HOME": str(cache)}
        self._log = point.with_suffix(".log")
        self._process: subprocess.Popen[bytes] | None = None
        self._ready: int | None = None
        self._is_mounted = False
        self._is_ending = False

    def start(self) -> None:
        """Start the process in its own session, which the terminal's Ctrl-C does not reach."""
        with interruption.held():  # or an untracked process could mount later
            self.point.mkdir()
            self._process, self._ready = start_client(self._arguments, self._log, self._environment)
        interruption.check()

    def wait_mounted(self) -> None:
        """Wait until the mount is usable; Failure if the process exits instead."""
        assert self._process is not None
        assert self._ready is not None
        self._is_mounted = bool(os.read(self._ready, 1))
        if not self._is_mounted:
            raise mount_failure(self._source, self._process.wait(), self._log)

    def request_end(self) -> None:
        """Make the process unmount and exit. A second signal would discard unwritten data."""
        if self._process is not None and not self._is_ending:
            self._is_ending = True
            self._process.send_signal(signal.SIGINT)

    def wait_ended(self) -> bool:
        """Wait up to END_MAX_S for the process to exit. Returns whether it has."""
        if self._process is None:
            return True
        for _ in range(END_MAX_S // SIGNAL_AGAIN_S):
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(SIGNAL_AGAIN_S)
                return True
            if not self._is_mounted and mount_at(str(self.point)) is None:
                # An interpreter that is starting can drop a KeyboardInterrupt (interruption.py).
                self._process.send_signal(signal.SIGINT)
        return False

    def discard(self, echo: Echo) -> None:
        """Kill the process if it still runs, and remove its mount, mount point and log."""
        if self._process is not None and self._process.poll() is None:
            echo(f"killing the client of {self.point}: it did not stop")
            self._process.kill()
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(END_MAX_S)
        elif self._process is not None and self._is_mounted and self._process.returncode:
            echo(f"the client of {self.point} failed: {last_log_line(self._log, 0)}")
        if self._ready is not None:
            os.close(self._ready)
        if mount_at(str(self.point)) is not None:
            try:
                detach(str(self.point), lazy=True)
            except TideError as error:
                echo(error.detail)
        self._log.unlink(missing_ok=True)
        with suppress(OSError):
            self.point.rmdir()
