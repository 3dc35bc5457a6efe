"""Rounds: work that several arrivals can share is done once, after all of them.

A round handles what has arrived, without an await. Its handlers put off calls until its end: one
send for many frames, one sync for many writes. A task could do the same, but only a turn of trio's
scheduler later.
"""

import threading
from collections.abc import Callable


class _Present(threading.local):
    """Each thread may have an event loop of its own."""

    put_off: list[Callable[[], None]] | None = None
    """None: there is no round."""


_present = _Present()


def run_round(handle: Callable[..., object], *arguments: object) -> None:
    """Call ``handle``, and then what it has put off, in order. Within a round it is a part of that
    one."""
    if _present.put_off is not None:
        handle(*arguments)
        return
    put_off: list[Callable[[], None]] = []
    _present.put_off = put_off
    try:
        handle(*arguments)
    finally:
        try:
            for call in put_off:  # each may add more
                call()
        finally:
            _present.put_off = None


def at_end_of_round(call: Callable[[], None]) -> bool:
    """Put off a call, which must not raise. False: there is no round, and it will not be made."""
    put_off = _present.put_off
    if put_off is None:
        return False
    put_off.append(call)
    return True
