"""A simulation of the working copy that a metaserver stores in LMDB.

Committed data survives the process and is reused at the next start. A crash of the machine or of
its disk discards it.
"""

from collections.abc import Sequence

from tidefs.fs.ports.disk import Disk, page_cache_id
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.storage.increment import Increment
from tidefs.metaserver.storage.store_memory import MemoryStore, MemoryStores


class Kept:
    """The data that outlives the process."""

    def __init__(self) -> None:
        self.pairs: list[tuple[bytes, bytes]] = []
        self.page_cache = ""


class KeptStore(MemoryStore):
    """A Store whose commits survive the process."""

    def __init__(self, disk: Disk, kv: MemoryKeyValue, kept: Kept) -> None:
        super().__init__(disk, kv)
        self._disk = disk
        self._kept = kept

    def commit(self) -> None:
        page_cache = page_cache_id(self._disk)  # raises in a killed process, which commits nothing
        self._kept.pairs, self._kept.page_cache = list(self.kv.scan(b"")), page_cache

    def close(self) -> None:
        """Commit the pending changes."""
        self.commit()


class KeptStores(MemoryStores):
    """The stores of one server; ``kept`` is shared across its restarts."""

    def __init__(self, disk: Disk, kept: Kept) -> None:
        super().__init__(disk)
        self._disk = disk
        self._kept = kept

    async def open_trusted(self) -> MemoryStore | None:
        if self._kept.page_cache != page_cache_id(self._disk):
            return None
        kv = MemoryKeyValue()
        for key, value in self._kept.pairs:
            kv.put(key, value)
        return KeptStore(self._disk, kv, self._kept)

    async def open_copy(self, path: str, increments: Sequence[Increment] = ()) -> MemoryStore:
        return self._keeping(await super().open_copy(path, increments))

    async def open_empty(self) -> MemoryStore:
        return self._keeping(await super().open_empty())

    def _keeping(self, store: MemoryStore) -> MemoryStore:
        self._kept.page_cache = ""
        return KeptStore(self._disk, store.kv, self._kept)
