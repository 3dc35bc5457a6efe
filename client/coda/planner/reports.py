"""Describes conflicts for the conflict list."""

from typing import Any

from msgspec.structs import replace

from ....fs.attributes import Attributes, Kind
from ..disconnected.conflicts import Conflict, RemoteEntry
from ..disconnected.conflicts import Kind as ConflictKind
from ..disconnected.logged import EntryKey
from ..disconnected.tree import DEPTH_MAX, path_of
from .draft import Draft
from .outcomes import Listed

CHANGED_TOO = "another client changed it as well"
REMOVED = "another client removed it: the local version is kept"
TAKEN = "another client created something else under this name"


def entry_of(draft: Draft, inode: int) -> EntryKey:
    """The entry under which an inode is listed. The top directory has an empty name in itself."""
    if inode == draft.tree.top:
        return inode, b""
    return draft.entry(inode) or (draft.tree.top, f"inode {inode}".encode())


def remote_entry(draft: Draft, entry: EntryKey) -> RemoteEntry:
    """An entry as a conflict records it."""
    directory, name = entry
    for _ in range(DEPTH_MAX):
        if draft.number(directory):
            break
        directory, above = entry_of(draft, directory)
        name = above + b"/" + name
    return RemoteEntry(draft.number(directory), name)


def report(
    draft: Draft,
    kind: ConflictKind,
    entry: EntryKey,
    detail: str,
    *,
    has_ours: bool = False,
    ancestor: Attributes | None = None,
    retained: int = 0,
    **fields: Any,
) -> None:
    """List a conflict. ``has_ours``: the local version has the remote name of the entry. For the
    rest, see ``Listed`` and ``Conflict``."""
    path, at = path_of(draft.tree, entry), remote_entry(draft, entry)
    conflict = Conflict(
        kind, path, "", detail, draft.time_ns, entry=at, until=draft.log.end, **fields
    )
    if has_ours:
        copy = entry[0], draft.remote_name(entry)
        conflict = replace(
            conflict,
            ours=path_of(draft.tree, copy),
            our_entry=remote_entry(draft, copy),
            our_version=None if conflict.companions else draft.lookup(entry),
        )
        if copy != entry:
            conflict = replace(conflict, their_version=draft.lookup(entry, entry[1]))
    if kind != ConflictKind.REFUSED and _is_own_work(draft, conflict.their_version, entry):
        detail += "; the remote file was written on this machine under another name"
        conflict = replace(conflict, detail=detail, has_own_work=True)
    conflict = replace(conflict, is_pending=has_ours or bool(conflict.companions))
    draft.effects.conflicts.append(Listed(conflict, ancestor, retained))
    draft.effects.diverged.append(entry[0])


def _is_own_work(draft: Draft, theirs: Attributes | None, entry: EntryKey) -> bool:
    """Whether another client has moved to this entry a file that this mount wrote elsewhere."""
    if theirs is None or theirs.kind is not Kind.FILE:
        return False
    inode = draft.to_local(theirs.inode)
    is_elsewhere = entry not in (*draft.entries(inode), *draft.tree.names_of(inode))
    is_ours = is_elsewhere and draft.number(inode) == theirs.inode
    return is_ours and draft.tree.was_written_locally(inode, theirs.data_version)
