"""The rules for changes of directory entries. `docs/spec/offline.md` has their outcomes.

A *save* gives the name of a file to a new file, in one change or in several. It has the outcomes
of a write in place, so the rule that frees a name leaves the verdict to the rule that gives it.
"""

from contextlib import suppress
from enum import Enum, auto
from typing import Any, NamedTuple

from msgspec.structs import replace

from ....fs import acl
from ....fs.attributes import Attributes, Kind
from ....fs.messages.meta import (
    Create,
    Link,
    Publish,
    RemoveDirectory,
    RemoveXattr,
    Rename,
    RenameFlags,
    SetAttributes,
    SetXattr,
    Unlink,
)
from ...merge.permissions import Permissions, may_still_write
from ..disconnected.conflicts import Kind as ConflictKind
from ..tree.records import EntryKey
from ..tree.tree import path_of
from .draft import Draft, ExposureError
from .placement import CHANGED_TOO, REMOVED, TAKEN, Placement, entry_of, report
from .units import Item
from .working_copy import FIRST_VERSION


class Fate(Enum):
    """What other clients have done to an inode that loses a name locally."""

    NOTHING = auto()
    CHANGED = auto()
    """Removing the name would lose their work, or the last name of an inode that is in use."""
    REPLACED = auto()
    MOVED = auto()
    REMOVED = auto()
    ABSENT = auto()
    """The local inode stands for no remote inode."""


class Former(NamedTuple):
    """The inode that had a name before a save, with its base and its remote state then."""

    inode: int
    fate: Fate
    base: Attributes
    now: Attributes | None
    permissions: tuple[Permissions, Permissions] | None
    """Those of the base and of the remote state."""
    was_deleted: bool = False
    """It was deleted before the new file existed, so the two may be unrelated."""


class NameRules:
    """The rules, for one plan."""

    def __init__(self, draft: Draft, placement: Placement) -> None:
        self._draft = draft
        self._local = draft.local
        self._log = draft.log
        self._tree = draft.tree
        self._placement = placement
        self._former: dict[EntryKey, Former] = {}
        self._backups: set[int] = set()
        """The former files that did not get their backup name, because others have used them."""

    def _examine(self, inode: int, entry: EntryKey) -> Former:
        draft = self._draft
        self._placement.find_directory(entry[0])
        base = draft.base(inode).attributes
        now = draft.remote(inode)
        if not draft.number(inode):
            fate = Fate.ABSENT
        elif now is not None and draft.is_at(inode, entry):
            is_last = now.links == 1 and (draft.is_changed(inode) or self._local.is_linked(inode))
            fate = (
                Fate.CHANGED
                if (now.size if now.kind is Kind.DIRECTORY else is_last)
                else Fate.NOTHING
            )
        elif draft.lookup(entry) is not None:
            fate = Fate.REPLACED
        else:
            is_moved = now is not None and (now.kind is Kind.DIRECTORY or now.links >= base.links)
            fate = Fate.MOVED if is_moved else Fate.REMOVED
        permissions = (draft.base_permissions(inode), draft.permissions(now)) if now else None
        return Former(inode, fate, base, now, permissions)

    # --- giving a name

    def create(self, item: Item) -> None:
        """Create, MakeDirectory and MakeSymlink."""
        inode = item.subject
        request: Any = item.request
        entry = request.parent, request.name
        self._placement.make_writable(request.parent)
        if self._stays(inode, entry) and (self._opens(item, entry) or self._joins(inode, entry)):
            return
        is_taken = self._placement.make_free(entry)
        if item.change.is_copy or self._placement.needs_copy(inode, request.parent):
            self._placement.copy(inode, entry)
        else:
            self._draft.create(
                inode,
                entry,
                replace(request, exclusive=True, open=False)
                if isinstance(request, Create)
                else request,
            )
        self._arrived(inode, entry, is_taken=is_taken)

    def link(self, item: Item) -> None:
        """Link."""
        draft = self._draft
        request = item.request
        inode = item.subject
        assert isinstance(request, Link)
        entry = request.parent, request.name
        saved = self._local.saved_entry(item)
        if (
            saved
            and draft.number(inode)
            and (draft.is_changed(inode) or not draft.is_at(inode, saved))
        ):
            self._backups.add(inode)
            return
        if draft.remote(inode) is None and self._log.stores(inode):
            last = self._tree.names_of(inode)
            lasting = [own_entry for own_entry in draft.ours.entries(inode) if own_entry in last]
            if lasting and entry not in last:  # the data must not stay under this name
                self._placement.revive(inode, lasting[0])
        if draft.remote(inode) is None:
            if self._local.is_linked(inode):
                self._placement.revive(inode, entry)
                draft.rebase(inode, links=len(draft.ours.entries(inode)) + 1)
            return
        self._link(inode, entry)

    def _link(self, inode: int, entry: EntryKey) -> None:
        draft = self._draft
        self._placement.make_writable(entry[0])
        if draft.is_at(inode, entry):
            draft.rebase(inode, links=draft.base(inode).attributes.links + 1)
        elif not self._exposes(
            inode, draft.shared_entry(inode) or draft.ours.entry(inode) or entry, entry
        ):
            is_taken = self._placement.make_free(entry)
            draft.give_names(Link(draft.number(inode), *self._remote(entry)), (inode, entry[0]))
            draft.set_entry(entry, inode)
            draft.add_links(inode, 1)
            self._arrived(inode, entry, is_taken=is_taken)

    def _remote(self, entry: EntryKey) -> EntryKey:
        return self._draft.number(entry[0]), self._draft.remote_name(entry)

    def _stays(self, inode: int, entry: EntryKey) -> bool:
        """Whether no later change moves, links or removes an inode that gets this name."""
        draft = self._draft
        is_linked = any(isinstance(pending.request, Link) for pending in draft.ours.pending(inode))
        return not is_linked and self._local.next_at(entry, draft.change) is None

    def _opens(self, item: Item, entry: EntryKey) -> bool:
        """Adopt a remote file that nobody has written, if open(2) would have opened it."""
        request = item.request
        theirs = self._draft.lookup(entry)
        if theirs is None or not isinstance(request, Create) or request.exclusive:
            return False
        is_blank = (theirs.kind, theirs.data_version) == (Kind.FILE, FIRST_VERSION)
        ours = self._draft.last_permissions(item.subject)
        if not is_blank or self._draft.permissions(theirs).exceeds(ours):
            return False
        self._draft.bind(item.subject, theirs)
        return True

    def _joins(self, inode: int, entry: EntryKey, source: EntryKey | None = None) -> bool:
        """Let an existing remote inode stand for one that gets a name: an equal inode under that
        name, or the saved file if another client has moved it. ``source``: the name to remove."""
        theirs = self._draft.lookup(entry)
        former = self._former.get(entry)
        follows = theirs is None and former is not None and self._may_follow(inode, former)
        target = former.now if former and follows else theirs
        if target is None or not (follows or self._placement.is_equal(inode, target)):
            return False
        is_former = former is not None and self._draft.number(former.inode) == target.inode
        if former is not None and not self._set_aside(former.inode, entry) and is_former:
            return False
        if source is not None:
            self._unlink(inode, source)
        self._placement.adopt(inode, target)
        self._former.pop(entry, None)
        if former is not None and follows:
            self._draft.publish(inode)
            if target.mode == former.base.mode != (mode := self._draft.last(inode)[0].mode):
                with suppress(ExposureError):
                    self._draft.set_attributes(SetAttributes(inode, mode=mode))
        return True

    def _may_follow(self, inode: int, former: Former) -> bool:
        draft = self._draft
        now = former.now
        if former.fate is not Fate.MOVED or now is None or draft.remote(former.inode) is None:
            return False
        return (
            (now.kind, now.links) == (Kind.FILE, 1)
            and not (former.was_deleted or self._log.stores(former.inode))
            and self._log.stores(inode)
            and draft.contents(inode) is not None
            and not draft.is_changed(former.inode)
            and may_still_write(former.base, now)
            and not draft.data_objection(inode, former.inode)
            and not draft.is_at(former.inode, entry_of(draft, former.inode))
        )

    def _set_aside(self, inode: int, entry: EntryKey) -> bool:
        """Part the former file of a save from its remote inode, unless it has a name other than
        that of its backup. A backup becomes a new file."""
        draft = self._draft
        names = [other for other in draft.ours.entries(inode) if other != entry]
        names.sort(key=lambda name: draft.is_at(inode, name))
        if len(names) > (inode in self._backups):
            if inode in self._backups and draft.remote(inode) and not draft.is_at(inode, names[0]):
                self._link(inode, names[0])
            return False
        draft.bind(inode, None)
        self._backups.discard(inode)
        if names and self._local.is_linked(inode) and self._placement.can_copy(inode):
            self._placement.revive(inode, names[0])
        return True

    def _arrived(self, inode: int, entry: EntryKey, *, is_taken: bool) -> None:
        """Report the conflict of an inode that has got a name, if there is one."""
        draft = self._draft
        former = self._former.pop(entry, None)
        later = self._local.next_at(entry, draft.change)
        now = draft.existing(inode)
        is_shared = isinstance(self._local.item(draft.change).request, Rename) and not (
            now.inode in draft.progress.created
            or self._tree.was_written_locally(inode, now.data_version)
        )
        if former is None or former.fate is Fate.ABSENT:
            is_temporary = later is not None and (
                later.change.displaced or not self._local.is_linked(inode)
            )
            if is_taken and (self._tree.find(*entry) or not is_temporary):
                report(
                    draft,
                    ConflictKind.NAME_NAME,
                    entry,
                    TAKEN,
                    has_ours=True,
                    has_shared_work=is_shared,
                )
        elif is_taken or former.fate is Fate.MOVED:
            detail = (
                CHANGED_TOO if is_taken else "another client moved it, and it was replaced locally"
            )
            report(
                draft,
                ConflictKind.UPDATE_UPDATE,
                entry,
                detail,
                has_ours=True,
                ancestor=former.base,
                has_shared_work=is_shared,
            )
        elif former.fate is Fate.REMOVED:
            if self._local.item(draft.change).change.displaced:  # else both have removed it
                report(draft, ConflictKind.UPDATE_REMOVE, entry, REMOVED, has_ours=True)
        elif former.permissions and former.base.kind is now.kind is Kind.FILE:
            self._inherit(inode, entry, *former.permissions)
        if former is not None and former.fate not in (Fate.NOTHING, Fate.ABSENT):
            self._set_aside(former.inode, entry)

    def _inherit(self, inode: int, entry: EntryKey, before: Permissions, now: Permissions) -> None:
        """Give a saved file the permissions that another client has set on the former file."""
        draft = self._draft
        theirs = {
            field: getattr(now, field)
            for field in Permissions._fields
            if getattr(now, field) != getattr(before, field)
        }
        if not theirs or not self._log.stores(inode):
            return
        ours = draft.last_permissions(inode)
        last = draft.last(inode)[0]
        merged = ours._replace(**theirs)
        if draft.whole_objection(inode, merged, 0):
            detail = (
                "another client gave more users access: the saved file has its local permissions"
            )
            report(draft, ConflictKind.UPDATE_UPDATE, entry, detail)
            return
        draft.consume(
            pending
            for pending in draft.ours.pending(inode)
            if pending.sets_permissions or isinstance(pending.request, SetAttributes)
        )
        if merged.access_acl is not None:
            draft.set_xattr(SetXattr(inode, acl.ACCESS, merged.access_acl, 0))
        elif acl.ACCESS in draft.xattrs(draft.existing(inode)):
            draft.set_xattr(RemoveXattr(inode, acl.ACCESS))
        draft.set_attributes(
            SetAttributes(
                inode, merged.mode, merged.uid, merged.gid, None, last.atime_ns, last.mtime_ns
            )
        )

    def _exposes(self, inode: int, old: EntryKey, new: EntryKey) -> bool:
        """Report a new name that would give data readers whom neither side has given it."""
        if objection := self._draft.name_objection(inode, new[0]):
            self._not_moved(inode, old, new, objection.cause)
        return objection is not None

    # --- freeing a name

    def remove(self, item: Item) -> None:
        """Unlink and RemoveDirectory."""
        request = item.request
        inode = item.subject
        assert isinstance(request, Unlink | RemoveDirectory)
        entry = request.parent, request.name
        if self._is_rescued(request.parent) or (
            inode in self._backups and not self._draft.is_at(inode, entry)
        ):
            return
        if isinstance(request, RemoveDirectory) and self._draft.number(inode):
            self._placement.find_directory(inode)
        former = self._examine(inode, entry)
        if self._lacks_successor(inode, entry):
            return
        if former.fate is Fate.NOTHING:
            self._unlink(inode, entry)
        elif former.fate is Fate.REMOVED and former.now is not None:
            self._draft.rebase(inode, links=former.base.links - 1)
        if self._is_reused(entry):
            self._await_successor(entry, former._replace(was_deleted=True))
        else:
            self._report_kept(entry, former)

    def _await_successor(self, entry: EntryKey, former: Former) -> None:
        """Leave the verdict to the change that gives the name again."""
        self._former[entry] = former
        if former.fate is Fate.CHANGED:
            self._draft.diverge(entry[0])

    def _unlink(self, inode: int, entry: EntryKey) -> None:
        draft = self._draft
        now = self._draft.existing(inode)
        self._placement.make_writable(entry[0])
        draft.guards.add(now, contents=True)
        request = RemoveDirectory if now.kind is Kind.DIRECTORY else Unlink
        draft.take_name(request(*self._remote(entry)), now)
        draft.state_deletion(inode, entry[0])
        draft.set_entry(entry, 0)
        draft.add_links(inode, -1)
        self._placement.vacated(entry)

    def _lacks_successor(self, inode: int, entry: EntryKey) -> bool:
        """Keep a file that was deleted to make way for one that another client has moved."""
        draft = self._draft
        later = self._local.next_at(entry, self._draft.change)
        if later is None or not isinstance(later.request, Rename) or self._local.is_linked(inode):
            return False
        if not (
            self._local.is_kind(inode, Kind.FILE)
            and draft.is_at(inode, entry)
            and draft.remote(later.subject)
        ):
            return False
        if any(
            draft.is_at(later.subject, later_entry)
            for later_entry in draft.ours.entries(later.subject)
        ):
            return False
        detail = "it was replaced locally by a file that another client has moved: it is kept"
        report(draft, ConflictKind.REMOVE_UPDATE, entry, detail, their_version=draft.remote(inode))
        draft.bind(inode, None)
        return True

    def _is_reused(self, entry: EntryKey) -> bool:
        return bool(self._local.next_at(entry, self._draft.change) and self._tree.find(*entry))

    def _is_rescued(self, directory: int) -> bool:
        """Whether another client has moved a directory of a tree that was removed locally."""
        draft = self._draft
        for inode in self._local.upwards(directory):
            entry = None if self._local.is_linked(inode) else draft.ours.entry(inode)
            if entry is None:
                break
            former = self._examine(inode, entry)
            if former.now is not None and former.fate in (Fate.MOVED, Fate.REPLACED):
                self._report_kept(entry, former._replace(fate=Fate.MOVED))
                return True
        return False

    def _report_kept(self, entry: EntryKey, former: Former) -> None:
        theirs = former.now
        if former.fate is Fate.REPLACED:
            cause = "replaced it: the new one is kept"
            theirs = self._draft.lookup(entry)
        elif former.fate is Fate.MOVED:
            cause = "moved it: it is kept"
        elif former.fate is not Fate.CHANGED:
            return
        elif former.base.kind is Kind.DIRECTORY:
            cause = "has entries in it: it is kept"
        elif self._draft.is_changed(former.inode):
            cause = "changed it: it is kept"
        else:
            cause = "removed its other names: it is kept"
        detail = f"it was removed locally, and another client {cause}"
        follows_refusal = self._draft.change < self._local.refused_until
        if follows_refusal and former.fate is Fate.CHANGED and former.base.kind is Kind.DIRECTORY:
            detail = "it was removed locally, but the servers still have entries in it: it is kept"
        report(self._draft, ConflictKind.REMOVE_UPDATE, entry, detail, their_version=theirs)

    # --- both

    def rename(self, item: Item) -> None:
        """Rename."""
        draft = self._draft
        request = item.request
        inode = item.subject
        assert isinstance(request, Rename)
        old = (request.parent, request.name)
        new = (request.new_parent, request.new_name)
        if self._local.is_kind(inode, Kind.DIRECTORY) and draft.number(inode):
            self._placement.find_directory(inode)
        self._placement.find_directory(new[0])
        source = self._examine(inode, old)
        displaced = item.change.displaced
        is_here = draft.is_at(inode, old)
        is_linked = self._local.is_linked(inode)
        is_intact = is_here and not (source.base.kind is Kind.FILE and draft.is_changed(inode))
        if request.flags & RenameFlags.EXCHANGE:
            self._exchange(inode, old, displaced, new)
        elif not is_here and draft.is_at(inode, new):
            draft.rebase(inode)
        elif self._lacks_successor(inode, old):
            self._displace(displaced, new)
        elif self._begins_save(source, old, new):
            former = source._replace(fate=Fate.NOTHING) if is_intact else source
            self._make_way(former, old, displaced, new)
        elif is_intact or (is_here and is_linked):
            self._move(inode, old, displaced, new)
        elif not is_linked and source.base.kind is not Kind.DIRECTORY:
            self._report_kept(old, source._replace(fate=Fate.CHANGED) if is_here else source)
            draft.bind(inode, None)
            self._displace(displaced, new)
        elif source.now is not None and source.fate is Fate.REPLACED:
            self._not_moved(inode, old, new, "the servers have another file under its old name")
        elif source.now is not None:
            self._not_moved(inode, old, new, "another client moved it, too")
        elif is_linked:
            if self._placement.can_copy(inode):
                self._displace(displaced, new)
            self._placement.revive(inode, new)

    def _begins_save(self, source: Former, old: EntryKey, new: EntryKey) -> bool:
        """Whether a file makes way for a newly written one, and is removed or becomes a backup. The
        rotation of a log is no save."""
        if (
            source.base.kind is not Kind.FILE
            or source.fate is Fate.ABSENT
            or not self._is_reused(old)
        ):
            return False
        changes = self._local.own(self._tree.find(*old) or 0)
        is_log = all(
            logged.change.is_append for logged in changes if isinstance(logged.request, Publish)
        )
        if not any(logged.change.made for logged in changes) or (
            is_log and self._local.is_linked(source.inode)
        ):
            return False
        is_backup = new[1].startswith(old[1]) or not self._local.is_linked(source.inode)
        return is_backup or (source.fate is Fate.CHANGED and self._placement.can_copy(source.inode))

    def _make_way(self, former: Former, old: EntryKey, displaced: int, new: EntryKey) -> None:
        """Rename the former file of a save. If others have used it, its backup is a copy."""
        inode = former.inode
        self._await_successor(old, former)
        if former.fate is Fate.NOTHING:
            self._move(inode, old, displaced, new)
        elif self._local.is_linked(inode) and self._will_be_written(inode):
            # The copy cannot wait for the successor: the write would reach the remote file.
            self._displace(displaced, new)
            if former.now is not None:
                self._draft.bind(inode, None)
            self._placement.revive(inode, new)
        else:
            self._backups.add(inode)
            self._displace(displaced, new)

    def _will_be_written(self, inode: int) -> bool:
        """Whether a later change writes a file that has one name, and whose data is cached."""
        later = (pending.request for pending in self._draft.ours.pending(inode))
        is_written = any(isinstance(request, Publish) for request in later)
        has_one_name = len(self._draft.ours.entries(inode)) == 1
        return is_written and has_one_name and self._placement.can_copy(inode)

    def _displace(self, inode: int, entry: EntryKey) -> None:
        """Remove the inode that a rename has replaced, if nobody else has changed it."""
        if inode and (former := self._examine(inode, entry)).fate is Fate.NOTHING:
            self._unlink(inode, entry)
            self._former[entry] = former

    def _move(self, inode: int, old: EntryKey, displaced: int, new: EntryKey) -> None:
        draft = self._draft
        if self._exposes(inode, old, new):
            return
        self._placement.make_writable(old[0])
        self._placement.make_writable(new[0])
        if draft.is_at(inode, new):  # rename(2) would leave both names
            self._unlink(inode, old)
            return
        former = self._examine(displaced, new) if displaced else None
        replaces = former is not None and former.fate is Fate.NOTHING
        if former is not None:
            self._former[new] = former
        now = draft.existing(inode)
        is_ours = now.kind is Kind.FILE and now.links == 1 and not draft.is_changed(inode)
        if not replaces and is_ours and self._stays(inode, new) and self._joins(inode, new, old):
            return
        is_taken = not replaces and self._placement.make_free(new)
        if replaces:
            draft.guard_entry(new)
        flags = 0 if replaces else RenameFlags.NOREPLACE
        draft.give_names(Rename(*self._remote(old), *self._remote(new), flags), (inode, new[0]))
        draft.set_entry(old, 0)
        draft.set_entry(new, inode)
        draft.add_links(inode, 0)
        if replaces:
            draft.state_deletion(displaced, new[0])
            draft.add_links(displaced, -1)
        self._placement.vacated(old, new)
        self._arrived(inode, new, is_taken=is_taken)

    def _exchange(self, inode: int, old: EntryKey, other: int, new: EntryKey) -> None:
        draft = self._draft
        if not (draft.is_at(inode, old) and draft.is_at(other, new)):
            if draft.is_at(inode, new) and draft.is_at(other, old):
                return
            self._not_moved(inode, old, new, "another client moved or removed one of the two")
        elif not (self._exposes(inode, old, new) or self._exposes(other, new, old)):
            draft.guard_entry(new)
            request = Rename(*self._remote(old), *self._remote(new), RenameFlags.EXCHANGE)
            draft.give_names(request, (inode, new[0]), (other, old[0]))
            for entry, arriving in (old, other), (new, inode):
                self._placement.make_writable(entry[0])
                draft.set_entry(entry, arriving)
                draft.add_links(arriving, 0)
            return
        # Moves into private directories.
        for moved, source, target in (inode, old, new), (other, new, old):
            if draft.is_at(moved, source) and draft.gate.hides(moved, target[0]):
                self._move(moved, source, 0, target)

    def _not_moved(self, inode: int, old: EntryKey, new: EntryKey, cause: str) -> None:
        draft = self._draft
        verb = (
            "linked as" if isinstance(self._local.item(draft.change).request, Link) else "moved to"
        )
        detail = f"it was {verb} {path_of(self._tree, new)} locally, and {cause}"
        report(draft, ConflictKind.MOVED, old, detail, their_version=draft.remote(inode))
        draft.diverge(new[0])
