"""Rounds: batch the work that several incoming events can share, and do it once.

A round handles all pending input without an await. Its handlers defer calls to its end: one send
for many frames, one sync for many writes. A task could do the same, but only one pass of trio's
scheduler later.
"""

import threading
from collections.abc import Callable


class _CurrentRound(threading.local):
    """The current round of this thread. Each thread may have its own event loop."""

    deferred: list[Callable[[], None]] | None = None
    """The deferred calls; None outside a round."""


_current = _CurrentRound()


def run_round(handle: Callable[..., object], *arguments: object) -> None:
    """Call ``handle``, then the calls that it deferred, in order. A nested round joins the outer
    one."""
    if _current.deferred is not None:
        handle(*arguments)
        return
    deferred: list[Callable[[], None]] = []
    _current.deferred = deferred
    try:
        handle(*arguments)
    finally:
        try:
            for call in deferred:  # each may add more
                call()
        finally:
            _current.deferred = None


def at_end_of_round(call: Callable[[], None]) -> bool:
    """Defer a call, which must not raise. Outside a round, drop the call and return False."""
    deferred = _current.deferred
    if deferred is None:
        return False
    deferred.append(call)
    return True
