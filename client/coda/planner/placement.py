"""Finds a remote directory and a free name for a local inode, and creates and lists copies."""

from collections.abc import Mapping
from itertools import count
from typing import Any

from msgspec.structs import replace

from ....fs import acl
from ....fs.attributes import Attributes, Kind, referral_epoch
from ....fs.errors import Code, TideError
from ....fs.messages.meta import (
    Create,
    MakeDirectory,
    MakeSymlink,
    RemoveXattr,
    SetAttributes,
    SetXattr,
)
from ...merge.conflict_names import conflict_date, conflict_name
from ...merge.permissions import OWNER_ONLY, Permissions, may_still_write
from ..disconnected.conflicts import Conflict, RemoteEntry
from ..disconnected.conflicts import Kind as ConflictKind
from ..tree.records import EntryKey
from ..tree.tree import DEPTH_MAX, NO_VERSION, Tree, path_of
from .draft import Draft
from .facts import Ask
from .working_copy import Listed

CHANGED_TOO = "another client changed it as well"
REMOVED = "another client removed it: the local version is kept"
TAKEN = "another client created something else under this name"


def entry_of(draft: Draft, inode: int) -> EntryKey:
    """The entry under which an inode is listed. The top directory has an empty name in itself."""
    if inode == draft.tree.top:
        return inode, b""
    return draft.ours.entry(inode) or (draft.tree.top, f"inode {inode}".encode())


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
    path = path_of(draft.tree, entry)
    at = remote_entry(draft, entry)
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
    is_elsewhere = entry not in (*draft.ours.entries(inode), *draft.tree.names_of(inode))
    is_ours = is_elsewhere and draft.number(inode) == theirs.inode
    return is_ours and draft.tree.was_written_locally(inode, theirs.data_version)


def creation_of(
    tree: Tree, ours: Attributes, entry: EntryKey = (0, b"")
) -> Create | MakeDirectory | MakeSymlink:
    """The request that begins the copy of an inode. Only the owner can read its result."""
    if ours.kind is Kind.SYMLINK:
        return MakeSymlink(*entry, tree.target(ours.inode), ours.uid, ours.gid)
    if ours.kind is Kind.DIRECTORY:
        return MakeDirectory(*entry, OWNER_ONLY, ours.uid, ours.gid)
    return Create(*entry, ours.kind, 0o600, ours.uid, ours.gid, ours.device, True, False)


RECREATED = "another client removed this directory; it was recreated for the local changes in it"
OPENED = (
    "another client gave more users access to this directory, so the files that were written in it"
    " locally are readable only by their owner"
)


class Placement:
    """``owners``: by change, the user and group to which this machine's new inodes are limited."""

    def __init__(self, draft: Draft, host: str, owners: Mapping[int, tuple[int, int]]) -> None:
        self._draft = draft
        self._local = draft.local
        self._log = draft.log
        self._tree = draft.tree
        self._facts = draft.facts
        self._host = host
        self._owners = owners

    # --- directories

    def find_directory(self, directory: int, *, creates: bool = False) -> bool:
        """Whether a directory is on the servers. A directory that has taken the place of a removed
        one, as after a restore from the trash, stands for it. ``creates``: recreate it if not."""
        missing = list[tuple[int, EntryKey]]()
        while self._draft.remote(directory) is None:
            entry = self._draft.ours.entry(directory)
            if entry is None or len(missing) == DEPTH_MAX or self._tree.inode(directory) is None:
                return False
            missing.append((directory, entry))
            directory = entry[0]
        for inode, entry in reversed(missing):
            if not self.merge(inode, entry):
                if not creates:
                    return False
                self.revive(inode, entry)
        return True

    def make_writable(self, directory: int) -> None:
        """Prepare a directory for a change of its entries, or raise TideError."""
        draft = self._draft
        if not self.find_directory(directory, creates=True):
            raise TideError(Code.ACCESS_DENIED, "its directory is unknown, or outside this mount")
        if not may_still_write(draft.base(directory).attributes, draft.existing(directory)):
            path = self._tree.path(directory)
            raise TideError(
                Code.ACCESS_DENIED, f"another client revoked the permission to change {path}"
            )

    # --- equal inodes

    def is_equal(self, inode: int, theirs: Attributes) -> bool:
        """Whether a remote inode can stand for a local one, with no loss and no new readers."""
        ours = self._draft.last(inode)[0]
        if (theirs.kind, theirs.device) != (ours.kind, ours.device) or referral_epoch(theirs):
            return False
        if ours.kind is Kind.DIRECTORY:
            remote = self._draft.permissions(theirs)
            other = self._draft.last_permissions(inode)
            return not (remote.exceeds(other) or other.exceeds(remote))
        if ours.kind is Kind.SYMLINK:
            return self._facts.ask((Ask.TARGET, theirs.inode), b"") == self._target(inode)
        cached = self._draft.contents(inode)
        if cached is None:
            return not (ours.size or theirs.size)
        if (
            cached.changed
            or cached.size != theirs.size
            or theirs.inode in self._draft.progress.inodes
        ):
            return False
        return self._facts.ask(
            (Ask.STARTS_ALIKE, theirs.inode, inode, cached.version, cached.size), False
        )

    def adopt(self, inode: int, theirs: Attributes) -> None:
        """Let an equal remote inode stand for a local one."""
        self._draft.bind(inode, theirs)
        self._draft.consume_writes(inode)
        if theirs.kind is Kind.DIRECTORY:
            self._draft.rebase(inode, data_version=NO_VERSION)

    def merge(self, inode: int, entry: EntryKey) -> bool:
        """Adopt the remote inode at an entry, if it is equal."""
        theirs = self._draft.lookup(entry)
        if theirs is None or not self.is_equal(inode, theirs):
            return False
        self.adopt(inode, theirs)
        return True

    # --- names

    def conflict_name(self, entry: EntryKey, suffixes: tuple[bytes, ...] = ()) -> bytes:
        """A name that is free on both sides, also with each suffix."""
        reserved = max(map(len, suffixes), default=0)

        def is_used(name: bytes) -> bool:
            is_local = self._tree.find(entry[0], name) or self._log.changes_at((entry[0], name))
            return bool(is_local or self._draft.lookup(entry, name))

        is_ref = self._local.controls.of_entry(entry) is not None
        date = conflict_date(self._draft.time_ns, is_ref=is_ref)
        names = (
            conflict_name(entry[1], self._host, date, attempt, reserved=reserved, is_ref=is_ref)
            for attempt in count(1)
        )
        return next(
            name for name in names if not any(is_used(name + end) for end in (b"", *suffixes))
        )

    def make_free(self, entry: EntryKey) -> bool:
        """Give an entry a conflict name if its remote name is taken. Return whether it was."""
        is_taken = self._draft.lookup(entry) is not None
        if is_taken:
            self._draft.set_remote_name(entry, self.conflict_name(entry))
        return is_taken

    def vacated(self, entry: EntryKey, to: EntryKey | None = None) -> None:
        """End the use of a conflict name whose inode was removed, or moved ``to`` another entry."""
        draft = self._draft
        name = self._draft.remote_name(entry)
        if name == entry[1] or self._local.next_at(entry, draft.change):
            return
        if (files := self._local.set_of(entry)) is not None and entry != files.main:
            return
        draft.set_remote_name(entry, entry[1])
        to = to and (to[0], draft.remote_name(to))
        new, path = (remote_entry(draft, to), path_of(self._tree, to)) if to else (None, "")
        draft.effects.moved_copies.append((remote_entry(draft, (entry[0], name)), new, path))

    # --- copies

    def can_copy(self, inode: int) -> bool:
        """Whether an inode is completely cached."""
        ours = self._draft.last(inode)[0]
        if ours.kind is Kind.SYMLINK:
            return self._tree.has_target(inode)
        return (
            ours.kind is not Kind.FILE or not ours.size or self._draft.contents(inode) is not None
        )

    def _target(self, link: int) -> bytes:
        return self._tree.target(link)

    def needs_copy(self, inode: int, parent: int) -> bool:
        """Whether the logged creation of an inode would give it other readers than it has."""
        draft = self._draft
        base = draft.base(parent)
        now = draft.existing(parent)
        inherited = [
            (
                attributes.gid if attributes.mode & acl.SET_GROUP_ID else None,
                xattrs.get(acl.DEFAULT),
            )
            for attributes, xattrs in ((base.attributes, base.xattrs), (now, draft.xattrs(now)))
        ]
        is_other = inherited[0] != inherited[1] and not draft.last_permissions(inode).is_public
        if is_other or draft.change in self._owners:
            return True
        return self._local.is_kind(inode, Kind.FILE) and bool(
            draft.exposure(inode, directory=parent)
        )

    def copy(self, inode: int, entry: EntryKey) -> None:
        """Create a remote inode at a free entry, with the last local contents and attributes."""
        draft = self._draft
        (ours, xattrs) = draft.last(inode)
        names = draft.ours.entries(inode)
        if owner := self._owners.get(draft.change):
            before = draft.last_permissions(inode)
            mode = before._replace(gid=owner[1]).within(before) & ~(
                acl.SET_USER_ID | acl.SET_GROUP_ID
            )
            ours = replace(ours, mode=mode, uid=owner[0], gid=owner[1])
            xattrs = {
                name: value
                for name, value in xattrs.items()
                if name.startswith(b"user.") or name in acl.NAMES
            }
        draft.create(inode, entry, creation_of(self._tree, ours))
        draft.diverge(*(other[0] for other in names if other != entry))  # the copy has one name
        draft.consume(pending for pending in draft.ours.pending(inode) if pending.sets_attributes)
        if objection := draft.whole_objection(inode, Permissions.of(*draft.last(inode)), entry[0]):
            ours = replace(ours, mode=ours.mode & OWNER_ONLY)
            report(draft, ConflictKind.UPDATE_UPDATE, entry_of(draft, objection.protector), OPENED)
        if ours.kind is not Kind.DIRECTORY:
            draft.rebase(inode, links=max(1, len(names)))
        if ours.kind is Kind.FILE and draft.contents(inode) is not None:
            draft.publish(inode)
        for name in sorted(draft.xattrs(draft.existing(inode)).keys() - xattrs.keys()):
            draft.set_xattr(RemoveXattr(inode, name))
        wanted = SetAttributes(inode, atime_ns=ours.atime_ns, mtime_ns=ours.mtime_ns)
        if draft.existing(inode).gid != ours.gid and not (
            owner and draft.existing(inode).gid == draft.last(inode)[0].gid
        ):
            draft.set_attributes(SetAttributes(inode, gid=ours.gid))
        for name, value in xattrs.items():
            draft.set_xattr(SetXattr(inode, name, value, 0))
        draft.set_attributes(
            wanted if ours.kind is Kind.SYMLINK else replace(wanted, mode=ours.mode)
        )

    def revive(self, inode: int, entry: EntryKey) -> None:
        """Recreate an inode that was changed locally, and that the servers do not have."""
        draft = self._draft
        was_removed = bool(draft.number(inode))
        ancestor = draft.base(inode).attributes
        if not self.can_copy(inode):
            detail = "another client removed it" if was_removed else "the servers do not have it"
            report(draft, ConflictKind.UPDATE_REMOVE, entry, f"{detail}, and it is not cached")
            return
        self.make_writable(entry[0])
        if self.merge(inode, entry):
            return
        is_taken = self.make_free(entry)
        self.copy(inode, entry)
        if not was_removed:
            if is_taken:
                report(draft, ConflictKind.NAME_NAME, entry, TAKEN, has_ours=True)
        elif ancestor.kind is Kind.DIRECTORY:
            report(draft, ConflictKind.UPDATE_REMOVE, entry, RECREATED, has_ours=True)
        elif is_taken:
            report(
                draft,
                ConflictKind.UPDATE_UPDATE,
                entry,
                CHANGED_TOO,
                has_ours=True,
                ancestor=ancestor,
            )
        else:
            report(draft, ConflictKind.UPDATE_REMOVE, entry, REMOVED, has_ours=True)
