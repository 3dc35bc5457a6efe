"""The local tree: the cached part of the namespace, in the metaservers' state tables. Does no I/O.

While the servers are reachable, their replies update the tree (`replies.py`). Offline, the mount
executes requests on the tree by the servers' own rules (`emulator.py`). ``Tree`` answers queries;
`local_parts.py` lists the parts that change it.

A directory is *complete* when all its entries are cached. The data version at which it was complete
is stored with it. If the servers have a later version, the entries may be stale. They are retained
until newer ones arrive, because an old listing is better than none, and the directory is marked as
*wanted*, so that it is listed again (`client/coda/hoard/refresh.py`). Extended attributes are
handled in the same way.
"""

from collections.abc import Collection, Iterator
from itertools import islice
from typing import Any

from ....fs.attributes import Kind, referral_epoch
from ....fs.codec import convert, unpack
from ....fs.ids import ROOT
from ....metaserver.state import keys
from ....metaserver.state.kv import KeyValue
from ....metaserver.state.machine import State
from ....metaserver.state.tables.inode import Inode
from ...cache_format import LOCAL_VERSIONS
from ...merge.permissions import Permissions
from . import records
from .late_updates import LateUpdates, Unlogged
from .tables import LocalTables
from .undo import Undo

INODES_END = 1 << 56
"""Used as the next inode number, because the state machine rejects inodes at or above that."""
NO_VERSION = 0
"""Marks entries or extended attributes as complete locally, but at no remote version."""
DEPTH_MAX = 1_000


KnownInode = Inode
"""The inode record, under the name that the rest of the client uses."""


class Tree:
    """The cached inodes and entries, and what is known about their completeness.

    The state machine's tables have the inodes, entries, listings, back references, extended
    attributes and link targets. Further records (`records.py`) describe those tables:

    - ``ENTRY`` leads from an inode to its entries. Unlike a back reference, it outlasts an offline
      removal or move of a file until the inode is adopted, so a record is a present name only if
      the entry still refers to the inode (``names_of``).
    - ``FORMER_ENTRY`` gives an inode a path if it has no ``ENTRY``.
    - ``COMPLETE``: with this record, a name that is not cached does not exist. The directory is
      also *listed* if the version in the record is that of its inode.
    - ``UNKNOWN_ENTRY`` is the exception: a reply has shown that the inode of this entry has left,
      but not whether another inode has replaced it.
    - ``XATTRS`` is like ``COMPLETE``, for the extended attributes, by the inode's ``change``.
    - ``WANTED`` and ``ORPHAN`` are lists of candidates, for a refresh and for eviction. Their
      readers check each candidate again, so a needless record does no harm.
    - ``SENT`` maps the last local data version of an adopted inode to the remote one.

    The eviction of an inode deletes all these records of it.
    """

    def __init__(self, kv: KeyValue, changed: Collection[int], unlogged: Unlogged) -> None:
        """``changed``: a live view of the inodes that have unsent changes."""
        self.kv = kv
        self._changed = changed
        self.mounted: int = ROOT
        """The directory at the mount point. Like the root, it needs no name."""
        self.state = State(kv, LocalTables)
        self.tables = self.state.tables
        self.tables.totals.next_inode = INODES_END
        self.has_local_changes = changed.__contains__
        """Whether an inode has unsent changes, which make the servers' replies about it stale."""
        self.opened: dict[int, int] = {}
        """The open count of each file, which `open_counts.py` maintains."""
        self.guessed: set[int] = set()
        """Directories whose entries were served from a cached version other than the latest."""
        self.undo = Undo(kv, self.inode, self.names_of)
        self.late = LateUpdates(kv, changed, unlogged)
        self.count = 0
        """The number of cached inodes, excluding locally created ones."""
        for key, _ in kv.scan(keys.INODE):
            if is_remote_number(keys.last_number(key)):
                self.count += 1

    # --- inodes

    def inode(self, number: int) -> Inode | None:
        """An inode, if it is cached."""
        return self.tables.inodes.get(number)

    def require(self, number: int) -> Inode:
        """An inode that must be cached: STALE_HANDLE otherwise."""
        return self.tables.inodes.require(number)

    def put(self, inode: Inode) -> None:
        """Store an inode record as it is, without an undo record."""
        self.tables.inodes.put(inode)

    def numbers(self, after: int, count: int) -> list[int]:
        """At most ``count`` cached inodes after a number, in order."""
        found = self.kv.scan(keys.INODE, keys.numbered(keys.INODE, after))
        return [keys.last_number(key) for key, _ in islice(found, count)]

    def has_any_changes(self) -> bool:
        """Whether any inode has unsent changes."""
        return bool(self._changed)

    def volume_roots(self) -> set[int]:
        """See `volumes.py`."""
        packed = self.kv.get(records.VOLUME_ROOTS)
        return set() if packed is None else set(unpack(packed))

    def is_directory(self, number: int) -> bool:
        """Whether an inode is cached, and is a directory."""
        inode = self.inode(number)
        return inode is not None and inode.kind is Kind.DIRECTORY

    def is_referral(self, number: int) -> bool:
        """Whether an inode stands for a directory of another cluster, which is never cached."""
        inode = self.inode(number)
        return bool(inode and inode.caching and referral_epoch(inode.attributes()))

    def has_target(self, link: int) -> bool:
        """Whether the target of a symbolic link is cached."""
        return self.kv.get(keys.numbered(keys.INLINE, link)) is not None

    def target(self, link: int) -> bytes:
        """The target of a symbolic link; empty if it is not cached."""
        return self.tables.inline.get(link)

    def set_target(self, link: int, target: bytes) -> None:
        """Cache the target of a symbolic link, which never changes."""
        self.kv.put(keys.numbered(keys.INLINE, link), target)

    def xattrs(self, inode: int) -> dict[bytes, bytes]:
        """The cached extended attributes of an inode."""
        return dict(self.tables.xattrs.of(inode))

    def permissions(self, inode: Inode) -> Permissions:
        """The permissions of an inode, which may have an ACL that is not cached."""
        if self.has_xattrs(inode):
            return Permissions.of(inode.attributes(), self.xattrs(inode.number))
        return Permissions.of(inode.attributes(), {})._replace(unread_acl=inode.number)

    def has_xattrs(self, inode: Inode) -> bool:
        """Whether all extended attributes of an inode are cached, possibly at an older version."""
        return not inode.xattrs or self.xattrs_at(inode.number) is not None

    def xattrs_at(self, inode: int) -> int | None:
        """The ``change`` at which all extended attributes were cached; None: they are not."""
        packed = self.kv.get(keys.numbered(records.XATTRS, inode))
        return None if packed is None else int(unpack(packed))

    def lacks(self, inode: Inode) -> bool:
        """Whether the extended attributes or the symlink target are missing or stale."""
        if inode.xattrs and self.xattrs_at(inode.number) != inode.change:
            return True
        return inode.kind is Kind.SYMLINK and not self.has_target(inode.number)

    def sent_as(self, number: int, version: int) -> int:
        """The remote data version that corresponds to a local one; 0: that version was not sent."""
        packed = self.kv.get(keys.numbered(records.SENT, number))
        known = self.inode(number)
        if packed is None or known is None:
            return 0
        found: Any = unpack(packed)
        # An earlier release did not store the remote version: assume the current one.
        local, remote = found if isinstance(found, list) else (found, known.data_version)
        return remote if local == version else 0

    def was_written_locally(self, number: int, version: int) -> bool:
        """Whether the remote version of a file has, or will get, data from the offline log."""
        known = self.inode(number)
        if known is None or not known.links:
            return False
        packed = self.kv.get(keys.numbered(records.SENT, number))
        sent = None if packed is None else unpack(packed)
        is_sent = isinstance(sent, list) and sent[1] == version
        return is_sent or known.data_version > LOCAL_VERSIONS

    # --- directories

    def find(self, directory: int, name: bytes) -> int | None:
        """The inode of a name; 0: it does not exist; None: not cached."""
        found = self.tables.names.resolve(directory, name)
        if found:
            return found
        return 0 if self.is_complete(directory) else None

    def is_unknown(self, directory: int, name: bytes) -> bool:
        """Whether an entry may exist although its directory is complete without the entry."""
        return self.kv.get(keys.named(records.UNKNOWN_ENTRY, directory, name)) is not None

    def can_list(self, directory: int) -> bool:
        """Whether a directory is complete, and none of its entries ``is_unknown``."""
        unknown = self.kv.scan(keys.numbered(records.UNKNOWN_ENTRY, directory))
        return self.is_complete(directory) and not any(unknown)

    def names(self, directory: int) -> list[tuple[bytes, int]]:
        """The cached names of a directory with their inodes, in listing order."""
        return [(entry.name, entry.inode) for entry in self.tables.names.listing(directory, 0)]

    def count_names(self, directory: int) -> int:
        """The number of cached names in a directory."""
        return sum(1 for _ in self.kv.scan(keys.numbered(keys.DENTRY, directory)))

    def is_complete(self, directory: int) -> bool:
        """Whether all entries of a directory are cached."""
        return self.listed_at(directory) is not None

    def listed_at(self, directory: int) -> int | None:
        """The data version at which a directory was complete; None: it is not."""
        packed = self.kv.get(keys.numbered(records.COMPLETE, directory))
        return None if packed is None else int(unpack(packed))

    def is_listed(self, directory: Inode) -> bool:
        """Whether a directory is complete at the version that the servers last reported."""
        return self.was_listed(directory.number, directory.data_version)

    def was_listed(self, directory: int, version: int) -> bool:
        """Whether a directory is complete at this version."""
        return self.listed_at(directory) == version

    def complete(self) -> list[int]:
        """All complete directories."""
        return [keys.last_number(key) for key, _ in self.kv.scan(records.COMPLETE)]

    def guess(self, *directories: int) -> None:
        """Add directories to ``guessed``."""
        self.guessed.update(directories)

    def take_guessed(self) -> set[int]:
        """Return and reset the directories whose entries may be stale."""
        guessed = self.guessed
        self.guessed = set()
        return guessed

    # --- locations

    def entry(self, inode: int) -> tuple[int, bytes] | None:
        """A directory entry of an inode; a former entry if the inode is unlinked or refused."""
        former = None
        for entry_key in self.recorded_entries(inode):
            if self.tables.names.resolve(*entry_key) == inode:
                return entry_key
            former = entry_key
        if former is None and (packed := self.kv.get(keys.numbered(records.FORMER_ENTRY, inode))):
            last: Any = unpack(packed)
            return (last[0], last[1]) if self._has_place(last[0]) else None
        return former

    def _has_place(self, directory: int) -> bool:
        return (
            directory in (ROOT, self.mounted)
            or any(self.recorded_entries(directory))
            or self.kv.get(keys.numbered(records.FORMER_ENTRY, directory)) is not None
        )

    def names_of(self, inode: int) -> list[tuple[int, bytes]]:
        """The cached directory entries of an inode."""
        return list(self.each_name_of(inode))

    def each_name_of(self, inode: int) -> Iterator[tuple[int, bytes]]:
        """Like ``names_of``, for a caller that may stop early. Do not write while iterating."""
        for entry in self.recorded_entries(inode):
            if self.tables.names.resolve(*entry) == inode:
                yield entry

    def recorded_entries(self, inode: int) -> Iterator[tuple[int, bytes]]:
        """The entries that are recorded for an inode, including those that it has lost offline."""
        for key, _ in self.kv.scan(keys.numbered(records.ENTRY, inode)):
            yield int.from_bytes(key[9:17], "big"), key[17:]

    def mount(self, directory: int) -> None:
        """Set the directory at the mount point. If its parent is unknown, the root is assumed, so
        that a rename's search for the ancestors of a directory terminates."""
        self.mounted, known = directory, self.inode(directory)
        if known is not None and not known.parent:
            known.parent = ROOT
            self.put(known)

    @property
    def top(self) -> int:
        """The directory at which paths begin: the root, or a mounted volume whose entry is
        unknown."""
        return self.mounted if self.entry(self.mounted) is None else ROOT

    def path(self, inode: int) -> str:
        """The path of an inode within the mount, for display."""
        names: list[str] = []
        while inode != ROOT and len(names) < DEPTH_MAX:
            entry_key = self.entry(inode)
            if entry_key is None and inode == self.mounted:
                break
            if entry_key is None:
                return "/".join([f"(inode {inode})", *reversed(names)])
            inode, name = entry_key
            names.append(name.decode(errors="backslashreplace"))
        return "/" + "/".join(reversed(names))

    def upwards(self, directory: int) -> list[int]:
        """A directory and its ancestors."""
        path = [directory]
        while len(path) < DEPTH_MAX and (entry := self.entry(path[-1])):
            path.append(entry[0])
        return path

    def open_paths(self) -> set[int]:
        """The open files and their ancestors. Offline writes need these even after another client
        has removed them."""
        return {inode for file in self.opened for inode in self.upwards(file)}


def is_remote_number(inode: int) -> bool:
    """Whether an inode number comes from the servers."""
    return inode < records.FIRST_LOCAL_INODE


def decoded(kind: type[Any], packed: bytes) -> Any:
    """Decode a record of the local store."""
    return convert(kind, unpack(packed))


def path_of(tree: Tree, entry: tuple[int, bytes]) -> str:
    """The path of an entry, for display."""
    return f"{tree.path(entry[0]).rstrip('/')}/{entry[1].decode(errors='backslashreplace')}"
