"""Records what the local tree has learned from the servers after a change was logged. Does no I/O.

The privacy gate needs the tree on which a change was made (`planner/views.py`). But while the
change waits in the log, the tree takes replies about all inodes that have no changes of their own,
such as the private directory above a written file. These records undo such replies for the gate.

Each update has an ``until``: the changes with a lower number were made without it.
"""

from collections.abc import Collection, Iterator, Sequence

import msgspec
from msgspec.structs import replace

from ....fs.codec import convert, pack, unpack
from ....metaserver.state import keys
from ....metaserver.state.kv import KeyValue
from ...merge.permissions import Permissions
from . import records
from .records import EntryKey, Settings


class Updates(msgspec.Struct, array_like=True, frozen=True):
    """The late updates of one inode, the oldest first. ``contents``: the ``until`` of the last
    update of its data or entries. ``permissions``: each ``until``, with what the update has
    replaced. ``names``: each ``until``, with an entry and whether the inode had it before."""

    contents: int = 0
    permissions: tuple[tuple[int, Permissions], ...] = ()
    names: tuple[tuple[int, EntryKey, bool], ...] = ()


NONE = Updates()


class LateUpdates:
    """The records of one tree. Its table mirrors records of the journal."""

    def __init__(self, kv: KeyValue, changed: Collection[int]) -> None:
        """``changed``: a live view of the inodes that have unsent changes."""
        self._kv = kv
        self._changed = changed
        self._inodes: dict[int, Updates] = {
            keys.last_number(key): convert(Updates, unpack(packed))
            for key, packed in kv.scan(records.LATE_UPDATES)
        }

    # --- the tree as the author of a change saw it

    def __contains__(self, inode: int) -> bool:
        return inode in self._inodes

    def has_other_contents(self, inode: int, change: int) -> bool:
        """Whether the data or the entries of an inode were updated after a change."""
        return self._inodes.get(inode, NONE).contents > change

    def permissions_at(self, inode: int, change: int) -> Permissions | None:
        """None: they were not updated after the change."""
        replaced = self._inodes.get(inode, NONE).permissions
        return next((before for until, before in replaced if until > change), None)

    def names_at(self, inode: int, change: int, names: Sequence[EntryKey]) -> Iterator[EntryKey]:
        """The ``names`` of an inode, without the updates after a change."""
        had = dict.fromkeys(names, True)
        for until, entry, was_there in reversed(self._inodes.get(inode, NONE).names):
            if until > change:
                had[entry] = was_there
        return (entry for entry, was_there in had.items() if was_there)

    # --- updates, each before the tree takes it

    def contents_change(self, inode: int) -> None:
        """Note that an inode gets other data or entries."""
        if until := self._log_end():
            self._put(inode, replace(self._inodes.get(inode, NONE), contents=until))

    def permissions_change(self, inode: int, before: Permissions) -> None:
        """Note that an inode may get other permissions."""
        if until := self._log_end():
            known = self._inodes.get(inode, NONE)
            earlier = known.permissions
            if earlier and earlier[-1][1] == before:
                earlier = earlier[:-1]
            self._put(inode, replace(known, permissions=(*earlier, (until, before))))

    def name_changes(self, inode: int, entry: EntryKey, *, was_there: bool) -> None:
        """Note that an inode loses or gains a name."""
        if until := self._log_end():
            known = self._inodes.get(inode, NONE)
            self._put(inode, replace(known, names=(*known.names, (until, entry, was_there))))

    def forget(self, inode: int) -> None:
        """Delete the record of an evicted inode."""
        if self._inodes.pop(inode, None):
            self._kv.delete(keys.numbered(records.LATE_UPDATES, inode))

    def forget_all(self) -> None:
        """Delete all records, because the log is empty."""
        for inode in list(self._inodes):
            self.forget(inode)

    def _log_end(self) -> int:
        """The number of the next change; 0: the log is empty."""
        packed = self._kv.get(records.SETTINGS) if self._changed else None
        return convert(Settings, unpack(packed)).next_change if packed else 0

    def _put(self, inode: int, updates: Updates) -> None:
        self._inodes[inode] = updates
        self._kv.put(keys.numbered(records.LATE_UPDATES, inode), pack(updates))
