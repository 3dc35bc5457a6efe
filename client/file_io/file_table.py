"""The table of a mount's files: open, changed, or idle with clean data in the cache."""

from collections import OrderedDict
from collections.abc import Callable, Container

from ...fs.attributes import Attributes
from ...fs.limits import FILES_IDLE_MAX
from ..cache.blocks import BlockCache
from .dirty_ranges import Account
from .file import File
from .writeback_errors import WritebackErrors


class FileTable:
    """All files of a mount. Up to FILES_IDLE_MAX idle files (not open, unchanged) are retained for
    their clean data; the least recently used is evicted first."""

    def __init__(self, cache_bytes: int, deferred: Container[int], errors: WritebackErrors) -> None:
        """``deferred`` contains the inodes with deferred writes. ``errors`` receives the errors of
        lost changes."""
        self.deferred = deferred
        self.errors = errors
        self.account = Account()
        self.blocks = BlockCache(self._evicted, cache_bytes)
        self._files: dict[int, File] = {}
        self.peek: Callable[[int], File | None] = self._files.get
        """The file, if it is known."""
        self._idle: OrderedDict[int, None] = OrderedDict()

    def is_inline(self, inode: int) -> bool:
        """Whether a file's data is certainly in its inode, provided that a write lease is held."""
        file = self._files.get(inode)
        return file is not None and file.is_inline

    def is_written(self, inode: int) -> bool:
        """Whether a file is open for writing."""
        file = self._files.get(inode)
        return file is not None and file.writers > 0

    def get(self, attributes: Attributes) -> File:
        """Return the file, creating it if necessary. The attributes must be fresh from a server."""
        file = self._files.get(attributes.inode)
        if file is None:
            file = self._files[attributes.inode] = File(
                attributes, self.blocks, self.account, self.deferred, self.errors
            )
            self._idle[attributes.inode] = None
        else:
            if attributes.inode not in self.deferred:
                file.see(attributes)
            if attributes.inode in self._idle:
                self._idle.move_to_end(attributes.inode)
        return file

    def see(self, attributes: Attributes) -> None:
        """Apply attributes from a server to their file, if it is known."""
        file = self._files.get(attributes.inode)
        if file is None:
            return
        if attributes.links:
            file.is_removed_locally = False
        if attributes.inode not in self.deferred:
            file.see(attributes)

    def opened(self, file: File) -> None:
        file.openings += 1
        self._idle.pop(file.inode, None)

    def released(self, file: File) -> None:
        """Record that an open file was closed. The file may become idle."""
        file.openings -= 1
        if file.openings == 0:
            if file.is_blank:
                self.forget(file.inode)
                return
            self._idle[file.inode] = None
            while len(self._idle) > FILES_IDLE_MAX:
                inode = next(iter(self._idle))
                file = self._files[inode]
                if file.modified or file.has_deferred or file.is_busy:
                    self._idle.move_to_end(inode)
                    break
                self.forget(inode)

    def forget(self, inode: int) -> None:
        """Drop a file that is idle, or was deleted."""
        file = self._files.get(inode)
        if file is not None and not (file.openings or file.modified or inode in self.deferred):
            file.data.forget()
            del self._files[inode]
            self._idle.pop(inode, None)

    def renumber(self, old: int, new: int) -> File | None:
        """Give a file a new inode number. Returns the file, if it is known."""
        file = self._files.pop(old, None)
        if file is not None:
            file.renumber(new)
            self._files[new] = file
            if old in self._idle:
                del self._idle[old]
                self._idle[new] = None
        return file

    def all_open(self) -> list[File]:
        """The files that are open."""
        return [file for file in self._files.values() if file.openings]

    def in_use(self) -> list[int]:
        """The inodes of files that are open, or have changes."""
        files = self._files.values()
        return [file.inode for file in files if file.openings or file.modified or file.is_busy]

    def modified(self) -> list[File]:
        """The files with uncommitted changes."""
        return [file for file in self._files.values() if file.modified]

    @property
    def is_writing(self) -> bool:
        """Whether a file has changes that are uncommitted, being committed or being dropped."""
        return any(file.modified or file.is_busy or file.lost for file in self._files.values())

    def _evicted(self, inode: int, start: int, end: int) -> None:
        file = self._files.get(inode)
        if file is not None:
            file.data.evicted(start, end)
