"""Brings a real mount into a state in which it has acknowledged changes that no server has."""

import contextlib
import os
import signal

from tidefs.tests.live_cluster import kill_and_wait

LARGE = bytes(range(256)) * 8_000
"""More than the journal copies before a close."""


def leased_directory(point, name="work"):
    """A new directory, in which the mount buffers changes."""
    directory = point / name
    directory.mkdir()
    for number in range(3):
        with (directory / f"warm{number}").open("wb") as file:
            file.write(LARGE[:100_000])
            file.flush()
            os.fsync(file.fileno())
    return directory


@contextlib.contextmanager
def last_moment(cluster):
    """The servers do nothing during the block, and are killed after it. The block must be short:
    a mount stops buffering when they are late."""
    pids = cluster.pids().values()
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        kill_and_wait(*pids)
