"""The frames (`client/frames.py`) in the journal of mode ``coda``.

The first line is ``TideFS journal 2``. The body of a frame is a map of writes, with nil for a
deleted key, or an array: a ``Mark``.
"""

from collections.abc import Mapping
from typing import NamedTuple

from ....fs.codec import unpack
from ...cache_format import FORMAT
from ...frames import Frame

FIRST_LINE = b"TideFS journal %d\n" % FORMAT
START = len(FIRST_LINE)

Writes = Mapping[bytes, bytes | None]
"""Keys with their new values; None: deleted."""

FAILURE: Writes = {}
"""The frame that follows a failed sync. Earlier frames may exist only in the page cache."""


class Mark(NamedTuple):
    """A sync marker: everything before ``end``, and all data that it refers to, is on stable
    storage. ``boot`` and ``mount``: the IDs of ``Disk`` under which the following frames were
    written. An earlier release does not store the second."""

    boot: str
    end: int
    mount: str = ""


def is_mark(frame: Frame) -> bool:
    """Whether the body is an array."""
    return frame.body[0] & 0xF0 == 0x90


def mark_of(frame: Frame) -> Mark:
    return Mark(*unpack(frame.body)[: len(Mark._fields)])


def writes_of(frame: Frame) -> dict[bytes, bytes | None]:
    """Empty for a mark."""
    return {} if is_mark(frame) else unpack(frame.body)
