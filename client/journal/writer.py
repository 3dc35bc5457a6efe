"""Copies the changes of a write-back log to its journal.

A file that gets more than JOURNAL_STREAM_BYTES for one batch is a *stream*. Its further data
stays in memory, because copying it would slow each large transfer. Its writer learns of this
process's end from its next call. The journal *catches up* before a close(2), and before any other
buffered change, which must not survive without the data that preceded it.

A lost or parked change that the salvage store cannot write stays in the journal, for the next mount
to save. Meanwhile the journal takes no further changes, because none could be erased.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from itertools import chain
from typing import TYPE_CHECKING

from ...fs.attributes import Attributes
from ...fs.codec import Buffer
from ...fs.errors import TideError
from ...fs.limits import JOURNAL_STREAM_BYTES, KIB, MIB
from ...fs.ports.clock import Clock
from ..cache.intervals import IntervalSet
from ..frames import FrameFile
from ..modlog.log import Record, WriteBackLog
from ..salvage.changes import Salvage
from ..servers.interface import LockOwner
from .directory import JournalFiles
from .entries import (
    FIRST_LINE,
    Author,
    Made,
    Renumbering,
    SentMark,
    Start,
    Surroundings,
    encode_entry,
)

if TYPE_CHECKING:
    from ..modlog.views import LastSeen

log = logging.getLogger(__name__)

SPARE_BYTES = JOURNAL_STREAM_BYTES + 768 * KIB
"""Allocated beyond the end, so that the next change finds space on a disk that is full by then."""
SEGMENT_BYTES = 32 * MIB
PIECE_BYTES = MIB
RETRY_NS = 10**9


class JournalWriter:
    """Implements ``Journaling``. The journal has files only while the log is in use."""

    def __init__(self, files: JournalFiles, author: Callable[[], Author], clock: Clock) -> None:
        self.files = files
        self.id = files.id
        self.is_ready = False
        self.trouble = ""
        """Why no change is buffered; empty if the journal works."""
        self.streams: dict[int, list[Record]] = {}
        """Each with its records that the journal has only in part."""
        self._author = author
        self._clock = clock
        self._file: FrameFile | None = None
        self._segments: deque[tuple[int, int]] = deque()
        """The number of each segment, and the position of its ``Start``."""
        self._number = 0
        self._sent = 0
        self._broken_until = 0
        """The changes before this position may be missing, after a failed write."""
        self._retry_ns = 0
        self._is_closed = False
        self._is_deleted = False
        """Whether a segment was deleted, so that the next change needs a new one."""
        self._described: set[int] = set()
        """The inodes whose attributes and directory were stored since the last batch."""
        self._written_bytes: dict[Record, int] = {}
        self._missing: dict[Record, IntervalSet] = {}
        """The ranges that the journal lacks, for the records in ``streams``."""
        self._locked: dict[LockOwner, set[int]] = {}
        """The files that each process has had locked since the log was empty."""
        self._unapplied: dict[int, int] = {}
        """The positions of the changes that are on their way to salvage, each with the inode if its
        data is parked, and otherwise 0."""
        self.unsaved: dict[int, int] = {}
        """Those of them that are retained."""
        self._marked: set[int] = set()
        """The positions that the stored marks list as unsaved."""

    def attach(self, changes: WriteBackLog, last_seen: LastSeen, salvage: Salvage) -> None:
        self._salvage = salvage
        self._log = changes
        self._last_seen = last_seen
        changes.on_renumber.append(self._renumber)

    # --- space

    def prepare(self, length: int = 0) -> bool:
        if self._is_closed or self._sent < self._broken_until or self._retains():
            return False
        if self.trouble and self._clock.monotonic_ns() < self._retry_ns:
            return False
        try:
            if self._file is None or self._file.end >= SEGMENT_BYTES or self._is_deleted:
                self._begin_segment()
            assert self._file is not None
            self._file.reserve(length + SPARE_BYTES)
        except TideError as error:
            return self._failed(error)
        if self.trouble:
            log.info("the journal works again")
        self.trouble = ""
        self.is_ready = True
        return True

    def check(self) -> None:
        """Somebody may delete the files. No change is then buffered until the log is sent."""
        if self.unsaved and not self._retains():
            self.erase()
        if self._file is None or self._is_deleted:
            return
        disk = self.files.disk
        try:
            self._is_deleted = not all(disk.exists(self.files.path(at)) for at, _ in self._segments)
            if self._is_deleted:
                log.warning("the journal was deleted: a new one begins when its changes are sent")
                self._broken_until = self._log.end
                self.is_ready = False
            self.files.keep_locked()
        except TideError as error:
            self._failed(error)

    def _begin_segment(self) -> None:
        self.files.keep_locked()
        self._number += 1
        file = self.files.disk.open(self.files.path(self._number), create=True)
        try:
            last = 0 if self._file is None else self._file.last
            frames = FrameFile(file, FIRST_LINE, encode_entry, last=last)
            position, now_ns = self._log.end, self._clock.wall_ns()
            frames.append(
                Start(self._author(), position, self._sent, now_ns, self.files.page_cache)
            )
        except TideError:
            file.close()
            self.files.remove_segment(self._number)
            raise
        if self._file is not None:
            self._file.close()
        self._file = frames
        if self._is_deleted:
            self._is_deleted = False
            while self._segments:
                self.files.remove_segment(self._segments.popleft()[0])
        self._segments.append((self._number, self._log.end))
        self._described.clear()

    def _failed(self, error: TideError) -> bool:
        if not self.trouble:
            log.warning("changes wait for the servers, since the journal fails: %s", error)
        self.trouble = str(error)
        self.is_ready = False
        self._retry_ns = self._clock.monotonic_ns() + RETRY_NS
        return False

    def _append(self, entry: object) -> bool:
        file = self._file
        if file is None:  # it is closed
            return False
        try:
            file.append(entry)
        except TideError as error:
            self._broken_until = self._log.end
            return self._failed(error)
        if file.allocated - file.end < SPARE_BYTES or file.end >= SEGMENT_BYTES:
            self.is_ready = False
        return True

    # --- changes

    def changed(
        self, record: Record, payload: Buffer, offset: int = 0, *, is_partial: bool = False
    ) -> bool:
        described = self._described
        inode = record.result.inode
        directory = 0
        for parent in record.others[:2]:
            if parent.inode not in described:
                self._describe(parent.inode)
        if record.before is None:
            described.add(inode)
        elif not record.others and inode not in described:
            directory = self._describe_above(inode)
        request = record.request
        return self._append(
            Made(
                record.position,
                0 if request is None else request.METHOD,
                request or (),  # type: ignore[arg-type]  # a message is stored as an array
                record.time_ns,
                record.before,
                record.result,
                record.others,
                record.ancestors,
                record.opened,
                record.is_append,
                record.may_open,
                directory,
                self._locks_of(record.owners) if record.owners else (),
                offset,
                payload,  # type: ignore[arg-type]  # any buffer is stored as bytes
                is_partial,
            )
        )

    def _describe_above(self, inode: int) -> int:
        """Return the directory of an inode, whose own attributes are in its record."""
        seen = self._last_seen(inode)
        directory = 0 if seen is None else seen[1]
        if directory not in self._described:
            self._describe(directory)
        self._described.add(inode)
        return directory

    def _describe(self, inode: int) -> None:
        """Store an inode and the directories above it, for the privacy gate of the replay."""
        found: list[tuple[Attributes, int]] = []
        while inode not in self._described and (seen := self._last_seen(inode)) is not None:
            self._described.add(inode)
            found.append(seen)
            inode = seen[1]
        if found:
            self._append(Surroundings(found))

    def _locks_of(self, owners: Iterable[LockOwner]) -> tuple[int, ...]:
        """A process that has released its locks still relies on its changes under them."""
        locked: set[int] = set()
        for owner in owners:
            known = self._locked.setdefault(owner, set())
            known |= owner.locked()
            locked |= known
        for inode in sorted(locked - self._described):
            self._describe(inode)
        return tuple(sorted(locked))

    def wrote(self, record: Record, offset: int, data: Buffer) -> bool:
        total = self._written_bytes[record] = self._written_bytes.get(record, 0) + len(data)
        if total <= JOURNAL_STREAM_BYTES:
            return self.changed(record, data, offset)
        if record in self._missing:
            self._missing[record].add(offset, offset + len(data))
            return True
        self._missing[record] = IntervalSet([(offset, offset + len(data))])
        self.streams.setdefault(record.result.inode, []).append(record)
        return self.changed(record, b"", is_partial=True)

    def catch_up(self, inode: int = 0) -> bool:
        for stream in [inode] if inode else list(self.streams):
            records = self.streams[stream]
            while records:
                if not self._complete(records[0]):
                    return False
                del self._missing[records.pop(0)]
            del self.streams[stream]
        return True

    def _complete(self, record: Record) -> bool:
        """Store the missing data of a record, as it is now. What is not cached is committed."""
        file = record.file
        cached = (file.unsaved.pinned_ranges(*missing) for missing in self._missing[record])
        for start, end in chain.from_iterable(cached):
            for at in range(start, end, PIECE_BYTES):
                data = file.data.get(at, min(end, at + PIECE_BYTES))
                if not self.prepare(len(data)):
                    return False
                self.changed(record, data, at, is_partial=True)
        return self.prepare() and self.changed(record, b"")

    def _renumber(self, numbers: Mapping[int, int]) -> None:
        for inode in self.streams.keys() & numbers.keys():
            self.streams[numbers[inode]] = self.streams.pop(inode)
        if self._file is not None:
            self._append(Renumbering(list(numbers.items())))

    # --- changes that have left the log

    def unapplied(self, record: Record, *, is_parked: bool = False) -> None:
        self._unapplied[record.position] = record.result.inode if is_parked else 0

    def unparked(self, inode: int) -> None:
        self._unapplied = {at: file for at, file in self._unapplied.items() if file != inode}
        if inode in self.unsaved.values():
            self.unsaved = {at: file for at, file in self.unsaved.items() if file != inode}
            self._mark()

    def sent(self) -> bool:
        taken = self._log.taken
        if taken == self._sent or self._file is None:
            return False
        self._sent = taken
        self._forget_taken()
        if self._unapplied or self.unsaved:
            left = {at: self._unapplied.pop(at) for at in list(self._unapplied) if at < taken}
            self.unsaved = self.unsaved | left if self._salvage.lacks_changes else {}
            self._mark()
            if self.unsaved:
                self.is_ready = False
                return bool(left)
        else:
            self._append(SentMark(taken))
        with suppress(TideError):  # ``erase`` tries again
            while len(self._segments) > 1 and self._segments[1][1] <= taken:
                self.files.remove_segment(self._segments[0][0])
                self._segments.popleft()
        return False

    def _mark(self) -> None:
        unsaved = set(self.unsaved)
        added, settled = sorted(unsaved - self._marked), sorted(self._marked - unsaved)
        if self._append(SentMark(self._sent, tuple(added), tuple(settled))):
            self._marked = unsaved

    def _retains(self) -> bool:
        """Whether any change is ``unsaved``. Releases them if the salvage store has caught up."""
        if self.unsaved and not self._salvage.lacks_changes:
            self.unsaved = {}
            self._mark()
        return bool(self.unsaved)

    async def sync(self) -> None:
        with suppress(TideError):  # ``close`` tries again
            await self.files.sync()

    def _forget_taken(self) -> None:
        taken = self._log.taken
        self._described.clear()
        if not self._log.count:
            self._locked.clear()
        for record in list(self._written_bytes):
            if record.position < taken:
                del self._written_bytes[record]
                if self._missing.pop(record, None) is not None:
                    self.streams[record.result.inode].remove(record)
                    if not self.streams[record.result.inode]:
                        del self.streams[record.result.inode]

    def hand_over(self) -> None:
        self._forget_taken()

    def erase(self) -> None:
        if self._sent < self._log.end or self._file is None or self.unsaved:
            return
        self._file.close()
        self._file = None
        self.is_ready = False
        try:
            while self._segments:
                self.files.remove_segment(self._segments[0][0])
                self._segments.popleft()
        except TideError as error:
            self._failed(error)

    # --- the end of the mount

    @property
    def has_all(self) -> bool:
        return not self.streams and self._log.taken >= self._broken_until

    def discard(self) -> None:
        """Remove the journal of an empty log, because a successor has taken over."""
        with suppress(TideError):  # the next mount removes it
            if self.files.is_locked and self._sent >= self._log.end and not self._retains():
                self.files.remove()

    async def close(self) -> bool:
        """Remove the journal if all changes are sent or saved, and return True. Otherwise put it on
        stable storage for the next mount. Raises TideError."""
        retains = self._retains()
        file = self._file
        self._file = None
        self.is_ready = False
        self._is_closed = True
        try:
            if self._sent >= self._log.end and not retains:
                if self.files.is_locked:
                    await self.files.remove_durably()
                return True
            await self.files.sync()
            return False
        finally:
            if file is not None:
                file.close()
            self.files.unlock()
