"""Turns the trace of a mount into the calls of the program, with their edits and their paths. Does
no I/O.

The test creates one directory on the mount. It contains FILES, in which the program runs, and
OUTPUT, the program's standard output. The trace therefore has the output in order with the changes.
The creation of OUTPUT marks the start of the program, and its removal marks the end.
"""

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from ......client import call_trace as trace
from ......client.call_trace import Record
from ......fs import acl
from ......fs.attributes import Kind
from .edits import (
    NO_INODE,
    Attribute,
    Bind,
    Edit,
    Put,
    Resize,
    SetAttribute,
    SetXattr,
    Zero,
)

FILES = "files"
OUTPUT = "output"
SHOWN_OUTPUT_BYTES = 40
_CREATIONS = {Kind.FILE: "create", Kind.DIRECTORY: "mkdir", Kind.SYMLINK: "symlink"}
_SETTERS = {
    Attribute.MODE: "chmod",
    Attribute.UID: "chown",
    Attribute.GID: "chown",
    Attribute.MTIME: "set the time of",
}


class NotModelledError(Exception):
    """The crash states of the run are unknown. The argument tells the user why."""


class TracedCall(NamedTuple):
    """One record of the trace.

    ``record``: None if it concerns no file of the program. ``text``: empty if reports omit the
    call. ``path``: the file or directory that the call changes; for a rename, the new directory.
    ``old_size``, ``is_named``: the file before the call. ``printed_bytes``: the length of the
    output after the call. ``prints``: the call is the last one of consecutive writes of output.
    """

    record: Record | None
    time_ns: int
    printed_bytes: int
    edits: tuple[Edit, ...] = ()
    text: str = ""
    path: str = ""
    old_size: int = 0
    is_named: bool = True
    prints: bool = False


class TracedRun(NamedTuple):
    """``calls[start]`` starts the program; the earlier calls have prepared its directory ``root``.
    ``inodes``: the index of the call that has created each inode."""

    calls: list[TracedCall]
    start: int
    root: int
    inodes: dict[int, int]
    output: bytes

    def creation(self, inode: int) -> trace.Created:
        """The kind and the first attributes of an inode."""
        record = self.calls[self.inodes[inode]].record
        assert isinstance(record, trace.Created)
        return record

    def has_unknown_range(self) -> bool:
        """Whether a sync of the program may have covered less than the trace says."""
        records = (call.record for call in self.calls[self.start :])
        return any(isinstance(sync, trace.Synced) and sync.is_range_unknown for sync in records)

    def shown(self) -> list[int]:
        """The indexes of the program's calls that reports list, and number from 1."""
        return [at for at in range(self.start, len(self.calls)) if self.calls[at].text]


def read_run(records: Iterable[tuple[int, Record]], directory: str) -> TracedRun:
    """The run in ``directory``, a name in the root of the mount. NotModelledError."""
    reader = _Reader(directory.encode())
    for time_ns, record in records:
        if record == trace.Removed(reader.top, OUTPUT.encode()):
            names = reader.names
            return TracedRun(
                reader.calls, reader.start, names.root, reader.inodes, bytes(reader.output)
            )
        reader.add(time_ns, record)
    raise NotModelledError(
        "The mount could not record all calls. Check the free space in $TMPDIR, and the mount's"
        " log (--logs)."
    )


class _Names:
    """The names of the program's files while it runs."""

    def __init__(self) -> None:
        self.root = NO_INODE
        self.entries: dict[tuple[int, bytes], int] = {}
        self._links: Counter[int] = Counter()
        self._places: dict[int, tuple[int, bytes]] = {}
        """The latest name of each inode."""

    def bind(self, edit: Bind) -> None:
        """Apply an edit."""
        place = edit.directory, edit.name
        self._links[self.entries.pop(place, NO_INODE)] -= 1
        if edit.inode:
            self.entries[place] = edit.inode
            self._places[edit.inode] = place
            self._links[edit.inode] += 1

    def is_named(self, inode: int) -> bool:
        """Whether an inode has a name now."""
        return self._links[inode] > 0

    def path(self, inode: int, name: bytes = b"") -> str:
        """The path of an inode, or of a name in it, relative to the root."""
        names = [name] if name else []
        visited = set()
        while inode != self.root:
            if inode in visited or inode not in self._places:
                return "a file without a name"
            visited.add(inode)
            inode, name = self._places[inode]
            names.append(name)
        return b"/".join(reversed(names)).decode(errors="backslashreplace") or "."


class _Reader:
    """Follows the trace. ``calls`` has one item for each record, so that ``covers`` is an index."""

    def __init__(self, directory: bytes) -> None:
        self.calls: list[TracedCall] = []
        self.inodes: dict[int, int] = {}
        self.output = bytearray()
        self.names = _Names()
        self.top = self.start = NO_INODE
        self._directory = directory
        self._output_inode = NO_INODE
        self._printed_before = 0
        self._sizes: Counter[int] = Counter()
        self._attributes: dict[int, dict[str, int]] = {}
        self._written: set[int] = set()
        """The handles that have written since their last close."""

    def add(self, time_ns: int, record: Record) -> None:
        """Add the call of the next record."""
        call = TracedCall(record, time_ns, len(self.output))
        if isinstance(record, trace.Unrecorded):
            raise NotModelledError(record.reason)
        if not self.names.root or (not self.start and self._is_start(record)):
            call = self._set_up(call, record)
        elif isinstance(record, trace.Created | trace.Linked | trace.Removed | trace.Renamed):
            call = self._change_names(call, record)
        elif isinstance(record, trace.Written) and record.inode == self._output_inode:
            call = self._print(call, record.data)
        elif record.inode == self._output_inode:
            call = call._replace(record=None)
        elif record.inode in self.inodes:
            size = self._sizes[record.inode]
            is_named = self.names.is_named(record.inode)
            path = self.names.path(record.inode)
            call = self._use_inode(call._replace(path=path, old_size=size, is_named=is_named))
        elif isinstance(record, trace.Synced | trace.Closed | trace.Released | trace.Locked) or (
            isinstance(record, trace.Opened) and not record.truncates
        ):
            call = call._replace(record=None)
        else:
            raise _outside()
        self.calls.append(call)

    def _is_start(self, record: Record) -> bool:
        place = self.top, OUTPUT.encode()
        return isinstance(record, trace.Created) and (record.parent, record.name) == place

    def _set_up(self, call: TracedCall, record: Record) -> TracedCall:
        """Recognise the inodes that the test has created."""
        if isinstance(record, trace.Created):
            if record.name == self._directory:
                self.top = record.inode
            elif self._is_start(record):
                self._output_inode = record.inode
                self.start = len(self.calls)
            elif (record.parent, record.name) == (self.top, FILES.encode()):
                self.names.root = record.inode
                self._note_inode(record)
                return call
        return call._replace(record=None)

    def _note_inode(self, record: trace.Created) -> None:
        self.inodes[record.inode] = len(self.calls)
        self._attributes[record.inode] = {
            Attribute.MODE: record.mode,
            Attribute.UID: record.uid,
            Attribute.GID: record.gid,
        }

    def _print(self, call: TracedCall, data: bytes) -> TracedCall:
        """Consecutive writes count as one call, because a program can print a line in pieces."""
        if self.calls[-1].prints:
            self.calls[-1] = self.calls[-1]._replace(text="", prints=False)
        else:
            self._printed_before = len(self.output)
        self.output += data
        first = self._printed_before
        text = self.output[first : first + SHOWN_OUTPUT_BYTES].decode(errors="replace").rstrip("\n")
        more = "..." if len(self.output) - first > SHOWN_OUTPUT_BYTES else ""
        return TracedCall(
            None, call.time_ns, len(self.output), text=f'print "{text}{more}"', prints=True
        )

    def _change_names(
        self, call: TracedCall, record: trace.Created | trace.Linked | trace.Removed | trace.Renamed
    ) -> TracedCall:
        names = self.names
        at = len(self.calls)
        place = (record.parent, record.name)
        if isinstance(record, trace.Created):
            self._note_inode(record)
            if not record.parent:
                return call
        path = names.path(*place)
        match record:
            case trace.Created():
                edits = [Bind(at, *place, record.inode)]
                text = f"{_CREATIONS.get(record.kind, 'mknod')} {path}"
            case trace.Linked():
                edits = [Bind(at, *place, record.inode)]
                text = f"link {names.path(record.inode)} as {path}"
            case trace.Removed():
                edits = [Bind(at, *place, NO_INODE)]
                text = f"remove {path}"
            case trace.Renamed():
                new = record.new_parent, record.new_name
                other = names.entries.get(new, NO_INODE) if record.exchanges else NO_INODE
                edits = [
                    Bind(at, *new, names.entries.get(place, NO_INODE)),
                    Bind(at, *place, other),
                ]
                form = "exchange {} and {}" if record.exchanges else "rename {} to {}"
                text = form.format(path, names.path(*new))
        for edit in edits:
            if edit.directory not in self.inodes or (edit.inode and edit.inode not in self.inodes):
                raise _outside()
            names.bind(edit)
        return call._replace(edits=tuple(edits), text=text, path=names.path(edits[0].directory))

    def _use_inode(self, call: TracedCall) -> TracedCall:
        at = len(self.calls)
        path = call.path
        text = ""
        edits: list[Edit] = []
        match record := call.record:
            case trace.Opened(truncates=True):
                edits = [Resize(at, record.inode, 0)]
                text = f"open {path} with O_TRUNC"
            case trace.Written():
                offset = call.old_size if record.appends else record.offset
                is_store = record.owner is None and offset + len(record.data) <= call.old_size
                edits = [Put(at, record.inode, offset, record.data, is_store)]
                text = f"write {len(record.data):,} bytes at {offset:,} to {path}"
                self._written.add(record.handle)
            case trace.Resized():
                edits = [Resize(at, record.inode, record.size)]
                text = f"truncate {path} to {record.size:,} bytes"
            case trace.Allocated():
                edits = _allocation(at, record, call.old_size)
                text = f"fallocate {path}"
            case trace.AttributesSet() | trace.XattrSet():
                edits, text = self._set_attributes(at, record, path)
            case trace.Synced() if record.ranges is not None:
                parts = (f"{end - start:,} bytes at {start:,}" for start, end in record.ranges)
                text = f"sync {' and '.join(parts)} of {path}"
            case trace.Synced():
                text = f"{'fdatasync' if record.data_only else 'fsync'} {path}"
            case trace.Closed() if record.handle in self._written:
                self._written.remove(record.handle)
                text = f"close {path}"
        self._note_sizes(edits)
        return call._replace(edits=tuple(edits), text=text)

    def _note_sizes(self, edits: list[Edit]) -> None:
        for edit in edits:
            if isinstance(edit, Put):
                self._sizes[edit.inode] = max(self._sizes[edit.inode], edit.end)
            elif isinstance(edit, Resize):
                self._sizes[edit.inode] = edit.size

    def _set_attributes(
        self, at: int, record: trace.AttributesSet | trace.XattrSet, path: str
    ) -> tuple[list[Edit], str]:
        known = self._attributes[record.inode]
        if isinstance(record, trace.AttributesSet):
            new = {
                Attribute.UID: record.uid,
                Attribute.GID: record.gid,
                Attribute.MODE: record.mode,
                Attribute.MTIME: record.mtime_ns,
            }
        elif is_modelled_xattr(record.name):
            name = record.name.decode(errors="backslashreplace")
            verb = "remove" if record.value is None else "set"
            edit = SetXattr(at, record.inode, record.name, record.value)
            return [edit], f"{verb} the attribute {name} of {path}"
        else:
            new = {Attribute.MODE: _mode_after(record, known[Attribute.MODE], path)}
        edits = [
            SetAttribute(at, record.inode, name, value)
            for name, value in new.items()
            if value is not None and value != known.get(name)
        ]
        known.update((edit.name, edit.value) for edit in edits if edit.name != Attribute.MTIME)
        return [*edits], f"{_SETTERS[edits[0].name]} {path}" if edits else ""


def is_modelled_xattr(name: bytes) -> bool:
    """Whether an extended attribute is only data, on TideFS and on a local disk."""
    return name.startswith(b"user.") and not name.startswith(b"user.tidefs.")


def _mode_after(record: trace.XattrSet, mode: int, path: str) -> int:
    """cp(1) and sed(1) set the mode through an equivalent access control list."""
    if record.name in acl.NAMES and not record.value:
        return mode
    if record.name == acl.ACCESS and record.value:
        entries = acl.decode(record.value)
        if acl.is_minimal(entries):
            return mode & ~acl.PERMISSIONS | acl.mode_bits(entries)
    name = record.name.decode(errors="backslashreplace")
    raise NotModelledError(f"The attribute {name} of {path} is not modelled.")


def _allocation(at: int, record: trace.Allocated, size: int) -> list[Edit]:
    edits: list[Edit] = []
    if record.zeroes and record.start < size:
        edits.append(Zero(at, record.inode, record.start, min(record.end, size)))
    if record.extends and record.end > size:
        edits.append(Resize(at, record.inode, record.end))
    return edits


def _outside() -> NotModelledError:
    return NotModelledError(
        "A change on the mount is outside the working directory, and is not modelled. Keep all"
        " files of the program below that directory."
    )
