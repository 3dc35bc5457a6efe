"""Lets the pyfuse3 driver serve shared mappings of files that are open with O_RDWR.

Linux refuses a shared mapping of a file that is open for direct I/O, unless the file system has
negotiated FUSE_DIRECT_IO_ALLOW_MMAP (fs/fuse/file.c, ``fuse_file_mmap``), which pyfuse3 cannot. So
such files use the page cache. Their attributes have no time to live, so each read(2) requests them
(``fuse_cache_read_iter``), and the kernel drops the pages if the mtime or the size has changed
(fs/fuse/inode.c, ``fuse_change_attributes``). This module finds the remaining changes.
"""

import os

from msgspec.structs import replace

from ...fs.attributes import Attributes
from ..vfs.interface import OpenedFile


class MappableFiles:
    """The open files that use the page cache although their mode has direct I/O."""

    def __init__(self, *, session_semantics: bool) -> None:
        """``session_semantics``: each open file has its own version (mode ``afs``). These retain
        direct I/O, because pyfuse3 does not show for which of them the kernel requests a size."""
        self._session_semantics = session_semantics
        self._inodes: dict[int, int] = {}
        """By handle."""
        self._writable: dict[int, int] = {}
        """The inodes of all handles that can have writable mappings, in any mode."""
        self._sent: dict[int, Attributes | None] = {}
        """For each of these inodes, the last reply to a GETATTR."""

    def opened(self, inode: int, opened: OpenedFile, flags: int) -> OpenedFile:
        """The reply to an open. An appender retains direct I/O, because the kernel can split a
        write through the page cache (``fuse_fill_write_pages``)."""
        if flags & os.O_ACCMODE == os.O_RDWR:
            self._writable[opened.handle] = inode
        is_mappable = flags & (os.O_ACCMODE | os.O_APPEND) == os.O_RDWR
        if self._session_semantics or not (is_mappable and opened.direct_io):
            return opened
        self._inodes[opened.handle] = inode
        self._sent.setdefault(inode, None)
        return replace(opened, direct_io=False, keep_cache=False)

    def writable_inodes(self) -> set[int]:
        """The files that may have dirty pages."""
        return set(self._writable.values())

    def released(self, handle: int) -> None:
        self._writable.pop(handle, None)
        inode = self._inodes.pop(handle, None)
        if inode is not None and inode not in self._inodes.values():
            del self._sent[inode]

    def hides_change(self, attributes: Attributes) -> bool:
        """Whether the kernel would retain old pages after this reply to a GETATTR, as it does when
        another mount has written the file and restored its mtime."""
        sent = self._sent.get(attributes.inode)
        if sent is None or sent.data_version == attributes.data_version:
            return False
        return (sent.mtime_ns, sent.size) == (attributes.mtime_ns, attributes.size)

    def sent(self, attributes: Attributes) -> None:
        """Record the reply to a GETATTR."""
        if attributes.inode in self._sent:
            self._sent[attributes.inode] = attributes
