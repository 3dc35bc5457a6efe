"""Orders the containers that are not open for eviction."""

from collections import OrderedDict
from collections.abc import Iterator
from typing import NamedTuple, Protocol

from .container import Container


class Hoarded(Protocol):
    """The files that must not be evicted."""

    def has(self, inode: int) -> bool:
        """Whether a file is known to be hoarded."""
        ...

    def protects(self, container: Container) -> bool:
        """Whether a container that is about to be evicted is hoarded: a slower, up-to-date
        check."""
        ...


class AllOrNone(NamedTuple):
    """Implements ``Hoarded`` with the same answer for each file."""

    is_hoarded: bool

    def has(self, inode: int) -> bool:
        return self.is_hoarded

    def protects(self, container: Container) -> bool:
        return self.is_hoarded


NO_HOARD = AllOrNone(is_hoarded=False)


class Idle:
    """The least recently used container is evicted first. Hoarded containers are never evicted."""

    def __init__(self, hoard: Hoarded) -> None:
        self.hoard = hoard
        self._evictable: OrderedDict[Container, None] = OrderedDict()
        self._hoarded: dict[Container, None] = {}

    def __contains__(self, container: Container) -> bool:
        return container in self._evictable or container in self._hoarded

    def __iter__(self) -> Iterator[Container]:
        yield from self._evictable
        yield from self._hoarded

    def add(self, container: Container) -> None:
        """Add a container as the most recently used."""
        self.discard(container)
        (self._hoarded if self.hoard.has(container.inode) else self._evictable)[container] = None

    def discard(self, container: Container) -> None:
        """Remove a container that is in use or deleted."""
        self._evictable.pop(container, None)
        self._hoarded.pop(container, None)

    def victim(self, spared: int = 0) -> Container | None:
        """The next container to evict, unless it is among the ``spared`` most recently used."""
        while len(self._evictable) > spared:
            oldest = next(iter(self._evictable))
            if not self.hoard.protects(oldest):
                return oldest
            del self._evictable[oldest]
            self._hoarded[oldest] = None
        return None

    def hoard_changed(self, hoard: Hoarded) -> None:
        """Switch to a new hoard. Containers that have left it count as most recently used."""
        self.hoard = hoard
        for container in [
            container for container in self._hoarded if not hoard.has(container.inode)
        ]:
            self.add(container)
