"""Changes the directory entries of the local tree. Does no I/O."""

from ....fs.attributes import Kind
from ....fs.codec import pack, unpack
from ....fs.ids import ROOT
from ....metaserver.state import keys
from ....metaserver.state.tables.dentries import Dentry
from . import records
from .entry_versions import EntryVersions
from .records import EntryKey
from .refreshes import PendingRefreshes
from .tree import NO_VERSION, Tree


class EntryEditor:
    """Adds and removes entries, and keeps the records that describe them in step (see ``Tree``)."""

    def __init__(self, tree: Tree, refreshes: PendingRefreshes, versions: EntryVersions) -> None:
        self._tree = tree
        self._kv = tree.kv
        self._names = tree.tables.names
        self._back_references = tree.tables.back_references
        self._undo = tree.undo
        self._refreshes = refreshes
        self._entry_versions = versions

    # --- the way from an inode to its entries

    def set_entry(self, inode: int, directory: int, name: bytes) -> None:
        """Record an entry of an inode. For a directory, remove any other entry."""
        self._kv.put(_entry_key(inode, directory, name), b"")
        self.mark_known(directory, name)
        known = self._tree.inode(inode)
        if known is None or known.kind is not Kind.DIRECTORY:
            return
        for entry_key in list(self._tree.recorded_entries(inode)):
            if entry_key != (directory, name):
                self._lost_name(*entry_key, inode)
        if known.parent != directory:
            known.parent = directory
            self._tree.put(known)

    def set_former_entry(self, inode: int, directory: int, name: bytes) -> None:
        """Record an entry that the servers do not have: its creation was refused, or another client
        removed it. The offline log or an open file may still have data that belongs there."""
        self._kv.put(keys.numbered(records.FORMER_ENTRY, inode), pack((directory, name)))

    def drop_lost_entries(self, inode: int) -> None:
        """Delete the records of the entries that an inode has lost offline."""
        for entry_key in list(self._tree.recorded_entries(inode)):
            if self._names.resolve(*entry_key) != inode:
                self._kv.delete(_entry_key(inode, *entry_key))

    def _retain_path(self, directory: int, name: bytes, inode: int) -> None:
        """Record the entry that a directory is about to lose, if it may lead to an open file or to
        an unsent change. The planner needs the entry to recreate the directory. Any unsent change
        counts, because a search of the log for each removed directory would take quadratic time."""
        is_directory = self._tree.is_directory(inode)
        if is_directory and (self._tree.has_any_changes() or inode in self._tree.open_paths()):
            self.set_former_entry(inode, directory, name)

    def check_name(self, inode: int) -> None:
        """Schedule an inode for eviction if it has no cached entry."""
        if (
            inode not in (ROOT, self._tree.mounted)
            and next(self._tree.recorded_entries(inode), None) is None
        ):
            self._kv.put(keys.numbered(keys.ORPHAN, inode), b"")

    # --- adding and removing

    def set_name(self, directory: int, name: bytes, number: int) -> None:
        """Link a cached file to a name, or free the name (0), without logging a change.
        Reintegration uses this to correct the tree."""
        before = self._names.resolve(directory, name)
        inode = self._tree.inode(directory)
        if before == number or inode is None:
            return
        if number:
            inode.size += 1
        if before:
            inode.size -= 1
        inode.data_changed(inode.mtime_ns)
        self._tree.put(inode)
        if before:
            self._leave(directory, name, before)
        if number:
            self.enter(directory, name, Dentry(number, Kind.FILE, self.next_cookie(directory)))

    def set_own_name(self, directory: int, name: bytes, number: int) -> None:
        """Like ``set_name``, for an entry that a rollback of the hoard must not change."""
        with self._undo.own():
            self.set_name(directory, name, number)
        self._undo.named((directory, name), number, number)

    def restore_entry(self, directory: int, name: bytes, number: int) -> None:
        """Link a cached inode to a name, or free it (0). The caller then restores the directory."""
        if before := self._names.resolve(directory, name):
            self._leave(directory, name, before)
        if (inode := self._tree.inode(number)) and self._tree.inode(directory):
            self.enter(directory, name, Dentry(number, inode.kind, self.next_cookie(directory)))
            self._kv.delete(keys.numbered(keys.ORPHAN, number))

    def next_cookie(self, directory: int) -> int:
        """Allocate a cookie after all cached entries."""
        inode = self._tree.require(directory)
        inode.next_cookie += 1
        self._tree.put(inode)
        return inode.next_cookie - 1

    def enter(self, directory: int, name: bytes, dentry: Dentry) -> None:
        """Add an entry under a free name."""
        self._undo.entry_changes((directory, name), 0, dentry.inode)
        self.put_entry(directory, name, dentry)

    def entered_elsewhere(self, directory: int, name: bytes, dentry: Dentry) -> None:
        """Add an entry that the servers have reported."""
        tree, inode = self._tree, dentry.inode
        if tree.late.is_recording and (inode in tree.late or any(tree.recorded_entries(inode))):
            self._note_late(inode, (directory, name), was_there=False)
        tree.late.listing_grows(directory)
        self.enter(directory, name, dentry)

    def _note_late(self, inode: int, entry: EntryKey, *, was_there: bool) -> None:
        """Only these names can be on the path of an unsent change."""
        tree = self._tree
        known = tree.inode(inode) if tree.late.is_recording else None
        if known and (
            known.kind is Kind.DIRECTORY or tree.has_local_changes(inode) or inode in tree.opened
        ):
            tree.late.name_changes(inode, entry, was_there=was_there)

    def put_entry(self, directory: int, name: bytes, dentry: Dentry) -> None:
        """Write an entry without an undo record, as for a new position in the listing."""
        self._kv.put(keys.named(keys.DENTRY, directory, name), pack(dentry))
        self._kv.put(
            keys.paired(keys.LISTING, directory, dentry.cookie), pack((dentry.inode, name))
        )
        self._back_references.set(dentry.inode, directory, dentry.cookie, name)
        self.set_entry(dentry.inode, directory, name)

    def free_position(self, directory: int, cookie: int, inode: int) -> None:
        """Take an entry out of the listing, before it is removed or gets another position."""
        self._kv.delete(keys.paired(keys.LISTING, directory, cookie))
        self._back_references.set(inode, directory, cookie, None)

    def _leave(self, directory: int, name: bytes, inode: int) -> None:
        """Remove an entry if it refers to this inode."""
        self._kv.delete(_entry_key(inode, directory, name))
        key = keys.named(keys.DENTRY, directory, name)
        packed = self._kv.get(key)
        dentry = None if packed is None else Dentry(*unpack(packed))
        if dentry is not None and dentry.inode == inode:
            self._undo.entry_changes((directory, name), inode, 0)
            self._kv.delete(key)
            self.free_position(directory, dentry.cookie, inode)
        self.check_name(inode)

    def removed_elsewhere(self, directory: int, name: bytes, inode: int) -> None:
        """Remove an entry that the servers no longer have."""
        self._note_late(inode, (directory, name), was_there=True)
        self._retain_path(directory, name, inode)
        self._leave(directory, name, inode)
        known = self._tree.inode(inode)
        if (
            known
            and known.links
            and (known.kind is Kind.FILE or inode in self._tree.volume_roots())
        ):
            self.set_former_entry(inode, directory, name)

    def _lost_name(self, directory: int, name: bytes, inode: int) -> None:
        """Remove an entry that was deleted or replaced at an unknown version of its directory."""
        if self._names.resolve(directory, name) == inode:
            self.mark_unknown(directory, name)
            self._note_late(inode, (directory, name), was_there=True)
        self._retain_path(directory, name, inode)
        self._leave(directory, name, inode)
        if self._tree.is_complete(directory):
            self.mark_complete(directory)
        self._refreshes.want(directory, names=True)

    def lost_all_names(self, inode: int) -> None:
        """Remove all entries of an inode, and schedule the inode for eviction."""
        for entry_key in list(self._tree.recorded_entries(inode)):
            self._lost_name(*entry_key, inode)
        self._kv.put(keys.numbered(keys.ORPHAN, inode), b"")

    def mark_unknown(self, directory: int, name: bytes) -> None:
        """Record that an entry may refer to an uncached inode. An entry of the hoard needs no
        record, because a disconnection returns it to its earlier inode."""
        if self._tree.is_complete(directory) and self._undo.group_at((directory, name)) is None:
            self._kv.put(keys.named(records.UNKNOWN_ENTRY, directory, name), b"")

    def mark_known(self, directory: int, name: bytes) -> None:
        """Record that the tree is right about an entry, or about its absence."""
        self._kv.delete(keys.named(records.UNKNOWN_ENTRY, directory, name))

    # --- whole directories

    def mark_all_known(self, directory: int) -> None:
        """Like ``mark_known``, for all entries of a directory."""
        for key, _ in list(self._kv.scan(keys.numbered(records.UNKNOWN_ENTRY, directory))):
            self._kv.delete(key)

    def mark_listed(self, directory: int, version: int) -> None:
        """Mark a directory as complete at a data version."""
        self._kv.put(keys.numbered(records.COMPLETE, directory), pack(version))
        self._entry_versions.listed(directory, version)

    def mark_complete(self, directory: int) -> None:
        """Mark a directory as complete after it was changed or created locally."""
        self.mark_listed(directory, NO_VERSION)

    def mark_incomplete(self, directory: int) -> None:
        """Mark a directory as incomplete, and schedule a listing."""
        if self._undo.covers(directory) and (inode := self._tree.inode(directory)):
            self._undo.save(inode)
        self._kv.delete(keys.numbered(records.COMPLETE, directory))
        self._refreshes.want(directory, names=True)

    def make_empty(self, directory: int) -> None:
        """Make a directory empty, regardless of its cached entries."""
        inode = self._tree.inode(directory)
        if inode is not None and inode.size:
            self.forget_names(directory)
            inode = self._tree.require(directory)
            inode.size = 0
            self._tree.put(inode)

    def forget_names(self, directory: int) -> None:
        """Evict the entries of a directory."""
        for listed in list(self._names.listing(directory, 0)):
            self._leave(directory, listed.name, listed.inode)
        self._kv.delete(keys.numbered(records.COMPLETE, directory))
        self.mark_all_known(directory)
        self._entry_versions.forget(directory)


def _entry_key(inode: int, directory: int, name: bytes) -> bytes:
    return keys.paired(records.ENTRY, inode, directory) + name
