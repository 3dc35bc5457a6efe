"""Bounds the log file that a command has opened for a server or a mount.

Any other standard error output, such as the journal of systemd, belongs to its owner.
"""

import logging
import os
import stat
from contextlib import suppress

from ..limits import LOG_FILE_MAX_BYTES

PATH_VARIABLE = "TIDEFS_LOG_FILE"
"""The absolute path of the file to which the standard output and error of the process go."""
PREVIOUS_SUFFIX = ".1"
_STDOUT = 1
_STDERR = 2


class _Rotation(logging.Handler):
    def __init__(self, path: str) -> None:
        super().__init__()
        self._path = path

    def emit(self, record: logging.LogRecord) -> None:
        # After a failure, as on a full disk, the old file continues, and the next record retries.
        with suppress(OSError):
            written = os.fstat(_STDERR)
            if written.st_size >= LOG_FILE_MAX_BYTES:
                self._rotate(written)

    def _rotate(self, written: os.stat_result) -> None:
        # During a takeover two processes share the file, and the other one may have renamed it.
        with suppress(FileNotFoundError):
            if os.path.samestat(written, os.lstat(self._path)):
                os.replace(self._path, self._path + PREVIOUS_SUFFIX)
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW
        new = os.open(self._path, flags, stat.S_IMODE(written.st_mode))
        try:
            os.dup2(new, _STDOUT)
            os.dup2(new, _STDERR)
        finally:
            os.close(new)


def rotate_log_file() -> None:
    """Rename the log file whenever it is full, and begin a new one. Call it after ``set_up``."""
    # Child processes must not inherit the variable: their output may go elsewhere.
    if path := os.environ.pop(PATH_VARIABLE, ""):
        logging.getLogger().addHandler(_Rotation(path))
