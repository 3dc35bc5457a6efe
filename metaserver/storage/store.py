"""The working copy of the state: two Protocols, implemented on LMDB and in memory (simulator).

The log is the truth. A working copy only saves replaying it: it is committed at intervals, never
synced, and trusted only until the machine is restarted.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from typing import NamedTuple, Protocol, TypeVar

from ..state.kv import KeyValue
from .changed_keys import ChangedKeys
from .examined import Examined
from .increment import Increment, Pair

T = TypeVar("T")


class StateDigest(NamedTuple):
    """A checksum of a whole state, equal on all members at the same index."""

    applied_index: int
    digest: int


class Store(Protocol):
    """An open working copy."""

    @property
    def kv(self) -> KeyValue: ...

    @property
    def changed(self) -> ChangedKeys:
        """The keys that were written, up to the last commit."""
        ...

    def commit(self) -> None:
        """Keep all writes beyond the death of this process. TideError: they are not committed, but
        this process still has them, and the next commit may succeed."""
        ...

    def copy_bytes(self) -> int:
        """About how large a copy of the committed data is."""
        ...

    async def copy_to(self, path: str) -> None:
        """Write a copy of the data that is committed at the time of the call into a new file. The
        store can be used meanwhile. The file is not synced.

        CORRUPT: the store itself has lost data. It must not be used any more; the next process does
        not trust it.
        """
        ...

    def pairs(self, keys: Iterable[bytes]) -> AbstractContextManager[Iterator[Pair]]:
        """The values that these keys have now, in the committed data, whatever is committed
        later."""
        ...

    def all_pairs(self) -> AbstractContextManager[Iterator[tuple[bytes, bytes]]]:
        """All committed data as it is now, in key order, whatever is committed later."""
        ...

    async def check(self) -> None:
        """CORRUPT as for ``copy_to``. Otherwise all committed data can be read."""
        ...

    async def digest(self) -> StateDigest:
        """The digest of the data committed now, or while this runs. The store can be used
        meanwhile."""
        ...

    async def examine(self, look: Callable[[Examined], T]) -> T:
        """The result of ``look`` for the data committed now, which does not change for it. It may
        run in another thread. The store can be used meanwhile."""
        ...

    def close(self) -> None:
        """Close the store."""
        ...


class Stores(Protocol):
    """Opens a server's working copy at its start."""

    async def open_trusted(self) -> Store | None:
        """The existing one, None when there is none that can be trusted."""
        ...

    async def open_copy(self, path: str, increments: Sequence[Increment] = ()) -> Store:
        """A new one with the contents of a file that ``copy_to`` made, and then of the increments.
        It replaces the existing one, which can still be used where it is open."""
        ...

    async def open_empty(self) -> Store:
        """A new, empty one. It replaces the existing one."""
        ...
