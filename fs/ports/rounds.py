"""Rounds: batch the work that several incoming events can share, and do it once.

A round handles all pending input without an await. Its handlers defer calls to its end: one send
for many frames, one sync for many writes. A task could do the same, but only one pass of trio's
scheduler later.
"""

import threading
from collections.abc import Callable


class _Present(threading.local):
    """The current round of this thread. Each thread may have its own event loop."""

    put_off: list[Callable[[], None]] | None = None
    """The deferred calls; None outside a round."""


_present = _Present()


def run_round(handle: Callable[..., object], *arguments: object) -> None:
    """Call ``handle``, then the calls that it deferred, in order. A nested round joins the outer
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
    """Defer a call, which must not raise. Outside a round, drop the call and return False."""
    put_off = _present.put_off
    if put_off is None:
        return False
    put_off.append(call)
    return True
