"""Buffers for READDIR and READDIRPLUS: a sequence of entries, each aligned to eight bytes."""

from collections.abc import Iterable

from msgspec.structs import replace

from ....fs.attributes import Attributes, Kind
from ....fs.messages.meta import DirectoryEntry
from ...vfs.interface import Known
from ..nodeids import node_in
from ..st_ino import LIVE_END, Numbering, st_ino_of
from ..translation import FORMAT_BITS
from . import structures as s
from .replies import entry_fields

_NOT_AN_INODE: tuple[int, ...] = (0,) * 22
"""struct fuse_entry_out without a nodeid: the kernel uses only name and type, and counts no
lookup."""

PLUS_BYTES = s.DIRENTPLUS.size
PLAIN_BYTES = s.DIRENT.size
_INCOMPLETE = 8
"""The length of a reply that is too short for an entry."""
_put_plus = s.DIRENTPLUS.pack_into
_put_plain = s.DIRENT.pack_into


class Listing:
    """A reply to READDIR or, with ``plus``, READDIRPLUS, of at most ``space_bytes``. ``mode`` is
    the number of the consistency mode.

    ``inodes`` lists the inodes for which the kernel counts a lookup, ``attributes`` their
    attributes, and ``directories`` those that are directories. ``names`` has the inode of each name
    that the kernel may cache. ``name_lengths`` and ``last_offset`` describe all entries.
    """

    def __init__(
        self, space_bytes: int, *, plus: bool, mode: int = 0, numbering: Numbering = st_ino_of
    ) -> None:
        self._buffer = bytearray(space_bytes)
        self._plus = plus
        self._mode = mode
        self._numbering = numbering
        self._used = 0
        self.inodes: list[int] = []
        self.directories: list[int] = []
        self.attributes: list[Attributes] = []
        self.names: dict[bytes, int] = {}
        self.name_lengths: list[int] = []
        self.last_offset = 0
        self.caches_names = True
        self.marks_end = True
        """Whether a reply without entries completes the kernel's listing (``KeptListings``)."""

    @property
    def count_max(self) -> int:
        """An upper bound for the entries that still fit. At least 1, since none marks the end."""
        shortest_bytes = (PLUS_BYTES if self._plus else PLAIN_BYTES) + 8
        return (len(self._buffer) - self._used) // shortest_bytes or 1

    def payload(self) -> memoryview:
        """The entries so far."""
        return memoryview(self._buffer)[: self._used or (0 if self.marks_end else _INCOMPLETE)]

    def add_name(self, name: bytes, inode: int, cookie: int, kind: Kind = Kind.DIRECTORY) -> bool:
        """Add an entry without attributes, such as ``..``. Returns whether it fitted."""
        at = self._used + (PLUS_BYTES if self._plus else PLAIN_BYTES)
        end = at + (len(name) + 7 & ~7)
        if end > len(self._buffer):
            return False
        # With ``plus``, the zeros in front of this structure are _NOT_AN_INODE.
        d_ino = self._numbering(inode)
        d_type = FORMAT_BITS[kind] >> 12
        _put_plain(self._buffer, at - PLAIN_BYTES, d_ino, cookie, len(name), d_type)
        self._buffer[at : at + len(name)] = name
        self._used = end
        self.last_offset = cookie
        self.name_lengths.append(len(name))
        return True

    def add(self, entries: Iterable[tuple[DirectoryEntry, Known]], cookies_before: int) -> None:
        """Add as many entries as fit. ``cookies_before`` is added to their cookies."""
        if not self.caches_names:
            entries = ((entry, replace(known, entry_ttl_ms=0)) for entry, known in entries)
        if self._plus:
            self._add_plus(entries, cookies_before)
            return
        for entry, known in entries:
            inode = known.attributes.inode
            kind = known.attributes.kind
            if not self.add_name(entry.name, inode, entry.cookie + cookies_before, kind):
                break

    def _add_plus(
        self, entries: Iterable[tuple[DirectoryEntry, Known]], cookies_before: int
    ) -> None:
        used = self._used
        inodes = self.inodes
        names = self.names
        space = len(self._buffer)
        mode = self._mode
        numbering = self._numbering
        for entry, known in entries:
            name = entry.name
            length = len(name)
            at = used + PLUS_BYTES
            end = at + (length + 7 & ~7)
            if end > space:
                break
            attributes = known.attributes
            inode = attributes.inode
            fields = entry_fields(known, numbering)
            if attributes.caching:  # it may have another mode, which only a lookup handles
                fields = _NOT_AN_INODE
            elif mode:
                fields = (node_in(mode, inode), *fields[1:])
            _put_plus(
                self._buffer,
                used,
                *fields,
                inode if inode < LIVE_END and numbering is st_ino_of else numbering(inode),
                entry.cookie + cookies_before,
                length,
                FORMAT_BITS[attributes.kind] >> 12,
            )
            self._buffer[at : at + length] = name
            used = end
            self.last_offset = entry.cookie + cookies_before
            self.name_lengths.append(length)
            if fields[0]:
                inodes.append(inode)
                self.attributes.append(attributes)
                if attributes.kind is Kind.DIRECTORY:
                    self.directories.append(inode)
                if known.entry_ttl_ms:
                    names[name] = inode
        self._used = used
