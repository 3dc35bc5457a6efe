"""Derives the events of a change while it is applied.

Events about names come from the table of directory entries, so no operation can omit them. Events
about content and attributes come from ``SUBJECTS``.
"""

from collections.abc import Callable, Iterable
from itertools import islice
from typing import Any

from ....fs.acl import ACCESS
from ....fs.attributes import Kind
from ....fs.errors import TideError
from ....fs.messages import meta, tails, volumes
from ....fs.messages.base import Message, Request
from ....fs.messages.feed import EventKind
from ....fs.replicated_limits import FEED_LINKS_MAX
from .. import entries, keys
from ..effects import Context, FeedGrown
from ..rights import Rights
from ..tables.back_references import Link
from ..tables.catalog import Tables
from ..tables.dentries import Dentry, NameChange
from ..tables.feeds import DirectoryState, EntryState, FeedRecord, Recorded
from ..tables.inode import Inode

Subjects = Iterable[tuple[int, EventKind]]

_NO_LINK = Link(0, 0, b"")
_OF_TREE = frozenset({keys.INODE, keys.DENTRY, keys.LISTING, keys.BACK_REFERENCE})


def _content(tables: Tables, request: Any) -> Subjects:
    return [(request.inode, EventKind.MODIFY)]


def _xattr(tables: Tables, request: meta.SetXattr | meta.RemoveXattr) -> Subjects:
    return [(request.inode, EventKind.ATTRIB)]


def _attributes(tables: Tables, request: meta.SetAttributes) -> Subjects:
    """A new size includes the time of the truncation. An access time alone gives no event."""
    if request.size is not None:
        yield request.inode, EventKind.MODIFY
    explicit = (request.mode, request.uid, request.gid, request.mtime_ns)
    if any(value is not None for value in explicit) or (
        request.size is None and (request.mtime_now or request.kill_privileges)
    ):
        yield request.inode, EventKind.ATTRIB


def _doubted(tables: Tables, request: entries.DoubtChunks | entries.DropWriter) -> Subjects:
    """A lost writer may have overwritten these chunks in place."""
    chunks = map(tables.chunks.record, request.handles)
    return [
        (inode, EventKind.MODIFY) for inode in sorted({chunk.inode for chunk in chunks if chunk})
    ]


SUBJECTS: dict[type[Request[Any]], Callable[[Tables, Any], Subjects]] = {
    meta.Commit: _content,
    meta.Punch: _content,
    meta.Publish: _content,
    meta.ShareData: _content,
    tails.CloseTail: _content,
    entries.KeepTail: _content,
    meta.SetAttributes: _attributes,
    meta.SetXattr: _xattr,
    meta.RemoveXattr: _xattr,
    volumes.SetVolume: lambda tables, request: [(request.root, EventKind.ATTRIB)],
    entries.DoubtChunks: _doubted,
    entries.DropWriter: lambda tables, request: _doubted(tables, request) if request.failed else (),
}
"""The inodes whose content or attributes a request may change, each with the resulting event."""


def present_state(tables: Tables, directory: Inode) -> DirectoryState | None:
    """The place and the permissions of a directory; None if it was removed."""
    link = next(iter(_links_of(tables, directory)), None)
    return None if link is None else _state_of(tables, directory, link)


def _state_of(tables: Tables, directory: Inode, link: Link) -> DirectoryState:
    permissions = directory.mode, directory.uid, directory.gid
    acl = tables.xattrs.of_name(directory, ACCESS)
    return DirectoryState(link.directory, link.name, link.cookie, *permissions, acl)


def _links_of(tables: Tables, inode: Inode) -> list[Link]:
    if inode.number == inode.volume:
        return [_NO_LINK]
    return list(islice(tables.back_references.of(inode.number), FEED_LINKS_MAX))


class Recorder:
    """Records the events of one log entry. Create it only if there are feeds."""

    def __init__(self, tables: Tables, context: Context) -> None:
        self._tables = tables
        self._feeds = tables.feeds
        self._context = context
        self._grown: dict[int, FeedRecord] = {}

    def perform(
        self,
        request: Request[Any],
        perform: Callable[[Context], Message | TideError],
        context: Context,
    ) -> Message | TideError:
        """Run the perform phase of a request, and record its events."""
        tables = self._tables
        find = SUBJECTS.get(type(request))
        subjects = [
            (inode, kind, present_state(tables, inode) if inode.kind is Kind.DIRECTORY else None)
            for number, kind in (() if find is None else find(tables, request))
            if (inode := self._watched(number)) is not None
        ]
        changes: list[NameChange] = []
        tables.names.changes = changes
        reply = perform(context)
        tables.names.changes = None
        self._record_names(
            [name_change for name_change in changes if self._feeds.running(name_change.volume)]
        )
        for before, kind, state in subjects:
            after = tables.inodes.require(before.number)
            if after.change != before.change:
                self._record_inode(after, kind, state)
        if isinstance(request, entries.CorrectRecords):
            self._corrected(request)
        return reply

    def record_closes(self, inodes: Iterable[int], machine: int) -> None:
        """Record that files were closed. A ``machine`` with limited access must be allowed to write
        them."""
        access = self._tables.accesses.get(machine) if machine else None
        if machine and access is None:
            return
        rights = None if access is None else Rights(self._tables, access)
        for number in inodes:
            inode = self._watched(number)
            if inode is None or inode.kind is not Kind.FILE:
                continue
            if rights is None or rights.allowed(meta.SetAttributes(number)):
                self._record_inode(inode, EventKind.CLOSE_WRITE, None)

    def finish(self) -> None:
        """Store the feeds that have grown, at the end of the entry."""
        for feed in self._grown.values():
            self._feeds.put(feed)
            self._context.effects.append(FeedGrown(feed.volume))

    def _watched(self, number: int) -> Inode | None:
        inode = self._tables.inodes.get(number)
        return inode if inode is not None and self._feeds.running(inode.volume) else None

    def _corrected(self, request: entries.CorrectRecords) -> None:
        """No events can describe the repair of a damaged tree, so watchers must list it again."""
        if any(
            correction.key[:1] in _OF_TREE and correction.after != correction.before
            for correction in request.changes
        ):
            for feed in self._feeds.records.values():
                feed.restart(self._context.log_index)
                self._grown[feed.volume] = feed

    def _event(
        self, kind: EventKind, inode: int, file_kind: int, directory: int, name: bytes
    ) -> Recorded:
        context = self._context
        stamp = context.cluster_ns, context.wall_ns, context.session
        return Recorded(kind, *stamp, inode, file_kind, directory, name)

    def _append(self, volume: int, event: Recorded) -> int:
        feed = self._grown[volume] = self._feeds.records[volume]
        return self._feeds.append(feed, event)

    # --- content and attributes

    def _record_inode(self, inode: Inode, kind: EventKind, before: DirectoryState | None) -> None:
        """Record one event for each name of an inode. ``before``: its state as a directory."""
        for link in _links_of(self._tables, inode):
            event = self._event(kind, inode.number, inode.kind, link.directory, link.name)
            if before is None or before == _state_of(self._tables, inode, link):
                self._append(inode.volume, event)
            else:
                number = self._append(inode.volume, event._replace(affects_entries=inode.size > 0))
                self._feeds.preserve_directory(inode.volume, number, inode.number, before)

    # --- names

    def _record_names(self, changes: list[NameChange]) -> None:
        """An inode that loses one name, and gains another in the next step, has moved."""
        changes.reverse()
        while changes:
            first = changes.pop()
            if not changes or not _is_move(first, changes[-1]):
                self._record_name(EventKind.CREATE if first.after else EventKind.DELETE, first)
                continue
            second = changes.pop()
            if _is_move(second, first):
                self._record_name(EventKind.EXCHANGE, second, first)
                continue
            self._record_name(EventKind.MOVE, second, first)
            if first.after is not None:  # a whiteout
                self._record_name(EventKind.CREATE, first._replace(before=None))

    def _record_name(self, kind: EventKind, new: NameChange, old: NameChange | None = None) -> None:
        subject = new.after or new.before
        volume = new.volume
        assert subject is not None
        event = self._event(kind, subject.inode, subject.kind, new.directory, new.name)
        changes = [new] if old is None else [new, old]
        arrivals = (self._directory(change.after, volume) for change in changes)
        event = event._replace(
            cookie=subject.cookie,
            affects_entries=any(directory and directory.size for directory in arrivals),
        )
        if new.before is not None and new.after is not None:
            event = event._replace(replaced=new.before.inode, replaced_kind=new.before.kind)
        if old is not None:
            event = event._replace(
                old_directory=old.directory, old_name=old.name, old_cookie=old.cookie
            )
        number = self._append(volume, event)
        for change in changes:
            self._preserve(change, number)

    def _preserve(self, change: NameChange, number: int) -> None:
        volume = change.volume
        before = change.before
        entry = EntryState(before.inode, before.kind, change.name) if before else EntryState()
        self._feeds.preserve_entry(volume, number, change.directory, change.cookie, entry)
        if (moved := self._directory(before, volume)) is not None:
            link = Link(change.directory, change.cookie, change.name)
            state = _state_of(self._tables, moved, link)
            self._feeds.preserve_directory(volume, number, moved.number, state)

    def _directory(self, dentry: Dentry | None, volume: int) -> Inode | None:
        """The inode of an entry, if that is a directory of this volume."""
        if dentry is None or dentry.kind != Kind.DIRECTORY:
            return None
        inode = self._tables.inodes.get(dentry.inode)
        return inode if inode is not None and inode.volume == volume else None


def _is_move(old: NameChange, new: NameChange) -> bool:
    if old.before is None or new.after is None:
        return False
    return old.before.inode == new.after.inode and old.volume == new.volume
