"""Counts the internal errors of this process, for ``tidefs status``.

An internal error is a bug in TideFS. It is logged with its exception (``exc_info``), and no
expected condition is.
"""

import logging
import os
import sys
import threading
from contextlib import suppress

from . import local_paths
from .log import OneLine
from .messages.health import InternalErrors

COPY_VARIABLE = "TIDEFS_ERROR_LOG"
"""Names an existing file to which internal errors are also appended. The tests use it, because the
logs of their processes are in many places."""

log = logging.getLogger(__name__)


class _Counter(logging.Handler):
    def __init__(self) -> None:
        super().__init__()
        self.errors: InternalErrors | None = None
        self.setFormatter(OneLine(" ".join(["tidefs", *sys.argv[1:]])))
        path = os.path.realpath("/proc/self/fd/2")
        is_file = local_paths.is_file(path, if_unknown=False)
        self._log = os.fsencode(path).decode(errors="replace") if is_file else ""

    def emit(self, record: logging.LogRecord) -> None:
        if not record.exc_info:
            return
        self.errors = InternalErrors(self.errors.count + 1 if self.errors else 1, self._log)
        if path := os.environ.get(COPY_VARIABLE):
            with suppress(OSError), open(os.open(path, os.O_WRONLY | os.O_APPEND), "wb") as copy:
                copy.write(f"{self.format(record)}\n".encode(errors="backslashreplace"))


def count_internal_errors() -> None:
    """Start counting, and log the exceptions that nothing catches. Call it after ``set_up``."""
    logging.getLogger().addHandler(_Counter())
    sys.excepthook = lambda kind, error, traceback: _uncaught("the process", error)
    threading.excepthook = lambda failure: _uncaught("a thread", failure.exc_value)
    sys.unraisablehook = lambda failure: _uncaught("a finalizer or callback", failure.exc_value)


def _uncaught(where: str, error: BaseException | None) -> None:
    if not isinstance(error, SystemExit | KeyboardInterrupt):
        log.error("%s has failed", where, exc_info=error)


def log_bug(logger: logging.Logger, text: str) -> None:
    """Log an internal error that has raised no exception."""
    try:
        raise AssertionError(text)
    except AssertionError:
        logger.exception("%s: a bug", text)


def internal_errors() -> InternalErrors | None:
    """The internal errors so far; None if there was none, or if this process does not count."""
    for handler in logging.getLogger().handlers:
        if isinstance(handler, _Counter):
            return handler.errors
    return None
