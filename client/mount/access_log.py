"""The file of ``-o access_log``. A thread writes the lines, so the file cannot delay the mount.

Lines that cannot be written, or that exceed the buffer, are dropped and counted.
"""

import errno
import logging
import math
import os
import stat
from pathlib import Path

import trio

from ...fs import local_paths
from ...fs.errors import Code, TideError
from ..servers.counters import Counters

log = logging.getLogger(__name__)

BUFFER_MAX_BYTES = 4 << 20
"""The limit for lines that wait. As much again may be in the write that is in progress."""
WRITE_EVERY_S = 0.2
WARN_EVERY_S = 60
LAST_WRITE_TIMEOUT_S = 2
TOO_SLOW = "the file accepts lines too slowly"

_FLAGS = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK | os.O_NOCTTY


class AccessFile:
    """A file, FIFO or device for the log of the mount on ``point``. Its methods may block.

    Raises INVALID if the path is unusable.
    """

    def __init__(self, path: str, point: str) -> None:
        self.path = path
        real = Path(os.path.realpath(path))
        if real.is_relative_to(point):
            raise TideError(
                Code.INVALID,
                f"-o access_log: {path} is on the mount itself, which would then wait for its own"
                f" log; choose a path outside {point}",
            )
        self._name = real.name
        self._file: int | None = None
        self._directory: int | None = None
        """The file is reopened in this directory, because its path could lead into a mount."""
        self._ends_within_line = False
        try:
            self._directory = os.open(real.parent, os.O_PATH | os.O_DIRECTORY)
            if not local_paths.is_fifo(real):  # the reader of a FIFO may come later
                self._open(path, _FLAGS)
            elif not os.access(real, os.W_OK):
                raise OSError(errno.EACCES, os.strerror(errno.EACCES))
        except OSError as error:
            self.close()
            raise TideError(
                Code.INVALID,
                f"-o access_log: {path} cannot be opened ({error.strerror}); choose a writable file"
                " in an existing directory",
            ) from None

    def append(self, lines: bytes) -> tuple[int, str]:
        """Write lines. Returns the number of lines that were not written, and the reason."""
        written = 0
        try:
            file = self._current()
            if self._ends_within_line:
                os.write(file, b"\n")
                self._ends_within_line = False
            while written < len(lines):
                written += os.write(file, memoryview(lines)[written:])
                self._ends_within_line = not lines.endswith(b"\n", 0, written)
        except OSError as error:
            has_no_reader = error.errno in (errno.ENXIO, errno.EPIPE)  # fifo(7)
            reason = "the FIFO has no reader" if has_no_reader else str(error.strerror)
            return lines.count(b"\n", written), reason
        return 0, ""

    def _current(self) -> int:
        """The descriptor to write to. A file that was renamed or removed is created again."""
        if self._file is not None and not self._is_rotated(self._file):
            return self._file
        return self._open(self._name, _FLAGS | os.O_NOFOLLOW)

    def _is_rotated(self, file: int) -> bool:
        opened = os.fstat(file)
        if not stat.S_ISREG(opened.st_mode):
            return False
        try:
            return not os.path.samestat(opened, os.lstat(self._name, dir_fd=self._directory))
        except FileNotFoundError:
            return True

    def _open(self, name: str, flags: int) -> int:
        file = os.open(name, flags, 0o600, dir_fd=self._directory)
        os.set_blocking(file, True)
        if self._file is not None:
            os.close(self._file)
        self._file = file
        self._ends_within_line = False
        return file

    def close(self) -> None:
        """Close the file."""
        for descriptor in (self._file, self._directory):
            if descriptor is not None:
                os.close(descriptor)


class AccessLog:
    """Buffers lines for a file, and counts the lost ones in ``counters``."""

    def __init__(self, file: AccessFile, counters: Counters) -> None:
        self._file = file
        self._counters = counters
        self._buffer = bytearray()
        self._writing = b""
        self._ending = trio.Event()
        self._next_warning_s = -math.inf

    def add(self, line: str) -> None:
        """Add a line, which ends with a newline. Never blocks."""
        if len(self._buffer) < BUFFER_MAX_BYTES:
            self._buffer += line.encode()
        else:
            self._lose(1, TOO_SLOW)

    async def write_forever(self) -> None:
        """Write the lines until cancelled, and then the remaining ones."""
        writing = trio.CancelScope(shield=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write_until_end, writing)
            try:
                await trio.sleep_forever()
            finally:
                self._ending.set()
                writing.deadline = trio.current_time() + LAST_WRITE_TIMEOUT_S

    def write_rest(self) -> None:
        """Write the buffered lines now, because the process exits without running its tasks."""
        self._file.append(bytes(self._buffer))

    async def _write_until_end(self, scope: trio.CancelScope) -> None:
        with scope:
            while self._buffer or not self._ending.is_set():
                with trio.move_on_after(WRITE_EVERY_S):
                    await self._ending.wait()
                if self._buffer:
                    await self._write()
            self._file.close()  # not after a timeout, when the thread still uses the file
        self._lose((self._writing + self._buffer).count(b"\n"), TOO_SLOW)
        if lost := self._counters.access_log_lost_lines:
            log.warning("access log %s: %d lines were lost in total", self._file.path, lost)

    async def _write(self) -> None:
        self._writing = bytes(self._buffer)
        self._buffer = bytearray()
        lost, reason = await trio.to_thread.run_sync(
            self._file.append, self._writing, abandon_on_cancel=True
        )
        self._writing = b""
        self._lose(lost, reason)

    def _lose(self, lines: int, reason: str) -> None:
        self._counters.access_log_lost_lines += lines
        if lines and trio.current_time() >= self._next_warning_s:
            self._next_warning_s = trio.current_time() + WARN_EVERY_S
            lost = self._counters.access_log_lost_lines
            log.warning("access log %s: %s; lines lost so far: %d", self._file.path, reason, lost)
