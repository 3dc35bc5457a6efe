"""The part of the replay rule that gives no data more readers than its author has allowed. Does no
I/O.

During the outage, another client may have relaxed the permissions of a directory, or moved a file
out of a private directory. The file has then *escaped*: this mount's data would be readable where
its author relied on the directory. Conversely, a buffered chmod or move could show the other
client's new data. In both cases the change is lost, or applies with access only for the owner.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from ...fs import acl
from ...fs.attributes import Attributes, Kind
from ...fs.messages.meta import Change, Create, MakeDirectory, SetAttributes
from ..merge.private_directories import Enclosing, has_escaped, loses_protection
from ..salvage.changes import Outcome
from .decisions import CHANGED, Decision, DecisionFacts, Drop, Send, notice
from .disputed_entries import DisputedEntries
from .enclosures import Enclosures
from .log import Record
from .readers import (
    OTHERS,
    merged_permissions,
    permissions_of,
    protection_of,
    protections_above,
    sets_permissions,
)
from .versions import Versions


class Exposure:
    """The decisions of one replay about permissions."""

    def __init__(
        self, versions: Versions, enclosures: Enclosures, entries: DisputedEntries
    ) -> None:
        self._limited: set[int] = set()
        """The inodes to which no later change of the log may give more readers."""
        self._versions = versions
        self._enclosures = enclosures
        self._entries = entries

    def limit(self, inode: int) -> None:
        self._limited.add(inode)

    def is_limited(self, inode: int) -> bool:
        return inode in self._limited

    def may_inherit(self, record: Record) -> Attributes | None:
        """The directory of a new inode whose author has stated its ACLs, if another client may have
        changed what the inode inherits."""
        if not record.has_own_acl or record.parent.inode not in self._versions.revised:
            return None
        now = self._versions.now(record.parent)
        return now if now is not None and now.has_xattrs else None

    def opens_their_work(self, record: Record) -> bool:
        """Whether a change gives readers to a subtree in which another client has worked."""
        revised = self._versions.revised
        rewritten = self._versions.rewritten
        return any(below.inode in revised or below.inode in rewritten for below in record.opened)

    def moves_their_data(self, record: Record) -> bool:
        """Whether a change would show the data of another client in another directory."""
        if record.before is None or not (record.crosses_directories or record.linked_from):
            return False
        return self._versions.number(record.before) in self._versions.rewritten

    def may_have_escaped(self, record: Record) -> bool:
        """Whether another client has changed a private directory above a change, or anything that
        it may have moved out of one."""
        enclosure = self._enclosures.after[record]
        if not enclosure or (record.source is not None and record.target is None):
            return False
        movable = [*enclosure[:-1], *(record.subjects if record.target is None else ())]
        is_moved = any(
            self._versions.number(attributes) in self._versions.revised for attributes in movable
        )
        is_opened = self._versions.has_gained_readers(enclosure[-1])
        return is_moved or is_opened or self._has_revised_link(record)

    def _has_revised_link(self, record: Record) -> bool:
        """Whether another client has changed a directory above another name of a written file."""
        linked = map(self._versions.number, self._enclosures.linked[record])
        return not self._versions.revised.isdisjoint(linked)

    def has_escaped(self, record: Record, file: Attributes, facts: DecisionFacts) -> bool:
        """Whether the inode of a change, with the permissions of ``file``, has readers whom its
        enclosure excluded."""
        if not self.may_have_escaped(record):
            return False
        enclosure = self._enclosures.after[record]
        inode = self._versions.number(record.result)
        home = self._entries.directory(enclosure[0].inode)
        directories: list[int] | None = [home]
        if self._has_revised_link(record):
            directories = facts.directories_of(inode)
        elif record.target is None and inode in self._versions.revised:
            entry = self._entries.entry_of(record, facts)
            found = None if entry is None else facts.entry(*self._entries.on_servers(entry))
            if found is None or found.inode != inode or found.links > 1:
                directories = facts.directories_of(inode)
        return directories is None or any(
            self.escapes_in(directory, record, file, facts) for directory in directories
        )

    def escapes_in(
        self, directory: int, record: Record, file: Attributes, facts: DecisionFacts
    ) -> bool:
        """The same for one of its names, which is in this directory."""
        path = protections_above(directory, facts)
        seen = self._enclosures.after[record]
        enclosure = (Enclosing(protection_of(above), path.get(above.inode)) for above in seen)
        return has_escaped(enclosure, [protection_of(file), *path.values()])

    def exposes(self, record: Record, facts: DecisionFacts) -> bool:
        """Whether a move takes the data of another client to where more users can read it."""
        now = self._versions.now(record.result)
        if now is None or not self.moves_their_data(record):
            return False
        if not record.old_directory:  # it is unknown
            return True
        # A link can seem to come from the directory of an earlier link, which may be lost.
        sources = facts.directories_of(now.inode) if record.linked_from else None
        new_path = protections_above(record.directories[-1].inode, facts)

        def leaves(source: int) -> bool:
            old_path = protections_above(source, facts)
            left = (above for inode, above in old_path.items() if inode not in new_path)
            return loses_protection(left, [protection_of(now), *new_path.values()])

        if sources is None:
            return leaves(record.old_directory) or (bool(record.linked_from) and now.links > 1)
        return all(map(leaves, sources))

    def protected(self, record: Record, send: Send, facts: DecisionFacts) -> Send:
        """Restrict a creation, a link or a rename whose new name has unforeseen readers."""
        is_opened = self._versions.has_gained_readers(record.directories[-1])
        is_opened = is_opened or self.has_escaped(record, record.result, facts)
        if not is_opened and (revised := self.may_inherit(record)):
            is_opened = facts.xattr(revised, acl.DEFAULT) is not None
        return self._concealed(record, send) if is_opened else send

    def _concealed(self, record: Record, send: Send) -> Send:
        """Make an inode private that enters a directory with more readers than its author saw."""
        now = self._versions.now(record.result)
        (request,) = send.requests
        enters = record.before is None or record.crosses_directories
        if now is None or now.kind is Kind.SYMLINK or not enters:
            return send
        self._limited.add(send.inode)
        if not now.mode & OTHERS:
            return send
        requests: tuple[Change[Any], ...]
        if isinstance(request, Create | MakeDirectory):
            requests = (replace(request, mode=request.mode & ~OTHERS),)
        else:
            requests = (SetAttributes(send.inode, mode=now.mode & ~OTHERS), request)
        cause = "another client has given its directory more readers, so only its owner has access"
        entry = record.directories[-1].inode, send.name
        told = notice(send.inode, Outcome.RESTRICTED, cause, entry)
        return send._replace(requests=requests, notices=(*send.notices, told))

    def set_attributes(
        self, record: Record, request: SetAttributes, facts: DecisionFacts
    ) -> Decision:
        """Apply only that part of a chmod, chown or utime which both sides have allowed."""
        before = record.subjects[0]
        inode = self._versions.number(before)
        now = self._versions.now(before)
        if now is None:
            return Drop()
        is_revised = inode in self._versions.revised
        is_rewritten = inode in self._versions.rewritten
        request = replace(request, inode=inode)
        if is_rewritten or (is_revised and now.mtime_ns != before.mtime_ns):
            request = replace(request, mtime_ns=None, mtime_now=False)  # it dates the other change
        if not sets_permissions(request):
            return Send((request,))
        if is_revised and (now.has_xattrs or permissions_of(now) != permissions_of(before)):
            self._limited.add(inode)
        is_limited = is_rewritten or inode in self._limited or self.opens_their_work(record)
        is_limited = is_limited or self.has_escaped(record, record.result, facts)
        merged = merged_permissions(request, before, now, is_limited=is_limited)
        if merged == request:
            return Send((request,))
        mode = now.mode if merged.mode is None else merged.mode
        cause = f"{CHANGED}, so it has mode {mode:o} and no readers that either side has excluded"
        told = notice(inode, Outcome.RESTRICTED, cause, None)
        return Send((merged,), notices=(told._replace(arguments=record.arguments),))

    def make_private(self, record: Record, now: Attributes) -> Send:
        """Replace the change of an ACL by a chmod that leaves access only to the owner."""
        inode = self._versions.number(record.subjects[0])
        self._limited.add(inode)
        cause = "its new ACL could give readers to data that was not meant for them, so only its"
        told = notice(inode, Outcome.RESTRICTED, f"{cause} owner has access", None)
        private = SetAttributes(inode, mode=now.mode & ~OTHERS)
        return Send((private,), notices=(told._replace(arguments=record.arguments),))

    def retains_theirs(self, record: Record) -> None:
        """Record that a change has become a conflict copy. The other version stays in the private
        directories even if the log removes the copy, so a later chmod must not open them."""
        self._limited.update(directory.inode for directory in self._enclosures.after[record])

    def lost(self, record: Record) -> None:
        """Record a lost change. Data that it was to replace, move or delete stays in its private
        directories, so a later chmod must not open them."""
        if record.changes_contents or record.source is not None:
            self._limited.update(directory.inode for directory in self._enclosures.before[record])
        if record.deletes_in:
            self._limited.update(directory.inode for directory in self._enclosures.after[record])
        if record.changes_acl:  # a later chmod would enable the entries that it was to remove
            self._limited.add(self._versions.number(record.result))
