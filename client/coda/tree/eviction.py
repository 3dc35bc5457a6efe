"""Decides which inodes without a name the local tree retains, and deletes the others. Does no
I/O."""

from itertools import islice

from ....fs.attributes import Kind
from ....metaserver.state import keys
from . import records
from .entries import EntryEditor
from .merger import TreeMerger
from .tree import Tree, is_remote_number
from .xattrs import XattrEditor


class TreeEviction:
    """Evicts the inodes that no entry, open file, unsent change or undo record needs."""

    def __init__(
        self, tree: Tree, entries: EntryEditor, xattrs: XattrEditor, merger: TreeMerger
    ) -> None:
        self._tree = tree
        self._kv = tree.kv
        self._undo = tree.undo
        self._entries = entries
        self._xattrs = xattrs
        self._merger = merger

    def drop_nameless(self, count: int) -> int:
        """Evict at most ``count`` inodes that have no entry. Return how many were evicted."""
        dropped = 0
        orphans = (key for key, _ in self._kv.scan(keys.ORPHAN))
        needless = (key for key in orphans if not self._is_retained(keys.last_number(key)))
        batch = list(islice(needless, count))
        in_use = self._tree.open_paths() if batch else set()
        for key in batch:
            number = keys.last_number(key)
            if self._tree.has_local_changes(number) or number in in_use:
                continue
            inode = self._tree.inode(number)
            if (
                inode is not None
                and inode.links
                and next(self._tree.recorded_entries(number), None) is not None
            ):
                self._kv.delete(key)  # it was found under another name
            else:
                self._forget(number)
                dropped += 1
        return dropped

    def _is_retained(self, inode: int) -> bool:
        return self._undo.has_record(inode) or self._may_lead_to_changes(inode)

    def _may_lead_to_changes(self, inode: int) -> bool:
        """Whether the log may still need a directory that ``EntryEditor`` has retained."""
        if (
            not self._tree.has_any_changes()
            or self._kv.get(keys.numbered(records.FORMER_ENTRY, inode)) is None
        ):
            return False
        known = self._tree.inode(inode)
        return known is not None and known.kind is Kind.DIRECTORY

    def _forget(self, number: int) -> None:
        """Delete all records of an inode, including the entries of a directory."""
        with self._undo.own():
            self._entries.forget_names(number)
        self._entries.lost_all_names(number)
        self._xattrs.forget(number)
        was_known = self._kv.delete(keys.numbered(keys.INODE, number))
        if was_known and is_remote_number(number):
            self._tree.count -= 1
        for prefix in (keys.INLINE, keys.ORPHAN, records.WANTED, records.SENT):
            self._kv.delete(keys.numbered(prefix, number))
        for prefix in (records.FORMER_ENTRY, records.HOARDED_COPY):
            self._kv.delete(keys.numbered(prefix, number))
        self._tree.late.forget(number)
        self._merger.forget(number)
