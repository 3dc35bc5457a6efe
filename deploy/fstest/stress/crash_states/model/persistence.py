"""The rules by which the edits of a run survive a crash. Does no I/O.

The rules of a mode are those of `docs/spec/guarantees.md` for a crash of the client. Time is
not modelled: a change stays uncertain until a call makes it certain. In no mode does a size survive
without the data of the writes that have extended the file.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Protocol

from ......client import call_trace as trace
from ......client.modes import Mode
from ......fs.limits import INLINE_MAX_BYTES
from .calls import TracedCall, TracedRun
from .changes import NEVER, PAGE_BYTES, AtomicChange, Ledger, PageOrder, WriteBehind
from .edits import NO_INODE, Bind, DataEdit, Edit, Grow, Put, Resize, Zero


class _Rules(Protocol):
    def add(self, at: int, call: TracedCall) -> None:
        """Add the changes of the call with this index, and settle those that it makes certain."""

    def finish(self, at: int) -> None:
        """Add the edits that no change has yet, because all processes have ended."""


def changes_in_mode(run: TracedRun, mode: Mode) -> list[AtomicChange]:
    """The changes of a run on a TideFS mount."""
    if mode.session_semantics:
        return _changes(run, _WholeFiles)
    if mode.write_back:
        return _changes(run, _WriteBack)
    return _changes(run, lambda ledger: _Unbuffered(ledger, writes_through=mode.write_through))


def changes_if_only_synced(run: TracedRun) -> list[AtomicChange]:
    """The changes of a run on a file system that guarantees only what fsync(2) does."""
    changes = _changes(run, lambda ledger: _OnlySynced(ledger, run))
    _ignore_removed_files(changes)
    return changes


def _changes(run: TracedRun, new_rules: Callable[[Ledger], _Rules]) -> list[AtomicChange]:
    """The start of the program and its output are changes without edits, and always certain."""
    ledger = Ledger()
    rules = new_rules(ledger)
    for at, call in enumerate(run.calls):
        if at == run.start:
            rules.finish(at - 1)
            ledger.settle(at - 1, ledger.uncertain)
        if at == run.start or call.prints:
            ledger.settle(at, [ledger.add(at, NO_INODE, [])])
        elif call.record is not None:
            rules.add(at, call)
    rules.finish(len(run.calls) - 1)
    return ledger.changes


def _ignore_removed_files(changes: list[AtomicChange]) -> None:
    """The data of a file that certainly has no name is in no state. Counting it as certain spares
    the search many equal states."""
    entries: dict[tuple[int, bytes], int] = {}
    removed_at: defaultdict[int, int] = defaultdict(int)
    for change in changes:
        for edit in change.edits:
            if isinstance(edit, Bind):
                old = entries.get((edit.directory, edit.name), NO_INODE)
                removed_at[old] = max(removed_at[old], change.certain_at)
                entries[edit.directory, edit.name] = edit.inode
    removed_at.update(dict.fromkeys(entries.values(), NEVER))
    for change in changes:
        if change.edits and isinstance(change.edits[0], DataEdit | Grow):
            change.certain_at = min(change.certain_at, removed_at[change.inode])


def _subject(edits: tuple[Edit, ...]) -> int:
    """The inode that a call changes. A rename belongs to its new directory."""
    return edits[0].directory if isinstance(edits[0], Bind) else edits[0].inode


def _is_paged(call: TracedCall) -> bool:
    return isinstance(call.record, trace.Written) and call.record.owner is None


def _size_after(edit: DataEdit, call: TracedCall) -> int:
    return edit.size if isinstance(edit, Resize) else max(call.old_size, edit.end)


def _data_edits(call: TracedCall) -> list[DataEdit]:
    """All edits of a call, or none."""
    return [edit for edit in call.edits if isinstance(edit, DataEdit)]


def _synced_pages(record: trace.Synced) -> list[tuple[int, int]]:
    """The ranges of a sync, extended to whole pages."""
    ranges = record.ranges or ()
    return [(start - start % PAGE_BYTES, end + -end % PAGE_BYTES) for start, end in ranges]


def _is_in_range(record: trace.Synced, edit: Put) -> bool:
    overlaps = (edit.start < end and start < edit.end for start, end in _synced_pages(record))
    return record.ranges is None or any(overlaps)


def _stays_in_kernel(record: trace.Synced, edit: Edit) -> bool:
    """A mount syncs all that it has of a file, but the kernel first sends it only the mapped pages
    in the range of the call (fs/fuse/file.c, ``fuse_fsync``)."""
    return isinstance(edit, Put) and edit.is_store and not _is_in_range(record, edit)


def _sent(record: trace.Synced, ledger: Ledger, numbers: Iterable[int]) -> list[int]:
    """Those of the changes that a mount has when it gets a sync."""
    return [
        number
        for number in numbers
        if not (edits := ledger.changes[number].edits)
        or not all(_stays_in_kernel(record, edit) for edit in edits)
    ]


class _OnlySynced:
    """fsync(2) of a file covers its data and attributes, but not its name; that needs fsync(2) of
    the directory (fsync(2), "DESCRIPTION"). Changes of one name, or of one inode's attributes, keep
    their order.

    msync(2) and a write with O_SYNC or O_DSYNC sync only their own range (mm/msync.c;
    include/linux/fs.h, ``generic_write_sync``). ext4 writes the pages of that range, and commits
    the journal, which has the truncations (fs/ext4/fsync.c, ``ext4_sync_file``). sync_file_range(2)
    guarantees nothing (fs/sync.c, ``ksys_sync_file_range``), and sends no sync to a mount.
    """

    def __init__(self, ledger: Ledger, run: TracedRun) -> None:
        self._ledger = ledger
        cuts: defaultdict[int, set[int]] = defaultdict(set)
        for call in run.calls:
            if isinstance(call.record, trace.Synced):
                cuts[call.record.inode].update(*_synced_pages(call.record))
        self._cuts = {inode: sorted(offsets) for inode, offsets in cuts.items()}
        """By inode, the borders of the synced ranges. No change may span one."""
        self._pages = PageOrder(ledger)
        self._latest: dict[tuple[int, bytes], int] = {}
        """By directory and name, the latest change. The empty name stands for the attributes."""

    def add(self, at: int, call: TracedCall) -> None:
        ledger = self._ledger
        record = call.record
        if isinstance(record, trace.Synced):
            numbers = ledger.before(record.covers, ledger.uncertain_of(record.inode))
            ledger.settle(at, [n for n in numbers if self._covers(record, ledger.changes[n])])
        elif data := _data_edits(call):
            for edit in data:
                self._pages.add(edit, call.old_size, self._cuts.get(edit.inode, ()))
        elif call.edits:
            keys = [
                (edit.directory, edit.name) if isinstance(edit, Bind) else (edit.inode, b"")
                for edit in call.edits
            ]
            needs = [self._latest[key] for key in keys if key in self._latest]
            number = ledger.add(at, _subject(call.edits), call.edits, needs)
            self._latest.update(dict.fromkeys(keys, number))

    @staticmethod
    def _covers(record: trace.Synced, change: AtomicChange) -> bool:
        match edit := change.edits[0]:
            case Put():
                return _is_in_range(record, edit)
            case Grow():
                return record.ranges is None  # otherwise only if the synced data needs it
            case _:
                return isinstance(edit, DataEdit) or not record.data_only

    def finish(self, at: int) -> None:
        """Each call has added its edits."""


class _Unbuffered:
    """``nfs`` and ``uncached``: names and attributes are certain when their call returns. So is
    data if the mode writes through; other data is certain after a close, an unlock or a sync."""

    def __init__(self, ledger: Ledger, *, writes_through: bool) -> None:
        self._ledger = ledger
        self._writes_through = writes_through
        self._behind = WriteBehind(ledger)

    def add(self, at: int, call: TracedCall) -> None:
        ledger = self._ledger
        match record := call.record:
            case trace.Synced():
                numbers = ledger.before(record.covers, ledger.uncertain_of(record.inode))
                ledger.settle(at, _sent(record, ledger, numbers))
            case trace.Closed():
                ledger.settle(at, ledger.before(record.covers, ledger.uncertain_of(record.inode)))
            case trace.Locked(unlocks=True):
                ledger.settle(at, ledger.uncertain_of(record.inode))
            case _ if data := _data_edits(call):
                for edit in data:
                    self._write(at, call, edit)
            case _ if call.edits:
                ledger.settle(at, [ledger.add(at, _subject(call.edits), call.edits)])

    def _write(self, at: int, call: TracedCall, edit: DataEdit) -> None:
        inode = edit.inode
        if isinstance(edit, Resize) or (self._writes_through and not _is_paged(call)):
            is_resize = isinstance(edit, Resize)
            earlier = self._ledger.uncertain_of(inode) if is_resize else self._behind.growth(inode)
            number = self._ledger.add(at, inode, [edit], earlier)
            self._ledger.settle(at, [number])
            self._behind.follow(inode, _size_after(edit, call), number)
        else:
            self._behind.add(edit, call.old_size, is_paged=_is_paged(call))

    def finish(self, at: int) -> None:
        """Each call has added its edits."""


class _Log:
    """The write-back log, of which a prefix survives (`client/modlog/write_back.py`)."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self.uncertain: list[int] = []

    def append(self, at: int, inode: int, edits: Iterable[Edit], needs: Iterable[int] = ()) -> int:
        """Add a change that survives only with all earlier ones, and with ``needs``."""
        self.uncertain.append(self._ledger.add(at, inode, edits, [*self.uncertain[-1:], *needs]))
        return self.uncertain[-1]

    def flush(self, at: int, covers: int) -> None:
        """Make the changes before the call ``covers`` certain."""
        flushed = self._ledger.before(covers, self.uncertain)
        self._ledger.settle(at, flushed)
        del self.uncertain[: len(flushed)]


class _WriteBack:
    """``strict``: all changes are in the log, except writes to large files and through mappings."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._log = _Log(ledger)
        self._behind = WriteBehind(ledger)
        self._large: set[int] = set()
        self._unordered: list[int] = []
        """The writes outside the log that the next change of names or attributes needs."""
        self._mapped: defaultdict[int, list[int]] = defaultdict(list)
        """By inode, the writes that can be in the kernel until the file is closed or synced."""
        self._overwritten: set[int] = set()
        """The large files whose latest write has not changed their size."""
        self._resized_at: dict[int, int] = {}
        """By inode, the latest call with any other edit of its data."""

    def add(self, at: int, call: TracedCall) -> None:
        match record := call.record:
            case trace.Synced():
                self._sync(at, record)
            case trace.Closed() | trace.Released():
                self._unordered += self._mapped.pop(record.inode, [])
            case _ if data := _data_edits(call):
                for edit in data:
                    self._write(at, call, edit)
            case _ if call.edits:
                self._after_all_data(at, call.edits)

    def _after_all_data(self, at: int, edits: tuple[Edit, ...]) -> int:
        data = self._unordered
        self._unordered = []
        return self._log.append(at, _subject(edits), edits, data)

    def _write(self, at: int, call: TracedCall, edit: DataEdit) -> None:
        inode = edit.inode
        size = _size_after(edit, call)
        if size > INLINE_MAX_BYTES:
            self._large.add(inode)
        elif not size:
            self._large.discard(inode)
        if inode in self._large and size == call.old_size and isinstance(edit, Put | Zero):
            self._overwritten.add(inode)
        else:
            self._overwritten.discard(inode)
            self._resized_at[inode] = at
        growth = self._behind.growth(inode)
        if isinstance(edit, Resize):
            self._unordered += growth
            self._behind.follow(inode, size, self._after_all_data(at, (edit,)))
        elif _is_paged(call):
            self._mapped[inode] += self._behind.add(edit, call.old_size, is_paged=True)
        elif inode in self._large:
            self._unordered += self._behind.add(edit, call.old_size, is_paged=False)
        else:
            self._behind.follow(inode, size, self._log.append(at, inode, [edit], growth))

    def _sync(self, at: int, record: trace.Synced) -> None:
        """fdatasync(2) after overwrites in place leaves the log unsent (`in_place_sync.py`)."""
        ledger = self._ledger
        covers = record.covers
        mapped = self._mapped[record.inode]
        self._unordered += (sent := _sent(record, ledger, mapped))
        mapped[:] = sorted(set(mapped).difference(sent))
        numbers = ledger.before(covers, ledger.uncertain_of(record.inode))
        ledger.settle(at, _sent(record, ledger, numbers))
        if record.data_only and record.inode in self._overwritten:
            covers = min(covers, self._resized_at[record.inode])
        self._log.flush(at, covers)
        ledger.settle(at, ledger.before(covers, self._unordered))
        self._unordered = [number for number in self._unordered if number in ledger.uncertain]

    def finish(self, at: int) -> None:
        """Each call has added its edits."""


class _WholeFiles:
    """``afs`` and ``coda``: names, attributes and publications are in the log. The conditions of a
    publication are those of `client/wholefile/closing.py`, `whole_attributes.py` and
    `whole_files.py`.

    A file is in ``_changed`` from a change of its copy until its publication. Meanwhile an edit is
    in one of two places. Usually it waits in ``_unpublished``, and the publication makes one atomic
    change of all those edits. It becomes a change of its own at once, listed in ``_earlier``, if it
    appends to a copy that is not rewritten. A publication needs the changes in ``_earlier`` and
    takes their place; it removes the file from the other two tables. An fsync(2) publishes the
    edits that the kernel has sent.

    ``_opened``, ``_writers``, ``_emptied`` and ``_lockers`` only decide which call publishes. A
    release removes its handle from the first three, and a close(2) its process from the last.
    """

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._log = _Log(ledger)
        self._unpublished: defaultdict[int, list[DataEdit]] = defaultdict(list)
        self._earlier: defaultdict[int, list[int]] = defaultdict(list)
        """By inode, the changes of its data that the next one needs."""
        self._changed: set[int] = set()
        self._opened: defaultdict[int, dict[int, trace.Opened]] = defaultdict(dict)
        """By inode and handle."""
        self._writers: defaultdict[int, set[int | None]] = defaultdict(set)
        """By handle, the processes that have written since its last publication."""
        self._emptied: set[int] = set()
        """The handles whose O_TRUNC is unpublished."""
        self._lockers: set[tuple[int, int | None]] = set()
        """Each inode and process whose close(2) can release a lock."""

    def add(self, at: int, call: TracedCall) -> None:
        match record := call.record:
            case trace.Opened():
                self._open(at, call, record)
            case trace.Written():
                self._write(at, call, record)
            case trace.Resized() | trace.Allocated():
                self._resize(at, call, record)
            case trace.Closed():
                self._close(at, call, record)
            case trace.Released():
                self._release(at, call, record)
            case trace.Locked():
                self._lockers.add((record.inode, record.owner))
                self._publish(at, record.inode)
            case trace.Synced():
                self._sync(at, call, record)
            case _ if call.edits:
                self._log.append(at, _subject(call.edits), call.edits)

    def _open(self, at: int, call: TracedCall, record: trace.Opened) -> None:
        if record.truncates and record.appends:
            self._truncate_by_name(at, call, record.inode)
        elif record.truncates:
            self._change_copy(call)
            self._emptied.add(record.handle)
        self._opened[record.inode][record.handle] = record

    def _write(self, at: int, call: TracedCall, record: trace.Written) -> None:
        """Appends to an otherwise unchanged copy are published soon, in the background."""
        inode = record.inode
        self._writers[record.handle].add(record.owner)
        if record.appends and not self._is_rewritten(inode):
            self._changed.add(inode)
            self._earlier[inode] = [self._ledger.add(at, inode, call.edits, self._earlier[inode])]
        else:
            self._change_copy(call)

    def _resize(self, at: int, call: TracedCall, record: trace.Resized | trace.Allocated) -> None:
        opened = None if record.handle is None else self._opened[record.inode][record.handle]
        if opened is None or (opened.appends and isinstance(record, trace.Resized)):
            self._truncate_by_name(at, call, record.inode)
        elif call.edits:
            self._writers[opened.handle].add(None)
            self._change_copy(call)

    def _truncate_by_name(self, at: int, call: TracedCall, inode: int) -> None:
        is_in_use = self._is_rewritten(inode) and self._opened[inode]
        self._change_copy(call)
        if not is_in_use:
            self._publish(at, inode)

    def _is_rewritten(self, inode: int) -> bool:
        return bool(self._unpublished[inode])

    def _change_copy(self, call: TracedCall) -> None:
        for edit in _data_edits(call):
            self._changed.add(edit.inode)
            self._unpublished[edit.inode].append(edit)

    def _close(self, at: int, call: TracedCall, record: trace.Closed) -> None:
        writers = self._writers[record.handle]
        locker = (record.inode, record.owner)
        has_written = record.owner in writers or (None in writers and not record.inherited)
        if call.is_named and (has_written or locker in self._lockers):
            self._publish(at, record.inode)
            writers.clear()
            self._emptied.discard(record.handle)
        self._lockers.discard(locker)

    def _release(self, at: int, call: TracedCall, record: trace.Released) -> None:
        others = self._opened[record.inode]
        del others[record.handle]
        has_written = self._writers.pop(record.handle, None) or record.handle in self._emptied
        self._emptied.discard(record.handle)
        if call.is_named and (has_written or not others):
            self._publish(at, record.inode, in_background=True)

    def _publish(self, at: int, inode: int, *, in_background: bool = False) -> None:
        """Later changes can be stored before a publication in the background."""
        if inode not in self._changed:
            return
        edits = self._unpublished.pop(inode, [])
        needs = self._earlier[inode]
        if in_background:
            number = self._ledger.add(at, inode, edits, [*needs, *self._log.uncertain[-1:]])
        else:
            number = self._log.append(at, inode, edits, needs)
        self._earlier[inode] = [number]
        self._changed.remove(inode)

    def _sync(self, at: int, call: TracedCall, record: trace.Synced) -> None:
        ledger = self._ledger
        inode = record.inode
        edits = self._unpublished[inode]
        in_kernel = [edit for edit in edits if _stays_in_kernel(record, edit)]
        if not edits or len(in_kernel) < len(edits):
            edits[:] = [edit for edit in edits if not _stays_in_kernel(record, edit)]
            self._publish(at, inode)
            if in_kernel:
                self._unpublished[inode] = in_kernel
                self._changed.add(inode)
        ledger.settle(at, _sent(record, ledger, self._earlier[inode]))
        self._earlier[inode] = ledger.losable_at(at, self._earlier[inode])
        self._log.flush(at, record.covers)

    def finish(self, at: int) -> None:
        """Publish the files whose release the trace does not have yet."""
        for inode in sorted(self._changed):
            self._publish(at, inode, in_background=True)
