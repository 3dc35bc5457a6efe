"""The working copy on LMDB, in the server's data directory.

This is the only module of storage/ that uses real paths.
"""

import logging
import os
import shutil
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TypeVar

import trio

from ...fs.codec import pack
from ...fs.errors import Code, TideError
from ...fs.messages.base import Message
from ...fs.ports.disk import Disk, page_cache_id
from ...fs.ports.disk_real import translate
from ..state.keys import TOTALS
from ..state.tables.catalog import applied_index_in
from .changed_keys import ChangedKeys
from .increment import Increment, Pair
from .kv_lmdb import LmdbCopy, LmdbKeyValue
from .scan_view import ScanView
from .store import StateDigest, Store

DIRECTORY = "working"
_NEW = "working.new"
_DATABASE = "database"
_DATA = f"{_DATABASE}/data.mdb"
_MARKER = "opened"
MARKER_PATH = f"{DIRECTORY}/{_MARKER}"
_DOUBTED = "in-doubt"
_FORMAT = 1
KEYS_AT_ONCE = 4_096
"""A compaction copies this many changed keys at once: more than a slice of entries writes."""

T = TypeVar("T")

log = logging.getLogger(__name__)


class _Marker(Message):
    """Written when a working copy is complete: it is valid for this cluster, and only while the
    page cache retains it. Nothing is synced, and LMDB promises integrity without syncs only if the
    writes keep their order (MDB_NOSYNC in lmdb.h)."""

    format: int
    cluster: str
    page_cache: str


class _Trust:
    """Tracks whether the next process may use the working copy if this process is killed. The
    marker is renamed while the copy is suspect.

    LMDB reads through a memory map, where a page that the disk cannot read ends the process with
    SIGBUS (mmap(2)). So the copy is suspect while much of it is read: at start-up, and for a
    checkpoint.
    """

    def __init__(self, directory: str) -> None:
        self._trusted = os.path.join(directory, DIRECTORY, _MARKER)
        self._doubted = os.path.join(directory, DIRECTORY, _DOUBTED)
        self._doubts = 0

    def doubt(self) -> None:
        """Add a reason to treat the copy as suspect."""
        self._doubts += 1
        if self._doubts == 1:
            _rename(self._trusted, self._doubted)

    def settle(self) -> None:
        """Remove one reason that ``doubt`` has added."""
        self._doubts -= 1
        if not self._doubts:
            _rename(self._doubted, self._trusted)

    @contextmanager
    def in_doubt(self) -> Iterator[None]:
        """Treat the copy as suspect during the block, and permanently after CORRUPT."""
        self.doubt()
        is_lost = False
        try:
            yield
        except TideError as error:
            is_lost = error.code is Code.CORRUPT
            raise
        finally:
            if not is_lost:
                self.settle()


def _rename(path: str, new_path: str) -> None:
    with suppress(FileNotFoundError):  # another working copy has replaced this one
        os.rename(path, new_path)


class LmdbStore:
    """A Store in the page cache of this machine."""

    def __init__(self, directory: str, kv: LmdbKeyValue, *, is_new: bool = True) -> None:
        self._directory = directory
        self._kv = kv
        self._trust = _Trust(directory)
        self._starting = not is_new
        """True until the first commit: then the process has read the pages that it needs to
        work."""
        if self._starting:
            self._trust.doubt()
        self._readers = 0
        """The number of active readers. LMDB must not be closed while there are any."""
        self._closing = False

    @property
    def kv(self) -> LmdbKeyValue:
        return self._kv

    @property
    def changed(self) -> ChangedKeys:
        return self._kv.changed

    def commit(self) -> None:
        self._kv.commit()
        if self._starting:
            self._starting = False
            self._trust.settle()

    def copy_bytes(self) -> int:
        return self._kv.used_bytes()

    def unused_bytes(self) -> int:
        return self._kv.unused_bytes()

    @property
    def is_exclusive(self) -> bool:
        """Whether the store is open, and has no reader."""
        return not (self._readers or self._closing)

    async def copy_to(self, path: str) -> None:
        copy = self._kv.begin_copy()
        with self._reading(), self._trust.in_doubt():
            await trio.to_thread.run_sync(_copy_to, copy, os.path.join(self._directory, path))

    @contextmanager
    def pairs(self, keys: Iterable[bytes]) -> Iterator[Iterator[Pair]]:
        with self._reading(), self._kv.pairs(keys) as pairs:
            yield pairs

    @contextmanager
    def all_pairs(self) -> Iterator[Iterator[tuple[bytes, bytes]]]:
        with self._reading(), self._kv.all_pairs() as pairs:
            yield pairs

    async def check(self) -> None:
        with self._reading(), self._trust.in_doubt():
            await trio.to_thread.run_sync(self._kv.check)

    async def digest(self) -> StateDigest:
        with self._reading():
            totals, digest = await trio.to_thread.run_sync(self._kv.digest, TOTALS, _yield_to_loop)
        return StateDigest(applied_index_in(totals), digest)

    async def examine(self, reader: Callable[[ScanView], T]) -> T:
        with self._reading():
            return await trio.to_thread.run_sync(self._kv.examine, reader, _yield_or_cancel)

    def close(self) -> None:
        # Without a commit, the copy stays suspect: it may have made the start fail.
        self._closing = True
        if not self._readers:
            self._kv.close()

    @contextmanager
    def _reading(self) -> Iterator[None]:
        self._readers += 1
        try:
            yield
        finally:
            self._readers -= 1
            if self._closing:
                self.close()


class LmdbStores:
    """Stores in ``directory``, the real path of ``disk``."""

    def __init__(self, disk: Disk, directory: str, cluster: str) -> None:
        self._disk = disk
        self._directory = directory
        self._page_cache = page_cache_id(disk)
        self._marker = pack(_Marker(_FORMAT, cluster, self._page_cache))
        self._created = 0
        self._current: LmdbStore | None = None
        """The store whose files are in DIRECTORY."""
        self._replacing = trio.Lock()

    async def open_trusted(self) -> LmdbStore | None:
        if not (self._page_cache and self._disk.exists(MARKER_PATH)):
            return None
        file = self._disk.open(MARKER_PATH)
        try:
            found = await file.read(0, file.size())
        finally:
            file.close()
        if found != self._marker:
            return None
        await self._remove_unfinished()
        try:
            self._current = LmdbStore(self._directory, self._open(DIRECTORY), is_new=False)
        except TideError as error:
            if error.code is not Code.CORRUPT:
                raise
            log.warning("the working copy is rebuilt: %s", error)
            return None
        return self._current

    async def open_copy(self, path: str, increments: Sequence[Increment] = ()) -> LmdbStore:
        async with self._replacing:
            return await self._open_copy(path, increments)

    async def _open_copy(self, path: str, increments: Sequence[Increment]) -> LmdbStore:
        new = await self._begin_new()
        os_path = os.path.join(self._directory, path)
        database = os.path.join(self._directory, new, _DATA)
        try:
            await trio.to_thread.run_sync(shutil.copyfile, os_path, database)
        except OSError as error:
            await self._disk.remove_large(new)
            raise translate(error, f"copying {os_path} to", database) from None
        kv = self._open(new)
        try:
            for increment in increments:
                await increment.read(kv.update)
            kv.commit()
        except BaseException:
            kv.close()
            raise
        return self._finish_new(new, kv)

    async def open_empty(self) -> LmdbStore:
        new = await self._begin_new()
        return self._finish_new(new, self._open(new))

    async def compact(self, store: Store) -> None:
        async with self._replacing:
            current = self._current
            if current is None or current is not store or not current.is_exclusive:
                return
            new = self._new_directory()
            try:
                current.commit()
                uncopied: set[bytes] = set()
                current.kv.uncopied = uncopied
                await current.copy_to(f"{new}/{_DATA}")  # no await before this: no key is missed
                spare = self._open(new)
                try:
                    if await _catch_up(current, spare, uncopied):
                        self._put_in_place(new)
                        current.kv.exchange(spare)
                finally:
                    with trio.CancelScope(shield=True):
                        await trio.to_thread.run_sync(spare.end_writing())
            finally:
                current.kv.uncopied = None
                with trio.CancelScope(shield=True):
                    await self._remove_unfinished()

    async def _begin_new(self) -> str:
        """Create the directory for a new working copy. The old copy is removed first, to free its
        space; its files exist until they are closed."""
        self._current = None
        if self._disk.exists(DIRECTORY):
            await self._disk.remove_large(DIRECTORY)
        await self._remove_unfinished()
        return self._new_directory()

    async def _remove_unfinished(self) -> None:
        for name in self._disk.names(""):
            if name.startswith(_NEW):
                await self._disk.remove_large(name)

    def _new_directory(self) -> str:
        # A new name each time: lmdb 2 remembers the path under which an environment was opened, and
        # does not open it twice, even if the first one has moved (its ChangeLog, 2.0.0 and 3.0.0).
        self._created += 1
        new = f"{_NEW}-{self._created}"
        self._disk.make_directory(f"{new}/{_DATABASE}")
        return new

    def _finish_new(self, new: str, kv: LmdbKeyValue) -> LmdbStore:
        self._put_in_place(new)
        self._current = LmdbStore(self._directory, kv)
        return self._current

    def _put_in_place(self, new: str) -> None:
        """Give a new working copy its final name. After a crash between the renames there is no
        working copy, and the next start uses a checkpoint."""
        # The marker is written last, so that an incomplete copy is not used after a crash.
        file = self._disk.open(f"{new}/{_MARKER}", create=True)
        try:
            file.write(0, [self._marker])
        finally:
            file.close()
        if self._disk.exists(DIRECTORY):
            self._disk.rename(DIRECTORY, f"{new}.replaced")
        self._disk.rename(new, DIRECTORY)

    def _open(self, directory: str) -> LmdbKeyValue:
        return LmdbKeyValue(os.path.join(self._directory, directory, _DATABASE))


async def _catch_up(store: LmdbStore, copy: LmdbKeyValue, uncopied: set[bytes]) -> bool:
    """Bring a copy up to date. True: both have the same pairs, all committed, until the next await.
    False: the store was closed meanwhile, or has a reader."""
    while store.is_exclusive:
        store.commit()
        keys = [uncopied.pop() for _ in range(min(len(uncopied), KEYS_AT_ONCE))]
        copy.update((key, store.kv.get(key)) for key in keys)
        if not uncopied:
            copy.commit()
            return True
        await trio.lowlevel.checkpoint()
    return False


def _yield_to_loop() -> None:
    """Let the event loop run; called in a thread. The loop releases the interpreter's lock at each
    system call, and would otherwise regain it only after ``sys.getswitchinterval()``, 5 ms."""
    trio.from_thread.run_sync(_nothing)


def _yield_or_cancel() -> None:
    """As ``_yield_to_loop``, but raise Cancelled if the caller has stopped waiting for the
    thread."""
    _yield_to_loop()
    trio.from_thread.check_cancelled()


def _nothing() -> None:
    pass


def _copy_to(copy: LmdbCopy, path: str) -> None:
    copy.check()
    try:
        with open(path, "wb") as file:
            copy.write_to(file.fileno())
    except OSError as error:
        raise translate(error, "making", path) from None
