"""Records what the local tree has learned from the servers after a local change. Does no I/O.

The privacy gate needs the tree on which a change was made (`planner/views.py`). But while the
change waits in the log or in an open file, the tree takes replies about all inodes that have no
logged changes, such as the private directory above a written file. These records undo such replies
for the gate.

A *moment* is the number of updates so far. Each update has the moment that it begins, and each
change the moment in which it was made. The writes to a file can span many moments.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence

import msgspec
from msgspec.structs import replace

from ....fs.codec import convert, pack, unpack
from ....metaserver.state import keys
from ....metaserver.state.kv import KeyValue
from ...merge.permissions import Permissions
from . import records
from .records import EntryKey

Unlogged = Callable[[], Collection[int]]
"""Returns the files with writes that have yet to enter the log."""


class Updates(msgspec.Struct, array_like=True, frozen=True):
    """The late updates of one inode, the oldest first. ``contents``: the moment of the last update
    of its data or entries. ``permissions``: each moment, with what the update has replaced.
    ``names``: each moment, with an entry and whether the inode had it before. ``written``: the
    moment of its first write that is not logged, once that moment has ended. ``listed``: the
    moment in which a directory last got a cached entry from the servers."""

    contents: int = 0
    permissions: tuple[tuple[int, Permissions], ...] = ()
    names: tuple[tuple[int, EntryKey, bool], ...] = ()
    written: int | None = None
    listed: int = 0


NONE = Updates()


class LateUpdates:
    """The records of one tree. Its table mirrors records of the journal."""

    def __init__(self, kv: KeyValue, changed: Collection[int], unlogged: Unlogged) -> None:
        """``changed``: a live view of the inodes that have logged changes."""
        self._kv = kv
        self._changed = changed
        self._unlogged = unlogged
        packed = kv.get(records.MOMENT)
        self.now: int = 0 if packed is None else unpack(packed)
        """The present moment."""
        self._inodes: dict[int, Updates] = {
            keys.last_number(key): convert(Updates, unpack(packed))
            for key, packed in kv.scan(records.LATE_UPDATES)
        }

    # --- the tree as the author of a change saw it

    def __contains__(self, inode: int) -> bool:
        return inode in self._inodes

    def __len__(self) -> int:
        return len(self._inodes)

    def has_other_contents(self, inode: int, moment: int) -> bool:
        """Whether the data or the entries of an inode were updated after a moment."""
        return self._of(inode).contents > moment

    def was_listed_after(self, directory: int, moment: int) -> bool:
        """Whether a directory has a cached entry that it lacked in a moment."""
        return self._of(directory).listed > moment

    def permissions_at(self, inode: int, moment: int) -> Permissions | None:
        """None: they were not updated after the moment."""
        return next((before for at, before in self._of(inode).permissions if at > moment), None)

    def names_at(self, inode: int, moment: int, names: Sequence[EntryKey]) -> Iterator[EntryKey]:
        """The ``names`` of an inode, without the updates after a moment."""
        had = dict.fromkeys(names, True)
        for at, entry, was_there in reversed(self._of(inode).names):
            if at > moment:
                had[entry] = was_there
        return (entry for entry, was_there in had.items() if was_there)

    def has_entered(self, inode: int, directory: int, moment: int) -> bool:
        """Whether an update after a moment has given an inode a name in a directory."""
        names = self._of(inode).names
        return any(at > moment and entry[0] == directory and not was for at, entry, was in names)

    def moments(
        self, file: int, first: int, last: int, names: Callable[[int], Iterable[EntryKey]]
    ) -> set[int]:
        """``first``, and the later moments up to ``last`` that may give a file other readers."""
        found = {first}
        inodes, passed = [file] if first < last else [], set()
        for inode in inodes:  # the list grows
            if inode in passed:
                continue
            passed.add(inode)
            updates = self._of(inode)
            found.update(at for at, _ in updates.permissions)
            found.update(at for at, _, _ in updates.names)
            entries = *names(inode), *(entry for _, entry, _ in updates.names)
            inodes += (directory for directory, _ in entries)
        return {moment for moment in found if first <= moment <= last}

    # --- writes to open files

    def first_write(self, file: int) -> int:
        """The moment of the first write to a file that is not logged."""
        written = self._of(file).written
        return self.now if written is None else written

    def end_writes(self, file: int) -> None:
        """Note that all writes to a file are logged."""
        if (known := self._of(file)).written is not None:
            self._put(file, replace(known, written=None))

    def connected(self) -> None:
        """Note that the remaining writes to open files will bypass the log."""
        for inode in list(self._inodes):
            self.end_writes(inode)
        self.tidy()

    # --- updates, each before the tree takes it

    @property
    def is_recording(self) -> bool:
        """Whether any change is unsent. Only then do the following methods record anything."""
        return bool(self._changed or self._unlogged())

    def contents_change(self, inode: int) -> None:
        """Note that an inode gets other data or entries."""
        if self._begin_moment():
            self._put(inode, replace(self._of(inode), contents=self.now))

    def listing_grows(self, directory: int) -> None:
        """Note that a directory gets an entry, which the servers may always have had."""
        if self._begin_moment():
            self._put(directory, replace(self._of(directory), listed=self.now))

    def permissions_change(self, inode: int, before: Permissions) -> None:
        """Note that an inode may get other permissions, or readers under an unknown name."""
        if self._begin_moment():
            known = self._of(inode)
            earlier = known.permissions
            if earlier and earlier[-1][1] == before:
                earlier = earlier[:-1]
            self._put(inode, replace(known, permissions=(*earlier, (self.now, before))))

    def name_changes(self, inode: int, entry: EntryKey, *, was_there: bool) -> None:
        """Note that an inode loses or gains a name."""
        if self._begin_moment():
            known = self._of(inode)
            self._put(inode, replace(known, names=(*known.names, (self.now, entry, was_there))))

    def _begin_moment(self) -> bool:
        if not self.is_recording:
            return False
        for file in self._unlogged():
            if (known := self._of(file)).written is None:
                self._put(file, replace(known, written=self.now))
        self.now += 1
        self._kv.put(records.MOMENT, pack(self.now))
        return True

    # --- the records

    def forget(self, inode: int) -> None:
        """Delete the record of an evicted inode."""
        if self._inodes.pop(inode, None):
            self._kv.delete(keys.numbered(records.LATE_UPDATES, inode))

    def tidy(self) -> None:
        """Delete all records, if no change needs them."""
        if self._changed or any(one.written is not None for one in self._inodes.values()):
            return
        for inode in list(self._inodes):
            self.forget(inode)

    def _of(self, inode: int) -> Updates:
        return self._inodes.get(inode, NONE)

    def _put(self, inode: int, updates: Updates) -> None:
        if updates == NONE:
            self.forget(inode)
        else:
            self._inodes[inode] = updates
            self._kv.put(keys.numbered(records.LATE_UPDATES, inode), pack(updates))
