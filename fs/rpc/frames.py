"""Framing: divides a byte stream into headers and raw payloads. No I/O.

A frame is a prefix of 20 bytes, a msgpack header and a raw payload::

    magic "TIDE" | u32 header bytes | u32 payload bytes | u64 checksum | header | payload

in network byte order. The checksum is xxh3-64 of header and payload, seeded with the two lengths,
so that it detects a flipped bit anywhere.

``encode`` joins the parts of a small frame, which costs less than to check and send them one by
one; the payload of a large frame is never copied. ``FrameReader`` provides the memory to receive
into. All connections of a process share a buffer for small frames, and each keeps only the
beginning of a frame that is not complete. A large frame gets a dedicated buffer as soon as its
prefix is known, and the rest of it is received there.
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec

from ..buffers import unzeroed
from ..codec import Buffer, checksum, checksum_of, pack, unpack
from ..errors import Code, TideError
from ..limits import (
    FRAME_HEADER_MAX_BYTES,
    FRAME_PAYLOAD_MAX_BYTES,
    LARGE_FRAME_BYTES,
    RECEIVE_BUFFER_BYTES,
)

MAGIC = b"TIDE"
PREFIX = struct.Struct("!4sIIQ")
EMPTY = memoryview(b"")
assert min(FRAME_HEADER_MAX_BYTES, FRAME_PAYLOAD_MAX_BYTES) >= RECEIVE_BUFFER_BYTES


class Frame(msgspec.Struct, eq=False):
    """One frame: the decoded header, and the payload, valid as long as it is referenced."""

    header: Any
    payload: memoryview


def encode(header: object, payload: Sequence[Buffer] = ()) -> list[Buffer]:
    """Encode one frame as a list of buffers. Raises TOO_LARGE if the peer would refuse it."""
    packed = pack(header)
    header_bytes = len(packed)
    payload_bytes = sum(map(len, payload)) if payload else 0
    seed = header_bytes << 32 | payload_bytes
    if header_bytes + payload_bytes <= LARGE_FRAME_BYTES:
        body = b"".join((packed, *payload)) if payload else packed
        return [PREFIX.pack(MAGIC, header_bytes, payload_bytes, checksum(body, seed)) + body]
    _check_lengths(Code.TOO_LARGE, header_bytes, payload_bytes)
    digest = checksum_of((packed, *payload), seed)
    return [PREFIX.pack(MAGIC, header_bytes, payload_bytes, digest) + packed, *payload]


_free_pools: list[memoryview] = []
"""Idle receive buffers. There is one for each thread, and one for each connection that is read
while the frames of another are being processed."""


class FrameReader:
    """Turns received bytes into frames.

    Receive into ``buffer()``, then iterate over all of ``received(count)``, or call
    ``received_nothing()``; at the end of the stream call ``finish()``. A TideError from any of them
    ends the stream, because the next frame cannot be found after a broken one.
    """

    def __init__(self) -> None:
        self._pool: memoryview | None = None  # the shared buffer, during a receive
        self._rest = b""  # the beginning of an incomplete frame
        self._body: memoryview | None = None  # of a large frame that is being received
        self._body_filled = 0
        self._body_prefix = (0, 0, 0)

    @property
    def is_in_large_frame(self) -> bool:
        """Whether a large frame is partly received into its dedicated buffer."""
        return self._body is not None

    def buffer(self) -> memoryview:
        """The memory for the next bytes of the stream; never empty."""
        if self._body is not None:
            return self._body[self._body_filled :]
        if self._pool is None:
            self._pool = (
                _free_pools.pop() if _free_pools else memoryview(bytearray(RECEIVE_BUFFER_BYTES))
            )
        if not self._rest:
            return self._pool
        self._pool[: len(self._rest)] = self._rest
        return self._pool[len(self._rest) :]

    def received_nothing(self) -> None:
        """Release the shared buffer after a receive that returned no data."""
        if self._pool is not None:
            _free_pools.append(self._pool)
            self._pool = None

    def received(self, count: int) -> Iterable[Frame]:
        """The frames that are complete with the next ``count`` bytes in ``buffer()``."""
        pool = self._pool
        if pool is not None and not self._rest and count >= PREFIX.size:
            magic, header_bytes, payload_bytes, digest = PREFIX.unpack_from(pool)
            if PREFIX.size + header_bytes + payload_bytes == count and magic == MAGIC:
                # The usual case: one whole frame. What fits the pool is within the limits.
                self._pool = None
                try:
                    body = pool[PREFIX.size : count]
                    return (_open_frame((header_bytes, payload_bytes, digest), body, None),)
                finally:
                    _free_pools.append(pool)
        return self._frames(count)

    def _frames(self, count: int) -> Iterator[Frame]:
        if self._body is not None:
            self._body_filled += count
            if self._body_filled == len(self._body):
                body = self._body
                self._body = None
                yield _open_frame(self._body_prefix, body, body)
            return
        pool = self._pool
        assert pool is not None, "the bytes were received into the buffer"
        start = 0
        end = len(self._rest) + count
        try:
            while end - start >= PREFIX.size:
                magic, header_bytes, payload_bytes, digest = PREFIX.unpack_from(pool, start)
                if magic != MAGIC:
                    raise _foreign(magic)
                if header_bytes > FRAME_HEADER_MAX_BYTES or payload_bytes > FRAME_PAYLOAD_MAX_BYTES:
                    _check_lengths(Code.MALFORMED, header_bytes, payload_bytes)
                begin = start + PREFIX.size
                body_end = begin + header_bytes + payload_bytes
                if body_end > end:
                    if body_end - begin > LARGE_FRAME_BYTES:
                        self._start_body((header_bytes, payload_bytes, digest), pool[begin:end])
                        start = end
                    return
                start = body_end
                yield _open_frame((header_bytes, payload_bytes, digest), pool[begin:body_end], None)
            if end - start >= len(MAGIC):
                magic = bytes(pool[start : start + len(MAGIC)])
                if magic != MAGIC:
                    raise _foreign(magic)
        finally:
            self._rest = bytes(pool[start:end]) if start < end else b""
            self.received_nothing()

    def finish(self) -> None:
        """Handle the end of the stream. Raises MALFORMED if it ended within a frame."""
        self.received_nothing()
        if self._body is not None:
            raise TideError(
                Code.MALFORMED,
                f"the stream ended {len(self._body) - self._body_filled} bytes before the end of "
                f"a frame of {len(self._body)} bytes",
            )
        if self._rest:
            raise TideError(
                Code.MALFORMED,
                f"the stream ended in the middle of a frame, {len(self._rest)} bytes after it"
                " began",
            )

    def _start_body(self, prefix: tuple[int, int, int], head: memoryview) -> None:
        """Allocate memory for a large frame, and copy there what came with its prefix."""
        self._body_prefix = prefix
        self._body = unzeroed(prefix[0] + prefix[1])
        self._body[: len(head)] = head
        self._body_filled = len(head)


def _open_frame(prefix: tuple[int, int, int], body: memoryview, kept: memoryview | None) -> Frame:
    """Check a complete frame.

    Its payload is a view of ``kept``. If that is None the payload is copied, because the bytes in
    the pool are about to be overwritten.
    """
    header_bytes, payload_bytes, digest = prefix
    if checksum(body, header_bytes << 32 | payload_bytes) != digest:
        raise TideError(
            Code.BAD_CHECKSUM,
            f"a frame of {header_bytes} + {payload_bytes} bytes was damaged in transit",
        )
    if payload_bytes == 0:
        return Frame(unpack(body), EMPTY)
    header = unpack(body[:header_bytes])
    if kept is None:
        return Frame(header, memoryview(bytes(body[header_bytes:])))
    return Frame(header, kept[header_bytes:])


def _foreign(magic: bytes) -> TideError:
    return TideError(
        Code.MALFORMED,
        f"the other side does not speak the TideFS protocol (its data begins with {magic!r})",
    )


def _check_lengths(code: Code, header_bytes: int, payload_bytes: int) -> None:
    for part, length, limit in (
        ("header", header_bytes, FRAME_HEADER_MAX_BYTES),
        ("payload", payload_bytes, FRAME_PAYLOAD_MAX_BYTES),
    ):
        if length > limit:
            raise TideError(
                code, f"a frame with a {part} of {length} bytes (the limit is {limit} bytes)"
            )
