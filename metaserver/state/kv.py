"""The interface of the key-value store that holds the state: bytes to bytes, in key order."""

from collections.abc import Iterable, Iterator
from typing import Protocol

from ...fs.codec import checksum_of


class KeyValue(Protocol):
    """An ordered map. Keys are 1 to 511 bytes (LMDB's limit), values any length.

    One owner, one thread. Each ``get`` and ``scan`` sees all earlier writes.
    """

    def get(self, key: bytes) -> bytes | None:
        """The value of ``key``, or None."""
        ...

    def put(self, key: bytes, value: bytes) -> None:
        """Set the value of ``key``, whether or not there was one."""
        ...

    def delete(self, key: bytes) -> bool:
        """Remove ``key``, and return whether it existed."""
        ...

    def scan(self, prefix: bytes, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """The pairs whose keys start with ``prefix`` and are greater than ``after``, in key order.

        There are no writes during a scan, but a scan may be abandoned before its end, and writes
        may follow. ``get`` and other scans may happen during it.
        """
        ...


def digest_of(pairs: Iterable[tuple[bytes, bytes]]) -> int:
    """A checksum of pairs in key order."""
    return checksum_of(part for pair in pairs for part in _framed(pair))


def _framed(pair: tuple[bytes, bytes]) -> tuple[bytes, bytes, bytes]:
    """A pair with its lengths, so that different lists of pairs have different concatenations."""
    key, value = pair
    return len(key).to_bytes(4, "big") + len(value).to_bytes(4, "big"), key, value
