"""Lists the changes between two snapshots of a directory. Pure.

The first change of a record after a snapshot preserves its earlier version (`history.py`). So the
preserved versions identify all records that may differ, and no others are read. Versions are
preserved for the whole cluster: those outside the directory are filtered out by walking up from
each.
"""

import heapq
from collections.abc import Iterator
from operator import itemgetter

from ...fs.attributes import Kind
from ...fs.codec import unpack
from ...fs.errors import Code, TideError
from ...fs.limits import NAMES_SCANNED_MAX
from ...fs.messages.snapshots import ChangedName, Changes, ListChanges
from . import keys
from .ancestry import STEPS_MAX, Ancestry, Reach
from .history import SnapshotRecord
from .machine import State
from .snapshot_reads import snapshot_with
from .tables.dentries import Dentry
from .tables.inode import Inode

_COMPARED = (keys.DENTRY, keys.INODE, keys.XATTR)
"""File data need not be compared: a change of it also changes the inode's version."""
_STEPS_PER_REQUEST = STEPS_MAX // 8
_NOTHING = Dentry(0, 0, 0)
_FIELD = Inode.__struct_fields__.index
_KIND = _FIELD("kind")
_OWNED = itemgetter(*map(_FIELD, ("mode", "uid", "gid")))
_WRITTEN = itemgetter(*map(_FIELD, ("size", "mtime_ns", "data_version")))


def list_changes(state: State, request: ListChanges) -> Changes:
    """Answer ``ListChanges``."""
    since, until = snapshot_with(state, request.since), snapshot_with(state, request.until)
    if since.directory != until.directory or since.epoch > until.epoch:
        raise TideError(Code.INVALID, "name two snapshots of one directory, the older one first")
    old, new = _Subtree(state, since), _Subtree(state, until)
    newer = state.at(until).tables.kv
    names: list[ChangedName] = []
    inodes: set[int] = set()
    count, cursor = 0, request.behind
    for key, before in _preserved_between(state, since, until, cursor):
        if count == NAMES_SCANNED_MAX or old.steps + new.steps >= _STEPS_PER_REQUEST:
            return Changes(names, sorted(inodes), cursor, end=False)
        count, cursor = count + 1, key
        after = newer.get(key)
        if before == after:
            continue
        number = keys.first_number(key)
        if key[:1] == keys.DENTRY:
            names += (
                one
                for one in _changed_name(key, before, after)
                if (one.before and old.may_have_names_of(number))
                or (one.after and new.may_have_names_of(number))
            )
        elif (key[:1] == keys.XATTR or _is_changed(before, after)) and new.may_have(number):
            inodes.add(number)
    return Changes(names, sorted(inodes), cursor, end=True)


class _Subtree:
    """The contents of one snapshot. An undecided inode counts as contained: the client resolves the
    paths."""

    def __init__(self, state: State, snapshot: SnapshotRecord) -> None:
        self._tables = state.at(snapshot).tables
        self._ancestry = Ancestry(self._tables, snapshot.directory, volume=snapshot.volume)
        self._has_back_references = 0 < state.totals.migrated_index < snapshot.epoch

    @property
    def steps(self) -> int:
        return self._ancestry.steps

    def may_have_names_of(self, directory: int) -> bool:
        return self._ancestry.inside(directory) is not Reach.OUTSIDE

    def may_have(self, number: int) -> bool:
        if not self._has_back_references:
            return True
        inode = self._tables.inodes.get(number)
        return inode is not None and self._ancestry.of(inode) is not Reach.OUTSIDE


def _preserved_between(
    state: State, since: SnapshotRecord, until: SnapshotRecord, cursor: bytes
) -> Iterator[tuple[bytes, bytes | None]]:
    """Yield the keys after ``cursor`` of all records that changed between two snapshots, in order,
    each with its value at the older snapshot."""
    history = state.tables.history
    epochs = [one for one in history.epochs if since.epoch <= one < until.epoch]
    for table in sorted(_COMPARED):
        if cursor[:1] <= table:
            after = cursor if cursor[:1] == table else b""
            preserved = (history.preserved_for(epoch, table, after) for epoch in epochs)
            last = None
            for key, _, value in heapq.merge(*preserved):
                if key != last:
                    yield key, value
                last = key


def _changed_name(key: bytes, before: bytes | None, after: bytes | None) -> Iterator[ChangedName]:
    old, new = (_NOTHING if one is None else Dentry(*unpack(one)) for one in (before, after))
    if old.inode != new.inode:
        yield ChangedName(
            keys.first_number(key),
            keys.name_in(key),
            old.inode,
            new.inode,
            old.kind == Kind.DIRECTORY,
            new.kind == Kind.DIRECTORY,
        )


def _is_changed(before: bytes | None, after: bytes | None) -> bool:
    """Whether an inode that exists in both snapshots has different data or attributes. For a
    directory, its entries and the times that they affect are ignored. Most inodes differ only in
    atime, so this function runs often and avoids building an ``Inode``."""
    if before is None or after is None:
        return False
    old, new = unpack(before), unpack(after)
    is_written = _WRITTEN(old) != _WRITTEN(new) and old[_KIND] != Kind.DIRECTORY
    return bool(is_written or _OWNED(old) != _OWNED(new))
