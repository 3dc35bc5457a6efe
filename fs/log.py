"""Logging: one line per record; set up once by each process."""

import logging
import sys

from .errors import Code, TideError

LEVELS = ("debug", "info", "warning", "error")
FORMAT = "%(asctime)s.%(msecs)03d %(levelname)-7s %(name)s: %(message)s"


class OneLine(logging.Formatter):
    """Formats a record as one line. The lines of a traceback follow, indented."""

    def __init__(self, who: str) -> None:
        super().__init__(f"{who} {FORMAT}" if who else FORMAT, datefmt="%Y-%m-%d %H:%M:%S")

    def format(self, record: logging.LogRecord) -> str:
        return super().format(record).replace("\n", "\n    ")


def set_up(level: str = "info") -> None:
    """Write records at or above ``level`` to stderr. Raises BAD_CONFIG unless it is in LEVELS."""
    if level not in LEVELS:
        raise TideError(
            Code.BAD_CONFIG, f"{level!r} is not a log level (there are {', '.join(LEVELS)})"
        )
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(OneLine(""))
    root = logging.getLogger()
    for old in list(root.handlers):
        root.removeHandler(old)
    root.addHandler(handler)
    root.setLevel(level.upper())


WARNING_KEYS_MAX = 1_000


class WarningLimiter:
    """Logs one warning per key until the key recovers, so that an outage does not flood the log.

    Beyond WARNING_KEYS_MAX keys the oldest is evicted, so a peer that invents keys cannot exhaust
    memory.
    """

    def __init__(self, logger: logging.Logger) -> None:
        self._logger = logger
        self._warned: dict[str, None] = {}

    def warn(self, key: str, message: str, *arguments: object) -> None:
        """Log a warning for ``key``, unless one was logged since its last recovery."""
        if key not in self._warned:
            if len(self._warned) >= WARNING_KEYS_MAX:
                del self._warned[next(iter(self._warned))]
            self._warned[key] = None
            self._logger.warning(message, *arguments)

    def recovered(self, key: str, message: str, *arguments: object) -> None:
        """Log the recovery of ``key``, if a warning was logged for it."""
        if key in self._warned:
            del self._warned[key]
            self._logger.info(message, *arguments)
