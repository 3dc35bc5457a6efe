"""A key-value store in memory."""

from collections.abc import Iterable, Iterator, Mapping

from sortedcontainers import SortedDict


class MemoryKeyValue:
    """A KeyValue in a sorted dict. Nothing in it survives the process."""

    def __init__(self, items: Mapping[bytes, bytes] | None = None) -> None:
        self._items = SortedDict(items or {})

    def get(self, key: bytes) -> bytes | None:
        value: bytes | None = self._items.get(key)
        return value

    def put(self, key: bytes, value: bytes) -> None:
        self._items[key] = value

    def delete(self, key: bytes) -> bool:
        return self._items.pop(key, None) is not None

    def update(self, pairs: Iterable[tuple[bytes, bytes | None]]) -> None:
        """Set the values of many keys. None: remove the key."""
        for key, value in pairs:
            if value is None:
                self.delete(key)
            else:
                self.put(key, value)

    def scan(self, prefix: bytes, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        # The scan begins after the key ``after``, or at the first key that has the prefix.
        inclusive = after < prefix
        start = prefix if inclusive else after
        for key in self._items.irange(minimum=start, inclusive=(inclusive, True)):
            if not key.startswith(prefix):
                return
            yield key, self._items[key]
