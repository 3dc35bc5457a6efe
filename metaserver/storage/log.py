"""The operation log on disk: segment files that are appended to, synced, and recovered.

The log does not interpret its entries. One task writes; others may read concurrently.
"""

import logging
from bisect import bisect_right
from collections.abc import Sequence

import trio

from ...fs.codec import Buffer, decode
from ...fs.errors import Code, TideError
from ...fs.limits import LOG_SEGMENT_BYTES, MIB
from ...fs.messages.raft import Configuration
from ...fs.ports.disk import Disk, File, preallocate
from ...fs.ports.disk_zeros import ZerosAhead
from ..raft.contract import Kind, Record
from ..raft.terms import Terms
from .log_format import (
    SEGMENT_HEADER_BYTES,
    SegmentHeader,
    pack_record,
    pack_segment_header,
    record_bytes,
    unpack_segment_header,
)
from .log_scan import Scan, check_end, damage
from .log_segment import Segment

DIRECTORY = "log"
_PREPARED = f"{DIRECTORY}/prepared"
_SUFFIX = ".log"

_log = logging.getLogger(__name__)


class Log:
    """Records ``first_index`` to ``last_index``, all of them durable."""

    def __init__(self, disk: Disk, cluster: str, segment_bytes: int) -> None:
        self._disk = disk
        self._cluster = cluster
        self._segment_bytes = segment_bytes
        self._segments: list[Segment] = []
        self._prepared: File | None = None
        self._preparing = trio.Lock()
        """Held while the prepared segment is created, and while it is renamed for use."""
        self._members: list[tuple[int, bytes]] = []
        self._truncations = 0
        """Counts the removals of records, so that a concurrent read can detect one."""
        self.syncs = 0
        """The number of times that records were synced to stable storage."""
        self.terms = Terms()
        """The terms of all records. Read only."""

    # --- opening -----------------------------------------------------------------------------

    @classmethod
    async def open(
        cls,
        disk: Disk,
        cluster: str,
        *,
        applied_index: int = 0,
        settled_index: int = 0,
        segment_bytes: int = LOG_SEGMENT_BYTES,
    ) -> "Log":
        """Open the log on ``disk``: create it if there is none, otherwise recover it.

        A torn end is truncated, with a warning. CORRUPT names file, offset and index of damage to
        acknowledged records; ``applied_index`` is how far the state has applied the log. Segments
        with no record after ``settled_index`` are scanned only when they are read, so the start-up
        time depends on the records to replay, not on all retained records.
        """
        log = cls(disk, cluster, segment_bytes)
        disk.make_directory(DIRECTORY)
        await disk.sync_directory("")  # without this the directory itself may be lost
        if disk.exists(_PREPARED):
            disk.remove(_PREPARED)
        paths = [f"{DIRECTORY}/{name}" for name in disk.names(DIRECTORY) if name.endswith(_SUFFIX)]
        headers = [await log._open_segment(path) for path in paths]
        if headers:
            await log._recover(headers, applied_index, settled_index)
            await disk.sync_directory(DIRECTORY)
        else:
            await log._add_segment(1)
        return log

    async def _open_segment(self, path: str) -> SegmentHeader:
        file = self._disk.open(path)
        header = unpack_segment_header(await file.read(0, SEGMENT_HEADER_BYTES), path)
        if header.cluster != self._cluster:
            raise TideError(
                Code.FOREIGN_FOLDER,
                f"{path} belongs to cluster {header.cluster}, this server to {self._cluster}",
            )
        self._segments.append(Segment(path, file, header))
        return header

    async def _recover(
        self, headers: Sequence[SegmentHeader], applied_index: int, settled_index: int
    ) -> None:
        self.terms = Terms(headers[0].first_index, headers[0].term_before or 0)
        for at, segment in enumerate(self._segments):
            if at > 0:
                self._expect_next(self._segments[at - 1], segment)
            following = headers[at + 1] if at + 1 < len(headers) else None
            if following and _is_plain(headers[at], following, settled_index):
                assert following.term_before is not None
                count = following.first_index - segment.first_index
                self.terms.append(following.term_before, count)
                segment.defer_scan(following.first_index)
                continue
            data = await segment.read_bytes(0, segment.file.size())
            scan = segment.scan(data, self.terms.last_term)
            self._learn(scan)
            if following is None:
                await self._truncate_torn_end(segment, data, scan, applied_index)
                # Records that a killed process had not synced now become part of the log. They are
                # written again: a failed sync leaves pages that are readable but not on disk
                # (``File.sync``).
                segment.file.write(0, [memoryview(data)[: segment.end]])
                await segment.file.sync()
        if headers[0].term_before is None and self.terms.last_index >= self.terms.first_index:
            # The older format lacks the term of the record before the log, so the first record
            # takes that role.
            self.terms.drop_before(self.terms.first_index + 1)

    def _learn(self, scan: Scan) -> None:
        for term, count in scan.runs:
            self.terms.append(term, count)
        self._members.extend(scan.members)

    def _expect_next(self, before: Segment, segment: Segment) -> None:
        """Check that a segment begins where the one before it ends."""
        if segment.first_index != before.next_index:
            reason = f"{segment.path} continues with record {segment.first_index}"
            raise damage(before.path, before.end, before.next_index, reason)

    async def _truncate_torn_end(
        self, segment: Segment, data: bytes, scan: Scan, applied_index: int
    ) -> None:
        torn = check_end(data, scan, segment.salt, segment.path, segment.next_index, applied_index)
        if torn:
            _log.warning(
                "%s: truncated a torn tail of %d bytes at offset %d; record %d was never"
                " acknowledged",
                segment.path,
                torn.length,
                torn.offset,
                torn.index,
            )
            await self._clear_past_end(segment)

    # --- reading -----------------------------------------------------------------------------

    @property
    def first_index(self) -> int:
        """The index of the oldest record; of the next one when the log is empty."""
        return self.terms.first_index

    @property
    def last_index(self) -> int:
        """The index of the newest record, ``first_index - 1`` when there is none."""
        return self.terms.last_index

    @property
    def last_term(self) -> int:
        """The term of the newest record; of the one before the log when it is empty."""
        return self.terms.last_term

    @property
    def configurations(self) -> list[tuple[int, Configuration]]:
        """The configurations in the log, with their indexes: all after the ``settled_index`` that
        the log was opened with, and possibly earlier ones."""
        return [(index, decode(Configuration, body)) for index, body in self._members]

    @property
    def last_members_index(self) -> int:
        """The index of the last known configuration, 0 when there is none."""
        return self._members[-1][0] if self._members else 0

    @property
    def wants_preparation(self) -> bool:
        """Whether ``prepare`` has something to do."""
        return self._prepared is None

    def bytes_after(self, index: int) -> int:
        """The size of the whole segments that a new checkpoint would free, beyond those that a
        checkpoint at ``index`` frees."""
        count = sum(segment.first_index > index + 1 for segment in self._segments)
        return count * self._segment_bytes

    async def read(self, first: int, last: int, *, bytes_max: int = 4 * MIB) -> list[Record]:
        """Read records ``first`` to ``last``, or as many as fit in ``bytes_max``, at least one.

        All are from one segment: call again for the rest. The list is empty if they were removed
        meanwhile. Raises CORRUPT if the disk returns bytes other than those written.
        """
        assert self.first_index <= first <= last <= self.last_index, (first, last)
        at = bisect_right(self._segments, first, key=lambda segment: segment.first_index)
        if at == 0 or first >= self._segments[at - 1].next_index:
            return []  # its file is being removed
        truncations = self._truncations
        try:
            return await self._segments[at - 1].read(first, last, bytes_max)
        except TideError:
            if truncations != self._truncations:
                return []
            raise

    # --- writing -----------------------------------------------------------------------------

    async def append(self, records: Sequence[Record]) -> None:
        """Append records. They are on stable storage when this returns.

        NO_SPACE: none of them was appended; retry when there is space. Any other failure leaves the
        log in an unknown state: stop, and recover.
        """
        before = self.last_index
        assert records[0].index == before + 1, (records[0].index, before)
        try:
            await self._write(records, before)
            file = self._segments[-1].file
            if not file.sync_nowait():
                await file.sync()
            self.syncs += 1
        except TideError as error:
            if error.code is Code.NO_SPACE:
                await self._roll_back(before)
            raise

    async def _roll_back(self, last_index: int) -> None:
        """Roll back an append that ran out of space, so that a crash does not bring it back."""
        try:
            await self._drop_segments_from(last_index + 1)
            self._forget_from(last_index + 1)
            await self._clear_past_end(self._segments[-1])
        except TideError as error:
            # The contents of the disk are unknown; only a recovery can tell.
            raise TideError(Code.DEVICE_ERROR, f"rolling back the log: {error}") from None

    async def _write(self, records: Sequence[Record], synced_index: int) -> None:
        segment = self._segments[-1]
        begin = segment.end
        done = 0
        buffers: list[Buffer] = []
        for at, record in enumerate(records):
            length = record_bytes(record.body)
            if segment.end + length > self._segment_bytes or not segment.may_grow:
                # A new segment implies that all earlier records are durable, so sync first.
                self._put(segment, begin, buffers, records[done:at])
                await segment.file.sync()
                self.syncs += 1
                synced_index = record.index - 1
                segment = await self._add_segment(record.index)
                begin = segment.end
                done = at
                buffers = []
            buffers += pack_record(record, synced_index, segment.salt, segment.end)
            segment.add(length)
        self._put(segment, begin, buffers, records[done:])

    def _put(
        self, segment: Segment, begin: int, buffers: list[Buffer], records: Sequence[Record]
    ) -> None:
        """Write records, packed in ``buffers``, into the page cache."""
        if not records:
            return
        if records[0].term == records[-1].term:  # terms never decrease, so all have this term
            self.terms.append(records[0].term, len(records))
        else:
            for record in records:
                self.terms.append(record.term)
        self._members += [
            (record.index, record.body) for record in records if record.kind is Kind.MEMBERS
        ]
        segment.zeros.appending(begin, segment.end - begin, self._segment_bytes)
        segment.file.write(begin, buffers)

    async def _add_segment(self, first_index: int) -> Segment:
        """Add an empty segment at the end. Its name is durable, and so are all earlier records."""
        path = f"{DIRECTORY}/{first_index:020d}{_SUFFIX}"
        packed = pack_segment_header(self._cluster, first_index, self.last_term)
        file = await self._use_prepared(path, packed)
        if self._segments and self._segments[-1].path == path:
            self._segments.pop().retire()  # an empty segment of an older format
        segment = Segment(path, file, unpack_segment_header(packed, path))
        self._segments.append(segment)
        await self._disk.sync_directory(DIRECTORY)
        return segment

    async def _use_prepared(self, path: str, content: bytes) -> File:
        """Rename the prepared segment to ``path``, with ``content`` as its first bytes."""
        async with self._preparing:
            await self._prepare()
            file = self._prepared
            self._prepared = None
            assert file is not None
            try:
                file.write(0, [content])
                await file.sync()
            except BaseException:
                file.close()
                raise
            self._disk.rename(_PREPARED, path)
            return file

    async def prepare(self) -> None:
        """Allocate the next segment before it is needed. Other tasks may use the log meanwhile.

        NO_SPACE: the segment would not fit outside the reserve.
        """
        if self._disk.space().spare_bytes < self._segment_bytes:
            raise TideError(Code.NO_SPACE, f"allocating {_PREPARED}")
        async with self._preparing:
            await self._prepare()

    async def _prepare(self) -> None:
        if self._prepared is not None:
            return
        file = self._disk.open(_PREPARED, create=True)
        try:
            file.truncate(0)
            preallocate(self._disk, file, 0, self._segment_bytes)
            await file.sync()
        except BaseException:
            file.close()
            self._disk.remove(_PREPARED)
            raise
        self._prepared = file

    async def truncate_suffix(self, index: int) -> None:
        """Remove the record at ``index`` and all later records, which conflict with the leader's.

        They were acknowledged, so a crash must not leave them partly removed: recovery would report
        that as damage. NO_SPACE: some may remain; retry when there is space.
        """
        assert self.first_index <= index <= self.last_index + 1, index
        await self._drop_segments_from(index)
        segment = self._segments[-1]
        if not segment.scanned:
            await segment.scan_deferred()
        if index < segment.next_index:
            await self._replace_last(segment.start_of(index))
        self._forget_from(index)

    async def _drop_segments_from(self, index: int) -> None:
        """Remove the segments from ``index`` on, the last first, so that a crash leaves no gap."""
        while len(self._segments) > 1 and self._segments[-1].first_index >= index:
            await self._remove(self._segments.pop())
            self._forget_from(self._segments[-1].next_index)

    async def _replace_last(self, end: int) -> None:
        """Replace the last segment by a copy of its first ``end`` bytes, atomically."""
        old = self._segments[-1]
        file = await self._use_prepared(old.path, await old.read_bytes(0, end))
        self._segments[-1] = old.moved_to(file)
        old.retire()
        await self._disk.sync_directory(DIRECTORY)

    def _forget_from(self, index: int) -> None:
        self._truncations += 1
        if index < self._segments[-1].next_index:
            self._segments[-1].truncate(index)
        self.terms.drop_from(index)
        while self._members and self._members[-1][0] >= index:
            self._members.pop()

    async def _clear_past_end(self, segment: Segment) -> None:
        """Zero the space after the last record, so that nothing in it can be mistaken for a
        record."""
        segment.file.truncate(segment.end)
        segment.zeros = ZerosAhead(segment.file)
        preallocate(self._disk, segment.file, segment.end, self._segment_bytes)
        await segment.file.sync()

    async def truncate_prefix(self, index: int) -> None:
        """Remove segments that have only records before ``index``, which a checkpoint covers."""
        while len(self._segments) > 1 and self._segments[1].first_index <= index:
            removed = self._segments.pop(0)
            # Update the readers' view first: reads may start while the file is being removed.
            self._truncations += 1
            self.terms.drop_before(max(self._segments[0].first_index, self.first_index))
            self._members = [pair for pair in self._members if pair[0] >= self.first_index]
            await self._remove(removed)

    async def reset(self, index: int, term: int) -> None:
        """Remove all records. The next record is ``index + 1``, after a snapshot that ends with a
        record of ``term``. After a crash recovery repeats this, because the snapshot is still
        marked as received."""
        self._truncations += 1
        while self._segments:
            await self._remove(self._segments.pop())
        self.terms = Terms(index + 1, term)
        self._members = []
        await self._add_segment(index + 1)

    async def _remove(self, segment: Segment) -> None:
        segment.retire()
        self._disk.remove(segment.path)
        await self._disk.sync_directory(DIRECTORY)

    def close(self) -> None:
        """Close the files. All records are durable already."""
        for segment in self._segments:
            segment.retire()
        if self._prepared is not None:
            self._prepared.close()
            self._prepared = None


def _is_plain(header: SegmentHeader, following: SegmentHeader, settled_index: int) -> bool:
    """Whether a segment need not be scanned: the headers show that it is settled and of one
    term."""
    return (
        following.first_index - 1 <= settled_index
        and header.term_before is not None
        and header.term_before == following.term_before
    )
