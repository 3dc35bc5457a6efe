"""Computes the path-level changes below a directory between two snapshots.

The metaservers list the inodes and directory entries that changed. This module converts them to
paths relative to the directory, and compares the inode at each path in both snapshots.
"""

import os
from collections.abc import Callable, Container
from enum import Enum
from typing import NamedTuple

from msgspec.structs import replace

from ....fs.attributes import Kind
from ....fs.messages.meta import GetAttributes
from ....fs.messages.snapshots import ChangedName, ListChanges
from ....fs.snapshot_inodes import inode_in, split
from ..leader.batching import RequestSender
from ..leader.paths import Directories, entries_of


class ChangeKind(Enum):
    """The kind of change to a path."""

    MADE = "made"
    CHANGED = "changed"
    RENAMED = "renamed"
    REMOVED = "removed"


class PathChange(NamedTuple):
    """One change. For a rename, ``before`` is the previous path of ``inode``."""

    path: bytes
    what: ChangeKind
    is_directory: bool = False
    before: bytes = b""
    inode: int = 0


class Resolved(NamedTuple):
    """The inode that a path resolves to."""

    inode: int
    is_directory: bool


Tree = dict[bytes, Resolved]


async def _below(
    leader_client: RequestSender, path: bytes, directory: int, skipped: Container[int] = ()
) -> Tree:
    """Return all entries below a directory of a snapshot by path, with the inode numbers of the
    live tree, and without descending into ``skipped``."""
    found: Tree = {}
    rest = [(path, directory)]
    while rest:
        above, number = rest.pop()
        for entry, attributes in (await entries_of(leader_client, number)).items():
            name = above + b"/" + entry
            is_directory = attributes.kind is Kind.DIRECTORY
            found[name] = Resolved(split(attributes.inode)[1], is_directory)
            if is_directory and found[name].inode not in skipped:
                rest.append((name, attributes.inode))
    return found


async def find_changes(
    leader_client: RequestSender, directory: int, since: int, until: int
) -> list[PathChange]:
    """Return all changes below a directory, sorted by path. ``since`` and ``until`` are snapshot
    numbers."""
    names, inodes = await _collect(leader_client, since, until)
    old, new = (Directories(leader_client, directory, snapshot) for snapshot in (since, until))
    was_at = await old.paths(name.directory for name in names if name.before)
    is_at = await new.paths(name.directory for name in names if name.after)
    before: Tree = {}
    after: Tree = {}
    for name in names:
        if name.before and name.directory in was_at:
            before[was_at[name.directory] + b"/" + name.name] = Resolved(
                name.before, name.was_directory
            )
        if name.after and name.directory in is_at:
            after[is_at[name.directory] + b"/" + name.name] = Resolved(
                name.after, name.is_directory
            )
    known = {resolved.inode for resolved in before.values()}
    listed: Tree = {}
    for path, resolved in sorted(after.items()):
        # A new directory may have been moved in from outside, with unchanged entries.
        if resolved.is_directory and resolved.inode not in known and path not in listed:
            listed |= await _below(leader_client, path, inode_in(until, resolved.inode), known)
    after |= listed
    found = compared(before, after)
    if inodes:
        made = {
            change.path for change in found if change.what in (ChangeKind.MADE, ChangeKind.CHANGED)
        }
        for paths in (await new.names_of(inodes)).values():
            found += [PathChange(path, ChangeKind.CHANGED) for path in paths if path not in made]
    for snapshot in (since, until):  # fail if one was removed: its files would appear absent
        await leader_client.call(GetAttributes(inode_in(snapshot, directory)))
    return sorted(found, key=lambda change: (change.path, change.what.value))


def compared(before: Tree, after: Tree) -> list[PathChange]:
    """Classify the paths whose inodes differ between two trees. For a removed subtree, only its top
    directory is reported."""
    gone = {resolved.inode: path for path, resolved in before.items() if path not in after}
    found: list[PathChange] = []
    for path, resolved in after.items():
        if path in before:
            found.append(
                PathChange(path, ChangeKind.CHANGED, resolved.is_directory, inode=resolved.inode)
            )
        elif resolved.inode in gone:
            old = gone.pop(resolved.inode)
            found.append(
                PathChange(path, ChangeKind.RENAMED, resolved.is_directory, old, resolved.inode)
            )
        else:
            found.append(
                PathChange(path, ChangeKind.MADE, resolved.is_directory, inode=resolved.inode)
            )
    removed = before.keys() - after.keys() - {change.before for change in found}
    for path in removed:
        if os.path.dirname(path) not in removed:
            found.append(PathChange(path, ChangeKind.REMOVED, before[path].is_directory))
    return found


async def to_copy(leader_client: RequestSender, until: int, found: list[PathChange]) -> list[bytes]:
    """Return every path that an incremental backup must copy, including the contents of directories
    that were renamed or that replaced others. ``found`` must list parents first."""
    paths = set()
    listed: set[bytes] = set()
    for change in found:
        if change.what is ChangeKind.REMOVED:
            continue
        if change.is_directory and change.path not in listed:
            listed.update(await _below(leader_client, change.path, inode_in(until, change.inode)))
        paths.add(change.path)
    return sorted(paths | listed)


async def stream_changes(
    leader_client: RequestSender,
    directory: int,
    since: int,
    until: int,
    take: Callable[[bytes, bool], None],
) -> None:
    """Call ``take`` with each path that may differ between two snapshots in more than atime, ctime
    and link count. Its second argument says that the path has another inode or none, so that all
    paths below it may differ too. Paths can repeat. Only one page of changes is in memory."""
    request = ListChanges(since, until, exact=True)
    end = False
    while not end:
        page = await leader_client.call(request)
        new = Directories(leader_client, directory, until)
        above = await new.paths(name.directory for name in page.names)
        for name in page.names:
            if name.directory in above:
                take(above[name.directory] + b"/" + name.name, True)
        if directory in page.inodes:
            take(b"", False)
        for paths in (await new.names_of({*page.inodes} - {directory})).values():
            for path in paths:
                take(path, False)
        request = replace(request, behind=page.behind)
        end = page.end
    await leader_client.call(GetAttributes(inode_in(until, directory)))  # fail if it was removed


async def _collect(
    leader_client: RequestSender, since: int, until: int
) -> tuple[list[ChangedName], set[int]]:
    names: list[ChangedName] = []
    inodes: set[int] = set()
    request = ListChanges(since, until)
    end = False
    while not end:
        piece = await leader_client.call(request)
        names += piece.names
        inodes.update(piece.inodes)
        request = replace(request, behind=piece.behind)
        end = piece.end
    return names, inodes
