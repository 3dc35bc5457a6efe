"""Corrupts messages: flips bits, deletes, repeats and splices bytes, inserts boundary values."""

import random

from tidefs.fs.codec import checksum, pack
from tidefs.fs.rpc.frames import MAGIC, PREFIX

INTERESTING = (0, 1, 2, 7, 8, 39, 40, 127, 128, 255, 4096, 0x7FFF, 0xFFFF, 0x7FFFFFFF, 0x80000000,
               0xFFFFFFFF, (1 << 63) - 1, 1 << 63, (1 << 64) - 1)  # fmt: skip
DEEP = b"\x91" * 1000 + b"\x01"
"""Deeply nested lists, which msgpack unpacks but refuses to pack."""
VALUES = (
    *map(pack, (None, True, -1, 1.5, b"bytes", "text", [], {"key": 1}, "long" * 3000)),
    *map(pack, INTERESTING),
    DEEP,
)
LENGTH_MAX = 1 << 14
LENGTH_REPAIRED = 0.7
"""The fraction of messages whose length or checksum is corrected, so that they reach deeper
code."""


class Mutator:
    """A stream of damaged copies of ``seeds``, the same for the same random numbers."""

    def __init__(self, seeds: list[bytes], numbers: random.Random) -> None:
        self._seeds = seeds
        self._numbers = numbers
        self._ways = (
            self._flip,
            self._put_number,
            self._cut,
            self._repeat,
            self._insert,
            self._join,
        )

    def next(self, seed: bytes | None = None) -> bytes:
        """The next message; occasionally an undamaged one."""
        numbers = self._numbers
        data = bytearray(numbers.choice(self._seeds) if seed is None else seed)
        for _ in range(numbers.choice((0, 1, 1, 1, 2, 3, 5))):
            numbers.choice(self._ways)(data)
        return bytes(data[:LENGTH_MAX])

    def _place(self, data: bytearray) -> int:
        return self._numbers.randrange(len(data) + 1)

    def _flip(self, data: bytearray) -> None:
        if data:
            data[self._numbers.randrange(len(data))] ^= 1 << self._numbers.randrange(8)

    def _put_number(self, data: bytearray) -> None:
        size = self._numbers.choice((1, 2, 4, 8))
        number = self._numbers.choice(INTERESTING) & ((1 << 8 * size) - 1)
        at = self._place(data)
        data[at : at + size] = number.to_bytes(size, self._numbers.choice(("little", "big")))

    def _cut(self, data: bytearray) -> None:
        at = self._place(data)
        del data[at : self._numbers.choice((at + 1, at + 8, len(data)))]

    def _repeat(self, data: bytearray) -> None:
        start, end = sorted((self._place(data), self._place(data)))
        data[start:start] = data[start:end] * self._numbers.choice((1, 1, 2, 20))

    def _insert(self, data: bytearray) -> None:
        at = self._place(data)
        data[at:at] = self._numbers.randbytes(self._numbers.choice((1, 2, 8, 100)))

    def _join(self, data: bytearray) -> None:
        other = self._numbers.choice(self._seeds)
        data[self._place(data) :] = other[self._numbers.randrange(len(other) + 1) :]


def next_frame(frames: Mutator, numbers: random.Random) -> bytes:
    """A damaged frame, or a well-formed frame with arbitrary header values."""
    if numbers.random() < 0.1:
        count = numbers.randrange(8)
        return frame_of(pack(numbers.randrange(8)), *(numbers.choice(VALUES) for _ in range(count)))
    frame = frames.next()
    return as_frame(frame) if numbers.random() < LENGTH_REPAIRED else frame


def frame_of(*values: bytes) -> bytes:
    """A frame with these packed values as its header."""
    return as_frame(bytes(PREFIX.size) + bytes((0x90 | len(values),)) + b"".join(values))


def as_frame(message: bytes) -> bytes:
    """The message with a frame prefix that matches its body."""
    body = message[PREFIX.size :]
    payload_bytes = min(int.from_bytes(message[8:12], "big"), len(body)) if len(message) > 12 else 0
    header_bytes = len(body) - payload_bytes
    digest = checksum(body, header_bytes << 32 | payload_bytes)
    return PREFIX.pack(MAGIC, header_bytes, payload_bytes, digest) + body


def as_client_hello(message: bytes) -> bytes:
    """The message as one TLS record, with correct record and handshake message lengths."""
    body = message[9:]
    start = b"\x16\x03\x03" + (4 + len(body)).to_bytes(2, "big")
    return start + b"\x01" + len(body).to_bytes(3, "big") + body
