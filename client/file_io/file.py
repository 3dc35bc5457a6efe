"""The state of one file whose bytes are cached or changed here, shared by all its open files.

Concurrency: every method runs without an await, so it finds and leaves a consistent file.
Operations that must not overlap (a Commit, a truncation, a flush) hold ``lock``. Pushes in the
background do not, and are kept out by `Quiesced`. ``changes`` (`dirty_ranges.py`) says how far each
changed byte has come; ``valid`` says which cached bytes are valid, changed ones included. A fetch
in flight is registered in ``fetches``, and must not store bytes that are written or truncated
meanwhile.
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
from ..cache.intervals import FOREVER, IntervalSet, Range
from .dirty_ranges import Account, Changes
from .layout import FileLayout
from .pending import Fetch, Loss, Reservation, Written
from .unstable_writes import Unsynced
from .writeback_errors import WritebackErrors


class File:
    """One file. ``size`` is what applications on this mount see; ``server_size`` is committed."""

    held_in = 0
    """The session in which the file was held exclusively when its deferred bytes were written: they
    are sent in no other, since another client may have changed it since. 0: in any, as no server
    knows the file."""

    is_staging = False
    """Its deferred bytes are being sent. What is overwritten meanwhile is sent later."""

    syncing = 0
    """How many callers wait for its bytes to be on stable storage."""

    reading = 0
    """How many reads that began under a promise are in progress."""

    is_kept_elsewhere = False
    """This machine has its changed bytes in another place, and they will be dropped here."""

    is_removed_here = False
    """This mount has removed its last name. Cached attributes do not outlast a disconnection."""

    is_whole_here = False
    """It was opened as a whole file, and probably will be again: so it is not forgotten."""

    def __init__(
        self,
        attributes: Attributes,
        blocks: BlockCache,
        account: Account,
        deferred: Container[int],
        errors: WritebackErrors,
    ) -> None:
        """``blocks``, ``account``, ``deferred`` and ``errors`` are those of all files: see
        `file_table.py`."""
        self.inode = attributes.inode
        self.openings = 0
        self.mappable = 0
        """How many of the open files may write back pages of a mapping."""
        self.paged = 0
        """For how many of the open files the kernel caches pages."""
        self.lock = QuickLock()
        self.appending = QuickLock()
        self.quiesced = 0
        self.failure: TideError | None = None
        """The error of a write in the background; a flush tries again."""
        self.error_reported = False
        """An application got the error that its changes could not be stored."""
        self.lost: Loss | None = None
        """Changes that will be dropped as soon as no operation on the file is in progress."""

        self.locked_in: int | None = None
        """The session that holds locks on it, if there are locks: changes are sent in no other."""
        self.fence = 0
        """The fencing token of its writes: the highest one of those locks, or one that replaced
        it."""

        self.size = attributes.size
        self.server_size = attributes.size
        self.server_mtime_ns = attributes.mtime_ns
        self.version = attributes.data_version
        """The data version of the clean bytes. The kernel's pages are valid if theirs is the
        same."""
        self.kernel_version = 0
        self.seen_change = attributes.change
        self.mtime_ns: int | None = None
        """The time of the last write, while there are uncommitted changes."""

        self.inline = _is_inline(attributes)
        """Whether its bytes are stored in its inode, as of ``version``; None: not known."""
        self.inline_base: int | None = None
        """If set: its inline bytes were taken over for chunk 0, at that data version."""
        self.carried = IntervalSet()

        self.valid = IntervalSet()
        self.changes = Changes(account)
        self.fetches: list[Fetch] = []
        self.layout = FileLayout()
        self.written: dict[int, Written] = {}
        self.reserved: dict[int, Reservation] = {}
        self.unsynced = Unsynced()
        self.sync_all = attributes.size > 0
        """Chunks may have unsynced writes of other clients, or of this one that are not noted."""
        self.pushes = trio.lowlevel.ParkingLot()
        self.readers = trio.lowlevel.ParkingLot()
        self._blocks = blocks
        self._deferred = deferred
        self._errors = errors

    def check_not_lost(self) -> None:
        """TideError when its changes must not be sent any more."""
        if self.lost is not None:
            raise self.lost.error

    def read_ended(self, count: int = 1) -> None:
        """So many reads have ended."""
        self.reading -= count
        if not self.reading:
            self.readers.unpark_all()

    @property
    def has_deferred(self) -> bool:
        """Whether it has deferred writes: changed bytes that need chunks and belong to a change in
        the modification log."""
        return self.inode in self._deferred

    @property
    def modified(self) -> bool:
        """Whether there are uncommitted changes."""
        return bool(self.changes) and not self.is_kept_elsewhere

    def report_loss(self, error: TideError) -> None:
        """Changes were dropped: report the error to all who have the file open."""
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
    def leaves_inode(self) -> bool:
        """Whether the next Commit deletes inline bytes, which are on stable storage in the
        inode."""
        return self.inline_base is not None and self.server_size > 0

    @property
    def is_blank(self) -> bool:
        """Whether it has no state but what the servers have."""
        return not (
            self.is_whole_here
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
        """Whether it has bytes that were written under the promise of another session: if others
        have written since, they are given up."""
        return self.has_deferred and self.held_in not in (0, session)

    # --- attributes from the servers

    def see(self, attributes: Attributes) -> None:
        """Attributes came from a server. If another client has changed the file, clean bytes are
        dropped."""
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
        """Attributes came in the reply to a change of the bytes by this client, which had version
        ``base`` then.

        If that was the only change, the clean bytes are those of the new version.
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
            self._forget_valid(shown, FOREVER)
        self.size = shown

    def replace(self, attributes: Attributes) -> None:
        """The file is held exclusively, and this client has replaced its whole content by inline
        bytes, none of which are cached here."""
        self.drop_clean()
        self.layout.forget()
        self.see_own(attributes, self.version)
        self.inline, self.sync_all = True, False

    def invalidate(self) -> None:
        """Its state here may be wrong: the next attributes from a server are accepted in any
        case."""
        self.seen_change = 0
        self.version = 0
        self.inline = None
        self.drop_clean()

    def renumber(self, inode: int) -> None:
        """It has a new inode number. Clean bytes are dropped."""
        self.drop_clean()
        kept = [(start, bytes(self.get(start, end))) for start, end in self.valid]
        self._forget_valid(0, FOREVER)
        self.inode = inode
        for start, data in kept:
            self._blocks.put(inode, start, data, pinned=True)
            self.valid.add(start, start + len(data))

    # --- bytes

    def write(self, offset: int, data: Buffer, now_ns: int) -> None:
        """An application writes. The caller has checked that there is room."""
        end = offset + len(data)
        self._blocks.put(self.inode, offset, data, pinned=True)
        self.valid.add(offset, end)
        self.changes.write(offset, end)
        if self.carried.bytes:
            self.carried.remove(offset, end)
        for fetch in self.fetches:
            fetch.wanted.remove(offset, end)
        self.size = max(self.size, end)
        self.mtime_ns = now_ns
        self.error_reported = False

    def store(self, fetch: Fetch, offset: int, data: Buffer) -> None:
        """Fetched bytes arrived: store those that are wanted and not cached yet."""
        view = memoryview(data)
        for start, end in fetch.wanted.within(offset, offset + len(view)):
            for begin, stop in self.valid.gaps(start, end):
                piece = view[begin - offset : stop - offset]
                self._blocks.put(self.inode, begin, piece, pinned=False)
                self.valid.add(begin, stop)

    def store_content(self, content: Buffer) -> None:
        """The whole content of an inline file arrived, of the present version."""
        fetch = Fetch(0, min(self.server_size, len(content)))
        self.store(fetch, 0, memoryview(content)[: fetch.end])

    def store_zeros(self, start: int, end: int) -> None:
        """Bytes after the committed end that were not written are zeros."""
        self.store(Fetch(start, end), start, bytes(end - start))

    def carry(self, size: int) -> None:
        """Take over the inline bytes below ``size`` as changes, for chunk 0; zeros where none are
        cached.

        (The chunk may have other bytes, from an earlier attempt.)
        """
        for start, end in self.valid.gaps(0, size):
            self.store_zeros(start, end)
        for start, end in self._change_again(0, size):
            self.carried.add(start, end)

    def leave_inode(self) -> None:
        """From now on all bytes of a new file need chunks. No server knows the file, and all its
        bytes are cached."""
        if self.inline is not False:
            self.inline = False
            self._change_again(0, min(self.size, INLINE_MAX_BYTES))

    def write_again(self, index: int) -> bool:
        """Make the unsynced bytes of a chunk changes again, as far as they are cached; whether all
        of them are."""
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
        """Make valid bytes changes; the ranges that were none before."""
        ranges = self.changes.pinned_ranges(start, end).gaps(start, end)
        for begin, stop in ranges:
            self.changes.write(begin, stop)
            for index in range(begin // CACHE_BLOCK_BYTES, -(-stop // CACHE_BLOCK_BYTES)):
                self._blocks.pin(self.inode, index)
        return ranges

    def uncarry(self) -> None:
        """The inline bytes that were taken over are outdated."""
        for start, end in self.carried:
            self.changes.drop(start, end)
            self._forget_valid(start, end)
        self.carried.clear()
        self.inline_base = None
        self.settle(0, CACHE_BLOCK_BYTES)

    def get(self, start: int, end: int) -> Buffer:
        return self._blocks.get(self.inode, start, end)

    def lend(self, ranges: Iterable[Range]) -> Loan:
        return self._blocks.lend(self.inode, ranges)

    def settle(self, start: int, end: int) -> None:
        """Changes in this range may be committed: unpin the blocks without changes."""
        for index in range(start // CACHE_BLOCK_BYTES, -(-end // CACHE_BLOCK_BYTES)):
            begin = index * CACHE_BLOCK_BYTES
            if not self.changes.pinned(begin, begin + CACHE_BLOCK_BYTES):
                self._blocks.unpin(self.inode, index)

    def cut(self, size: int) -> None:
        """The file was truncated (or extended) to ``size``: later bytes are gone."""
        pinned = self.changes.pinned_ranges()
        self.changes.drop(size)
        self.unsynced.drop(size, FOREVER)
        self.carried.remove(size, FOREVER)
        self._forget_valid(size, FOREVER)
        for start, end in pinned.within(size, FOREVER):
            self.settle(start, end)
        self.size = size
        if not self.changes:
            self.mtime_ns = None

    def punch(self, start: int, end: int) -> None:
        """The range is a hole on the servers from the next version on."""
        self.unsynced.drop(start, end)
        self.forget_clean(start, end)

    def forget_clean(self, start: int, end: int) -> None:
        """Drop cached bytes of a range that are not changes."""
        for begin, stop in self.changes.pinned_ranges(start, end).gaps(start, end):
            self._forget_valid(begin, stop)

    def drop_clean(
        self, start: int = 0, end: int = FOREVER, *, keep_unsynced: bool = False
    ) -> None:
        """Drop all clean bytes of a range; with ``keep_unsynced``, only those that are synced."""
        pinned = self.changes.pinned_ranges(start, end)
        for begin, stop in self.unsynced.ranges.within(start, end) if keep_unsynced else ():
            pinned.add(begin, stop)
        for first, last in self.valid.within(start, end):
            for begin, stop in pinned.gaps(first, last):
                self._forget_valid(begin, stop)
        self.stop_fetching()

    def stop_fetching(self) -> None:
        """Fetches in flight may return bytes of another version: ignore them."""
        for fetch in self.fetches:
            fetch.wanted.clear()

    def drop_changes(self, begin: int = 0) -> None:
        """Drop changes from ``begin`` on that could not be written; that was reported, or will
        be."""
        pinned = self.changes.pinned_ranges()
        self.changes.drop(begin)
        if not self.changes:
            self.carried.clear()
            self.inline_base = None
            self.written.clear()
            self.mtime_ns = None
        for start, end in pinned.within(begin, FOREVER):
            self.unsynced.ranges.remove(start, end)
            self._forget_valid(start, end)
            self.settle(start, end)
        self.size = max(self.server_size, self.changes.end)

    def forget(self) -> None:
        """Drop all its cached bytes."""
        self._forget_valid(0, FOREVER)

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
    """Whether the bytes of a file are stored in its inode, as far as its attributes tell."""
    if attributes.size == 0:
        return True
    return False if attributes.stored_bytes > INLINE_MAX_BYTES else None


class Quiesced:
    """A file of which nothing is sent in the background: for a flush, a truncation or a Commit.

    Keeps new pushes out, and waits for those under way.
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
