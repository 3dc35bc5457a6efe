"""Records that are rows of counters, buffered until the end of the log entry.

A batch of hundreds of changes adds to the same few rows, which are written once.
"""

from collections.abc import Sequence

from ....fs.codec import pack, unpack_stored
from ..kv import KeyValue


class Counters:
    """Rows of equal width. A row of zeros has no record."""

    def __init__(self, kv: KeyValue, width: int) -> None:
        self._kv = kv
        self._zeros = (0,) * width
        self._changed: dict[bytes, list[int]] = {}

    def get(self, key: bytes) -> Sequence[int]:
        """A row, including the changes of the current entry."""
        row = self._changed.get(key)
        if row is not None:
            return row
        packed = self._kv.get(key)
        return self._zeros if packed is None else [*map(int, unpack_stored(packed))]

    def add(self, key: bytes, amounts: Sequence[int], sign: int = 1, first: int = 0) -> None:
        """Add amounts to the counters of a row from column ``first`` on, or subtract them (-1)."""
        row = self._changed.get(key)
        if row is None:
            row = self._changed[key] = list(self.get(key))
        for column, amount in enumerate(amounts, first):
            row[column] += sign * amount

    def flush(self) -> None:
        """Write the changed rows."""
        if not self._changed:
            return
        for key, row in self._changed.items():
            if any(row):
                self._kv.put(key, pack([_stored(amount) for amount in row]))
            else:
                self._kv.delete(key)
        self._changed.clear()


def _stored(amount: int) -> int | str:
    """Encode an amount. msgpack is limited to 64 bits, which 1,024 sparse files can exceed."""
    return amount if -(1 << 63) <= amount < 1 << 63 else str(amount)
