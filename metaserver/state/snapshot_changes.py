"""What was changed between two snapshots of a directory. Pure.

The first change of a record after a snapshot keeps what it was (`history.py`). So the records that
were kept since name all that may be different, and nothing else is read.
"""

import heapq
from collections.abc import Iterator
from operator import itemgetter

from ...fs.attributes import Kind
from ...fs.codec import unpack
from ...fs.errors import Code, TideError
from ...fs.limits import NAMES_LOOKED_AT_MAX
from ...fs.messages.snapshots import ChangedName, Changes, ListChanges
from . import keys
from .history import SnapshotRecord
from .machine import State
from .snapshot_reads import snapshot_with
from .tables.dentries import Dentry
from .tables.inode import Inode

_COMPARED = (keys.DENTRY, keys.INODE, keys.XATTR)
"""Bytes need no look: with them the version of an inode changes."""
_NOTHING = Dentry(0, 0, 0)
_FIELD = Inode.__struct_fields__.index
_KIND = _FIELD("kind")
_OWNED = itemgetter(*map(_FIELD, ("mode", "uid", "gid")))
_WRITTEN = itemgetter(*map(_FIELD, ("size", "mtime_ns", "data_version")))


def list_changes(state: State, request: ListChanges) -> Changes:
    """See the request."""
    since, until = snapshot_with(state, request.since), snapshot_with(state, request.until)
    if since.directory != until.directory or since.epoch > until.epoch:
        raise TideError(
            Code.INVALID, "these are no snapshots of one directory, the older one first"
        )
    there = state.at(until).tables.kv
    names: list[ChangedName] = []
    inodes: set[int] = set()
    count, behind = 0, request.behind
    for key, before in _kept_between(state, since, until, behind):
        if count == NAMES_LOOKED_AT_MAX:
            return Changes(names, sorted(inodes), behind, end=False)
        count, behind = count + 1, key
        after = there.get(key)
        if before == after:
            continue
        if key[:1] == keys.DENTRY:
            names += _changed_name(key, before, after)
        elif key[:1] == keys.XATTR or _is_changed(before, after):
            inodes.add(keys.first_number(key))
    return Changes(names, sorted(inodes), behind, end=True)


def _kept_between(
    state: State, since: SnapshotRecord, until: SnapshotRecord, behind: bytes
) -> Iterator[tuple[bytes, bytes | None]]:
    """The keys of all records that were changed between them, in order, from ``behind`` on; each
    with what it was at the older one."""
    history = state.tables.history
    epochs = [one for one in history.epochs if since.epoch <= one < until.epoch]
    for table in sorted(_COMPARED):
        if behind[:1] <= table:
            after = behind if behind[:1] == table else b""
            kept = (history.kept_for(epoch, table, after) for epoch in epochs)
            last = None
            for key, _, value in heapq.merge(*kept):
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
    """Whether an inode that was there before and after has other bytes or attributes. Of a
    directory neither its names count nor its times, which follow from them. Most were only read,
    and have another access time: so this is done often, and makes no ``Inode``."""
    if before is None or after is None:
        return False
    old, new = unpack(before), unpack(after)
    is_written = _WRITTEN(old) != _WRITTEN(new) and old[_KIND] != Kind.DIRECTORY
    return bool(is_written or _OWNED(old) != _OWNED(new))
