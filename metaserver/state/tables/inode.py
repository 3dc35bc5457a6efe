"""The record of one inode."""

from collections.abc import Callable

import msgspec

from ....fs.attributes import Attributes, Kind
from ....fs.codec import pack
from ....fs.ids import ROOT

UNCOUNTED = -1
"""The value of ``xattrs`` in an inode from a release that did not count extended attributes."""


class Inode(msgspec.Struct, array_like=True):
    """The attributes of an inode (see ``Attributes``), and fields that clients do not need."""

    number: int
    kind: Kind
    mode: int
    links: int
    uid: int
    gid: int
    device: int
    size: int
    stored_bytes: int
    atime_ns: int
    mtime_ns: int
    ctime_ns: int
    change: int = 1
    data_version: int = 1  # never 0: that means "none known" in requests
    parent: int = 0  # of a directory, for ``..``
    next_cookie: int = 0  # of a directory: the cookie of its next entry, never reused
    chunks: int = 0  # of a file; it is inline while there is none
    xattrs: int = UNCOUNTED
    volume: int = ROOT  # the inode number of the volume's root
    caching: str = ""  # of a directory: the consistency mode that was set for it
    content_version: int = 0

    def packed(self) -> bytes:
        """Encode the record. Before cluster version 4 it has no ``content_version``."""
        fields = msgspec.structs.astuple(self)
        return pack(fields if self.content_version else fields[:-1])

    def attributes(self) -> Attributes:
        """The attributes that clients see."""
        return Attributes(
            self.number,
            self.kind,
            self.mode,
            self.links,
            self.uid,
            self.gid,
            self.device,
            self.size,
            self.stored_bytes,
            self.atime_ns,
            self.mtime_ns,
            self.ctime_ns,
            self.change,
            self.data_version,
            self.xattrs != 0,
            self.caching,
            self.content_version,
        )

    @property
    def is_mount_point(self) -> bool:
        """Whether this is the root of a mounted volume, whose name must not be moved or removed."""
        return self.number == self.volume != ROOT

    @property
    def mounted_in(self) -> int:
        """For the root of a volume: the directory that it is mounted in, 0: it is not mounted."""
        return 0 if self.parent == self.number else self.parent

    def changed(self, time_ns: int) -> None:
        """Record a change of the inode: update ctime."""
        self.ctime_ns = time_ns
        self.change += 1

    def data_changed(self, time_ns: int) -> None:
        """Record a change of the content or the entries: update mtime and ctime."""
        self.mtime_ns = time_ns
        self.data_version += 1
        if self.kind is Kind.DIRECTORY:
            self.content_version = 0
        self.changed(time_ns)


decoded: Callable[[bytes], Inode] = msgspec.msgpack.Decoder(Inode).decode
"""Decode a record of the inode table."""
