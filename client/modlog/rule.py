"""The replay rule: what becomes of buffered changes after a lost lease or lock, or without space.

`docs/design/outages.md` states the rule. The changes are decided in the order of the log. A change
that nothing has touched `is_plain`, and is sent as it was made, in a batch. For any other change,
`decide` returns what to do instead.

A decision depends only on the inodes and the entries that the change names, on the private
directories above them, and on the contents of a directory that the change opens. That is why a
conflict costs an unrelated program nothing. The caller makes each loss durable before it applies
the next change, so no change has to be withheld for the sake of an unrelated one.

This module decides about names and contents. It asks four parts, which are all pure:

| module | question |
|---|---|
| `versions.py` | What have other clients done to an inode? |
| `dependencies.py` | Does the change rely on one that is lost? |
| `disputed_entries.py` | Which name does the inode have on the servers? |
| `exposure.py` | Would data get more readers than its author has allowed? |
"""

from collections import Counter
from collections.abc import Mapping, Sequence, Set
from typing import Any

from msgspec.structs import replace

from ...fs.attributes import Attributes, Kind
from ...fs.errors import Code, TideError
from ...fs.messages.meta import (
    Change,
    Create,
    MakeDirectory,
    Publish,
    RemoveXattr,
    Rename,
    RenameFlags,
    SetAttributes,
    SetXattr,
)
from ..salvage.changes import LostChange, Outcome
from .aftermath import Aftermath
from .decisions import (
    CHANGED,
    OPENED,
    REMOVED,
    UNMERGED,
    Decision,
    DecisionFacts,
    Detach,
    Drop,
    MakeCopy,
    Merge,
    Send,
    Write,
    conflict,
    notice,
)
from .dependencies import Dependencies
from .disputed_entries import DisputedEntries
from .exposure import Exposure
from .log import EntryKey, Record, WriteBackLog
from .outlook import Outlook
from .readers import may_merge
from .replayed_appends import ReplayedAppends
from .versions import Versions
from .views import Seen

RACES = frozenset({Code.EXISTS, Code.NO_ENTRY, Code.STALE_HANDLE, Code.STALE_VERSION})
"""The refusals that another look at the servers can explain."""
REFUSALS_MAX = 8
"""A change is lost after this many, so that a busy client cannot delay the log for ever."""


class Rule:
    """The decisions of one replay."""

    def __init__(
        self, log: WriteBackLog, host: str, seen: dict[Record, Seen], versions: Versions
    ) -> None:
        """``host``: the name of this machine, for conflict copies. The caller keeps ``versions``
        current."""
        self._log = log
        self._versions = versions
        self._outlook = Outlook(log)
        self._dependencies = Dependencies(log, self._outlook)
        self._entries = DisputedEntries(host, versions, self._outlook, self._dependencies)
        self._exposure = Exposure(versions, seen)
        self._appends = ReplayedAppends()
        self._refusals: Counter[Record] = Counter()

    def renumbered(self, numbers: Mapping[int, int]) -> None:
        """Call after the log has given inodes other numbers."""
        self._outlook.index(self._log)
        self._exposure.renumber(numbers)

    def inodes_of(self, record: Record) -> list[int]:
        """The inodes on whose versions the decision about a change depends."""
        return list(map(self._versions.number, relied_on(record, self._exposure.seen(record))))

    def aftermath(self, *, is_given_up: bool) -> Aftermath:
        """The entries and inodes that are not as the log had predicted."""
        inodes = frozenset((*self._dependencies.damaged, *self._versions.copies))
        return Aftermath(frozenset(self._entries.disputed), inodes, is_given_up)

    @property
    def disputed(self) -> Set[EntryKey]:
        """The entries that are not as this mount has made them."""
        return self._entries.disputed

    # --- decisions that need no further facts

    def loss(self, record: Record) -> TideError | None:
        """Why a change cannot be applied, whatever the servers have."""
        if record.loss is not None:
            return record.loss
        for inode in self.inodes_of(record) if self._versions.moved else ():
            if inode in self._versions.moved:
                return self._versions.moved[inode]
        return self._dependencies.loss(record)

    def is_plain(self, record: Record) -> bool:
        """Whether a change may be sent as it was made, provided that the earlier ones are."""
        if record in self._refusals or self.loss(record) or record.detached is not None:
            return False
        if not self.disputed.isdisjoint((record.source, record.target)):
            return False
        if any(map(self._versions.is_removed, record.directories)):
            return False
        if any(
            subject.inode in self._versions.copies or self._versions.is_removed(subject)
            for subject in record.subjects
        ):
            return False
        if record.before is not None and self._conflicts(record, record.before):
            return False
        return self._exposure.passes(record, is_exclusive=not self._log.session_has_expired)

    def _conflicts(self, record: Record, before: Attributes) -> bool:
        """Whether a change of an existing inode concerns the work of another client."""
        inode = before.inode
        if record.changes_contents:
            return inode in self._versions.rewritten
        if isinstance(record.request, SetAttributes):
            return inode in self._versions.revised or inode in self._versions.rewritten
        if isinstance(record.request, SetXattr | RemoveXattr):
            is_damaged = record.changes_acl and inode in self._dependencies.damaged
            return is_damaged or self._versions.is_changed(before)
        return bool(record.deletes_in) and self._versions.is_changed(record.subjects[-1])

    # --- decisions about the first change of the log

    def decide(self, record: Record, facts: DecisionFacts) -> Decision | None:
        """None: send the change as it was made. The inodes of ``inodes_of`` must be observed. May
        raise ``UnknownFactError``."""
        if error := self.loss(record):
            return Drop(error)
        if record.changes_contents:
            return self._change_contents(record, facts)
        request = record.request
        assert request is not None
        if isinstance(request, SetAttributes):
            return self._set_attributes(record, request, facts)
        if isinstance(request, SetXattr | RemoveXattr):
            return self._change_xattr(record, request, facts)
        return self._change_names(record, request, facts)

    def _change_names(self, record: Record, request: Change[Any], facts: DecisionFacts) -> Decision:
        if record.source is not None:
            return self._take_name(record, request, record.source, facts)
        if record.before is not None:  # a link
            if self._versions.is_removed(record.before):
                return conflict(REMOVED)
            request = replace(request, inode=self._versions.number(record.before))
        return self._give_name(record, request, facts)

    def _take_name(
        self, record: Record, request: Change[Any], source: EntryKey, facts: DecisionFacts
    ) -> Decision:
        """A removal or a rename."""
        before = record.subjects[0]
        parent, name = self._entries.on_servers(source)
        found = facts.entry(parent, name)
        request = replace(request, name=name)
        is_rename = isinstance(request, Rename)
        if found is None and self._versions.is_removed(before) and not is_rename:
            return Drop()
        if found is None or found.inode != self._versions.number(before):
            return conflict("another client has removed, replaced or renamed it meanwhile")
        if is_rename:
            return self._give_name(record, request, facts)
        if self._versions.is_changed(before):
            return conflict(CHANGED)
        return Send((request,), found.inode)

    def _give_name(self, record: Record, request: Change[Any], facts: DecisionFacts) -> Decision:
        """A creation, a link or a rename."""
        target = record.target
        directory = record.directories[-1]
        assert target is not None
        if self._versions.is_removed(directory):
            return conflict("another client has removed its directory meanwhile")
        name = self._entries.on_servers(target)[1] if record.deletes_in else target[1]
        found = facts.entry(target[0], name)
        replaces = False
        if found is not None and record.deletes_in:
            displaced = record.subjects[-1]
            is_expected = found.inode == self._versions.number(displaced)
            replaces = is_expected and not self._versions.is_changed(displaced)
        if found is not None and not replaces:
            if isinstance(request, MakeDirectory) and self._may_merge(record, found, facts):
                cause = "another client has created this directory too; it has the entries of both"
                return Merge(found, (notice(found.inode, Outcome.MERGED, cause, target),))
            name = self._entries.free_name(record, target, facts)
            self._exposure.diverged((), [target[0]])
        if isinstance(request, Rename):
            flags = RenameFlags.NONE if replaces else RenameFlags.NOREPLACE
            request = replace(request, new_name=name, flags=flags)
        else:
            request = replace(request, name=name)
        inode = self._versions.number(record.result)
        notices = self._entries.copy_notices(record, inode, target, name, facts)
        return self._exposure.named(record, Send((request,), inode, name, notices), facts)

    def _may_merge(self, record: Record, theirs: Attributes, facts: DecisionFacts) -> bool:
        """A directory that the log later removes or renames is never merged, because it may be a
        lock or a temporary directory of both machines."""
        made = record.result
        target = record.target
        assert target is not None
        if self._outlook.next_use(record, target) or self._log.relies_on(theirs.inode):
            return False
        ours = [made, *(later.result for later in self._outlook.after(record, made.inode))]
        parent = self._versions.now(record.parent) or record.parent
        return may_merge(ours, theirs, parent, facts)

    def _set_attributes(
        self, record: Record, request: SetAttributes, facts: DecisionFacts
    ) -> Decision:
        before = record.subjects[0]
        inode = self._versions.number(before)
        now = self._versions.now(before)
        if now is None:
            return Drop()
        request = replace(request, inode=inode)
        is_touched = inode in self._versions.revised and now.mtime_ns != before.mtime_ns
        if is_touched or inode in self._versions.rewritten:
            request = replace(request, mtime_ns=None, mtime_now=False)  # it dates the other change
        return self._exposure.set_attributes(record, request, now, facts)

    def _change_xattr(
        self, record: Record, request: SetXattr | RemoveXattr, facts: DecisionFacts
    ) -> Decision:
        """An ACL may both add and remove readers. If it cannot apply, only the owner has access."""
        before = record.subjects[0]
        inode = self._versions.number(before)
        now = self._versions.now(before)
        if now is None:
            return Drop()
        exposes = record.changes_acl and not self._exposure.may_set_acl(record, request, facts)
        if not (exposes or self._conflicts(record, before)):
            return Send((replace(request, inode=inode),))
        if not record.changes_acl:
            return conflict(CHANGED)
        return self._exposure.make_private(record, now)

    def _change_contents(self, record: Record, facts: DecisionFacts) -> Decision | None:
        before = record.subjects[0]
        request = record.request
        inode = self._versions.number(before)
        obstacle = self._obstacle_to_writes(record, facts)
        if not obstacle and inode == before.inode and record.detached is None:
            return None
        if request is None and record.detached is None:
            return Detach()
        if not obstacle and isinstance(request, Publish | SetAttributes):
            return Send((replace(request, inode=inode),))
        return self._place_data(record, obstacle, facts)

    def _place_data(self, record: Record, obstacle: str, facts: DecisionFacts) -> Decision:
        if (record.request is None or record.is_append) and not record.pieces:
            return Drop()  # an earlier change of the file has taken the data
        if record.is_append and obstacle is CHANGED:
            return self._append(record, facts)
        if obstacle:
            return self._keep_both(record, facts) or conflict(obstacle)
        return Write(self._versions.number(record.subjects[0]), appends=False)

    def _append(self, record: Record, facts: DecisionFacts) -> Decision:
        """An append to a file whose contents another client has changed."""
        before = record.subjects[0]
        later = self._outlook.after(record, before.inode)
        now = self._versions.now(before) or before
        if self._appends.may_follow(record, later, now, facts):
            return Write(self._versions.number(before), appends=True)
        return self._keep_both(record, facts) or conflict(UNMERGED)

    def _obstacle_to_writes(self, record: Record, facts: DecisionFacts) -> str:
        """Why the data of a change must not go to its file as it was written; empty if it may."""
        before = record.subjects[0]
        if self._versions.is_removed(before):
            return REMOVED
        if not self._exposure.may_write(record, facts):
            return OPENED
        return CHANGED if self._versions.number(before) in self._versions.rewritten else ""

    def _keep_both(self, record: Record, facts: DecisionFacts) -> MakeCopy | None:
        """A conflict copy, if the log has the whole local version and the file's name is known."""
        ours = record.result
        if not (record.replaces_contents and ours.links) or self._outlook.only_empties(record):
            return None
        entry = self._entries.entry_of(record, facts)
        directory = None if entry is None else facts.inode(entry[0])
        if entry is None or directory is None or not directory.links:
            return None
        is_free = facts.entry(*entry) is None
        name = entry[1] if is_free else self._entries.free_name(record, entry, facts)
        mode = self._exposure.mode_of_copy(record, entry[0], facts)
        request = Create(entry[0], name, Kind.FILE, mode, ours.uid, ours.gid, 0, True, False)
        notices = self._entries.copy_notices(record, ours.inode, entry, name, facts)
        if is_free:
            cause = "another client has removed or renamed it; this is the local version"
            notices = (*notices, notice(ours.inode, Outcome.COPIED, cause, entry))
        return MakeCopy(request, entry, notices)

    # --- what has become of the first changes

    def refused(self, record: Record, error: TideError) -> None:
        """Record that the servers have refused a change, and thus its whole transaction."""
        self._refusals[record] += 1
        self._versions.outdate()
        if error.code not in RACES or self._refusals[record] >= REFUSALS_MAX:
            record.loss = error

    def applied(
        self,
        records: Sequence[Record],
        versions: Mapping[int, tuple[int, int]],
        decision: Send | Write | None,
    ) -> list[LostChange]:
        """``versions``: see ``Versions.applied``. Returns what the user must be told."""
        self._versions.applied(records, versions)
        if decision is not None:
            self._versions.outdate()
        if isinstance(decision, Write) and decision.appends:
            self._appends.merged(records[0])
        return self._entries.applied(records[0], decision) if isinstance(decision, Send) else []

    def copied(self, record: Record, decision: MakeCopy, copy: Attributes) -> None:
        ours = record.result
        self._versions.copied(ours.inode, copy)
        self._entries.named(record, decision.entry, decision.request.name, copy.inode, ours.inode)
        self._dependencies.copied(ours)
        # The original retains the replaced contents, also under its names in other directories.
        self._exposure.diverged([copy.inode], [decision.entry[0], ours.inode])

    def merge(self, record: Record, theirs: Attributes) -> None:
        """Call after the record has left the log."""
        self._entries.merged(record, theirs.inode)
        self._versions.merged(theirs)
        numbers = {record.created_inode: theirs.inode}
        self._log.renumber(numbers)
        self.renumbered(numbers)

    def dropped(self, record: Record, error: TideError | None) -> list[LostChange]:
        """Returns the notices of the conflict copies that stay because this change is lost."""
        if error is None:
            self._entries.settle(record.source)
            return []
        subjects = list(map(self._versions.number, record.subjects))
        directories = [directory.inode for directory in record.directories]
        if directories:
            self._exposure.misplaced(subjects, directories)
        else:
            self._exposure.diverged(subjects, subjects if record.changes_contents else ())
        self._dependencies.lost(record, error)
        return self._entries.lost(record)


def relied_on(record: Record, seen: Seen) -> list[Attributes]:
    """The versions of the inodes that the author of a change has relied on."""
    return [*record.subjects, *record.directories, *seen.inodes.values(), *record.opened]
