"""Turns the entries of a journal into the records of a write-back log."""

import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec.structs import replace

from ...fs.attributes import Attributes
from ...fs.codec import decode
from ...fs.errors import Code, TideError
from ...fs.messages.modlog import BatchedChange, JournalProgress
from ..cache.dentries import Places
from ..cache.intervals import IntervalSet
from ..frames import Frame, chain, frame_at, valid_frames_from
from ..modlog.log import Pieces, Record
from .directory import JournalFiles
from .entries import (
    FIRST_LINE,
    LATER_FIRST_LINE,
    JournalEntry,
    Made,
    Renumbering,
    SentMark,
    Start,
    Surroundings,
)

INCOMPLETE = "the journal lacks an earlier change, after a power loss or damage to the local disk"
MAY_BE_OLD = "the machine has lost power, and its program may have synced newer data of the file"
UNSAVED = "an earlier mount could neither apply it nor save it on the local disk"


class WrittenFile(NamedTuple):
    """Stands for the file of a write whose data is in its record."""

    inode: int
    size: int = 0
    server_size: int = 0


@dataclass
class JournalContents:
    """What a journal has.

    ``start``: None if no segment begins intact. ``sent``: the position before which the journal
    knows all changes as sent. ``seen``: see ``LastSeen``. ``locked``: see ``Made``. ``partial``:
    the positions of the writes with missing data. ``gaps``: the position of each ``Start`` that
    does not continue the previous segment. ``strays``: the changes behind a damaged entry.
    """

    start: Start | None = None
    sent: int = 0
    records: dict[int, Record] = field(default_factory=dict)
    seen: dict[int, tuple[Attributes, int]] = field(default_factory=dict)
    locked: dict[int, tuple[int, ...]] = field(default_factory=dict)
    partial: set[int] = field(default_factory=set)
    gaps: list[int] = field(default_factory=list)
    strays: dict[int, Record] = field(default_factory=dict)
    unsaved_positions: set[int] = field(default_factory=set)
    is_damaged: bool = False
    """Whether a segment ends in an incomplete or damaged entry."""

    def unsent(self, position: int = 0) -> list[Record]:
        """The changes from a position on. Those behind a gap are marked as lost, so that only a
        prefix is applied."""
        position = max(position, self.sent)
        found = self.strays | self.records
        records = [found[at] for at in sorted(found) if at >= position]
        end = min((gap for gap in self.gaps if gap > position), default=math.inf)
        interrupted: set[int] = set()
        for expected, record in enumerate(records, position):
            if record.position != expected or expected not in self.records:
                end = min(end, expected)
            if record.position >= end:
                record.loss = TideError(Code.DEVICE_ERROR, INCOMPLETE)
            if record.request is None:
                # The writer of a stream has got an error. Later data would leave a hole.
                pieces = [] if record.result.inode in interrupted else record.pieces
                record.detached = _joined(pieces)
                if record.position in self.partial:
                    interrupted.add(record.result.inode)
        return records

    def unsaved(self) -> list[Record]:
        """The lost changes that only the journal has. Later changes may have been applied, so these
        must not be."""
        records = [self.records[at] for at in sorted(self.unsaved_positions & self.records.keys())]
        for record in records:
            if record.request is None:
                record.detached = _joined(record.pieces)
        return records

    def renumber(self, numbers: Mapping[int, int]) -> None:
        new = numbers.get
        for record in (*self.records.values(), *self.strays.values()):
            record.renumber(numbers)
            if record.request is None:
                record.file = WrittenFile(record.result.inode)
        self.seen = {
            new(at, at): (replace(known, inode=new(at, at)), new(above, above))
            for at, (known, above) in self.seen.items()
        }
        self.locked = {
            at: (*(new(one, one) for one in files),) for at, files in self.locked.items()
        }

    def places(self) -> Places:
        """The entries that the changes give to inodes."""
        named = ((record.result.inode, record.target) for record in self.records.values())
        return {inode: entry for inode, entry in named if entry is not None}


async def load(files: JournalFiles) -> JournalContents:
    """Read a journal. Raises TideError."""
    return read_journal([await files.read(segment) for segment in files.segments()])


def read_journal(segments: Sequence[bytes]) -> JournalContents:
    """Raises NOT_SUPPORTED for the format of a later release."""
    contents = JournalContents()
    last = None
    first = 0
    for content in segments:
        if LATER_FIRST_LINE.match(content) and not content.startswith(FIRST_LINE):
            raise TideError(Code.NOT_SUPPORTED, "it was written by a later release of TideFS")
        end = len(FIRST_LINE)
        head = frame_at(content, end)
        for frame in chain(content, end, head.before) if head else ():
            entry = _entry_of(frame)
            if isinstance(entry, Start) and frame.before != last:
                first = entry.position
                contents.gaps.append(first)
            if isinstance(entry, Made) and entry.position < first:  # a part of it may be missing
                contents.partial.add(entry.position)
            else:
                _apply(contents, entry)
            end, last = frame.end, frame.checksum
        if content[end:].strip(b"\0"):
            contents.is_damaged = True
            _add_strays(contents, content, end)
    return contents


def _entry_of(frame: Frame) -> JournalEntry:
    return decode(JournalEntry, frame.body)  # type: ignore[arg-type]


def _add_strays(contents: JournalContents, content: bytes, at: int) -> None:
    """These are only exported. The search could find a frame within the data of a user's file."""
    for frame in valid_frames_from(content, at):
        with suppress(TideError):
            if isinstance(made := _entry_of(frame), Made):
                contents.strays[made.position] = _record_of(
                    made, contents.strays.get(made.position)
                )


def _apply(contents: JournalContents, entry: JournalEntry) -> None:
    match entry:
        case Made():
            _add(contents, entry)
        case Surroundings():
            contents.seen.update((known.inode, (known, above)) for known, above in entry.inodes)
        case Start():
            contents.start = contents.start or entry
            contents.sent = max(contents.sent, entry.sent)
        case SentMark():
            contents.sent = max(contents.sent, entry.position)
            contents.unsaved_positions.update(entry.unsaved)
            contents.unsaved_positions.difference_update(entry.settled)
        case Renumbering():
            contents.renumber(dict(entry.numbers))


def _add(contents: JournalContents, made: Made) -> None:
    record = _record_of(made, contents.records.get(made.position))
    contents.records[made.position] = record
    contents.locked[made.position] = made.locked
    (contents.partial.add if made.is_partial else contents.partial.discard)(made.position)
    for after in record.after:
        contents.seen[after.inode] = after, contents.seen.get(after.inode, (after, 0))[1]
    if directory := made.directory if record.target is None else record.target[0]:
        contents.seen[made.result.inode] = made.result, directory


def _record_of(made: Made, earlier: Record | None) -> Record:
    request = BatchedChange(made.method, made.fields, 0).request if made.method else None
    record = Record(
        request,
        b"",
        made.time_ns,
        made.before,
        made.result,
        made.others,
        ancestors=made.ancestors,
        is_append=made.is_append,
        opened=made.opened,
        may_open=made.may_open,
        position=made.position,
    )
    if request is None:
        record.file = WrittenFile(made.result.inode)
        record.detached = [] if earlier is None else earlier.pieces
        if made.data:
            record.detached.append((made.offset, made.data))
    else:
        record.payload = made.data if earlier is None else earlier.payload + made.data
    return record


def _joined(pieces: Pieces) -> Pieces:
    """The result of these writes, as ascending pieces that do not touch."""
    written = IntervalSet((offset, offset + len(data)) for offset, data in pieces)
    joined = {start: bytearray(end - start) for start, end in written}
    for offset, data in pieces:
        around = written.around(offset)
        assert around is not None
        joined[around[0]][offset - around[0] : offset - around[0] + len(data)] = data
    return [(start, bytes(data)) for start, data in joined.items()]


def drop_stored_data(
    records: Sequence[Record], progress: JournalProgress, *, is_exact: bool
) -> None:
    """Allow for the data that the servers have got ahead of its change, through an earlier Commit
    or a sync. It must not be appended twice, nor be replaced by older data.

    ``is_exact``: the journal has lost no entry, and so has the last synced data of each range.
    """
    ends = dict(progress.ends)
    kept = {inode: (size, data_version) for inode, size, data_version in progress.kept_tails}
    synced: dict[int, int] = {}
    for record in records:
        before = record.before
        if record.request is not None or before is None:
            continue
        size, version = kept.pop(before.inode, (0, 0))
        if version > before.data_version:
            synced[before.inode] = size
            change = before.change + version - before.data_version
            record.before = replace(
                before, size=size, change=change, data_version=version, content_version=version
            )
        if record.is_append:
            _drop_below(record, max(ends.get(before.inode, 0), synced.get(before.inode, 0)))
        elif not is_exact:
            _drop_below(record, synced.get(before.inode, 0))
            if before.inode in progress.overwritten and record.pieces:
                record.loss = record.loss or TideError(Code.DEVICE_ERROR, MAY_BE_OLD)


def _drop_below(record: Record, end: int) -> None:
    record.detached = [
        (max(at, end), data[max(0, end - at) :])
        for at, data in record.pieces
        if at + len(data) > end
    ]
