"""Tracks the keys that were written since a checkpoint, for incremental checkpoints. Does no
I/O."""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

LARGE_BYTES = 256
"""A value of this size is usually a client's data, which the entry that wrote it contains too."""


class Changes(NamedTuple):
    """The written keys. ``sources``: for those that had large values, the last entry that wrote
    one, in the order of the log."""

    keys: Iterable[bytes]
    sources: Mapping[bytes, int]

    def in_order(self) -> Iterator[bytes]:
        """Each key once, in an order in which the log is read only forwards."""
        yield from (key for key in self.keys if key not in self.sources)
        yield from self.sources


class ChangedKeys:
    """The keys written in one store since the last ``take``; unknown before the first ``take``."""

    def __init__(self) -> None:
        self._keys: dict[bytes, None] | None = None
        """In the order of the first write, which is the same in each run of the simulator."""
        self._sources: dict[bytes, int] = {}
        self.index = 0
        """The entry that is being applied."""
        self.large_bytes = 0
        """The total size of the large values that were written since the last full checkpoint."""

    def add(self, keys: Iterable[bytes], most: int) -> None:
        """Record written keys. Beyond ``most`` keys, all are discarded and are unknown until the
        next ``take``."""
        if self._keys is None:
            return
        self._keys.update(dict.fromkeys(keys))
        if len(self._keys) > most:
            self._keys = None
            self._sources = {}

    def add_large(self, key: bytes, length: int) -> None:
        """Record a key whose new value has at least LARGE_BYTES."""
        self.large_bytes += length
        if self._keys is not None:
            self._keys[key] = None
            self._sources.pop(key, None)
            self._sources[key] = self.index

    def take(self) -> Changes | None:
        """Return the changes since the last call, or None if they are unknown, and start again."""
        changes = None if self._keys is None else Changes(self._keys, self._sources)
        self._keys = {}
        self._sources = {}
        return changes
