"""Pending work on a file: fetches, uncommitted chunks, and lost changes."""

from typing import NamedTuple, Protocol

import trio

from ...fs.errors import TideError
from ..cache.intervals import IntervalSet


class Fetch:
    """A range that is being fetched. ``wanted``: the bytes that may be stored when they arrive."""

    __slots__ = ("done", "end", "start", "wanted")

    def __init__(self, start: int, end: int) -> None:
        self.start = start
        self.end = end
        self.wanted = IntervalSet([(start, end)])
        self.done = trio.Event()


class Written(NamedTuple):
    """A chunk with uncommitted bytes."""

    handle: int
    version: int  # the oldest version at which the data was written


class Reservation(NamedTuple):
    """A fresh chunk that is not yet part of the file."""

    handle: int
    session: int  # the reservation is void once this session has expired


class Parked(Protocol):
    """Deferred data that waits for free space: see `client/vfs/parked_data.py`."""

    error: TideError
    size: int
    """The size of the file with the data."""
    over: trio.Event
    is_reported: bool
    """Whether fsync(2) has failed for the data."""

    async def store(self, size: int | None = None) -> None:
        """Store the data, or raise TideError. ``size``: the file is about to be truncated to it."""

    async def before_return(self) -> None:
        """Wait until the recalled write lease may be returned."""


class Loss:
    """Changes from ``start`` on that must not be sent, for example because they were made under a
    lost lock that another client may now hold.

    ``reported``: the error reaches all open files by another route.
    """

    __slots__ = ("error", "over", "reported", "start")

    def __init__(self, error: TideError, start: int, reported: bool) -> None:
        self.error = error
        self.start = start
        self.reported = reported
        self.over = trio.Event()
