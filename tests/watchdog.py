"""A watchdog process for pytest: it aborts the mounts of a hung test, and then kills pytest.

A thread that blocks on a mount whose servers are down cannot be interrupted, even by kill -9,
because FUSE waits for any request that the client has read. Aborting the connection makes the call,
and thus the test, fail with ENOTCONN. The watchdog is a separate process, because a thread would
not run while another thread blocks in a page fault, or while pytest holds the GIL.

Standard input carries one JSON object per line. The key ``folder`` names the directory that
contains the mounts. ``test`` and ``limit_s`` announce a test and its time limit; an empty ``test``
means that none is running. At end of input, the watchdog aborts any mounts that failed tests have
left, and exits. Otherwise pytest could not exit while one of its threads waits for a mount that
pytest itself serves.
"""

import json
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from tidefs.client.mount.watchdog_program import abort
from tidefs.fs import linux

CUT_AFTER_S = 2.0
"""The delay past the limit, which lets pytest-timeout report an interruptible test first."""
CLEAR_MAX_S = 150.0
"""The time that a test has for cleanup after its mounts are aborted."""
LAST_WORDS_S = 10.0


def fuse_mounts(directory: Path) -> Iterator[tuple[Path, int]]:
    """FUSE mounts below a directory, the innermost first, with the numbers of their connections.

    They are read from the kernel's list (proc_pid_mountinfo(5)); no mount is touched.
    """
    for line in reversed(Path("/proc/self/mountinfo").read_text().splitlines()):
        fields, _, filesystem = line.partition(" - ")
        _, _, device, _, escaped, *_ = fields.split()
        point = Path(escaped.encode().decode("unicode_escape"))
        if filesystem.startswith("fuse") and point.is_relative_to(directory):
            yield point, int(device.partition(":")[2])


def cut_off(directory: Path) -> list[Path]:
    """Abort all FUSE connections below a directory, so that every call on them fails.

    The mounts are not removed. Returns their mount points.
    """
    points = []
    for point, connection in fuse_mounts(directory):
        points.append(point)
        abort(str(point), connection)
    return points


class Watch:
    """The pytest side: starts the watchdog, and notifies it of each test."""

    def __init__(self) -> None:
        self._process = subprocess.Popen([sys.executable, __file__], stdin=subprocess.PIPE)

    def mounts_are_below(self, directory: Path) -> None:
        """Set the directory whose mounts are aborted on a timeout."""
        self._tell({"folder": str(directory.resolve())})

    def begins(self, test: str, limit_s: float) -> None:
        """Announce a test. The limit includes setup and teardown."""
        self._tell({"test": test, "limit_s": limit_s})

    def is_over(self) -> None:
        """Announce that no test is running."""
        self._tell({"test": ""})

    def close(self) -> None:
        """Stop the watchdog."""
        assert self._process.stdin is not None
        with suppress(OSError):
            self._process.stdin.close()
        self._process.wait()

    def _tell(self, what: dict[str, object]) -> None:
        assert self._process.stdin is not None
        with suppress(OSError):  # if the watchdog was killed, the tests continue without it
            self._process.stdin.write(json.dumps(what).encode() + b"\n")
            self._process.stdin.flush()


class Watchdog:
    """The process that watches ``parent``."""

    def __init__(self, parent: int) -> None:
        self._parent = parent
        self._pidfd = linux.pidfd_open(parent)
        self._directory: Path | None = None
        self._test = ""
        self._began_s = 0.0
        self._deadline_s = float("inf")
        self._was_cut = False

    def run(self) -> None:
        """Watch until the input ends or the parent exits."""
        woken, waker = os.pipe()
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda *_: os.write(waker, b"!"))
        unread = b""
        while True:
            left_s = self._deadline_s - time.monotonic()
            wait_s = None if left_s == float("inf") else max(0.0, left_s)
            ready, _, _ = select.select([0, woken, self._pidfd], [], [], wait_s)
            if 0 in ready:
                said = os.read(0, 65_536)
                if not said:
                    if self._directory is not None:
                        cut_off(self._directory)
                    return
                *lines, unread = (unread + said).split(b"\n")
                for line in lines:
                    self._hear(json.loads(line))
            elif woken in ready:
                os.read(woken, 1)
                if self._test and not self._was_cut:
                    self._cut("was interrupted")
            elif self._pidfd in ready:
                return
            elif self._was_cut:
                self._end_parent()
                return
            else:
                self._cut("takes too long")

    def _hear(self, said: dict[str, str | float]) -> None:
        if "folder" in said:
            self._directory = Path(str(said["folder"]))
            return
        self._test, self._was_cut = str(said["test"]), False
        self._began_s = time.monotonic()
        limit_s = float(said.get("limit_s", "inf"))
        self._deadline_s = self._began_s + limit_s + CUT_AFTER_S

    def _cut(self, why: str) -> None:
        points = cut_off(self._directory) if self._directory is not None else []
        self._say(why + "".join(f"; {point} is cut off" for point in points))
        self._was_cut = True
        self._deadline_s = time.monotonic() + CLEAR_MAX_S

    def _end_parent(self) -> None:
        """Kill the parent. SIGABRT first makes pytest's faulthandler dump every thread."""
        if self._directory is not None:
            cut_off(self._directory)
        self._say("does not end: the tests are ended, and stop here")
        for number in (signal.SIGABRT, signal.SIGKILL):
            with suppress(ProcessLookupError):
                linux.pidfd_send_signal(self._pidfd, number)
            if select.select([self._pidfd], [], [], LAST_WORDS_S)[0]:
                return

    def _say(self, what: str) -> None:
        passed_s = time.monotonic() - self._began_s
        sys.stderr.write(f"\nwatchdog: {self._test} ({passed_s:.0f} s) {what}\n")
        sys.stderr.flush()


if __name__ == "__main__":
    Watchdog(os.getppid()).run()
