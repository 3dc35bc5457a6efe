"""The rules for changes that the servers refuse for good, as for lack of permission.

Such a change is listed, with what is needed to apply it again, and its data is retained. A lack of
space is no refusal: it pauses the log (`reintegration/causes.py`).
"""

from collections.abc import Mapping

from msgspec.structs import replace

from ....fs.attributes import Attributes, Kind
from ....fs.errors import Code, TideError
from ....fs.messages.meta import (
    Create,
    Link,
    MakeDirectory,
    MakeSymlink,
    Publish,
    RemoveDirectory,
    RemoveXattr,
    Rename,
    RenameFlags,
    SetAttributes,
    SetXattr,
    Unlink,
)
from ....fs.process.quantities import format_size
from ..disconnected.conflicts import Action, Redo
from ..disconnected.conflicts import Kind as ConflictKind
from ..tree.records import EntryKey, directories_of, entries_of, entry_freed_by
from ..tree.tree import path_of
from .attribute_rules import is_directory_time
from .draft import Draft
from .moved_volumes import report_moved
from .placement import entry_of, remote_entry, report
from .units import Item, Unit

_MESSAGES = {
    Create: "it could not be created",
    MakeDirectory: "the directory could not be created",
    MakeSymlink: "the link could not be created",
    Link: "the hard link could not be created",
    Unlink: "it could not be removed",
    RemoveDirectory: "the directory could not be removed",
    Rename: "it could not be moved",
    SetAttributes: "its attributes could not be changed",
    SetXattr: "its extended attributes could not be changed",
    RemoveXattr: "its extended attributes could not be changed",
    Publish: "the written data could not be stored",
}
_ACTIONS = {Kind.FILE: Action.WRITE, Kind.DIRECTORY: Action.MKDIR, Kind.SYMLINK: Action.SYMLINK}


class Refusals:
    """The rules, for one plan. ``errors``: the refusals, by change."""

    def __init__(self, draft: Draft, errors: Mapping[int, TideError]) -> None:
        self._draft = draft
        self._local = draft.local
        self._log = draft.log
        self._tree = draft.tree
        self._errors = errors
        self._refused_until = draft.local.refused_until

    def spread(self, unit: Unit) -> dict[int, TideError]:
        """The refused changes of a unit, and those that fall with them."""
        refused = {
            item.number: self._errors[item.number] for item in unit if item.number in self._errors
        }
        for item in (item for item in unit if item.number in refused and item.sets_permissions):
            if not self._draft.last_permissions(item.subject).is_public:
                protected = (
                    other.number for other in unit if item.number in self._local.protections(other)
                )
                refused = dict.fromkeys(protected, refused[item.number]) | refused
        groups = [{item.number, *self._ties(item)} for item in unit] if refused else []
        todo = list(refused)
        for number in todo:
            for other in sorted(
                {tied for group in groups if number in group for tied in group} - {*refused}
            ):
                refused[other] = refused[number]
                todo.append(other)
        return refused

    def _ties(self, item: Item) -> list[int]:
        own = self._local.own(item.subject) if item.change.made else []
        return [
            *self._local.needs(item),
            *(other.number for other in own if other.change.displaced),
        ]

    def withholds(self, item: Item) -> bool:
        """List a removal that follows refused data, because the data may have been its copy."""
        entry = entry_freed_by(item.request)
        if item.number >= self._refused_until or not isinstance(item.request, Unlink):
            return False
        if entry is None or self._tree.find(*entry) or not self._draft.is_at(item.subject, entry):
            return False
        if self._local.is_linked(item.subject) or not self._draft.existing(item.subject).size:
            return False
        detail = "it is not removed, because the servers have refused data that was written earlier"
        report(
            self._draft,
            ConflictKind.REFUSED,
            entry,
            detail,
            their_version=self._version(item.subject),
            redo=Redo(Action.REMOVE),
        )
        return True

    def refuse_moved(self, item: Item) -> None:
        """List a change whose volume has moved."""
        if report_moved(self._draft, item, self._creation):
            self._refused_until = self._log.end

    def refuse(self, item: Item, error: TideError, refused: Mapping[int, TideError]) -> None:
        """List a refused change."""
        draft = self._draft
        inode = item.subject
        request = item.request
        detail = f"{_MESSAGES[type(request)]}: {error}"
        entries = entries_of(request)
        draft.diverge(*directories_of(request))
        if item.change.made or isinstance(request, Publish):
            self._retain(item, detail)
        elif item.sets_attributes:
            draft.retain_restriction(item)
            if not is_directory_time(draft, item):
                report(draft, ConflictKind.REFUSED, entry_of(draft, inode), detail)
        elif isinstance(request, Rename) and error.code is Code.INVALID:
            detail = (
                f"it was moved to {path_of(self._tree, entries[1])} locally, but another client"
                " moved that directory into it: it is not moved"
            )
            report(draft, ConflictKind.MOVED, entries[0], detail)
        elif isinstance(request, RemoveDirectory) and error.code is Code.NOT_EMPTY:
            detail = "it was removed locally, but has remote entries or snapshots: it is kept"
            report(
                draft,
                ConflictKind.REMOVE_UPDATE,
                entries[0],
                detail,
                their_version=draft.remote(inode),
            )
        else:
            if not self._needs_no_entry(item, refused):
                report(
                    draft,
                    ConflictKind.REFUSED,
                    entries[0],
                    detail,
                    their_version=self._version(item.change.target),
                    redo=self._redo(item),
                )
            if not self._local.is_linked(inode) and not self._local.is_kind(inode, Kind.DIRECTORY):
                self._abandon(draft.ours.pending(inode))

    def _abandon(self, items: list[Item]) -> None:
        """Let changes leave the log without effect."""
        self._draft.consume(items)
        for item in items:
            self._draft.diverge(*directories_of(item.request))

    def _needs_no_entry(self, item: Item, refused: Mapping[int, TideError]) -> bool:
        """Whether a change of names is in effect, or is part of a save whose file is listed."""
        if isinstance(item.request, Link):
            return any(
                self._local.item(number).change.displaced == item.subject for number in refused
            )
        if item.is_exchange:
            return False
        source, *targets = entries_of(item.request)
        later = self._local.next_at(source, item.number)
        is_in_effect = any(self._draft.is_at(item.subject, target) for target in targets)
        is_save = later is not None and later.subject != item.subject and later.number in refused
        return is_in_effect or is_save

    def _list_removed_above(self, directory: int) -> None:
        """List the directories that would have been recreated for a refused inode."""
        draft = self._draft
        for inode in reversed(self._local.upwards(directory)[:-1]):
            entry = entry_of(draft, inode)
            if draft.number(inode) and draft.remote(inode) is None and not draft.lookup(entry):
                ours = draft.last(inode)[0]
                draft.bind(inode, None)
                detail = "another client removed this directory, and it could not be recreated"
                redo = Redo(Action.MKDIR, ours.mode, ours.uid, ours.gid)
                report(draft, ConflictKind.REFUSED, entry, detail, redo=redo)

    def _retain(self, item: Item, detail: str) -> None:
        """List a new inode or written data once, under its last name."""
        draft = self._draft
        inode = item.subject
        entry = entry_of(draft, inode)
        draft.diverge(*(other[0] for other in draft.ours.entries(inode) if other != entry))
        pending = [other for other in draft.ours.pending(inode) if not other.is_exchange]
        if item.change.made or any(other.change.displaced for other in pending):
            entry, *others = self._tree.names_of(inode) or [entry]
            self._abandon(pending)
            draft.effects.refused_entries.append((inode, *entry))
            for other in others:
                cause = f"it could not be created as another name of {path_of(self._tree, entry)}"
                report(draft, ConflictKind.REFUSED, other, cause)
        draft.consume_writes(inode)
        if not self._local.is_linked(inode):
            return
        self._list_removed_above(entry[0])
        retained = inode if self._log.stores(inode) else 0
        if retained:
            detail += f" (the file has {format_size(draft.last(inode)[0].size)})"
            self._refused_until = self._log.end
        replaced = self._version(self._log.inode_before(entry) or inode)
        report(
            draft,
            ConflictKind.REFUSED,
            entry,
            detail,
            retained=retained,
            their_version=replaced,
            redo=self._creation(item, entry),
        )

    def _creation(self, item: Item, entry: EntryKey) -> Redo | None:
        """One file of a set must not be sent again without the others."""
        ours = self._draft.last(item.subject)[0]
        files = self._local.set_of(entry)
        companions = files.companions if files else ()
        if ours.kind not in _ACTIONS or any(
            self._tree.find(*companion) for companion in companions
        ):
            return None
        target = getattr(item.request, "target", b"")
        return Redo(
            _ACTIONS[ours.kind], ours.mode, ours.uid, ours.gid, target, mtime_ns=ours.mtime_ns
        )

    def _version(self, inode: int) -> Attributes | None:
        """The remote version on which the local changes are based."""
        number = self._draft.number(inode)
        return replace(self._draft.base(inode).attributes, inode=number) if number else None

    def _redo(self, item: Item) -> Redo | None:
        request = item.request
        if isinstance(request, Rename) and not request.flags & RenameFlags.EXCHANGE:
            to = remote_entry(self._draft, (request.new_parent, request.new_name))
            return Redo(Action.MOVE, to=to, replaces=self._version(item.change.displaced))
        return Redo(Action.REMOVE) if isinstance(request, Unlink | RemoveDirectory) else None
