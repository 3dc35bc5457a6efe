"""Turns Ctrl-C, SIGTERM and SIGHUP into KeyboardInterrupt, so that a command can clean up.

Python drops an exception that a signal handler raises in a destructor or a fork hook
(``sys.unraisablehook``), so an interruption is also recorded, and ``check`` raises it.
"""

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Interruption:
    """Whether the user has interrupted the command."""

    def __init__(self) -> None:
        self._noted = False
        self._is_deferred = False

    def check(self) -> None:
        """Raise KeyboardInterrupt if there was an interruption."""
        if self._noted:
            raise KeyboardInterrupt

    @contextmanager
    def caught(self) -> Iterator[None]:
        """Install the signal handlers for the duration of the block. Main thread only."""

        def interrupt(number: int, frame: FrameType | None) -> None:
            self._noted = True
            if not self._is_deferred:
                raise KeyboardInterrupt

        before = [signal.signal(number, interrupt) for number in SIGNALS]
        try:
            yield
            self.check()
        finally:
            for number, handler in zip(SIGNALS, before, strict=True):
                signal.signal(number, handler)
            self._noted = False

    @contextmanager
    def deferred(self) -> Iterator[None]:
        """Defer interruptions during the block; ``check`` raises them afterwards."""
        self._is_deferred = True
        try:
            yield
        finally:
            self._is_deferred = False


interruption = Interruption()
"""A single instance, because signal handlers are process-wide."""
