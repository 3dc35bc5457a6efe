"""A simulation of the working copy that a metaserver stores in LMDB, with the product's guards.

The keys are spread over a few pages of a file on the crash disk. A page holds only the number of
the commit that last wrote it, and ``Kept`` has the pairs of each such version. So a page whose
write-back has failed returns older pairs after an eviction. The totals are never outdated, like the
root of a tree that has reached the disk without its leaves.
"""

import struct
from collections.abc import Iterable, Sequence
from zlib import crc32

import trio
from tidefs.fs.ports.disk import Disk
from tidefs.metaserver.state.keys import TOTALS
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.storage import trust
from tidefs.metaserver.storage.damage import discard
from tidefs.metaserver.storage.increment import Increment
from tidefs.metaserver.storage.store_memory import MemoryStore, MemoryStores
from tidefs.metaserver.storage.write_watch import WriteWatch

from .crash_inode import PAGE_BYTES

DATA = f"{trust.DIRECTORY}/data"
PAGES = 4
_VERSION = struct.Struct("<Q")

Pairs = dict[bytes, bytes]


def _paged(pairs: Iterable[tuple[bytes, bytes]]) -> list[Pairs]:
    pages: list[Pairs] = [{} for _ in range(PAGES)]
    for key, value in pairs:
        if key != TOTALS:
            pages[crc32(key) % PAGES][key] = value
    return pages


class Kept:
    """What the numbers in the file stand for. It outlives the process."""

    def __init__(self) -> None:
        self.versions: list[Pairs] = [{}]
        self.totals: bytes | None = None
        self.store: KeptStore | None = None
        """The store whose file is DATA, until it is closed."""

    def pages_in(self, content: bytes) -> list[Pairs]:
        content = content.ljust(PAGES * PAGE_BYTES, b"\0")
        return [
            self.versions[_VERSION.unpack_from(content, n * PAGE_BYTES)[0]] for n in range(PAGES)
        ]


class KeptStore(MemoryStore):
    """A Store whose commits survive the process."""

    def __init__(
        self, disk: Disk, kv: MemoryKeyValue, kept: Kept, watch: WriteWatch, *, is_new: bool
    ) -> None:
        super().__init__(disk, kv)
        self._pairs = kv
        self._kept = kept
        self._watch = watch
        self.trust = trust.Trust(disk, watch, is_new=is_new)
        self._watched = watch.add(DATA, create=is_new)
        self._file = disk.open(DATA)
        self._syncing = trio.Lock()
        self._is_closed = False
        self._pages = _paged(() if is_new else kv.scan(b""))
        self._totals = None if is_new else kv.get(TOTALS)
        kept.store = self

    def commit(self) -> None:
        pages, totals = _paged(self._pairs.scan(b"")), self._pairs.get(TOTALS)
        if (pages, totals) != (self._pages, self._totals):
            self.trust.before_write()
            self._file.allocate(0, PAGES * PAGE_BYTES)  # a full disk then fails the whole commit
            for number, page in enumerate(pages):
                if page != self._pages[number]:
                    self._file.write(number * PAGE_BYTES, [_VERSION.pack(len(self._kept.versions))])
                    self._kept.versions.append(page)
            self._pages, self._totals = pages, totals
            if self._kept.store is self:
                self._kept.totals = totals
        self.trust.started()

    def read_again(self, content: bytes) -> bool:
        """Take the pages from the file, which has this content after an eviction. Uncommitted
        changes stay. Returns whether a page was outdated."""
        before, self._pages = self._pages, self._kept.pages_in(content)
        for written, found in zip(before, self._pages, strict=True):
            keys = [key for key in written | found if self._pairs.get(key) == written.get(key)]
            self._pairs.update((key, found.get(key)) for key in keys)
        return before != self._pages

    async def sync(self) -> None:
        async with self._syncing:
            await self.trust.confirm(self._sync_file)

    async def _sync_file(self) -> None:
        if not self._is_closed:
            await self._file.sync()

    def close(self) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        self._watch.remove(self._watched)
        self.trust.release()
        if not self._syncing.locked():
            self._file.close()
        if self._kept.store is self:
            self._kept.store = None


class KeptStores(MemoryStores):
    """The stores of one server; ``kept`` is shared across its restarts."""

    def __init__(self, disk: Disk, kept: Kept, cluster: str = "cluster") -> None:
        super().__init__(disk)
        self._kept = kept
        self._cluster = cluster
        kept.store = None

    async def open_trusted(self) -> MemoryStore | None:
        if not await trust.is_trusted(self._disk, self._cluster):
            return None
        file = self._disk.open(DATA)
        try:
            pages = self._kept.pages_in(await file.read(0, file.size()))
        finally:
            file.close()
        kv = MemoryKeyValue({key: value for page in pages for key, value in page.items()})
        kv.update([(TOTALS, self._kept.totals)])
        return KeptStore(self._disk, kv, self._kept, self.watch, is_new=False)

    async def open_copy(self, path: str, increments: Sequence[Increment] = ()) -> MemoryStore:
        return await self._keeping(await super().open_copy(path, increments))

    async def open_empty(self) -> MemoryStore:
        return await self._keeping(await super().open_empty())

    async def _keeping(self, store: MemoryStore) -> MemoryStore:
        if self._kept.store is not None:
            self._kept.store.trust.release()
            self._kept.store = None
        await discard(self._disk, trust.DIRECTORY)
        self._disk.make_directory(trust.DIRECTORY)
        trust.write_marker(self._disk, trust.DIRECTORY, self._cluster)
        self._kept.totals = None
        kv = MemoryKeyValue(dict(store.kv.scan(b"")))
        new = KeptStore(self._disk, kv, self._kept, self.watch, is_new=True)
        try:
            new.commit()
        except BaseException:
            new.close()
            raise
        return new
