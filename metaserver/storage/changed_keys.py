"""Which keys of the state were written since a moment: only they need to be copied again. Pure."""

from collections.abc import Collection, Iterable


class ChangedKeys:
    """Those of one store since the last ``take``. They are unknown before the first one."""

    def __init__(self) -> None:
        self._keys: dict[bytes, None] | None = None
        """In the order of the first write, which is the same in each run of the simulator."""

    def add(self, keys: Iterable[bytes], most: int) -> None:
        """Note them. With more than ``most`` all are forgotten, and unknown until the next
        ``take``."""
        if self._keys is None:
            return
        self._keys.update(dict.fromkeys(keys))
        if len(self._keys) > most:
            self._keys = None

    def take(self) -> Collection[bytes] | None:
        """The keys since the last call, None if they are unknown. A new list begins."""
        keys, self._keys = self._keys, {}
        return keys
