"""The state of one file with cached or changed data, shared by all its open files.

Concurrency: no method awaits, so each finds and leaves the file consistent. Operations that must
not overlap (Commit, truncation, flush) hold ``lock``. Background pushes do not hold it; `Quiesced`
excludes them. ``changes`` (`dirty_ranges.py`) has the write-back stage of each changed byte, and
``valid`` has the valid cached ranges, including changed ones. A fetch in flight is registered in
``fetches`` and must not store data that is written or truncated meanwhile.
"""

from collections.abc import Container, Iterable

import msgspec
import trio

from ...fs.attributes import Attributes
from ...fs.codec import Buffer
from ...fs.errors import TideError
from ...fs.limits import CACHE_BLOCK_BYTES, INLINE_MAX_BYTES
from ...fs.quick_lock import QuickLock
from ..cache.blocks import BlockCache, Loan
from ..cache.intervals import END_OF_FILE_MAX, IntervalSet, Range
from .dirty_ranges import Account, Changes
from .layout import FileLayout
from .pending import Fetch, Loss, Reservation, Written
from .unstable_writes import Unsynced
from .writeback_errors import WritebackErrors


class File:
    """One file. ``size`` is what applications on this mount see; ``server_size`` is committed."""

    held_in = 0
    """The session that held the write lease when the deferred data was written. The data is sent
    only in that session, since another client may have changed the file afterwards. 0: any session,
    because no server knows the file yet."""

    is_staging = False
    """Whether the deferred data is being sent. Data that is overwritten meanwhile is sent later."""

    syncing = 0
    """The number of callers waiting for the data to reach stable storage."""

    reading = 0
    """The number of reads in progress that began under a lease."""

    is_stored_elsewhere = False
    """Whether the changed data is stored elsewhere on this machine and will be dropped from this
    cache."""

    is_removed_locally = False
    """Whether this mount removed the last name. Cached attributes do not survive a
    disconnection."""

    is_cached_whole = False
    """Whether the file was opened as a whole file. It probably will be again, so it is retained."""

    def __init__(
        self,
        attributes: Attributes,
        blocks: BlockCache,
        account: Account,
        deferred: Container[int],
        errors: WritebackErrors,
    ) -> None:
        """All files share ``blocks``, ``account``, ``deferred`` and ``errors``: see
        `file_table.py`."""
        self.inode = attributes.inode
        self.openings = 0
        self.mappable = 0
        """The number of open files that may write back pages of a mapping."""
        self.paged = 0
        """The number of open files for which the kernel caches pages."""
        self.lock = QuickLock()
        self.appending = QuickLock()
        self.quiesced = 0
        self.failure: TideError | None = None
        """The error of a background write. A flush retries the write."""
        self.error_reported = False
        """Whether an application got the error that the changes could not be stored."""
        self.lost: Loss | None = None
        """Changes that will be dropped as soon as no operation on the file is in progress."""

        self.locked_in: int | None = None
        """The session that holds locks on the file, if any. Changes are sent only in that
        session."""
        self.fence = 0
        """The fencing token for writes: the highest token of the locks, or its replacement."""

        self.size = attributes.size
        self.server_size = attributes.size
        self.server_mtime_ns = attributes.mtime_ns
        self.version = attributes.data_version
        """The data version of the clean data. The kernel's pages are valid if their version equals
        it."""
        self.kernel_version = 0
        self.seen_change = attributes.change
        self.mtime_ns: int | None = None
        """The time of the last write, while there are uncommitted changes."""

        self.inline = _is_inline(attributes)
        """Whether the data is stored in the inode, as of ``version``. None: unknown."""
        self.inline_base: int | None = None
        """The data version at which the inline data was moved to chunk 0, if it was."""
        self.promoted = IntervalSet()

        self.valid = IntervalSet()
        self.changes = Changes(account)
        self.fetches: list[Fetch] = []
        self.layout = FileLayout()
        self.written: dict[int, Written] = {}
        self.reserved: dict[int, Reservation] = {}
        self.unsynced = Unsynced()
        self.sync_all = attributes.size > 0
        """Whether chunks may have unsynced writes by other clients, or untracked writes by this
        one."""
        self.pushes = trio.lowlevel.ParkingLot()
        self.readers = trio.lowlevel.ParkingLot()
        self._blocks = blocks
        self._deferred = deferred
        self._errors = errors

    def check_not_lost(self) -> None:
        """Raise TideError if the changes must not be sent."""
        if self.lost is not None:
            raise self.lost.error

    def read_ended(self, count: int = 1) -> None:
        """Record that ``count`` reads have ended."""
        self.reading -= count
        if not self.reading:
            self.readers.unpark_all()

    @property
    def has_deferred(self) -> bool:
        """Whether the file has deferred writes: changed data that needs chunks and belongs to a
        change in the write-back log."""
        return self.inode in self._deferred

    @property
    def modified(self) -> bool:
        """Whether there are uncommitted changes."""
        return bool(self.changes) and not self.is_stored_elsewhere

    def report_loss(self, error: TideError) -> None:
        """Report to every open file that changes were dropped."""
        self._errors.add([self.inode], error)

    @property
    def half_written(self) -> bool:
        """Whether there are changes that may still fail, and whose write(2) has not returned."""
        return bool(self.changes) and not self.has_deferred

    @property
    def needs_flush(self) -> bool:
        """Whether a flush has something to write or to report."""
        return self.modified or self.failure is not None

    @property
    def moves_to_chunks(self) -> bool:
        """Whether the next Commit deletes inline data, which is on stable storage in the inode."""
        return self.inline_base is not None and self.server_size > 0

    @property
    def is_blank(self) -> bool:
        """Whether the file has no local state beyond what the servers have."""
        return not (
            self.is_cached_whole
            or self.valid
            or self.needs_flush
            or self.lost
            or self.has_deferred
            or self.locked_in
            or self.lock.locked()
        )

    def is_stored(self, start: int, end: int) -> bool:
        """Whether a range lies in chunks that the file has: see ``FileLayout``."""
        return self.layout.is_stored(start, end)

    def merged(self, attributes: Attributes) -> Attributes:
        """The server's attributes as applications on this mount must see them."""
        if not self.modified:
            return attributes
        mtime_ns = attributes.mtime_ns if self.mtime_ns is None else self.mtime_ns
        return msgspec.structs.replace(
            attributes,
            size=self.size,
            mtime_ns=mtime_ns,
            ctime_ns=max(attributes.ctime_ns, mtime_ns),
            stored_bytes=max(attributes.stored_bytes, min(self.size, self.changes.bytes)),
        )

    def is_in_doubt(self, session: int) -> bool:
        """Whether the file has data that was written under the lease of another session. That data
        is discarded if other clients have written since."""
        return self.has_deferred and self.held_in not in (0, session)

    # --- attributes from the servers

    def see(self, attributes: Attributes) -> None:
        """Apply attributes from a server. Drops clean data if another client has changed the
        file."""
        if attributes.change < self.seen_change:
            return
        self.seen_change = attributes.change
        self.server_mtime_ns = attributes.mtime_ns
        if attributes.data_version != self.version:
            self.version = attributes.data_version
            self.inline = _is_inline(attributes) if attributes.size else None
            self.sync_all = True
            self.layout.forget()
            self.drop_clean()
        self._take_size(attributes.size)

    def see_own(self, attributes: Attributes, base: int) -> None:
        """Apply the attributes in the reply to this client's own change of data version ``base``.

        If that was the only change, the clean data remains valid for the new version.
        """
        if attributes.data_version <= base + 1 and attributes.change >= self.seen_change:
            if self.kernel_version == base:
                self.kernel_version = attributes.data_version
            self.version = attributes.data_version
        self.see(attributes)

    def _take_size(self, size: int) -> None:
        if size > self.server_size:
            self.layout.grown(self.server_size)
        self.server_size = size
        shown = max(size, self.changes.end)
        if shown < self.size:
            self._forget_valid(shown, END_OF_FILE_MAX)
        self.size = shown

    def replace(self, attributes: Attributes) -> None:
        """Record that this client, under a write lease, has replaced the whole contents by inline
        data that is not cached."""
        self.drop_clean()
        self.layout.forget()
        self.see_own(attributes, self.version)
        self.inline, self.sync_all = True, False

    def invalidate(self) -> None:
        """Invalidate the cached state, so that the next attributes from a server are always
        accepted."""
        self.seen_change = 0
        self.version = 0
        self.inline = None
        self.drop_clean()

    def renumber(self, inode: int) -> None:
        """Give the file a new inode number, and drop its clean data."""
        self.drop_clean()
        kept = [(start, bytes(self.get(start, end))) for start, end in self.valid]
        self._forget_valid(0, END_OF_FILE_MAX)
        self.inode = inode
        for start, data in kept:
            self._blocks.put(inode, start, data, pinned=True)
            self.valid.add(start, start + len(data))

    # --- data

    def write(self, offset: int, data: Buffer, now_ns: int) -> None:
        """Apply an application's write. The caller has checked that the cache has space."""
        end = offset + len(data)
        self._blocks.put(self.inode, offset, data, pinned=True)
        self.valid.add(offset, end)
        self.changes.write(offset, end)
        if self.promoted.bytes:
            self.promoted.remove(offset, end)
        for fetch in self.fetches:
            fetch.wanted.remove(offset, end)
        self.size = max(self.size, end)
        self.mtime_ns = now_ns
        self.error_reported = False

    def store(self, fetch: Fetch, offset: int, data: Buffer) -> None:
        """Store the parts of fetched data that are still wanted and not yet cached."""
        view = memoryview(data)
        for start, end in fetch.wanted.within(offset, offset + len(view)):
            for begin, stop in self.valid.gaps(start, end):
                piece = view[begin - offset : stop - offset]
                self._blocks.put(self.inode, begin, piece, pinned=False)
                self.valid.add(begin, stop)

    def store_content(self, content: Buffer) -> None:
        """Store the whole contents of an inline file, which must be of the current version."""
        fetch = Fetch(0, min(self.server_size, len(content)))
        self.store(fetch, 0, memoryview(content)[: fetch.end])

    def store_zeros(self, start: int, end: int) -> None:
        """Store zeros for an unwritten range past the committed end."""
        self.store(Fetch(start, end), start, bytes(end - start))

    def promote_inline(self, size: int) -> None:
        """Turn the inline data below ``size`` into changes for chunk 0, with zeros where uncached.

        The zeros are needed because the chunk may contain other data from an earlier attempt.
        """
        for start, end in self.valid.gaps(0, size):
            self.store_zeros(start, end)
        for start, end in self._change_again(0, size):
            self.promoted.add(start, end)

    def move_to_chunks(self) -> None:
        """Switch a new file from inline data to chunks. No server knows the file yet, and all its
        data is cached."""
        if self.inline is not False:
            self.inline = False
            self._change_again(0, min(self.size, INLINE_MAX_BYTES))

    def write_again(self, index: int) -> bool:
        """Mark the cached unsynced data of a chunk dirty again. Returns whether all of it was
        cached."""
        complete = True
        for start, end in self.unsynced.ranges_of(index):
            complete = complete and self.valid.covers(start, end)
            for begin, stop in self.valid.within(start, end):
                self._change_again(begin, stop)
                self.unsynced.ranges.remove(begin, stop)
                self.changes.redone += 1
        if self.mtime_ns is None:
            self.mtime_ns = self.server_mtime_ns
        return complete

    def _change_again(self, start: int, end: int) -> list[Range]:
        """Mark a valid range as changed. Returns the parts that were clean."""
        ranges = self.changes.pinned_ranges(start, end).gaps(start, end)
        for begin, stop in ranges:
            self.changes.write(begin, stop)
            for index in range(begin // CACHE_BLOCK_BYTES, -(-stop // CACHE_BLOCK_BYTES)):
                self._blocks.pin(self.inode, index)
        return ranges

    def drop_promoted(self) -> None:
        """Discard the inline data that was moved to chunk 0, because it is outdated."""
        for start, end in self.promoted:
            self.changes.drop(start, end)
            self._forget_valid(start, end)
        self.promoted.clear()
        self.inline_base = None
        self.settle(0, CACHE_BLOCK_BYTES)

    def get(self, start: int, end: int) -> Buffer:
        return self._blocks.get(self.inode, start, end)

    def lend(self, ranges: Iterable[Range]) -> Loan:
        return self._blocks.lend(self.inode, ranges)

    def settle(self, start: int, end: int) -> None:
        """Unpin the blocks of a range that have no changes left."""
        for index in range(start // CACHE_BLOCK_BYTES, -(-end // CACHE_BLOCK_BYTES)):
            begin = index * CACHE_BLOCK_BYTES
            if not self.changes.pinned(begin, begin + CACHE_BLOCK_BYTES):
                self._blocks.unpin(self.inode, index)

    def truncate(self, size: int) -> None:
        """Truncate (or extend) the cached file to ``size``."""
        pinned = self.changes.pinned_ranges()
        self.changes.drop(size)
        self.unsynced.drop(size, END_OF_FILE_MAX)
        self.promoted.remove(size, END_OF_FILE_MAX)
        self._forget_valid(size, END_OF_FILE_MAX)
        for start, end in pinned.within(size, END_OF_FILE_MAX):
            self.settle(start, end)
        self.size = size
        if not self.changes:
            self.mtime_ns = None

    def punch(self, start: int, end: int) -> None:
        """Record that the range is a hole on the servers from the next version on."""
        self.unsynced.drop(start, end)
        self.forget_clean(start, end)

    def forget_clean(self, start: int, end: int) -> None:
        """Drop the clean cached data of a range."""
        for begin, stop in self.changes.pinned_ranges(start, end).gaps(start, end):
            self._forget_valid(begin, stop)

    def drop_clean(
        self, start: int = 0, end: int = END_OF_FILE_MAX, *, keep_unsynced: bool = False
    ) -> None:
        """Drop the clean data of a range; with ``keep_unsynced``, only data that is synced."""
        pinned = self.changes.pinned_ranges(start, end)
        for begin, stop in self.unsynced.ranges.within(start, end) if keep_unsynced else ():
            pinned.add(begin, stop)
        for first, last in self.valid.within(start, end):
            for begin, stop in pinned.gaps(first, last):
                self._forget_valid(begin, stop)
        self.stop_fetching()

    def stop_fetching(self) -> None:
        """Ignore the fetches in flight, which may return data of another version."""
        for fetch in self.fetches:
            fetch.wanted.clear()

    def drop_changes(self, begin: int = 0) -> None:
        """Drop unwritable changes from ``begin`` on. The error was or will be reported."""
        pinned = self.changes.pinned_ranges()
        self.changes.drop(begin)
        if not self.changes:
            self.promoted.clear()
            self.inline_base = None
            self.written.clear()
            self.mtime_ns = None
        for start, end in pinned.within(begin, END_OF_FILE_MAX):
            self.unsynced.ranges.remove(start, end)
            self._forget_valid(start, end)
            self.settle(start, end)
        self.size = max(self.server_size, self.changes.end)

    def forget(self) -> None:
        """Drop all cached data of the file."""
        self._forget_valid(0, END_OF_FILE_MAX)

    def _forget_valid(self, start: int, end: int) -> None:
        for fetch in self.fetches:
            fetch.wanted.remove(start, end)
        for begin, stop in self.valid.within(start, end):
            self.valid.remove(begin, stop)
            for index in range(begin // CACHE_BLOCK_BYTES, -(-stop // CACHE_BLOCK_BYTES)):
                first = index * CACHE_BLOCK_BYTES
                if not self.valid.intersects(first, first + CACHE_BLOCK_BYTES):
                    self._blocks.drop(self.inode, index)


def _is_inline(attributes: Attributes) -> bool | None:
    """Whether a file's data is stored in its inode. None if the attributes do not show that."""
    if attributes.size == 0:
        return True
    return False if attributes.stored_bytes > INLINE_MAX_BYTES else None


class Quiesced:
    """Suspends the background pushes of a file, for a flush, a truncation or a Commit.

    Blocks new pushes, and waits for those in flight.
    """

    def __init__(self, file: File) -> None:
        self._file = file

    async def __aenter__(self) -> None:
        file = self._file
        file.quiesced += 1
        try:
            while file.changes.pushing:
                await file.pushes.park()
        except BaseException:
            file.quiesced -= 1
            raise

    async def __aexit__(self, *_: object) -> None:
        self._file.quiesced -= 1
