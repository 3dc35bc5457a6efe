"""Tells the user what a command waits for: at once, or only if the command takes long."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

_lock = threading.Lock()
_is_quiet = threading.Event()
_postponed: list[tuple[Callable[[str], None], str]] = []


def report_wait(echo: Callable[[str], None], text: str) -> None:
    """Pass the description of a wait to ``echo``."""
    with _lock:
        if _is_quiet.is_set():
            _postponed[:] = [(echo, text)]
        else:
            echo(text)


@contextmanager
def quiet_for(duration_ms: int) -> Iterator[None]:
    """Report no wait until the block has run that long; then the latest one, and all new ones."""
    timer = threading.Timer(duration_ms / 1000, _end_quiet)
    _is_quiet.set()
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
        timer.join()
        _postponed.clear()
        _is_quiet.clear()


def _end_quiet() -> None:
    with _lock:
        _is_quiet.clear()
        for echo, text in _postponed:
            echo(text)
