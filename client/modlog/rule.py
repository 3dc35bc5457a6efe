"""The rule for buffered changes after a lost lease, a lost lock or lack of space. Pure.

`docs/design/outages.md` states the rule. The changes are decided in the order of the log. A change
that nothing has touched `is_plain`, and is sent as it was made, in a batch. For any other change,
`decide` returns what to do instead.

A decision depends only on the inodes and the entries that the change names, on the private
directories above them, and on the contents of a directory that the change opens. That is why a
conflict costs an unrelated program nothing. The caller makes each loss durable before it applies
the next change, so no change has to be withheld for the sake of an unrelated one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import chain, count
from typing import Any

from msgspec.structs import replace

from ...fs import acl
from ...fs.attributes import Attributes, Kind
from ...fs.errors import Code, TideError
from ...fs.messages.meta import (
    Change,
    Create,
    Link,
    MakeDirectory,
    Publish,
    RemoveXattr,
    Rename,
    RenameFlags,
    SetAttributes,
    SetXattr,
)
from ..cache.dentries import path_in
from ..conflict_names import conflict_date, conflict_name
from ..private_directories import Enclosing, has_escaped, loses_protection
from ..salvage import LostChange, Outcome, quoted
from .decisions import Decision, DecisionFacts, Detach, Drop, MakeCopy, Merge, Send, Write
from .enclosures import Enclosures
from .late_appends import LateAppends
from .log import EntryKey, Record, WriteBackLog
from .outlook import Outlook
from .readers import (
    OTHERS,
    has_more_readers,
    may_merge,
    merged_permissions,
    mode_of_copy,
    permissions_of,
    protection_of,
    protections_above,
    sets_permissions,
)
from .versions import Versions, revision

RACES = frozenset({Code.EXISTS, Code.NO_ENTRY, Code.STALE_HANDLE, Code.STALE_VERSION})
"""The refusals that another look at the servers can explain."""
REFUSALS_MAX = 8
"""A change is lost after this many, so that a busy client cannot delay the log for ever."""

CHANGED = "another client has changed it meanwhile"
REMOVED = "another client has removed it meanwhile"
UNMERGED = f"{CHANGED}, and only appended lines of text merge"
OPENED = "another client has given it more readers meanwhile"


class Rule:
    """The decisions of one replay."""

    def __init__(self, log: WriteBackLog, host: str, enclosures: Enclosures) -> None:
        """``host``: the name of this machine, for conflict copies."""
        self._enclosures = enclosures
        self.versions = Versions(chain.from_iterable(map(self._seen_by, log)), log.is_new)
        self.disputed: set[EntryKey] = set()
        """The entries that are not as this mount has made them."""
        self.damaged: dict[int, TideError] = {}
        """The inodes that a lost change has left unfit for their later changes."""
        self.copies: dict[int, int] = {}
        """The conflict copies that stand for files of the log."""
        self.merged: dict[int, int] = {}
        """The directories of other clients that have replaced new ones."""
        self._log = log
        self._host = host
        self._outlook = Outlook(log)
        self._appends = LateAppends()
        self._conflict_names: dict[EntryKey, bytes] = {}
        """The disputed entries whose inode has another name on the servers."""
        self._unlisted: dict[EntryKey, LostChange] = {}
        """The notices of the conflict copies that a later change is expected to take away."""
        self._spared: dict[EntryKey, int] = {}
        """The files of other clients that stay under entries which the log has overwritten."""
        self._uncreated: set[int] = set()
        self._unlinked: dict[int, TideError] = {}
        """The files that lack a name: a link is lost, or a conflict copy has only one of them."""
        self._void_links: dict[int, set[EntryKey]] = {}
        """By file, the names of its links that are lost for another cause than a conflict. A
        conflict copy must not take one, or the link of a crashed process would take effect."""
        self._limited: set[int] = set()
        """The inodes that must not get more readers."""
        self._refusals: Counter[Record] = Counter()

    def renumbered(self) -> None:
        """Call after the log has given inodes other numbers."""
        self._outlook = Outlook(self._log)

    def inodes_of(self, record: Record) -> list[int]:
        """The inodes on whose versions the decision about a change depends."""
        return [self._number(before) for before in self._seen_by(record)]

    def _seen_by(self, record: Record) -> list[Attributes]:
        named = [*record.subjects, *record.directories]
        return [*named, *self._enclosures.after[record], *record.opened]

    # --- decisions that need no further facts

    def loss(self, record: Record) -> TideError | None:
        """Why a change cannot be applied, whatever the servers have."""
        if record.loss is not None:
            return record.loss
        for inode in self.inodes_of(record) if self.versions.moved else ():
            if inode in self.versions.moved:
                return self.versions.moved[inode]
        cause = self._lacks(record) or self._replacement_lacks(record)
        if cause is None:
            return None
        state = "waits for space" if cause.code is Code.NO_SPACE else "is lost"
        return TideError(cause.code, f"it depends on another change, which {state}")

    def _lacks(self, record: Record) -> TideError | None:
        """The error of an earlier change of the same inode, or of the creation of a directory."""
        inode = record.after[0].inode
        for needed in (inode, *(directory.inode for directory in record.directories)):
            if needed in self._uncreated:
                return self.damaged[needed]
        gone = record.subjects[-1] if record.deletes_in else None
        if gone is not None and gone.links > 1 and gone.inode in self._unlinked:
            return self._unlinked[gone.inode]  # ``ln a b; rm a`` would remove the last name
        if record.restricts:  # other data may rely on it
            return None
        is_named = isinstance(record.request, Rename | Link)
        return self.damaged.get(inode) or (self._log.parked.get(inode) if is_named else None)

    def _replacement_lacks(self, record: Record) -> TideError | None:
        """The same for a file that is to take the name which this change frees. Otherwise
        ``mv a a.bak; mv a.new a`` would leave no ``a``."""
        if record.source is None or not (self.damaged or self._log.parked):
            return None
        following = self._outlook.next_use(record, record.source)
        if following is None or not isinstance(following.request, Rename | Link):
            return None
        inode = following.after[0].inode
        return self.damaged.get(inode) or self._log.parked.get(inode)

    def is_plain(self, record: Record) -> bool:
        """Whether a change may be sent as it was made, provided that the earlier ones are."""
        if record in self._refusals or self.loss(record) or record.detached is not None:
            return False
        if not self.disputed.isdisjoint((record.source, record.target)):
            return False
        if any(
            self._is_removed(directory) or self._is_opened(directory)
            for directory in record.directories
        ):
            return False
        if any(
            subject.inode in self.copies or self._is_removed(subject) for subject in record.subjects
        ):
            return False
        if self._may_have_escaped(record) or self._may_inherit(record):
            return False
        return record.before is None or not self._conflicts(record, record.before)

    def _conflicts(self, record: Record, before: Attributes) -> bool:
        """Whether a change of an existing inode concerns the work of another client."""
        inode, versions = before.inode, self.versions
        if record.changes_contents:
            return inode in versions.rewritten or self._is_opened(before)
        if isinstance(record.request, SetAttributes):
            changed = versions.revised, versions.rewritten, self._limited
            return any(inode in inodes for inodes in changed) or self._opens_their_work(record)
        if isinstance(record.request, SetXattr | RemoveXattr):
            return self._is_changed(before) or (record.changes_acl and self._is_withheld(before))
        is_unseen = bool(record.deletes_in) and self._is_changed(record.subjects[-1])
        return is_unseen or self._moves_their_data(record)

    def _may_inherit(self, record: Record) -> Attributes | None:
        """The directory of a new inode whose author has stated its ACLs, if another client may have
        changed what the inode inherits."""
        if not record.has_own_acl or record.after[1].inode not in self.versions.revised:
            return None
        now = self._now(record.after[1])
        return now if now is not None and now.has_xattrs else None

    def _is_withheld(self, before: Attributes) -> bool:
        """Whether a file must get no more readers, or is not as its author has made it."""
        return self._number(before) in self._limited or before.inode in self.damaged

    def _number(self, before: Attributes) -> int:
        return self.copies.get(before.inode, before.inode)

    def _now(self, before: Attributes) -> Attributes | None:
        return self.versions.latest(self._number(before), before)

    def _is_removed(self, before: Attributes) -> bool:
        now = self._now(before)
        is_revised = self._number(before) in self.versions.revised
        return now is None or (is_revised and before.links > 0 and not now.links)

    def _is_opened(self, before: Attributes) -> bool:
        now = self._now(before)
        is_revised = self._number(before) in self.versions.revised
        return is_revised and now is not None and has_more_readers(now, before)

    def _is_changed(self, before: Attributes) -> bool:
        """Whether a removal would destroy something that its caller did not see. The servers
        themselves refuse to remove a directory with entries."""
        inode = self._number(before)
        is_rewritten = before.kind is not Kind.DIRECTORY and inode in self.versions.rewritten
        return is_rewritten or inode in self.versions.revised

    def _opens_their_work(self, record: Record) -> bool:
        """Whether a change gives readers to a subtree in which another client has worked."""
        revised, rewritten = self.versions.revised, self.versions.rewritten
        return any(below.inode in revised or below.inode in rewritten for below in record.opened)

    def _moves_their_data(self, record: Record) -> bool:
        """Whether a change would show the data of another client in another directory."""
        if record.before is None or not record.crosses_directories:
            return False
        return self._number(record.before) in self.versions.rewritten

    def _may_have_escaped(self, record: Record) -> bool:
        """Whether another client has changed a private directory above a change, or anything that
        it may have moved out of one."""
        enclosure = self._enclosures.after[record]
        if not enclosure or (record.source is not None and record.target is None):
            return False
        movable = [*enclosure[:-1], *(record.subjects if record.target is None else ())]
        is_moved = any(self._number(attributes) in self.versions.revised for attributes in movable)
        return is_moved or self._is_opened(enclosure[-1])

    def _has_escaped(self, record: Record, file: Attributes, facts: DecisionFacts) -> bool:
        """Whether the inode of a change, with the permissions of ``file``, has readers whom its
        enclosure excluded."""
        if not self._may_have_escaped(record):
            return False
        enclosure, inode = self._enclosures.after[record], self._number(record.after[0])
        home = self.merged.get(enclosure[0].inode, enclosure[0].inode)
        directories: list[int] | None = [home]
        if record.target is None and inode in self.versions.revised:
            entry = self._entry_of(record, facts)
            found = None if entry is None else facts.entry(*self._on_servers(entry))
            if found is None or found.inode != inode or found.links > record.after[0].links:
                directories = facts.directories_of(inode)
        return directories is None or any(
            self._escapes_in(directory, record, file, facts) for directory in directories
        )

    def _escapes_in(
        self, directory: int, record: Record, file: Attributes, facts: DecisionFacts
    ) -> bool:
        """The same for one of its names, which is in this directory."""
        path, seen = protections_above(directory, facts), self._enclosures.after[record]
        enclosure = (Enclosing(protection_of(above), path.get(above.inode)) for above in seen)
        return has_escaped(enclosure, [protection_of(file), *path.values()])

    def _exposes(self, record: Record, facts: DecisionFacts) -> bool:
        now = self._now(record.after[0])
        if now is None or not self._moves_their_data(record):
            return False
        if not record.old_directory:  # it is unknown
            return True
        old_path = protections_above(record.old_directory, facts)
        new_path = protections_above(record.directories[-1].inode, facts)
        left = (above for inode, above in old_path.items() if inode not in new_path)
        return loses_protection(left, [protection_of(now), *new_path.values()])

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
            if self._is_removed(record.before):
                return _conflict(REMOVED)
            request = replace(request, inode=self._number(record.before))
        return self._give_name(record, request, facts)

    def _on_servers(self, entry: EntryKey) -> EntryKey:
        return entry[0], self._conflict_names.get(entry, entry[1])

    def _take_name(
        self, record: Record, request: Change[Any], source: EntryKey, facts: DecisionFacts
    ) -> Decision:
        """A removal or a rename."""
        before = record.subjects[0]
        parent, name = self._on_servers(source)
        found, request = facts.entry(parent, name), replace(request, name=name)
        is_rename = isinstance(request, Rename)
        if found is None and self._is_removed(before) and not is_rename:
            return Drop()
        if found is None or found.inode != self._number(before):
            return _conflict("another client has removed, replaced or renamed it meanwhile")
        if is_rename:
            return self._give_name(record, request, facts)
        return _conflict(CHANGED) if self._is_changed(before) else Send((request,), found.inode)

    def _give_name(self, record: Record, request: Change[Any], facts: DecisionFacts) -> Decision:
        """A creation, a link or a rename."""
        target, directory = record.target, record.directories[-1]
        assert target is not None
        if self._is_removed(directory):
            return _conflict("another client has removed its directory meanwhile")
        if self._exposes(record, facts):
            return _conflict(f"{CHANGED}, and the new directory has more readers")
        name = self._on_servers(target)[1] if record.deletes_in else target[1]
        found, replaces = facts.entry(target[0], name), False
        if found is not None and record.deletes_in:
            displaced = record.subjects[-1]
            replaces = found.inode == self._number(displaced) and not self._is_changed(displaced)
        if found is not None and not replaces:
            if isinstance(request, MakeDirectory) and self._may_merge(record, found, facts):
                cause = "another client has created this directory too; it has the entries of both"
                return Merge(found, (_notice(found.inode, Outcome.MERGED, cause, target),))
            name = self._free_name(record, target, facts)
        if isinstance(request, Rename):
            flags = RenameFlags.NONE if replaces else RenameFlags.NOREPLACE
            request = replace(request, new_name=name, flags=flags)
        else:
            request = replace(request, name=name)
        inode = self._number(record.after[0])
        send = Send((request,), inode, name, self._copy_notices(record, inode, target, name, facts))
        is_opened = self._is_opened(directory) or self._has_escaped(record, record.after[0], facts)
        if not is_opened and (revised := self._may_inherit(record)):
            is_opened = facts.xattr(revised, acl.DEFAULT) is not None
        return self._concealed(record, send) if is_opened else send

    def _may_merge(self, record: Record, theirs: Attributes, facts: DecisionFacts) -> bool:
        """A directory that the log later removes or renames is never merged, because it may be a
        lock or a temporary directory of both machines."""
        made, target = record.after[0], record.target
        assert target is not None
        if self._outlook.next_use(record, target) or self._log.relies_on(theirs.inode):
            return False
        ours = [made, *(later.after[0] for later in self._outlook.after(record, made.inode))]
        return may_merge(ours, theirs, self._now(record.after[1]) or record.after[1], facts)

    def _free_name(self, record: Record, entry: EntryKey, facts: DecisionFacts) -> bytes:
        parent, name = entry
        is_ref = any(
            part.endswith(b".git") for part in path_in(facts.places(frozenset()), parent, 0)[1]
        )
        date = conflict_date(record.time_ns, is_ref=is_ref)
        names = (conflict_name(name, self._host, date, at, is_ref=is_ref) for at in count(1))
        return next(free for free in names if facts.entry(parent, free) is None)

    def _copy_notices(
        self, record: Record, inode: int, entry: EntryKey, name: bytes, facts: DecisionFacts
    ) -> tuple[LostChange, ...]:
        """The conflict copies that stay if an inode gets ``name`` in place of ``entry``. A copy
        does not stay if the log frees its entry again, as that of a temporary file."""
        notices = self._passed_over(entry, name, facts)
        if name == entry[1] or self._outlook.next_use(record, entry):
            return notices
        return (*notices, _copy_notice(inode, entry, name))

    def _passed_over(
        self, entry: EntryKey, name: bytes, facts: DecisionFacts
    ) -> tuple[LostChange, ...]:
        """The notice of an unlisted copy, if its entry passes to another name on the servers. The
        later changes of the entry then act on that name, so none takes the copy away."""
        copy = self._on_servers(entry)
        if entry not in self._unlisted or copy[1] == name or facts.entry(*copy) is None:
            return ()
        return (self._unlisted[entry],)

    def _concealed(self, record: Record, send: Send) -> Send:
        """Make an inode private that enters a directory with more readers than its author saw."""
        now, (request,) = self._now(record.after[0]), send.requests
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
        notice = _notice(send.inode, Outcome.RESTRICTED, cause, entry)
        return send._replace(requests=requests, notices=(*send.notices, notice))

    def _set_attributes(
        self, record: Record, request: SetAttributes, facts: DecisionFacts
    ) -> Decision:
        before, versions = record.subjects[0], self.versions
        inode, now = self._number(before), self._now(before)
        if now is None:
            return Drop()
        is_revised, is_rewritten = inode in versions.revised, inode in versions.rewritten
        request = replace(request, inode=inode)
        if is_rewritten or (is_revised and now.mtime_ns != before.mtime_ns):
            request = replace(request, mtime_ns=None, mtime_now=False)  # it dates the other change
        if not sets_permissions(request):
            return Send((request,))
        if is_revised and (now.has_xattrs or permissions_of(now) != permissions_of(before)):
            self._limited.add(inode)
        is_limited = is_rewritten or inode in self._limited or self._opens_their_work(record)
        is_limited = is_limited or self._has_escaped(record, record.after[0], facts)
        merged = merged_permissions(request, before, now, is_limited=is_limited)
        if merged == request:
            return Send((request,))
        mode = now.mode if merged.mode is None else merged.mode
        cause = f"{CHANGED}, so it has mode {mode:o} and no readers that either side has excluded"
        notice = _notice(inode, Outcome.RESTRICTED, cause, None)
        return Send((merged,), notices=(notice._replace(arguments=record.arguments),))

    def _change_xattr(
        self, record: Record, request: SetXattr | RemoveXattr, facts: DecisionFacts
    ) -> Decision:
        """An ACL may both add and remove readers. If it cannot apply, only the owner has access."""
        before = record.subjects[0]
        inode, now = self._number(before), self._now(before)
        if now is None:
            return Drop()
        is_escaped = self._has_escaped(record, record.after[0], facts)
        if not (is_escaped or self._conflicts(record, before)):
            return Send((replace(request, inode=inode),))
        if not record.changes_acl:
            return _conflict(CHANGED)
        self._limited.add(inode)
        cause = "its new ACL could give readers to data that was not meant for them, so only its"
        notice = _notice(inode, Outcome.RESTRICTED, f"{cause} owner has access", None)
        private = SetAttributes(inode, mode=now.mode & ~OTHERS)
        return Send((private,), notices=(notice._replace(arguments=record.arguments),))

    def _change_contents(self, record: Record, facts: DecisionFacts) -> Decision | None:
        before, request = record.subjects[0], record.request
        inode = self._number(before)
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
            return self._keep_both(record, facts) or _conflict(obstacle)
        return Write(self._number(record.subjects[0]), appends=False)

    def _append(self, record: Record, facts: DecisionFacts) -> Decision:
        """An append to a file whose contents another client has changed."""
        before = record.subjects[0]
        later, now = self._outlook.after(record, before.inode), self._now(before) or before
        if self._appends.may_follow(record, later, now, facts):
            return Write(self._number(before), appends=True)
        return self._keep_both(record, facts) or _conflict(UNMERGED)

    def _obstacle_to_writes(self, record: Record, facts: DecisionFacts) -> str:
        before = record.subjects[0]
        if self._is_removed(before):
            return REMOVED
        if self._is_opened(before) or self._has_escaped(record, self._now(before) or before, facts):
            return OPENED
        return CHANGED if self._number(before) in self.versions.rewritten else ""

    def _keep_both(self, record: Record, facts: DecisionFacts) -> MakeCopy | None:
        """A conflict copy, if the log has the whole local version and the file's name is known."""
        ours = record.after[0]
        if not (record.replaces_contents and ours.links) or self._only_empties(record):
            return None
        entry = self._entry_of(record, facts)
        directory = None if entry is None else facts.inode(entry[0])
        if entry is None or directory is None or not directory.links:
            return None
        is_free = facts.entry(*entry) is None
        name = entry[1] if is_free else self._free_name(record, entry, facts)
        mode = mode_of_copy(ours, directory)
        if self._escapes_in(entry[0], record, ours, facts):
            mode &= ~OTHERS
        request = Create(entry[0], name, Kind.FILE, mode, ours.uid, ours.gid, 0, True, False)
        notices = self._copy_notices(record, ours.inode, entry, name, facts)
        if is_free:
            cause = "another client has removed or renamed it; this is the local version"
            notices = (*notices, _notice(ours.inode, Outcome.COPIED, cause, entry))
        return MakeCopy(request, entry, notices)

    def _only_empties(self, record: Record) -> bool:
        """Whether a change empties a file that is at most appended to afterwards, as logrotate(8)
        does with ``copytruncate``. The appends belong in the shared file, not in a copy."""
        if record.after[0].size:
            return False
        following = self._outlook.next_write(record)
        return following is None or following.is_append

    def _entry_of(self, record: Record, facts: DecisionFacts) -> EntryKey | None:
        before = record.subjects[0]
        void = self._void_links.get(before.inode, ())
        entry = self._outlook.entry_of(record, facts.places, void)
        if entry is None:
            return None
        entry = self.merged.get(entry[0], entry[0]), entry[1]
        inode = self._number(before)
        if inode in self.versions.revised:
            return entry
        found = facts.entry(*self._on_servers(entry))
        if found is not None and found.inode == inode:
            return entry
        # Either the cache has an outdated name, or the file has lost it since it was observed.
        now, observed = facts.inode(inode), self._now(before)
        is_revised = now is None or observed is None or revision(now) != revision(observed)
        return entry if is_revised else None

    # --- what has become of the first changes

    def refused(self, record: Record, error: TideError) -> None:
        """Record that the servers have refused a change, and thus its whole transaction."""
        self._refusals[record] += 1
        self.versions.outdate()
        if error.code not in RACES or self._refusals[record] >= REFUSALS_MAX:
            record.loss = error

    def applied(
        self,
        records: Sequence[Record],
        versions: Mapping[int, tuple[int, int]],
        decision: Send | Write | None,
    ) -> list[LostChange]:
        """``versions``: see ``Versions.applied``. Returns what the user must be told."""
        self.versions.applied(records, versions)
        if decision is not None:
            self.versions.outdate()
        if isinstance(decision, Write) and decision.appends:
            self._appends.merged(records[0])
        if not isinstance(decision, Send):
            return []
        record, notices = records[0], list(decision.notices)
        if record.source in self._spared:
            error = TideError(Code.STALE_VERSION, f"{CHANGED}, so that version keeps the name")
            spared = self._spared[record.source]
            notices.append(LostChange(spared, "unlink", error, entry=record.source))
        self._settle(record.source)
        if record.target is not None:
            replaced = record.subjects[-1].inode if record.deletes_in else 0
            self._name(record, record.target, decision.name, decision.inode, replaced)
        return notices

    def copied(self, record: Record, decision: MakeCopy, copy: Attributes) -> None:
        inode = record.after[0].inode
        self.copies[inode] = copy.inode
        self.versions.adopt(copy, is_foreign=False)
        self._name(record, decision.entry, decision.request.name, copy.inode, inode)
        if record.after[0].links > 1:
            self._unlinked[inode] = TideError(Code.STALE_VERSION, CHANGED)
        if copy.mode != record.after[0].mode:
            self._limited.add(copy.inode)

    def merge(self, record: Record, theirs: Attributes) -> None:
        """Call after the record has left the log."""
        assert record.target is not None
        self.merged[record.created_inode] = theirs.inode
        self.disputed.add(record.target)
        self._limited.add(theirs.inode)
        self.versions.adopt(theirs, is_foreign=True)
        self._log.renumber({record.created_inode: theirs.inode})
        self.renumbered()

    def dropped(self, record: Record, error: TideError | None) -> list[LostChange]:
        """Returns the notices of the conflict copies that stay because this change is lost."""
        if error is None:
            self._settle(record.source)
            return []
        entries = list(filter(None, (record.source, record.target)))
        self.disputed.update(entries)
        self._note_damage(record, error)
        return [self._unlisted.pop(entry) for entry in entries if entry in self._unlisted]

    def _note_damage(self, record: Record, error: TideError) -> None:
        inode = record.after[0].inode
        if record.changes_contents or record.source is not None:  # its data stays in the enclosure
            self._limited.update(directory.inode for directory in self._enclosures.before[record])
        if record.deletes_in:
            self._limited.update(directory.inode for directory in self._enclosures.after[record])
        if record.before is None:
            self._uncreated.add(inode)
        if isinstance(record.request, Link):
            self._unlinked[inode] = error
            if record.loss is not None and record.target is not None:
                self._void_links.setdefault(inode, set()).add(record.target)
        if record.changes_acl:  # a later chmod would enable the entries that it was to remove
            self._limited.add(self._number(record.after[0]))
            is_unfit = True
        elif record.changes_contents:
            is_unfit = error.code is not Code.STALE_VERSION or not self._only_empties(record)
        else:  # later data could be read in the old directory
            is_unfit = record.before is None or (
                isinstance(record.request, Rename) and record.crosses_directories
            )
        if is_unfit:
            self.damaged.setdefault(inode, error)
        for after in (record.after[0], *record.after[3:]):
            if not after.links:  # later data was meant for a file without a name
                self.damaged.setdefault(after.inode, error)

    def _name(self, record: Record, entry: EntryKey, name: bytes, inode: int, old: int) -> None:
        """Record the name that an inode has got. ``old``: the inode that it was to replace."""
        old = self._spared.get(entry, old)
        self._settle(entry)
        if name != entry[1]:
            self._conflict_names[entry] = name
            self.disputed.add(entry)
            if self._outlook.next_use(record, entry):
                self._unlisted[entry] = _copy_notice(inode, entry, name)
            if old:
                self._spared[entry] = old

    def _settle(self, entry: EntryKey | None) -> None:
        if entry is not None:
            for table in (self._conflict_names, self._unlisted, self._spared):
                table.pop(entry, None)
            self.disputed.discard(entry)


def _copy_notice(inode: int, entry: EntryKey, name: bytes) -> LostChange:
    cause = f"{quoted(entry[1])} has the version of another client; this is the local version"
    return _notice(inode, Outcome.COPIED, cause, (entry[0], name))


def _conflict(detail: str) -> Drop:
    return Drop(TideError(Code.STALE_VERSION, detail))


def _notice(inode: int, outcome: Outcome, cause: str, entry: EntryKey | None) -> LostChange:
    error = TideError(Code.STALE_VERSION, cause)
    return LostChange(inode, outcome.label, error, entry=entry, outcome=outcome)
