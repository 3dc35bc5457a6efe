"""Builds the local tree and the offline log on one key-value store. Does no I/O.

Each part uses only parts of earlier rows.

| part | job |
|---|---|
| `tree.py` | answers queries about the cached inodes and entries |
| `tree_refreshes.py` | lists the inodes whose metadata must be fetched again |
| `tree_xattrs.py`, `tree_entries.py` | change extended attributes, and entries |
| `tree_merger.py` | merges what the servers report |
| `tree_eviction.py` | deletes the inodes that nothing needs |
| `unread.py`, `log_bases.py` | keep the remote versions from which local changes derive |
| `send_progress.py` | records what is in flight |
| `offline_log.py` | keeps the changes in order |
"""

from ....metaserver.state.kv import KeyValue
from ..tree.entries import EntryEditor
from ..tree.entry_versions import EntryVersions
from ..tree.eviction import TreeEviction
from ..tree.late_updates import Unlogged
from ..tree.merger import TreeMerger
from ..tree.refreshes import PendingRefreshes
from ..tree.tree import Tree
from ..tree.xattrs import XattrEditor
from .log_bases import LogBases
from .offline_log import OfflineLog
from .optimise import Trails
from .send_progress import SendProgress
from .stored_settings import StoredSettings
from .unread import UnreadVersions


class LocalParts:
    """The table of these parts. A component takes those that it needs when it is created."""

    def __init__(self, kv: KeyValue, unlogged: Unlogged, *, optimises: bool = True) -> None:
        trails = Trails()
        versions = EntryVersions()
        settings = StoredSettings(kv)
        self.tree = tree = Tree(kv, trails, unlogged)
        self.refreshes = PendingRefreshes(tree)
        self.xattrs = XattrEditor(tree)
        self.entries = EntryEditor(tree, self.refreshes, versions)
        self.merger = TreeMerger(tree, self.entries, self.xattrs, self.refreshes, versions)
        self.eviction = TreeEviction(tree, self.entries, self.xattrs, self.merger)
        self.unread = UnreadVersions(tree)
        self.bases = LogBases(tree, self.unread)
        self.send_progress = SendProgress(kv, settings)
        self.log = OfflineLog(
            tree, trails, settings, self.bases, self.send_progress, optimises=optimises
        )
