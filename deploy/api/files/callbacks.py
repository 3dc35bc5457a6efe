"""A second thread, for code that may wait for the client's thread, such as a log handler that
writes to the cluster."""

import logging
import threading
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue

log = logging.getLogger(__name__)

RECORDS_MAX = 1_000
"""Further log records are dropped while a handler blocks."""
JOIN_TIMEOUT_S = 1.0
"""The caller of ``join`` may hold a lock for which a handler waits."""

_diverted = threading.local()


class Callbacks:
    """Runs functions one after another."""

    def __init__(self) -> None:
        self._queue: SimpleQueue[Callable[[], object] | None] = SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="tidefs-callbacks", daemon=True)
        self._thread.start()

    def add(self, function: Callable[[], object] | None) -> None:
        """Queue a function; None ends the thread. This never blocks, even in a finalizer."""
        self._queue.put(function)

    def join(self) -> None:
        """Wait briefly for the end of the thread."""
        if threading.current_thread() is not self._thread:
            self._thread.join(JOIN_TIMEOUT_S)

    def divert_logging(self) -> None:
        """Handle here what the calling thread logs. Loggers do not inherit filters."""
        _diverted.queue = self._queue
        for name, logger in list(logging.root.manager.loggerDict.items()):
            if name.startswith("tidefs.") and isinstance(logger, logging.Logger):
                logger.filters = [_divert, *(one for one in logger.filters if one is not _divert)]

    def _run(self) -> None:
        while function := self._queue.get():
            try:
                function()
            except Exception as error:
                log.error("tidefs: %r", error)
            del function  # it may refer to the connection


def _divert(record: logging.LogRecord) -> bool:
    queue = getattr(_diverted, "queue", None)
    if queue is not None and queue.qsize() < RECORDS_MAX:
        queue.put(partial(_handle, record))
    return queue is None


def _handle(record: logging.LogRecord) -> None:
    logging.getLogger(record.name).handle(record)
