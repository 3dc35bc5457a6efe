"""Decides when and how far to read ahead. Does no I/O.

``Run`` follows one reader, and ``LinkWindow`` the link to the chunkservers. `read_stream.py`
fetches what both allow.
"""

from typing import NamedTuple

import msgspec

from ...fs.limits import CHECKSUM_BLOCK_BYTES, KIB, MIB, READ_AHEAD_BYTES

RANDOM_UNIT_BYTES = 4096

RUN_MIN_BYTES = 32 * KIB
SEEK_READS = 16
SEEK_BYTES = 4 * MIB
"""After a seek, a run must exceed this size or SEEK_READS reads, because the kernel turns one large
random read into several consecutive requests."""
REORDERED_READS = 3
"""A read continues a run if it is within this many times its length of the run's end."""
GROWTH = 4
"""The factor by which a window grows at first."""
NEAR_WINDOW_BYTES = 2 * MIB
"""The window for a fast link without delay. A larger one only displaces the processor's cache."""
FIRST_WINDOW_BYTES = 256 * KIB
DELAY_VALID_NS = 2_000_000_000
DELAY_VALID_ROUND_TRIPS = 16
"""The delay is measured again after this many round trips plus DELAY_VALID_NS, since the next chunk
may be on a more distant server."""


def read_unit_bytes(size: int, cache_bytes: int) -> int:
    """The unit to which a missing range is rounded, in a file of this size.

    If the file easily fits in the cache, a reader fetches whole checksum blocks, which the
    chunkserver reads and verifies anyway. The file is then soon cached.
    """
    return CHECKSUM_BLOCK_BYTES if size <= cache_bytes // 2 else RANDOM_UNIT_BYTES


class Run(msgspec.Struct):
    """The reads of one open file since its last seek. They may be slightly out of order, because
    the kernel reads ahead concurrently (FUSE_ASYNC_READ in include/uapi/linux/fuse.h)."""

    start: int = 0
    end: int = 0
    window_bytes: int = 0
    """How far past ``end`` these reads justify fetching. 0: they are not sequential."""
    _reads: int = 0
    _bytes: int = 0

    def follow(self, offset: int, length: int) -> None:
        """Record a read."""
        near = max(REORDERED_READS * length, min(self.window_bytes, MIB))
        if offset < self.start or abs(offset - self.end) > near:
            self.restart(offset)
        self.end = max(self.end, offset + length)
        self._reads += 1
        self._bytes += length
        span = self.end - self.start
        if self._reads == 1 or span < RUN_MIN_BYTES or self._bytes < span - span // 8:
            self.window_bytes = 0
        elif not self.start:
            self.window_bytes = min(GROWTH * span, span + NEAR_WINDOW_BYTES)
        elif self._reads > SEEK_READS or span > SEEK_BYTES:
            self.window_bytes = span

    def restart(self, offset: int) -> None:
        """Forget the reads so far."""
        self.start = self.end = offset
        self.window_bytes = self._reads = self._bytes = 0


class Sent(NamedTuple):
    """A request in flight, and the state of its link when it was sent."""

    length: int
    at_ns: int
    delivered_bytes: int


class LinkWindow:
    """How many bytes in flight keep the link busy: its rate times its delay, and a margin that
    reveals a higher rate. The window grows by GROWTH per round trip until requests first queue."""

    def __init__(self, queue_ns: int, idle_ns: int) -> None:
        """``queue_ns``: the delay that the margin may add to other requests. After a pause of
        ``idle_ns`` the link is measured again."""
        self.bytes = FIRST_WINDOW_BYTES
        self._queue_ns = queue_ns
        self._idle_ns = idle_ns
        self._has_queued = False
        self._in_flight_bytes = self._delivered_bytes = 0
        self._delay_ns = self._delay_until_ns = self._active_ns = 0

    def wake(self, now_ns: int) -> None:
        """Prepare to send: discard the measurements from before a pause."""
        if not self._in_flight_bytes and now_ns - self._active_ns > self._idle_ns:
            self.bytes = FIRST_WINDOW_BYTES
            self._has_queued = False

    def has_space(self, now_ns: int) -> bool:
        """Whether to send another request. Only an empty link shows its delay."""
        if self._delay_ns and now_ns > self._delay_until_ns:
            return not self._in_flight_bytes
        return self._in_flight_bytes < self.bytes

    def send(self, length: int, now_ns: int) -> Sent:
        """Count a request until ``arrived`` or ``failed``."""
        if not self._in_flight_bytes:
            self._delay_ns = 0
        self._in_flight_bytes += length
        return Sent(length, now_ns, self._delivered_bytes)

    def failed(self, sent: Sent) -> None:
        self._in_flight_bytes -= sent.length
        self.bytes = min(self.bytes, FIRST_WINDOW_BYTES)

    def arrived(self, sent: Sent, now_ns: int) -> None:
        """Adjust the window to the rate since the request was sent."""
        self._in_flight_bytes -= sent.length
        self._delivered_bytes += sent.length
        self._active_ns = now_ns
        took_ns = max(1, now_ns - sent.at_ns)
        if not self._delay_ns or took_ns <= self._delay_ns:
            self._delay_ns = took_ns
            self._delay_until_ns = now_ns + DELAY_VALID_NS + DELAY_VALID_ROUND_TRIPS * took_ns
        delay_ns = self._delay_ns
        delivered = self._delivered_bytes - sent.delivered_bytes
        allowed_ns = delay_ns + max(delay_ns // 2, min(delay_ns, self._queue_ns))
        fitting = max(
            delivered * allowed_ns // took_ns,
            min(delivered * self._queue_ns // took_ns, NEAR_WINDOW_BYTES),
        )
        if took_ns > allowed_ns:
            self._has_queued = True
        else:  # the link was not full, so the rate may be higher
            fitting = max(fitting, self.bytes, 0 if self._has_queued else GROWTH * delivered)
        self.bytes = min(fitting, READ_AHEAD_BYTES)
