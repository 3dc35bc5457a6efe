"""A read-only KeyValue for long scans, which pauses regularly for the rest of the process."""

from collections.abc import Callable, Iterator

from ..state.kv import KeyValue

ROWS_AT_ONCE = 100
"""About 0.5 ms of the state check."""


class ScanView:
    """The state at one moment. ``pause`` is called regularly, and may abort a scan by raising."""

    def __init__(self, kv: KeyValue, total: int, pause: Callable[[], None]) -> None:
        self._get = kv.get
        self._scan = kv.scan
        self._pause = pause
        self._left = ROWS_AT_ONCE
        self.rows = 0
        """The number of rows that scans have read."""
        self.total = total
        """The approximate number of rows in the state."""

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
        raise AssertionError("this view is read-only")

    def delete(self, key: bytes) -> bool:
        raise AssertionError("this view is read-only")
