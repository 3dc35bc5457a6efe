"""Tracks the keys that were written since a checkpoint, for incremental checkpoints. Pure."""

from collections.abc import Collection, Iterable


class ChangedKeys:
    """The keys written in one store since the last ``take``; unknown before the first ``take``."""

    def __init__(self) -> None:
        self._keys: dict[bytes, None] | None = None
        """In the order of the first write, which is the same in each run of the simulator."""

    def add(self, keys: Iterable[bytes], most: int) -> None:
        """Record written keys. Beyond ``most`` keys, all are discarded and are unknown until the
        next ``take``."""
        if self._keys is None:
            return
        self._keys.update(dict.fromkeys(keys))
        if len(self._keys) > most:
            self._keys = None

    def take(self) -> Collection[bytes] | None:
        """Return the keys written since the last call, or None if they are unknown, and start
        again."""
        keys, self._keys = self._keys, {}
        return keys
