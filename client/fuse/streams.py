"""Serves directories that the kernel opens without a request (FUSE_NO_OPENDIR_SUPPORT).

The kernel then sends neither OPENDIR nor RELEASEDIR, and no handle. The position of a reader is in
its offset (`offsets.py`), so any request can be served by a new handle of the vfs. A handle has the
page that it read last and prefetches the next, so it is *parked* at the offset where its reader
will continue.

A parked handle may have entries that are older than the start of another reader. So when a reader
starts, all handles of the directory are closed, including those that are in use.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from typing import TypeAlias

import msgspec
from msgspec.structs import replace

from ...fs.attributes import Attributes, Kind
from ...fs.messages.meta import DirectoryEntry
from ..vfs.interface import FileSystem, Known
from .offsets import offset_of

DIRECTORIES_MAX = 256
"""The number of directories with parked handles. Readers that stop early leave theirs behind."""
PARKED_MAX = 8
"""The number of parked handles of one directory."""

Entries: TypeAlias = Iterable[tuple[DirectoryEntry, Known]]


class Stream(msgspec.Struct):
    """One request of a reader. ``handle`` is 0 while it has none. ``parked`` has the directory's
    handles by offset, as of the start of the request."""

    inode: int
    offset: int
    handle: int
    parked: dict[int, int]


class Streams:
    """The parked handles of one mode."""

    def __init__(self, vfs: FileSystem) -> None:
        self._vfs = vfs
        self._parked: OrderedDict[int, dict[int, int]] = OrderedDict()

    def resume(self, inode: int, offset: int, *, is_start: bool) -> Stream:
        """Begin a request, with the handle that is parked at its offset."""
        parked = self._parked.pop(inode, None)
        if parked is not None and is_start:
            self._close_all(parked)
        if parked is None or is_start:
            parked = {}
        self._parked[inode] = parked
        if len(self._parked) > DIRECTORIES_MAX:
            self._close_all(self._parked.popitem(last=False)[1])
        return Stream(inode, offset, parked.pop(offset, 0), parked)

    def park(self, stream: Stream, offset: int) -> None:
        """Retain the handle for the request at ``offset``, unless another reader has started."""
        parked = stream.parked
        if self._parked.get(stream.inode) is parked and offset not in parked:
            parked[offset], stream.handle = stream.handle, 0
            if len(parked) > PARKED_MAX:
                self._vfs.releasedir(parked.pop(next(iter(parked))))

    def end(self, stream: Stream) -> None:
        """End a request, and close its handle unless that was parked."""
        if stream.handle:
            self._vfs.releasedir(stream.handle)
            stream.handle = 0

    def _close_all(self, parked: dict[int, int]) -> None:
        while parked:
            self._vfs.releasedir(parked.popitem()[1])


def with_offsets(entries: Entries, left: int) -> list[tuple[DirectoryEntry, Known]]:
    """At most ``left`` entries, with offsets in place of their cookies."""
    return [
        (replace(entry, cookie=offset_of(entry.cookie, after)), known)
        for after, (entry, known) in zip(range(left - 1, -1, -1), entries, strict=False)
    ]


class SeenDirectories:
    """The last attributes of the directories that the kernel has, in a mode without leases.

    An open directory that another mount has removed shows a link count of 0. The vfs of such a mode
    retains the attributes for that only with a handle.
    """

    def __init__(self) -> None:
        self.attributes: dict[int, Attributes] = {}

    def note(self, known: Known) -> Known:
        """Record attributes that the kernel receives, and return them."""
        if known.attributes.kind is Kind.DIRECTORY:
            self.attributes[known.attributes.inode] = known.attributes
        return known
