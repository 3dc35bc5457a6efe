"""Groups: logged changes that the servers must apply atomically. Pure.

A group is described by its effect: the inode of each name before the first change and after the
last. The intermediate steps do not matter. There are two kinds:

- A *save* gives the name of a file to a new file.
- A *file set* (`client/coda/disconnected/file_sets.py`) has all changes of a database and its
  journals.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from typing import Any, NamedTuple

from ....fs.attributes import Kind
from ....fs.messages.meta import Change, Create, Link, Publish, Rename
from ..disconnected.logged import EntryKey, entries_of, entry_freed_by, request_of
from ..disconnected.offline_log import OfflineLog
from ..disconnected.records import LoggedChange
from ..disconnected.tree import Tree

SAVE_CHANGES_MAX = 32
"""More interdependent changes than this are a reorganisation, and are sent in log order."""


class Group(NamedTuple):
    """``before`` and ``after``: the inode of each name, or 0. ``changes``: the changes of entries
    and contents, by number, in order. Attribute changes are not part of a group."""

    before: dict[EntryKey, int]
    after: dict[EntryKey, int]
    changes: dict[int, LoggedChange]

    @property
    def created(self) -> set[int]:
        """The inodes that the servers do not have yet."""
        return {change.made for change in self.changes.values()} - {0}

    @property
    def replaced(self) -> list[EntryKey]:
        """The names that pass from a file on the servers to a new file."""
        created = self.created
        return [
            dentry for dentry, old in self.before.items() if old and self.after[dentry] in created
        ]


def group_at(
    log: OfflineLog, tree: Tree, entries: Iterable[EntryKey], limit: int = 0
) -> Group | None:
    """The group of all changes that affect these entries, their inodes, and the other entries of
    those inodes. None if there are more than ``limit`` changes. The writes to a file whose
    remaining names lie outside the group stay in the log."""
    before: dict[EntryKey, int] = {}
    after: dict[EntryKey, int] = {}
    changes: dict[int, LoggedChange] = {}
    seen, todo = {0}, list(entries)
    while todo:
        dentry = todo.pop(0)
        if dentry in after:
            continue
        numbers = sorted(log.trails.at(dentry))
        if limit and len(numbers) + len(changes) > 2 * limit:
            return None
        at_entry = [log.change(number) for number in numbers]
        after[dentry] = tree.find(*dentry) or 0
        before[dentry] = inode_before(log, tree, dentry)
        for inode in {
            after[dentry],
            *(one for change in at_entry for one in _named(change)),
        } - seen:
            seen.add(inode)
            for number in log.trails.of(inode).own:
                request = request_of(change := log.change(number))
                if isinstance(request, Publish) or entries_of(request):
                    changes[number] = change
                    todo += entries_of(request)
        if limit and len(changes) > limit:
            return None
    outside = stores_except(changes, after.values(), tree)
    return Group(before, after, {one: changes[one] for one in sorted(changes.keys() - outside)})


def stores_except(
    changes: Mapping[int, LoggedChange], inodes: Container[int], tree: Tree
) -> list[int]:
    """The changes that write a file which has a name, and is not among ``inodes``."""
    return [
        number
        for number, change in changes.items()
        if isinstance(request := request_of(change), Publish)
        and request.inode not in inodes
        and _has_name(tree, request.inode)
    ]


def _named(change: LoggedChange) -> tuple[int, ...]:
    """The inodes that gain or lose a name."""
    request = request_of(change)
    linked = request.inode if isinstance(request, Link) else 0
    return change.made, change.target, change.displaced, linked


def entries_affected(tree: Tree, change: LoggedChange) -> list[EntryKey]:
    """The names that a change uses, and the current name of a file that it creates or writes."""
    request = request_of(change)
    inode = request.inode if isinstance(request, Publish) else change.made
    current = tree.entry(inode) if inode else None
    return [*entries_of(request), *([current] if current else [])]


def inode_before(log: OfflineLog, tree: Tree, dentry: EntryKey) -> int:
    """The inode that has a name before all changes in the log, or 0."""
    if not log.trails.at(dentry):
        return tree.find(*dentry) or 0
    change = log.change(min(log.trails.at(dentry)))
    request: Any = request_of(change)
    if isinstance(request, Rename) and dentry == (request.new_parent, request.new_name):
        return change.displaced
    return change.target


def save_of(
    log: OfflineLog, tree: Tree, change: LoggedChange, request: Change[Any]
) -> Group | None:
    """The save that a change may begin: by freeing the name, by creating the new file, or by
    linking the old file to the name of its backup."""
    dentry = entry_freed_by(request)
    if isinstance(request, Create):
        made = change.made
        dentry = tree.entry(made) if _has_name(tree, made) else _first_replaced(log, made)
    elif isinstance(request, Link) and (base := log.base(request.inode)) is not None:
        dentry = base.parent, base.name
    elif isinstance(request, Rename) and change.displaced and not _has_name(tree, change.target):
        dentry = request.new_parent, request.new_name  # a later save has dropped its bytes
    if dentry is None or not tree.find(*dentry):
        return None
    if isinstance(request, Create) and dentry == (request.parent, request.name):
        return None
    group = group_at(log, tree, [dentry], SAVE_CHANGES_MAX)
    if group is None or not group.replaced or not is_simple(group, tree):
        return None
    requests = map(request_of, group.changes.values())
    if any(map(log.is_renamed, requests)) or any(map(_may_be_applied, group.changes.values())):
        return None  # the rules for single changes have already handled part of it
    return group


def _may_be_applied(change: LoggedChange) -> bool:
    """Whether the servers may have applied a change in a way that the check of a save misses. A
    rename over a file cannot be missed: the name has another inode."""
    return change.is_in_doubt and not change.displaced


def _first_replaced(log: OfflineLog, inode: int) -> EntryKey | None:
    """The name that a temporary file took from another file, before it was replaced itself."""
    for change in map(log.change, sorted(log.trails.of(inode).own)):
        if isinstance(request := request_of(change), Rename) and change.displaced:
            return request.new_parent, request.new_name
    return None


def _has_name(tree: Tree, inode: int) -> bool:
    known = tree.inode(inode)
    return known is not None and known.links > 0


def is_simple(group: Group, tree: Tree) -> bool:
    """Whether a group has only regular files with one name each, and no cycle of renames."""
    old, new = _entries_by_inode(group.before), _entries_by_inode(group.after)
    if old is None or new is None or not new.keys() <= old.keys() | group.created:
        return False
    known = [tree.inode(inode) for inode in old.keys() | new.keys()]
    return all(one and one.kind is Kind.FILE for one in known) and moves(group) is not None


def _entries_by_inode(names: dict[EntryKey, int]) -> dict[int, EntryKey] | None:
    """Map each inode to its entry; None if an inode has several."""
    used = [(inode, dentry) for dentry, inode in names.items() if inode]
    found = dict(used)
    return found if len(found) == len(used) else None


def moves(group: Group) -> list[tuple[EntryKey, EntryKey]] | None:
    """The renames of a group, in an order in which each new name is free; None for a cycle."""
    new = {inode: dentry for dentry, inode in group.after.items() if inode}
    left = {
        dentry: new[inode]
        for dentry, inode in group.before.items()
        if inode in new and new[inode] != dentry
    }
    ordered: list[tuple[EntryKey, EntryKey]] = []
    while left:
        free = [(old, dentry) for old, dentry in left.items() if dentry not in left]
        if not free:
            return None
        ordered += free
        for old, _ in free:
            del left[old]
    return ordered
