"""Caches names in directories: their inodes, or that they do not exist.

A name belongs to the version of its directory at which it was learned, and is valid as long as the
directory's attributes are (the caller asks the attributes cache). When these show a version that is
not due to changes by this client, all names of the directory are dropped. So one request for the
attributes of a directory validates all its names. A directory that was created here, or listed
completely at one version, is *complete*: a name that is not cached does not exist.

Nothing here waits.
"""

from collections import OrderedDict
from collections.abc import Iterator
from enum import Enum
from itertools import islice

from ...fs.limits import NAMES_CACHED_MAX


class Absence(Enum):
    """A name that is known not to exist."""

    ABSENT = "the name is not there"


ABSENT = Absence.ABSENT


class _Directory:
    """``collection`` changes when names are evicted."""

    __slots__ = ("collection", "complete", "names", "version")

    def __init__(self, version: int, collection: int) -> None:
        self.version = version
        self.collection = collection
        self.complete = False
        self.names: dict[bytes, int | Absence] = {}


class DentryCache:
    """The names of all directories; the least recently used directory is evicted first."""

    def __init__(self, capacity: int = NAMES_CACHED_MAX) -> None:
        self._capacity = capacity
        self._count = 0
        self._directories: OrderedDict[int, _Directory] = OrderedDict()
        self._collections = 0

    def see(self, inode: int, version: int, *, own: int) -> bool:
        """A directory is at ``version`` after ``own`` changes by this client. Whether another
        client has changed it, as far as can be known."""
        directory = self._directories.get(inode)
        if directory is None:
            self._directories[inode] = _Directory(version, self._new_collection())
            self._make_space(inode)
            return False
        foreign = version > directory.version + own
        if foreign:
            self._clear(directory)
        directory.version = max(version, directory.version)
        return foreign

    def version(self, inode: int) -> int:
        """The version of the cached names; 0: there are none."""
        directory = self._directories.get(inode)
        return 0 if directory is None else directory.version

    def get(self, inode: int, name: bytes) -> int | Absence | None:
        """The inode of ``name``, ABSENT, or None: it is not known."""
        directory = self._directories.get(inode)
        if directory is None:
            return None
        self._directories.move_to_end(inode)
        found = directory.names.get(name)
        if found is None and directory.complete:
            return ABSENT
        return found

    def knows_none(self, inode: int) -> bool:
        """Whether nothing is known about any name in a directory, but for ``..``."""
        directory = self._directories.get(inode)
        return directory is None or not (directory.complete or directory.names.keys() - {b".."})

    def inodes(self, inode: int) -> Iterator[int]:
        """The inodes of all cached names of a directory."""
        directory = self._directories.get(inode)
        names = {} if directory is None else directory.names
        return (found for found in names.values() if isinstance(found, int))

    def put(self, inode: int, name: bytes, found: int | Absence, version: int) -> None:
        """``name`` was learned at ``version``; ignored if the directory has another one by now."""
        directory = self._directories.get(inode)
        if directory is None or directory.version != version:
            return
        self._count += name not in directory.names
        directory.names[name] = found
        self._make_space(inode)

    def may_exist(self, inode: int, name: bytes) -> None:
        """A reply tells of the name, at whatever version: it does not count as absent any more."""
        directory = self._directories.get(inode)
        if directory is None or isinstance(directory.names.get(name), int):
            return
        self._count -= directory.names.pop(name, None) is not None
        directory.complete = False

    def collection(self, inode: int) -> int:
        """Stays the same while no name of the directory is evicted; 0: none is cached."""
        directory = self._directories.get(inode)
        return 0 if directory is None else directory.collection

    def is_complete(self, inode: int, version: int, collection: int | None = None) -> None:
        """All names of the directory at ``version`` are cached, if none of this ``collection`` was
        evicted meanwhile."""
        directory = self._directories.get(inode)
        if directory is None or directory.version != version:
            return
        if collection in (None, directory.collection):
            directory.complete = True

    def _new_collection(self) -> int:
        self._collections += 1
        return self._collections

    def forget(self, inode: int) -> None:
        """All names of a directory."""
        directory = self._directories.pop(inode, None)
        if directory is not None:
            self._count -= len(directory.names)

    def forget_parent(self, inode: int) -> None:
        """A directory may have another parent. (``..`` is in no listing, so a directory without it
        can be complete.)"""
        directory = self._directories.get(inode)
        if directory is not None and directory.names.pop(b"..", None) is not None:
            self._count -= 1

    def _clear(self, directory: _Directory) -> None:
        self._count -= len(directory.names)
        directory.names = {}
        directory.complete = False

    def _make_space(self, keep: int) -> None:
        """Evict old directories first. If one alone is too large, evict the older half of its names
        (one at a time would walk over all that were evicted before: a dict keeps their places)."""
        while self._count > self._capacity or len(self._directories) > self._capacity:
            oldest = next(iter(self._directories))
            if oldest == keep:
                if len(self._directories) > 1:
                    self._directories.move_to_end(keep)
                    continue
                directory = self._directories[keep]
                names = directory.names
                directory.names = dict(islice(names.items(), (len(names) + 1) // 2, None))
                directory.complete = False
                directory.collection = self._new_collection()
                self._count -= len(names) - len(directory.names)
            else:
                self.forget(oldest)
