"""Opens of leased files whose current pages the kernel has.

The reader of such a file sends no READ, so the mount sees only OPEN, FLUSH and RELEASE, and nothing
needs to know of the open. It is therefore only an entry in ``handles`` at first. The driver calls
``settle`` before anything else happens in the mount (`client/fuse/postponed.py`), which makes it an
ordinary open under a lease. So no recall, expiry, keep-alive or takeover ever meets such an open.

A small prefetched file is put into the page cache at its open. A READ would cost as much, and the
kernel would request the attributes again after it (fs/fuse/file.c, ``fuse_invalidate_atime``).
"""

import os

from ...fs.attributes import Attributes
from ...fs.limits import CACHE_BLOCK_BYTES
from ..file_io.file import File
from ..servers.open_gate import OpenGate
from .core import Core
from .interface import LeasedCaches, OpenedFile
from .paged_files import PagedFiles

STORED_MAX_BYTES = CACHE_BLOCK_BYTES
_UNUSUAL = os.O_ACCMODE | os.O_TRUNC | os.O_APPEND | os.O_DIRECT


class CachedOpens:
    """Implements ``UnsettledOpens``."""

    def __init__(self, core: Core, contents: PagedFiles, gate: OpenGate | None) -> None:
        self.handles: dict[int, tuple[Attributes, int]] = {}
        """For each handle, the attributes of its file and the flags of open(2)."""
        self._contents = contents
        self._gate = gate
        self._clock = core.clock
        self._kernel = core.kernel
        self._files = core.files
        self._metadata = core.metadata
        self._open_files = core.open_files
        self._prefetch = core.content_prefetch

    def open(self, inode: int, flags: int) -> OpenedFile | None:
        """Open a file for reading. Returns None if that needs ``FileSystem.open``."""
        metadata = self._metadata
        kernel = self._kernel.leased
        if flags & _UNUSUAL or kernel is None or (self._gate and self._gate.is_switching):
            return None
        # In these cases a close has work to do, or an error to report.
        file = self._files.peek(inode)
        if (file is not None and not file.is_at_rest) or inode in self._files.errors.inodes:
            return None
        version = kernel.pages_version(inode)
        has_data = version is not None or inode in self._prefetch.unused
        cached = metadata.attributes.get_valid(inode) if has_data else None
        if cached is None or not cached.attributes.links:
            return None
        current = cached.attributes.data_version
        if file is not None and file.version != current:
            return None
        if version != current and not (version is None and file and self._store(kernel, file)):
            return None
        is_due = metadata.atime_updates.is_due(cached.attributes, self._clock.wall_ns())
        if is_due and not flags & os.O_NOATIME:
            metadata.was_read(inode)
        handle = self._open_files.handles.reserve()
        self.handles[handle] = cached.attributes, flags
        return OpenedFile(handle, True, False)

    def _store(self, kernel: LeasedCaches, file: File) -> bool:
        """Give a prefetched file to the kernel, if it is small and still in memory."""
        if not (0 < file.size <= STORED_MAX_BYTES and file.data.valid.covers(0, file.size)):
            return False
        if not kernel.store_pages(file.inode, file.version, file.data.get(0, file.size)):
            return False
        self._prefetch.hit(file.inode)
        return True

    def settle(self) -> None:
        """Make all these opens ordinary ones. The lease need not be valid any more: it was at the
        open, and the mount has not acted on its end."""
        for handle, (attributes, flags) in self.handles.items():
            file = self._files.get(attributes)
            self._open_files.open_unannounced(file)
            self._contents.add_handle(file, flags, handle)
        self.handles.clear()
