"""Lets the session of a connection expire."""

import threading
from contextlib import contextmanager

import tidefs
from tidefs.fs.messages.meta import CloseSession


def meta_of(fs, mode="nfs"):
    return fs._connected().fs._tree.clients.opened(mode).core.meta


@contextmanager
def paused(fs):
    """Stop the client's thread, as a call that holds the GIL does."""
    turn = threading.Barrier(2)
    fs._connected().loop.call_soon(lambda: (turn.wait(), turn.wait()))
    turn.wait()
    try:
        yield
    finally:
        turn.wait()


def expire(live, fs, mode="nfs"):
    """Have the effect of a pause in which the session ends."""
    with paused(fs), tidefs.connect(live.directory) as other:
        other._connected().loop.run(meta_of(other).call, CloseSession(meta_of(fs, mode).session))
        meta_of(fs, mode)._links.lease_end_ns = 0
