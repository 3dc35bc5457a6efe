"""A KeyValue that is read at length, beside what else the process does. Read only."""

from collections.abc import Callable, Iterator

from ..state.kv import KeyValue

ROWS_AT_ONCE = 100
"""Some 0.5 ms of the check of a state."""


class Examined:
    """The state at one moment. ``pause`` is called regularly, and may end it with an exception."""

    def __init__(self, kv: KeyValue, total: int, pause: Callable[[], None]) -> None:
        self._get = kv.get
        self._scan = kv.scan
        self._pause = pause
        self._left = ROWS_AT_ONCE
        self.rows = 0
        """How many were read by scans."""
        self.total = total
        """About how many there are."""

    def get(self, key: bytes) -> bytes | None:
        return self._get(key)

    def scan(self, prefix: bytes, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        for row in self._scan(prefix, after):
            self.rows += 1
            self._left -= 1
            if not self._left:
                self._left = ROWS_AT_ONCE
                self._pause()
            yield row

    def put(self, key: bytes, value: bytes) -> None:
        raise AssertionError("what is examined is not changed")

    def delete(self, key: bytes) -> bool:
        raise AssertionError("what is examined is not changed")
