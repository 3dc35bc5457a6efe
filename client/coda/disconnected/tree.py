"""The local tree: the cached part of the namespace, in the metaservers' state tables. Pure.

While the servers are reachable, their replies update the tree (`replies.py`). Offline, the mount
executes requests on the tree by the servers' own rules (`emulator.py`).

A directory is *complete* when all its entries are cached. The data version at which that held is
stored with it. If the servers have a later version, the entries may be stale. They are retained
until newer ones arrive, because an old listing is better than none, and the directory is marked as
*wanted*, so that it is listed again (`client/coda/hoard/refresh.py`). Extended attributes are
handled in the same way.

Each entry change increments the data version of its directory. So if the number of entries that
differ from the cache equals the version difference, no other entry has changed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from itertools import islice
from typing import Any, NamedTuple

from msgspec.structs import replace

from ....fs.attributes import Attributes, Kind, referral_epoch
from ....fs.codec import convert, pack, unpack
from ....fs.ids import ROOT
from ....fs.snapshot_inodes import is_in_snapshot
from ....metaserver.state import keys
from ....metaserver.state.kv import KeyValue
from ....metaserver.state.machine import State
from ....metaserver.state.tables.dentries import FIRST_COOKIE, Dentry
from ....metaserver.state.tables.inode import UNCOUNTED, Inode
from ...cache_format import LOCAL_VERSIONS
from . import records
from .entry_versions import EntryVersions
from .undo import Undo

INODES_END = 1 << 56
"""Used as the next inode number, because the state machine rejects inodes at or above that."""
NO_VERSION = 0
"""Marks entries or extended attributes as complete locally, but at no remote version."""
DEPTH_MAX = 1_000


KnownInode = Inode
"""The inode record, under the name that the rest of the client uses."""


class Named(NamedTuple):
    """The inode to which a name refers."""

    inode: int
    kind: Kind


class Wanted(NamedTuple):
    """An inode that needs a refresh. ``names``: its directory entries too."""

    inode: Inode
    names: bool


class Tree:
    """The cached part of the namespace."""

    def __init__(self, kv: KeyValue, changed: Collection[int] = ()) -> None:
        """``changed``: a live view of the inodes that have unsent changes."""
        self.kv = kv
        self._changed = changed
        self.mounted: int = ROOT
        """The directory at the mount point. Like the root, it needs no name."""
        self.state = State(kv)
        self.tables = self.state.tables
        self.tables.totals.version = records.STATE_VERSION
        self.tables.totals.next_inode = INODES_END
        self.has_local_changes = changed.__contains__
        """Whether an inode has unsent changes, which make the servers' replies about it stale."""
        self.opened: dict[int, int] = {}
        """The open count of each file, which `servers.py` maintains."""
        self.replaced: dict[int, bool] = {}
        """The files that got another data version, each with whether the servers have stated its
        ``content_version``."""
        self.guessed: set[int] = set()
        """Directories whose entries were served from a cached version other than the latest."""
        self.has_new_directories = True
        """Whether a directory may be the root of a volume that is not known (`volumes.py`)."""
        self._seen: dict[int, int] = {}
        """The latest ``change`` that the servers have reported for each inode. Most replies contain
        nothing new."""
        self._entry_versions = EntryVersions()
        self.undo = Undo(kv, self.inode, self.names_of)
        self.count = 0
        """The number of cached inodes, excluding locally created ones."""
        for key, _ in kv.scan(keys.INODE):
            if _is_remote_number(keys.last_number(key)):
                self.count += 1

    # --- queries

    def inode(self, number: int) -> Inode | None:
        """An inode, if it is cached."""
        return self.tables.inodes.get(number)

    def volume_roots(self) -> set[int]:
        """See `volumes.py`."""
        packed = self.kv.get(records.VOLUME_ROOTS)
        return set() if packed is None else set(unpack(packed))

    def is_referral(self, number: int) -> bool:
        """Whether an inode stands for a directory of another cluster, which is never cached."""
        inode = self.inode(number)
        return bool(inode and inode.caching and referral_epoch(inode.attributes()))

    def is_complete(self, directory: int) -> bool:
        """Whether all entries of a directory are cached."""
        return self._listed_at(directory) is not None

    def _listed_at(self, directory: int) -> int | None:
        """The data version at which a directory was complete; None: it is not."""
        packed = self.kv.get(keys.numbered(records.COMPLETE, directory))
        return None if packed is None else int(unpack(packed))

    def find(self, directory: int, name: bytes) -> int | None:
        """The inode of a name; 0: it does not exist; None: not cached."""
        found = self.tables.names.resolve(directory, name)
        if found:
            return found
        return 0 if self.is_complete(directory) else None

    def names(self, directory: int) -> list[tuple[bytes, int]]:
        """The cached names of a directory with their inodes, in listing order."""
        return [(entry.name, entry.inode) for entry in self.tables.names.listing(directory, 0)]

    def has_target(self, link: int) -> bool:
        """Whether the target of a symbolic link is cached."""
        return self.kv.get(keys.numbered(keys.INLINE, link)) is not None

    def has_xattrs(self, inode: Inode) -> bool:
        """Whether all extended attributes of an inode are cached, possibly at an older version."""
        return not inode.xattrs or self._xattrs_at(inode.number) is not None

    def _xattrs_at(self, inode: int) -> int | None:
        packed = self.kv.get(keys.numbered(records.XATTRS, inode))
        return None if packed is None else int(unpack(packed))

    def is_listed(self, directory: Inode) -> bool:
        """Whether a directory is complete at the version that the servers last reported."""
        return self.was_listed(directory.number, directory.data_version)

    def was_listed(self, directory: int, version: int) -> bool:
        """Whether a directory is complete at this version."""
        return self._listed_at(directory) == version

    def lacks(self, inode: Inode) -> bool:
        """Whether the extended attributes or the symlink target are missing or stale."""
        if inode.xattrs and self._xattrs_at(inode.number) != inode.change:
            return True
        return inode.kind is Kind.SYMLINK and not self.has_target(inode.number)

    def complete(self) -> list[int]:
        """All complete directories."""
        return [keys.last_number(key) for key, _ in self.kv.scan(records.COMPLETE)]

    # --- locations

    def entry(self, inode: int) -> tuple[int, bytes] | None:
        """A directory entry of an inode; a former entry if the inode is unlinked or refused."""
        former = None
        for entry_key in self._entries(inode):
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
            or any(self._entries(directory))
            or self.kv.get(keys.numbered(records.FORMER_ENTRY, directory)) is not None
        )

    def set_former_entry(self, inode: int, directory: int, name: bytes) -> None:
        """Record an entry that the servers do not have: its creation was refused, or another client
        removed it. The offline log or an open file may still have data that belongs there."""
        self.kv.put(keys.numbered(records.FORMER_ENTRY, inode), pack((directory, name)))

    def names_of(self, inode: int) -> list[tuple[int, bytes]]:
        """The cached directory entries of an inode."""
        return [
            entry for entry in self._entries(inode) if self.tables.names.resolve(*entry) == inode
        ]

    def _entries(self, inode: int) -> Iterator[tuple[int, bytes]]:
        for key, _ in self.kv.scan(keys.numbered(records.ENTRY, inode)):
            yield int.from_bytes(key[9:17], "big"), key[17:]

    def mount(self, directory: int) -> None:
        """Set the directory at the mount point. If its parent is unknown, the root is assumed, so
        that a rename's search for the ancestors of a directory terminates."""
        self.mounted, known = directory, self.inode(directory)
        if known is not None and not known.parent:
            known.parent = ROOT
            self.tables.inodes.put(known)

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

    def _open_paths(self) -> set[int]:
        """The open files and their ancestors. Offline writes need these even after another client
        has removed them."""
        return {inode for file in self.opened for inode in self.upwards(file)}

    def set_entry(self, inode: int, directory: int, name: bytes) -> None:
        """Record an entry of an inode. For a directory, remove any other entry."""
        self.kv.put(_entry_key(inode, directory, name), b"")
        known = self.inode(inode)
        if known is None or known.kind is not Kind.DIRECTORY:
            return
        for entry_key in list(self._entries(inode)):
            if entry_key != (directory, name):
                self._lost_name(*entry_key, inode)
        if known.parent != directory:
            known.parent = directory
            self.tables.inodes.put(known)

    # --- updating inodes

    def node(self, attributes: Attributes, *, only_known: bool = False) -> bool:
        """Cache attributes from a reply, which may be out of order. Return whether the inode is
        new; the caller must then give it a name or call ``check_name``."""
        number = attributes.inode
        if attributes.change <= self._seen.get(number, 0) or self.has_local_changes(number):
            return False
        known = self.inode(number)
        if known is None:
            if only_known or is_in_snapshot(number):  # the tables refuse the numbers of views
                return False
            self.count += 1 if _is_remote_number(number) else 0
            self.has_new_directories |= attributes.kind is Kind.DIRECTORY
        elif attributes.change <= known.change:
            self._seen[number] = known.change
            return False
        elif known.data_version != attributes.data_version and known.kind is Kind.FILE:
            self.replaced[number] = bool(attributes.content_version)
        if known is not None:
            self.undo.inode_changes(known, attributes.data_version, attributes.links)
        inode = _inode(attributes, known)
        if number == self.mounted:
            inode.parent = inode.parent or ROOT  # see ``mount``
        self.tables.inodes.put(inode)
        self._seen[number] = attributes.change
        if known is not None and bool(known.xattrs) != attributes.has_xattrs:
            self._xattrs_appeared(known)
        if not inode.links:
            self._lost_all_names(number)
            return False
        if self.lacks(inode):
            self.want(number)
        if inode.kind is Kind.DIRECTORY and not referral_epoch(attributes):
            self._directory_changed(inode, attributes)
        return known is None

    def _xattrs_appeared(self, before: Inode) -> None:
        """Handle an inode that has gained its first extended attribute, or lost its last."""
        key = keys.numbered(records.XATTRS, before.number)
        if before.xattrs:
            self.tables.xattrs.drop_all(before.number)
            self.kv.delete(key)
        else:
            self.kv.put(key, pack(before.change))

    def _directory_changed(self, inode: Inode, attributes: Attributes) -> None:
        if not inode.size:
            self.all_names(attributes, {})
        elif self.is_complete(inode.number) and not self.is_listed(inode):
            self.want(inode.number, names=True)

    def take_replaced(self) -> dict[int, bool]:
        """Return and reset the files whose cached data may be stale."""
        replaced, self.replaced = self.replaced, {}
        return replaced

    def take_guessed(self) -> set[int]:
        """Return and reset the directories whose entries may be stale."""
        guessed, self.guessed = self.guessed, set()
        return guessed

    def show_version(
        self, number: int, version: int, size: int, mtime_ns: int | None, *, is_stated: bool
    ) -> bool:
        """Present a file at this data version until the next reply about it. Return whether its
        version was different. ``is_stated``: see ``replaced``."""
        inode = self.inode(number)
        if inode is None or inode.data_version == version or self.has_local_changes(number):
            return False
        inode.data_version, inode.size = version, size
        inode.mtime_ns = inode.mtime_ns if mtime_ns is None else mtime_ns
        self._seen.pop(number, None)
        inode.change -= 1  # so that the next reply counts as newer
        if not is_stated:
            inode.ctime_ns -= 1  # see ``was_only_invalidated``
        self.tables.inodes.put(inode)
        return True

    def sent_as(self, number: int, version: int) -> int:
        """The remote data version that corresponds to a local one; 0: that version was not sent."""
        packed, known = self.kv.get(keys.numbered(records.SENT, number)), self.inode(number)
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

    def adopt(self, attributes: Attributes) -> None:
        """Adopt the remote attributes of an inode that has no unsent changes left."""
        known = self.inode(attributes.inode)
        with self.undo.own():
            self._adopt(known, attributes)
        earlier = self.undo.inodes.get(attributes.inode)
        if known and earlier and earlier.inode.data_version == known.data_version:
            self.undo.rewritten(attributes.inode)

    def _adopt(self, known: Inode | None, attributes: Attributes) -> None:
        self._seen.pop(attributes.inode, None)
        is_directory = attributes.kind is Kind.DIRECTORY
        if not (is_directory and (self._changed or attributes.inode in self.volume_roots())):
            self.kv.delete(keys.numbered(records.FORMER_ENTRY, attributes.inode))
        if known is not None:
            if known.data_version > LOCAL_VERSIONS:
                versions = [known.data_version, attributes.data_version]
                self.kv.put(keys.numbered(records.SENT, known.number), pack(versions))
            known.change = 0
            self.tables.inodes.put(known)
            for entry_key in list(self._entries(known.number)):
                if self.tables.names.resolve(*entry_key) != known.number:
                    self.kv.delete(_entry_key(known.number, *entry_key))
            if known.kind is Kind.DIRECTORY:
                self._adopt_directory(known, attributes)
                return
        self.node(attributes)

    def _adopt_directory(self, known: Inode, attributes: Attributes) -> None:
        """Adopt a directory, but retain its local entries until the next reply. The attributes may
        predate the last entry change, and other clients may have changed entries too."""
        number, was_complete = known.number, self.is_complete(known.number)
        self.guessed.add(number)
        self.node(replace(attributes, size=known.size or attributes.size))
        if was_complete:
            self.begin_names(number)
            self.want(number, names=True)
        elif self.is_complete(number):  # none of its entries is cached
            self.mark_incomplete(number)
        if known.size != attributes.size:
            self._set_size(number, known.size)

    def _set_size(self, directory: int, names: int) -> None:
        """Set the local entry count of a directory, so that the next reply counts as newer."""
        inode = self.tables.inodes.require(directory)
        inode.size, inode.change = names, inode.change - 1
        self.tables.inodes.put(inode)
        self._seen.pop(directory, None)

    def target(self, link: int, target: bytes) -> None:
        """Cache the target of a symbolic link, which never changes."""
        self.kv.put(keys.numbered(keys.INLINE, link), target)

    def all_xattrs(self, number: int, change: int, values: Mapping[bytes, bytes]) -> None:
        """Cache all extended attributes that an inode had at this ``change``."""
        inode = self.inode(number)
        if inode is not None and change >= inode.change:
            self._set_xattrs(inode, values, change)

    def _set_xattrs(self, inode: Inode, values: Mapping[bytes, bytes], change: int) -> None:
        number = inode.number
        if self.has_local_changes(number) or not inode.xattrs:
            return  # the cached attributes take precedence
        self.tables.xattrs.drop_all(number)
        for name, value in values.items():
            self.kv.put(keys.named(keys.XATTR, number, name), value)
        inode.xattrs = len(values) or UNCOUNTED
        self.tables.inodes.put(inode)
        self.kv.put(keys.numbered(records.XATTRS, number), pack(change))

    def begin_xattrs(self, inode: int) -> None:
        """Mark the extended attributes of an inode as complete after a local change."""
        self.kv.put(keys.numbered(records.XATTRS, inode), pack(NO_VERSION))

    def xattr(self, attributes: Attributes, name: bytes, value: bytes | None) -> None:
        """Record that this mount set or removed an extended attribute, resulting in ``attributes``.
        That operation changed no other extended attribute, but an earlier one may have."""
        number, change = attributes.inode, attributes.change
        inode, known_at = self.inode(number), self._xattrs_at(number)
        if inode is None or inode.change != change or known_at is None:
            return
        values = dict(self.tables.xattrs.of(number))
        values.pop(name, None)
        if value is not None:
            values[name] = value
        self._set_xattrs(inode, values, change if known_at == change - 1 else known_at)

    # --- updating entries

    def update_entries(self, *directories: tuple[Attributes, Mapping[bytes, Named | None]]) -> None:
        """Cache entries that were valid at the given directory attributes; None: a negative
        entry."""
        found = [
            (directory, self._differences(directory, names)) for directory, names in directories
        ]
        for directory, differences in found:
            for name, (before, _) in differences.items():
                if before is not None:
                    self._removed_elsewhere(directory.inode, name, before.inode)
        for directory, differences in found:
            for name, (before, now) in differences.items():
                if now is not None:  # a replaced entry keeps its position
                    cookie = self._next_cookie(directory.inode) if before is None else before.cookie
                    self._enter(directory.inode, name, Dentry(now.inode, now.kind, cookie))
            self._learned(directory, len(differences))

    def _differences(
        self, directory: Attributes, names: Mapping[bytes, Named | None]
    ) -> dict[bytes, tuple[Dentry | None, Named | None]]:
        """The entries that differ from the cache, each with its old and new value."""
        inode = self.inode(directory.inode)
        if inode is None or self.has_local_changes(inode.number):
            return {}
        if inode.data_version != directory.data_version:  # a newer reply arrived first
            names = self._still_newest(inode, directory.data_version, names)
        self._entry_versions.stated(inode.number, names, directory.data_version)
        differences = {}
        for name, now in names.items():
            before = self.tables.names.find(inode, name)
            if (before and before.inode) != (now and now.inode):
                differences[name] = before, now
        return differences

    def _still_newest(
        self, directory: Inode, version: int, names: Mapping[bytes, Named | None]
    ) -> dict[bytes, Named | None]:
        """Those entries of a delayed reply that no newer reply has stated."""
        newest: dict[bytes, Named | None] = {}
        for name, found in names.items():
            known = None if found is None else self.inode(found.inode)
            if known is not None:
                self.check_name(known.number)
            is_newest = self._entry_versions.of(directory.number, name) < version
            if is_newest and directory.links and not self.is_listed(directory):
                newest[name] = found if known is not None and known.links else None
        return newest

    def add_remote_entry(self, directory: int, name: bytes, attributes: Attributes) -> None:
        """Merge a remote entry into a directory that has local changes."""
        self.node(attributes)
        inode, found = self.inode(directory), self.inode(attributes.inode)
        if inode is None or found is None or self.tables.names.resolve(directory, name):
            return
        inode.size += 1
        if found.kind is Kind.DIRECTORY:
            inode.links += 1
        inode.data_changed(inode.mtime_ns)  # invalidates cached listings
        self.tables.inodes.put(inode)
        self._enter(directory, name, Dentry(found.number, found.kind, self._next_cookie(directory)))

    def set_name(self, directory: int, name: bytes, number: int) -> None:
        """Link a cached file to a name, or free the name (0), without logging a change.
        Reintegration uses this to correct the tree."""
        before, inode = self.tables.names.resolve(directory, name), self.inode(directory)
        if before == number or inode is None:
            return
        if number:
            inode.size += 1
        if before:
            inode.size -= 1
        inode.data_changed(inode.mtime_ns)
        self.tables.inodes.put(inode)
        if before:
            self._leave(directory, name, before)
        if number:
            self._enter(directory, name, Dentry(number, Kind.FILE, self._next_cookie(directory)))

    def set_own_name(self, directory: int, name: bytes, number: int) -> None:
        """Like ``set_name``, for an entry that a rollback of the hoard must not change."""
        with self.undo.own():
            self.set_name(directory, name, number)
        self.undo.named((directory, name), number, number)

    def _learned(self, directory: Attributes, differences: int) -> None:
        """Update the completeness of a directory after ``differences`` entries have changed."""
        number, version = directory.inode, directory.data_version
        if self.has_local_changes(number):
            return
        listed_at = self._listed_at(number)
        known = self.inode(number)
        is_delayed = known is not None and known.data_version != version
        if differences and listed_at == version - differences and not is_delayed:
            self._is_complete(number, version)
        elif listed_at != version:
            self.want(number, names=True)

    def _next_cookie(self, directory: int) -> int:
        """Allocate a cookie after all cached entries."""
        inode = self.tables.inodes.require(directory)
        inode.next_cookie += 1
        self.tables.inodes.put(inode)
        return inode.next_cookie - 1

    def all_names(self, directory: Attributes, names: Mapping[bytes, Dentry]) -> None:
        """Cache the complete listing that a directory had at these attributes."""
        number = directory.inode
        inode = self.inode(number)
        if inode is None or self.has_local_changes(number):
            return
        reordered = []
        for listed in list(self.tables.names.listing(number, 0)):
            remote = names.get(listed.name)
            if remote is None or remote.inode != listed.inode:
                self._removed_elsewhere(number, listed.name, listed.inode)
            elif remote.cookie != listed.cookie:
                self.kv.delete(keys.paired(keys.LISTING, number, listed.cookie))
                reordered.append(listed.name)
        for name in reordered:
            self._put_entry(number, name, names[name])
        for name, dentry in names.items():
            if self.kv.get(keys.named(keys.DENTRY, number, name)) is None:
                self._enter(number, name, dentry)
        last = max((dentry.cookie for dentry in names.values()), default=0)
        if inode.next_cookie <= last:
            inode = self.inode(number) or inode
            inode.next_cookie = last + 1
            self.tables.inodes.put(inode)
        self._is_complete(number, directory.data_version)
        if directory.data_version != inode.data_version:
            self.want(number, names=True)

    def is_empty(self, directory: int) -> None:
        """Make a directory empty, regardless of its cached entries."""
        inode = self.inode(directory)
        if inode is not None and inode.size:
            self.forget_names(directory)
            inode = self.tables.inodes.require(directory)
            inode.size = 0
            self.tables.inodes.put(inode)

    def mark_incomplete(self, directory: int) -> None:
        """Mark a directory as incomplete, and schedule a listing."""
        if self.undo.covers(directory) and (inode := self.inode(directory)):
            self.undo.save(inode)
        self.kv.delete(keys.numbered(records.COMPLETE, directory))
        self.want(directory, names=True)

    def begin_names(self, directory: int) -> None:
        """Mark a directory as complete after it was changed or created locally."""
        self._is_complete(directory, NO_VERSION)

    def _is_complete(self, directory: int, version: int) -> None:
        self.kv.put(keys.numbered(records.COMPLETE, directory), pack(version))
        self._entry_versions.listed(directory, version)

    def _enter(self, directory: int, name: bytes, dentry: Dentry) -> None:
        self.undo.entry_changes((directory, name), 0, dentry.inode)
        self._put_entry(directory, name, dentry)

    def _put_entry(self, directory: int, name: bytes, dentry: Dentry) -> None:
        self.kv.put(keys.named(keys.DENTRY, directory, name), pack(dentry))
        self.kv.put(keys.paired(keys.LISTING, directory, dentry.cookie), pack((dentry.inode, name)))
        self.set_entry(dentry.inode, directory, name)

    def _leave(self, directory: int, name: bytes, inode: int) -> None:
        """Remove an entry if it refers to this inode."""
        self.kv.delete(_entry_key(inode, directory, name))
        key = keys.named(keys.DENTRY, directory, name)
        packed = self.kv.get(key)
        dentry = None if packed is None else Dentry(*unpack(packed))
        if dentry is not None and dentry.inode == inode:
            self.undo.entry_changes((directory, name), inode, 0)
            self.kv.delete(key)
            self.kv.delete(keys.paired(keys.LISTING, directory, dentry.cookie))
        self.check_name(inode)

    def _retain_path(self, directory: int, name: bytes, inode: int) -> None:
        """Record the entry that a directory is about to lose, if it may lead to an open file or to
        an unsent change. The planner needs the entry to recreate the directory. Any unsent change
        counts, because a search of the log for each removed directory would take quadratic time."""
        known = self.inode(inode)
        is_directory = known is not None and known.kind is Kind.DIRECTORY
        if is_directory and (self._changed or inode in self._open_paths()):
            self.set_former_entry(inode, directory, name)

    def _may_lead_to_changes(self, inode: int) -> bool:
        """Whether the log may still need a directory that ``_retain_path`` has recorded."""
        if not self._changed or self.kv.get(keys.numbered(records.FORMER_ENTRY, inode)) is None:
            return False
        known = self.inode(inode)
        return known is not None and known.kind is Kind.DIRECTORY

    def _removed_elsewhere(self, directory: int, name: bytes, inode: int) -> None:
        self._retain_path(directory, name, inode)
        self._leave(directory, name, inode)
        known = self.inode(inode)
        if known and known.links and (known.kind is Kind.FILE or inode in self.volume_roots()):
            self.set_former_entry(inode, directory, name)

    def check_name(self, inode: int) -> None:
        """Schedule an inode for eviction if it has no cached entry."""
        if inode not in (ROOT, self.mounted) and next(self._entries(inode), None) is None:
            self.kv.put(keys.numbered(keys.ORPHAN, inode), b"")

    def _lost_name(self, directory: int, name: bytes, inode: int) -> None:
        """Remove an entry that was deleted at an unknown version of its directory."""
        self._retain_path(directory, name, inode)
        self._leave(directory, name, inode)
        if self.is_complete(directory):
            self.begin_names(directory)
        self.want(directory, names=True)

    def _lost_all_names(self, inode: int) -> None:
        for entry_key in list(self._entries(inode)):
            self._lost_name(*entry_key, inode)
        self.kv.put(keys.numbered(keys.ORPHAN, inode), b"")

    # --- rolling back

    def restore_entry(self, directory: int, name: bytes, number: int) -> None:
        """Link a cached inode to a name, or free the name (0). Then ``restore`` the directory."""
        if before := self.tables.names.resolve(directory, name):
            self._leave(directory, name, before)
        if (inode := self.inode(number)) and self.inode(directory):
            self._enter(directory, name, Dentry(number, inode.kind, self._next_cookie(directory)))
            self.kv.delete(keys.numbered(keys.ORPHAN, number))

    def restore(self, inode: Inode) -> None:
        """Present an inode in an earlier state until the next reply about it."""
        number = inode.number
        if inode.links and (self.is_complete(number) or self.undo.covers(number)):
            entries = self.kv.scan(keys.numbered(keys.DENTRY, number))
            kinds = [Dentry(*unpack(packed)).kind for _, packed in entries]
            inode.size, inode.links = len(kinds), 2 + kinds.count(Kind.DIRECTORY)
            self.begin_names(number)
            self.want(number, names=True)
        if not self.has_local_changes(number):
            inode.change = max(0, inode.change - 1)  # so that the next reply counts as newer
            self._seen.pop(number, None)
        self.tables.inodes.put(inode)

    # --- pending refreshes

    def want(self, inode: int, *, names: bool = False) -> None:
        """Schedule a refresh of an inode's missing or stale metadata. ``names``: also list the
        directory, because it is in use."""
        key = keys.numbered(records.WANTED, inode)
        if names or self.kv.get(key) is None:
            self.kv.put(key, pack(names))

    def wanted(self, count: int) -> list[Wanted]:
        """At most ``count`` inodes that need a refresh."""
        found = []
        for key, packed in list(islice(self.kv.scan(records.WANTED), count)):
            inode, names = self.inode(keys.last_number(key)), bool(unpack(packed))
            if inode is not None and inode.links:
                names = names and not self.is_listed(inode)
                if names or self.lacks(inode):
                    found.append(Wanted(inode, names))
                    continue
            self.kv.delete(key)
        return found

    def cancel_refresh(self, inode: int) -> None:
        """Cancel the refresh of an inode."""
        self.kv.delete(keys.numbered(records.WANTED, inode))

    # --- eviction

    def drop_nameless(self, count: int) -> int:
        """Evict at most ``count`` inodes that have no entry. Return how many were evicted."""
        dropped = 0
        orphans = (key for key, _ in self.kv.scan(keys.ORPHAN))
        needless = (key for key in orphans if not self._is_retained(keys.last_number(key)))
        batch = list(islice(needless, count))
        in_use = self._open_paths() if batch else set()
        for key in batch:
            number = keys.last_number(key)
            if self.has_local_changes(number) or number in in_use:
                continue
            inode = self.inode(number)
            if inode is not None and inode.links and next(self._entries(number), None) is not None:
                self.kv.delete(key)  # it was found under another name
            else:
                self._forget(number)
                dropped += 1
        return dropped

    def _is_retained(self, inode: int) -> bool:
        return inode in self.undo.inodes or self._may_lead_to_changes(inode)

    def _forget(self, number: int) -> None:
        """Delete all records of an inode, including the entries of a directory."""
        with self.undo.own():
            self.forget_names(number)
        self._lost_all_names(number)
        self.tables.xattrs.drop_all(number)
        was_known = self.kv.delete(keys.numbered(keys.INODE, number))
        if was_known and _is_remote_number(number):
            self.count -= 1
        for prefix in (keys.INLINE, keys.ORPHAN, records.XATTRS, records.WANTED, records.SENT):
            self.kv.delete(keys.numbered(prefix, number))
        for prefix in (records.FORMER_ENTRY, records.HOARDED_COPY):
            self.kv.delete(keys.numbered(prefix, number))
        self.replaced.pop(number, None)
        self._seen.pop(number, None)

    def forget_names(self, directory: int) -> None:
        """Evict the entries of a directory."""
        for listed in list(self.tables.names.listing(directory, 0)):
            self._leave(directory, listed.name, listed.inode)
        self.kv.delete(keys.numbered(records.COMPLETE, directory))
        self._entry_versions.forget(directory)


def _inode(attributes: Attributes, known: Inode | None) -> Inode:
    """Build an inode record. ``known``: the previous record, for fields that replies lack."""
    inode = Inode(
        attributes.inode,
        attributes.kind,
        attributes.mode,
        attributes.links,
        attributes.uid,
        attributes.gid,
        attributes.device,
        attributes.size,
        attributes.stored_bytes,
        attributes.atime_ns,
        attributes.mtime_ns,
        attributes.ctime_ns,
        attributes.change,
        attributes.data_version,
        next_cookie=FIRST_COOKIE,
        chunks=1 if attributes.kind is Kind.FILE else 0,  # the local tree has no inline data
        xattrs=UNCOUNTED if attributes.has_xattrs else 0,
        caching=attributes.caching,
    )
    if known is not None:
        inode.parent, inode.next_cookie = known.parent, known.next_cookie
        if attributes.has_xattrs and known.xattrs:
            inode.xattrs = known.xattrs
    return inode


def _is_remote_number(inode: int) -> bool:
    return inode < records.FIRST_LOCAL_INODE


def _entry_key(inode: int, directory: int, name: bytes) -> bytes:
    return keys.paired(records.ENTRY, inode, directory) + name


def decoded(kind: type[Any], packed: bytes) -> Any:
    """Decode a record of the local store."""
    return convert(kind, unpack(packed))


def path_of(tree: Tree, entry: tuple[int, bytes]) -> str:
    """The path of an entry, for display."""
    return f"{tree.path(entry[0]).rstrip('/')}/{entry[1].decode(errors='backslashreplace')}"
