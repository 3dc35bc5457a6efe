"""The rules for the data of files, and for file sets (`disconnected/file_sets.py`)."""

from collections.abc import Container

from ....fs.attributes import Attributes, Kind
from ....fs.limits import MERGED_MAX_BYTES
from ...merge.appends import Shape, appends_commute
from ...merge.permissions import may_still_write
from ..disconnected.conflicts import Kind as ConflictKind
from ..disconnected.file_sets import SUFFIXES, FileSet
from ..tree.records import EntryKey
from ..tree.tree import NO_VERSION
from .attribute_rules import change_attributes
from .draft import Draft
from .facts import Ask
from .placement import CHANGED_TOO, REMOVED, Placement, entry_of, report
from .units import Item

NO_BASE = f"{CHANGED_TOO}, or this machine stopped during writes to it that cannot be verified"


class ContentRules:
    """The rules, for one plan. ``contended``: changes that keep losing a race with writers."""

    def __init__(self, draft: Draft, placement: Placement, contended: Container[int]) -> None:
        self._draft = draft
        self._local = draft.local
        self._log = draft.log
        self._tree = draft.tree
        self._facts = draft.facts
        self._placement = placement
        self._contended = contended
        self._compared: set[EntryKey] = set()
        self._sets: list[FileSet] = []

    def publish(self, item: Item) -> None:
        """Publish."""
        draft = self._draft
        inode = item.subject
        lasting = (
            entry for entry in draft.ours.entries(inode) if entry in self._tree.names_of(inode)
        )
        entry = next(lasting, None) or entry_of(draft, inode)
        now = draft.remote(inode)
        if not self._local.is_linked(inode):
            return
        if draft.contents(inode) is None:
            if not self._local.has_listed_version(inode):
                report(
                    draft,
                    ConflictKind.REFUSED,
                    entry,
                    "the local writes are lost: the file cache was damaged",
                )
        elif now is None:
            self._placement.revive(inode, entry)
        elif (
            draft.is_changed(inode)
            and not self._is_append(inode)
            and self._placement.is_equal(inode, now)
        ):
            draft.rebase(inode, data_version=now.data_version, size=now.size, mtime_ns=now.mtime_ns)
            draft.consume_writes(inode)
        elif cause := self._obstacle(inode, now):
            ancestor = draft.base(inode).attributes
            self._placement.make_writable(entry[0])
            self._placement.make_free(entry)
            self._placement.copy(inode, entry)
            report(draft, cause[0], entry, cause[1], has_ours=True, ancestor=ancestor)
        else:
            self._restrict(inode, now)
            draft.publish(inode, appends=draft.is_changed(inode))

    def _obstacle(self, inode: int, now: Attributes) -> tuple[ConflictKind, str] | None:
        """Why the local data must not go to its remote inode."""
        draft = self._draft
        entries = self._draft.ours.entries(inode)
        is_moved = not any(draft.is_at(inode, entry) for entry in entries)
        is_superseded = is_moved and any(map(draft.lookup, entries))  # it may be a backup now
        if is_superseded or (draft.is_changed(inode) and not self._may_append(inode, now)):
            has_base = draft.base(inode).attributes.data_version != NO_VERSION
            return ConflictKind.UPDATE_UPDATE, CHANGED_TOO if has_base else NO_BASE
        if not may_still_write(draft.base(inode).attributes, now):
            return ConflictKind.REFUSED, "another client revoked the permission to write it"
        if objection := draft.data_objection(inode):
            return ConflictKind.UPDATE_UPDATE, objection.cause
        return None

    def _is_append(self, inode: int) -> bool:
        cached = self._draft.contents(inode)
        writes = map(self._local.item, self._log.trail(inode).stores)
        return (
            cached is not None
            and (cached.is_append or not cached.changed)
            and all(write.change.is_append for write in writes)
        )

    def _may_append(self, inode: int, now: Attributes) -> bool:
        """Whether the local calls were appends, the remote file still has what they follow, and
        they commute with its additions."""
        draft = self._draft
        cached = draft.contents(inode)
        base = draft.base(inode).attributes
        if cached is None or not self._is_append(inode) or draft.change in self._contended:
            return False
        if base.size > min(cached.size, now.size) or cached.size + now.size > MERGED_MAX_BYTES:
            return False
        common_size = self._local.common_size(base)
        ask = self._facts.ask
        # The local data between the two sizes has arrived already. While it ends the remote file,
        # the rest only continues it.
        theirs = ask((Ask.THEIR_ADDITION, now.inode, inode, common_size, base.size), Shape.OTHER)
        base_end, ours = (
            ask((Ask.LOCAL_SHAPE, inode, cached.version, start, end), Shape.OTHER)
            for start, end in ((max(0, base.size - 1), base.size), (base.size, cached.size))
        )
        starts_alike = ask((Ask.STARTS_ALIKE, now.inode, inode, 0, common_size), False)
        return starts_alike and appends_commute(base_end, ours, theirs)

    def _restrict(self, inode: int, now: Attributes) -> None:
        """Let later changes take readers away before the newest data arrives."""
        draft = self._draft
        later = [pending for pending in draft.ours.pending(inode) if pending.sets_permissions]
        if later and draft.permissions(now).exceeds(draft.last_permissions(inode)):
            for item in later:
                change_attributes(draft, item)
                draft.consume([item])

    # --- file sets

    def compare_sets(self, item: Item) -> None:
        """Compare the sets that a change affects. A journal may exist only on the servers."""
        draft = self._draft
        is_file = self._local.is_kind(item.subject, Kind.FILE)
        for entry in self._local.entries_affected(item) if is_file else ():
            directory = draft.number(entry[0])
            if (files := self._local.set_of(entry)) is not None:
                self.compare_set(files)
            elif directory not in self._facts.as_cached:
                files = FileSet(*entry, SUFFIXES)
                if draft.remote_name(entry) == entry[1] and any(
                    map(draft.lookup, files.companions)
                ):
                    self.compare_set(files)

    def compare_set(self, files: FileSet) -> None:
        """Guard a set that nobody else has changed. Give any other set a conflict name."""
        draft = self._draft
        if files.main in self._compared:
            return
        self._compared.add(files.main)
        self._sets.append(files)
        exists = self._placement.find_directory(files.directory)
        ours = {entry: inode for entry in files.entries if (inode := draft.ours.occupant(entry))}
        if not all(self._local.is_kind(inode, Kind.FILE) for inode in ours.values()):
            return
        if all(self._is_unchanged(ours.get(entry, 0), entry, files) for entry in files.entries):
            for entry in files.entries if exists else ():
                draft.guard_entry(entry)
        elif any(
            companion in ours or self._tree.find(*companion) or draft.lookup(companion)
            for companion in files.companions
        ):
            self._fork(files, ours)

    def _is_unchanged(self, inode: int, entry: EntryKey, files: FileSet) -> bool:
        """A companion that both sides have removed does not count, nor does equal data."""
        theirs = self._draft.lookup(entry)
        if theirs is None:
            return not self._draft.number(inode) or (
                entry != files.main and not self._local.is_linked(inode)
            )
        if not self._draft.is_at(inode, entry):
            return False
        is_written = self._log.stores(inode) and not self._is_append(inode)
        return not self._draft.is_changed(inode) or (
            is_written and self._placement.is_equal(inode, theirs)
        )

    def _fork(self, files: FileSet, ours: dict[EntryKey, int]) -> None:
        """Copy the local set to free names. Its logged changes then apply to the copy."""
        draft = self._draft
        theirs = draft.lookup(files.main)
        is_taken = any(map(draft.lookup, files.entries))
        remains = any(self._tree.find(*entry) for entry in files.entries)
        if is_taken:
            name = self._placement.conflict_name(files.main, files.suffixes)
            for entry in files.entries:
                draft.set_remote_name(entry, name + entry[1].removeprefix(files.name))
            draft.effects.forked += files.entries
        for entry, inode in ours.items():
            if self._local.is_linked(inode) and self._placement.can_copy(inode):
                self._placement.make_writable(files.directory)
                self._placement.copy(inode, entry)
            else:
                draft.bind(inode, None)
        if not remains:
            kind = ConflictKind.REMOVE_UPDATE
            detail = (
                "it was removed or moved locally, and another client changed it or its journal:"
                " it is kept"
            )
        elif not is_taken:
            kind = ConflictKind.UPDATE_REMOVE
            detail = REMOVED
        else:
            kind = ConflictKind.UPDATE_UPDATE if files.main in ours else ConflictKind.NAME_NAME
            detail = "another client changed it or its journal too; each version has its journal"
        if remains or is_taken:
            report(
                draft,
                kind,
                files.main,
                detail,
                has_ours=remains,
                their_version=theirs,
                companions=list(files.suffixes),
            )

    def complete_sets(self) -> bool:
        """Send the writes to open members too, so that each set is that of one instant. Return
        whether the last unit had a set."""
        draft = self._draft
        sets = self._sets
        self._sets = []
        for inode in (draft.ours.occupant(entry) for files in sets for entry in files.entries):
            cached = draft.contents(inode)
            is_sent = any(
                step.source == inode for outcome in draft.outcomes for step in outcome.steps
            )
            if (
                cached
                and cached.changed
                and not is_sent
                and draft.remote(inode)
                and not draft.is_changed(inode)
                and not draft.data_objection(inode)
            ):
                draft.publish(inode)
        return bool(sets)
