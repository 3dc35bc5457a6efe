"""Merges what the servers report into the local tree. Does no I/O.

Replies arrive in any order, and a reply about an inode with unsent changes is stale. So an inode
takes only attributes with a higher ``change``, and none while it has such changes.

Each entry change increments the data version of its directory. So if the number of entries that
differ from the cache equals the version difference, no other entry has changed.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from ....fs.attributes import Attributes, Kind, referral_epoch, was_only_invalidated
from ....fs.codec import pack, unpack
from ....fs.ids import ROOT
from ....fs.snapshot_inodes import is_in_snapshot
from ....metaserver.state import keys
from ....metaserver.state.tables.dentries import FIRST_COOKIE, Dentry
from ....metaserver.state.tables.inode import UNCOUNTED, Inode
from ...cache_format import LOCAL_VERSIONS
from ...merge.permissions import may_have_other_readers
from . import records
from .entries import EntryEditor
from .entry_versions import EntryVersions
from .refreshes import PendingRefreshes
from .tree import Tree, is_remote_number
from .xattrs import XattrEditor


class Named(NamedTuple):
    """The inode to which a name refers."""

    inode: int
    kind: Kind


class TreeMerger:
    """Decides whether a remote inode or entry is newer than the cached one, and caches it."""

    def __init__(
        self,
        tree: Tree,
        entries: EntryEditor,
        xattrs: XattrEditor,
        refreshes: PendingRefreshes,
        versions: EntryVersions,
    ) -> None:
        self._tree = tree
        self._kv = tree.kv
        self._names = tree.tables.names
        self._undo = tree.undo
        self._entries = entries
        self._xattrs = xattrs
        self._refreshes = refreshes
        self._entry_versions = versions
        self._replaced: dict[int, bool] = {}
        """The files that got another data version, each with whether the servers have stated its
        ``content_version``."""
        self.has_new_directories = True
        """Whether a directory may be the root of a volume that is not known (`volumes.py`)."""
        self._seen: dict[int, int] = {}
        """The latest ``change`` that the servers have reported for each inode. Most replies contain
        nothing new, and this table saves reading their inodes. A method that lowers the ``change``
        of an inode, so that the next reply counts as newer, must remove the inode here."""

    # --- inodes

    def update_inode(
        self, attributes: Attributes, *, only_known: bool = False, is_adopted: bool = False
    ) -> bool:
        """Cache attributes from a reply, which may be out of order. Return whether the inode is
        new; the caller must then give it a name or call ``check_name``. ``is_adopted``: they
        result from the log."""
        number = attributes.inode
        if attributes.change <= self._seen.get(number, 0) or self._tree.has_local_changes(number):
            return False
        known = self._tree.inode(number)
        if known is None:
            if only_known or is_in_snapshot(number):  # the tables refuse the numbers of views
                return False
            self._tree.count += 1 if is_remote_number(number) else 0
            self.has_new_directories |= attributes.kind is Kind.DIRECTORY
        elif attributes.change <= known.change:
            self._seen[number] = known.change
            return False
        elif known.data_version != attributes.data_version and known.kind is Kind.FILE:
            self._replaced[number] = bool(attributes.content_version)
        if known is not None:
            self._note_update(known, attributes, is_adopted=is_adopted)
        inode = _inode(attributes, known)
        if number == self._tree.mounted:
            inode.parent = inode.parent or ROOT  # see ``Tree.mount``
        self._tree.put(inode)
        self._seen[number] = attributes.change
        if known is not None and bool(known.xattrs) != attributes.has_xattrs:
            self._xattrs.presence_changed(known)
        if not inode.links:
            self._entries.lost_all_names(number)
            return False
        if self._tree.lacks(inode):
            self._refreshes.want(number)
        if inode.kind is Kind.DIRECTORY and not referral_epoch(attributes):
            self._directory_changed(inode, attributes)
        return known is None

    def _note_update(self, known: Inode, now: Attributes, *, is_adopted: bool) -> None:
        """Record what the hoard and the unsent changes need of the state that ends."""
        self._undo.inode_changes(known, now.data_version, now.links)
        late = self._tree.late
        if not late.is_recording:
            return
        before = known.attributes()
        is_written = before.data_version != now.data_version and not is_adopted
        if is_written and not was_only_invalidated(before, now):
            late.contents_change(known.number)
        if may_have_other_readers(before, now, compares_revisions=not is_adopted):
            late.permissions_change(known.number, self._tree.permissions(known))

    def _directory_changed(self, inode: Inode, attributes: Attributes) -> None:
        if not inode.size:
            self.update_listing(attributes, {})
        elif self._tree.is_complete(inode.number) and not self._tree.is_listed(inode):
            self._refreshes.want(inode.number, names=True)

    def forget(self, inode: int) -> None:
        """Drop what is known of the replies about an evicted inode."""
        self._replaced.pop(inode, None)
        self._seen.pop(inode, None)

    def suspect(self, files: Iterable[int]) -> None:
        """Let ``take_replaced`` return files whose cached data may be of any version."""
        self._replaced.update(dict.fromkeys(files, False))

    def take_replaced(self) -> dict[int, bool]:
        """Return and reset the files whose cached data may be stale."""
        replaced = self._replaced
        self._replaced = {}
        return replaced

    # --- presenting an earlier state

    def show_version(
        self, number: int, version: int, size: int, mtime_ns: int | None, *, is_stated: bool
    ) -> bool:
        """Present a file at this data version until the next reply about it. Return whether its
        version was different. ``is_stated``: see ``_replaced``."""
        inode = self._tree.inode(number)
        if inode is None or inode.data_version == version or self._tree.has_local_changes(number):
            return False
        inode.data_version = version
        inode.size = size
        inode.mtime_ns = inode.mtime_ns if mtime_ns is None else mtime_ns
        self._seen.pop(number, None)
        inode.change -= 1  # so that the next reply counts as newer
        if not is_stated:
            inode.ctime_ns -= 1  # see ``was_only_invalidated``
        self._tree.put(inode)
        return True

    def restore(self, inode: Inode) -> None:
        """Present an inode in an earlier state until the next reply about it."""
        number = inode.number
        if inode.links and (self._tree.is_complete(number) or self._undo.covers(number)):
            entries = self._kv.scan(keys.numbered(keys.DENTRY, number))
            kinds = [Dentry(*unpack(packed)).kind for _, packed in entries]
            inode.size, inode.links = len(kinds), 2 + kinds.count(Kind.DIRECTORY)
            self._entries.mark_complete(number)
            self._refreshes.want(number, names=True)
        if not self._tree.has_local_changes(number):
            inode.change = max(0, inode.change - 1)  # so that the next reply counts as newer
            self._seen.pop(number, None)
        self._tree.put(inode)

    # --- inodes whose changes were sent

    def adopt(self, attributes: Attributes) -> None:
        """Adopt the remote attributes of an inode that has no unsent changes left."""
        known = self._tree.inode(attributes.inode)
        with self._undo.own():
            self._adopt(known, attributes)
        earlier = self._undo.earlier(attributes.inode)
        if known and earlier and earlier.inode.data_version == known.data_version:
            self._undo.rewritten(attributes.inode)

    def _adopt(self, known: Inode | None, attributes: Attributes) -> None:
        self._seen.pop(attributes.inode, None)
        is_directory = attributes.kind is Kind.DIRECTORY
        if not (
            is_directory
            and (self._tree.has_any_changes() or attributes.inode in self._tree.volume_roots())
        ):
            self._kv.delete(keys.numbered(records.FORMER_ENTRY, attributes.inode))
        if known is not None:
            if known.data_version > LOCAL_VERSIONS:
                versions = [known.data_version, attributes.data_version]
                self._kv.put(keys.numbered(records.SENT, known.number), pack(versions))
            known.change = 0
            self._tree.put(known)
            self._entries.drop_lost_entries(known.number)
            if known.kind is Kind.DIRECTORY:
                self._adopt_directory(known, attributes)
                return
        self.update_inode(attributes, is_adopted=True)

    def _adopt_directory(self, known: Inode, attributes: Attributes) -> None:
        """Adopt a directory, but retain its local entries until the next reply. The attributes may
        predate the last entry change, and other clients may have changed entries too."""
        number = known.number
        was_complete = self._tree.is_complete(known.number)
        self._tree.guess(number)
        self.update_inode(replace(attributes, size=known.size or attributes.size), is_adopted=True)
        if was_complete:
            self._entries.mark_complete(number)
            self._refreshes.want(number, names=True)
        elif self._tree.is_complete(number):  # none of its entries is cached
            self._entries.mark_incomplete(number)
        if known.size != attributes.size:
            self._set_size(number, known.size)

    def _set_size(self, directory: int, names: int) -> None:
        """Set the local entry count of a directory, so that the next reply counts as newer."""
        inode = self._tree.require(directory)
        inode.size = names
        inode.change = inode.change - 1
        self._tree.put(inode)
        self._seen.pop(directory, None)

    # --- entries

    def update_entries(self, *directories: tuple[Attributes, Mapping[bytes, Named | None]]) -> None:
        """Cache entries that were valid at the given directory attributes; None: a negative
        entry."""
        found = [
            (directory, self._differences(directory, names)) for directory, names in directories
        ]
        for directory, differences in found:
            for name, (before, _) in differences.items():
                if before is not None:
                    self._entries.removed_elsewhere(directory.inode, name, before.inode)
        for directory, differences in found:
            for name, (before, now) in differences.items():
                if now is not None:  # a replaced entry keeps its position
                    cookie = (
                        self._entries.next_cookie(directory.inode)
                        if before is None
                        else before.cookie
                    )
                    dentry = Dentry(now.inode, now.kind, cookie)
                    self._entries.entered_elsewhere(directory.inode, name, dentry)
            self._learned(directory, len(differences))

    def _differences(
        self, directory: Attributes, names: Mapping[bytes, Named | None]
    ) -> dict[bytes, tuple[Dentry | None, Named | None]]:
        """The entries that differ from the cache, each with its old and new value."""
        inode = self._tree.inode(directory.inode)
        if inode is None or self._tree.has_local_changes(inode.number):
            return {}
        stated = names
        if inode.data_version != directory.data_version:  # a newer reply arrived first
            names = self._still_newest(inode, directory.data_version, names)
        self._entry_versions.stated(inode.number, names, directory.data_version)
        differences = {}
        for name, now in names.items():
            if now == stated[name]:
                self._entries.mark_known(inode.number, name)
            else:  # the inode in the reply has since lost its names
                self._entries.mark_unknown(inode.number, name)
            before = self._names.find(inode, name)
            if (before and before.inode) != (now and now.inode):
                differences[name] = before, now
        return differences

    def _still_newest(
        self, directory: Inode, version: int, names: Mapping[bytes, Named | None]
    ) -> dict[bytes, Named | None]:
        """Those entries of a delayed reply that no newer reply has stated."""
        newest: dict[bytes, Named | None] = {}
        for name, found in names.items():
            known = None if found is None else self._tree.inode(found.inode)
            if known is not None:
                self._entries.check_name(known.number)
            is_newest = self._entry_versions.of(directory.number, name) < version
            if is_newest and directory.links and not self._tree.is_listed(directory):
                newest[name] = found if known is not None and known.links else None
        return newest

    def _learned(self, directory: Attributes, differences: int) -> None:
        """Update the completeness of a directory after ``differences`` entries have changed."""
        number = directory.inode
        version = directory.data_version
        if self._tree.has_local_changes(number):
            return
        listed_at = self._tree.listed_at(number)
        known = self._tree.inode(number)
        is_delayed = known is not None and known.data_version != version
        if differences and listed_at == version - differences and not is_delayed:
            self._entries.mark_listed(number, version)
        elif listed_at != version:
            self._refreshes.want(number, names=True)

    def update_listing(self, directory: Attributes, names: Mapping[bytes, Dentry]) -> None:
        """Cache the complete listing that a directory had at these attributes."""
        number = directory.inode
        inode = self._tree.inode(number)
        if inode is None or self._tree.has_local_changes(number):
            return
        reordered = []
        for listed in list(self._names.listing(number, 0)):
            remote = names.get(listed.name)
            if remote is None or remote.inode != listed.inode:
                self._entries.removed_elsewhere(number, listed.name, listed.inode)
            elif remote.cookie != listed.cookie:
                self._entries.free_position(number, listed.cookie, listed.inode)
                reordered.append(listed.name)
        for name in reordered:
            self._entries.put_entry(number, name, names[name])
        for name, dentry in names.items():
            if self._kv.get(keys.named(keys.DENTRY, number, name)) is None:
                self._entries.entered_elsewhere(number, name, dentry)
        last = max((dentry.cookie for dentry in names.values()), default=0)
        if inode.next_cookie <= last:
            inode = self._tree.inode(number) or inode
            inode.next_cookie = last + 1
            self._tree.put(inode)
        self._entries.mark_listed(number, directory.data_version)
        self._entries.mark_all_known(number)
        if directory.data_version != inode.data_version:
            self._refreshes.want(number, names=True)

    def add_remote_entry(self, directory: int, name: bytes, attributes: Attributes) -> None:
        """Merge a remote entry into a directory that has local changes."""
        self.update_inode(attributes)
        inode = self._tree.inode(directory)
        found = self._tree.inode(attributes.inode)
        if inode is None or found is None or self._names.resolve(directory, name):
            return
        inode.size += 1
        if found.kind is Kind.DIRECTORY:
            inode.links += 1
        inode.data_changed(inode.mtime_ns)  # invalidates cached listings
        self._tree.put(inode)
        self._entries.entered_elsewhere(
            directory, name, Dentry(found.number, found.kind, self._entries.next_cookie(directory))
        )


def _inode(attributes: Attributes, known: Inode | None) -> Inode:
    """Build an inode record. ``known``: the previous record, for fields that replies lack.

    The record states no ``content_version``: local writes and rollbacks change the data version
    without it."""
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
        inode.parent = known.parent
        inode.next_cookie = known.next_cookie
        if attributes.has_xattrs and known.xattrs:
            inode.xattrs = known.xattrs
    return inode
