"""A key-value store whose writes stay in memory, above another store that it only reads. Does no
I/O."""

from collections.abc import Iterator
from heapq import merge

from .kv import KeyValue
from .kv_memory import MemoryKeyValue


class Overlay:
    """Implements ``KeyValue``."""

    def __init__(self, below: KeyValue) -> None:
        self._below = below
        self._above = MemoryKeyValue()
        self._written: set[bytes] = set()

    def get(self, key: bytes) -> bytes | None:
        return (self._above if key in self._written else self._below).get(key)

    def put(self, key: bytes, value: bytes) -> None:
        self._written.add(key)
        self._above.put(key, value)

    def delete(self, key: bytes) -> bool:
        existed = self.get(key) is not None
        self._written.add(key)
        self._above.delete(key)
        return existed

    def scan(self, prefix: bytes, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        below = (pair for pair in self._below.scan(prefix, after) if pair[0] not in self._written)
        yield from merge(below, self._above.scan(prefix, after))
