"""The states that the privacy gate (`merge/gate.py`) compares for a plan.

The views use local inode numbers. A remote directory that no local one stands for has its negated
remote number. If the guards of a subtree do not fit into a transaction, leases take their place
(`reintegration/watch.py`), or the subtree gets no more readers.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from ....fs.attributes import Attributes, Kind
from ....fs.ids import ROOT
from ....fs.replicated_limits import GUARDS_MAX
from ...merge.gate import UNKNOWN, PrivacyGate, View
from ...merge.permissions import Permissions
from ..tree.records import EntryKey, entries_of
from ..tree.tree import path_of
from .facts import Ask
from .working_copy import WorkingCopy

GUARDED_MAX = 1_000
"""The guards of one subtree. An exchange has two subtrees, besides its other guards."""
assert 2 * GUARDED_MAX < GUARDS_MAX
UNSEEN = "its remote contents or permissions differ"
UNLISTED = (
    "not all files in it were cached, so changes by other clients cannot be excluded"
    " (repeat the change on a connected mount)"
)
UNVERIFIED = (
    "the servers could not verify that no other client has changed the many files in it"
    " (repeat the change on a connected mount)"
)

Conceal = Callable[[int, Attributes], None]
"""Called for each inode that the log removes from a subtree which gets more readers."""


def gate_of(draft: WorkingCopy, conceal: Conceal) -> PrivacyGate:
    """The gate for all steps of a plan."""
    servers, author, expected, last = (
        _Remembered(view(draft), draft) for view in (_Servers, _Present, _Expected, _Last)
    )
    return PrivacyGate(servers, author, partial(_prepare, draft, conceal), (expected, last))


def moments_of_data(draft: WorkingCopy, file: int) -> list[int]:
    """That of the present change, and one for each view in which a file may have been written."""
    late = draft.tree.late
    if not late:
        return [draft.moment]
    stores = [draft.local.item(number).change for number in draft.log.trail(file).stores]
    spans = [(store.moment, store.last_moment) for store in stores]
    if (cached := draft.contents(file)) and cached.changed:
        spans.append((late.first_write(file), late.now))

    def names(inode: int) -> list[EntryKey]:
        return [*_names(draft, inode), *draft.tree.recorded_entries(inode)]

    return sorted({draft.moment}.union(*(late.moments(file, *span, names) for span in spans)))


class _Remembered(NamedTuple):
    """A view that examines a directory once, and not for each file below it."""

    view: View
    draft: WorkingCopy

    def permissions(self, inode: int) -> Permissions:
        return self._answer(self.view.permissions, inode)

    def directories(self, inode: int) -> Sequence[int] | None:
        return self._answer(self.view.directories, inode)

    def _answer[T](self, question: Callable[[int], T], inode: int) -> T:
        answers: dict[object, T] = self.draft.about_directories
        if (question, inode) in answers:
            return answers[question, inode]
        answer = question(inode)
        is_constant = inode > 0 and inode not in self.draft.tree.late  # in all moments
        if is_constant and self.draft.local.is_kind(inode, Kind.DIRECTORY):
            answers[question, inode] = answer
        return answer


class _Last(NamedTuple):
    """The local tree after all changes."""

    draft: WorkingCopy

    def permissions(self, inode: int) -> Permissions:
        return _before_updates(self.draft, inode) or self.draft.last_permissions(inode)

    def directories(self, inode: int) -> list[int] | None:
        tree = self.draft.tree
        return _directories(self.draft, inode, tree.names_of(inode), tree.entry)


class _Present(NamedTuple):
    """The local tree before the remaining changes."""

    draft: WorkingCopy

    def permissions(self, inode: int) -> Permissions:
        draft = self.draft
        if before := _before_updates(draft, inode):
            return before
        # The log omits the changes of the permissions of an inode that it removes.
        if draft.local.is_linked(inode) and not draft.ours.will_set_permissions(inode):
            return draft.last_permissions(inode)
        base, now = draft.base_permissions(inode), draft.remote(inode)
        return base if now is None or draft.permissions(now) == base else UNKNOWN

    def directories(self, inode: int) -> list[int] | None:
        return _directories(self.draft, inode, _names(self.draft, inode), self.draft.ours.entry)


class _Servers(NamedTuple):
    """The remote tree after the steps so far. An inode that it lacks is copied when needed."""

    draft: WorkingCopy

    def _now(self, inode: int) -> Attributes | None:
        now = self.draft.remote(inode) if inode > 0 else self.draft.attributes(-inode)
        if now is not None:  # attributes are read before names, so a later move breaks the guard
            self.draft.guards.add(now)
        return now

    def permissions(self, inode: int) -> Permissions:
        if now := self._now(inode):
            return self.draft.permissions(now)
        if inode < 0:
            return UNKNOWN
        if self.draft.local.is_kind(inode, Kind.FILE):
            return _Present(self.draft).permissions(inode)
        return self.draft.last_permissions(inode)

    def directories(self, inode: int) -> list[int] | None:
        draft = self.draft
        local = _Present(self.draft).directories(inode) if inode > 0 else None
        if (now := self._now(inode)) is None or now.inode == ROOT or local == []:
            return local if now is None else []
        count = 1 if now.kind is Kind.DIRECTORY else now.links
        if local and len(shared := self.shared(inode)) >= count:
            return [entry[0] for entry in shared]
        found = [entry[0] for entry, one in draft.progress.entries.items() if one == now.inode]
        if len(found) < count:
            likely = draft.number(local[0]) if local else 0
            question = Ask.PARENTS, now.inode, 0 if likely in draft.progress.created else likely
            if not (listed := draft.facts.ask(question, list[int]())):
                return None
            found += listed
        return [self._key(number) for number in found]

    def shared(self, inode: int) -> list[EntryKey]:
        return [entry for entry in _names(self.draft, inode) if self.draft.is_at(inode, entry)]

    def _key(self, number: int) -> int:
        draft = self.draft
        bound = (inode for inode, remote in draft.progress.numbers.items() if remote == number)
        inode = next(bound, 0) or draft.to_local(number)
        return inode if draft.number(inode) == number and draft.tree.inode(inode) else -number


class _Expected(NamedTuple):
    """The remote tree after all changes, unless further ones conflict."""

    draft: WorkingCopy

    def permissions(self, inode: int) -> Permissions:
        theirs = _Servers(self.draft).permissions(inode)
        is_ours = inode > 0 and theirs == _Present(self.draft).permissions(inode)
        return self.draft.last_permissions(inode) if is_ours else theirs

    def directories(self, inode: int) -> list[int] | None:
        draft = self.draft
        theirs = _Servers(self.draft).directories(inode)
        if inode < 0 or theirs is None:
            return theirs
        if not (draft.ours.pending(inode) or _replaced_names(draft, inode)):
            return theirs
        last = _Last(draft).directories(inode) or []
        if draft.remote(inode) is None:
            return last
        if last == _Present(draft).directories(inode):
            return theirs
        shared = _Servers(draft).shared(inode)
        lasting = set(draft.tree.names_of(inode))
        if lasting and lasting <= set(draft.ours.entries(inode)) - set(shared):
            return theirs  # the servers lack the names that are to stay, and so retain another
        left = {entry[0] for entry in shared}
        return [*last, *(directory for directory in theirs if directory not in left)]


def _names(draft: WorkingCopy, inode: int) -> list[EntryKey]:
    """The local names of an inode before the remaining changes."""
    return [*dict.fromkeys((*draft.ours.entries(inode), *_replaced_names(draft, inode)))]


def _replaced_names(draft: WorkingCopy, inode: int) -> list[EntryKey]:
    """Those that a remaining rename gives to another inode."""
    replaced = draft.log.trail(inode).replaced.values()
    return [entry for entry in replaced if draft.ours.occupant(entry) == inode]


def _before_updates(draft: WorkingCopy, inode: int) -> Permissions | None:
    """The permissions that the author saw, if the tree has learned others since."""
    return draft.tree.late.permissions_at(inode, draft.moment)


def _directories(
    draft: WorkingCopy, inode: int, names: list[EntryKey], former: Callable[[int], EntryKey | None]
) -> list[int] | None:
    """The cached directories in which the author saw an inode. None: they have been evicted."""
    seen = list(draft.tree.late.names_at(inode, draft.moment, names))
    entries: Sequence[EntryKey | None] = [*(seen or names)] or [former(inode)]
    cached = [entry[0] for entry in entries if entry and draft.tree.inode(entry[0])]
    return cached if cached or seen == names else None


def _has_conflict(draft: WorkingCopy, inode: int) -> bool:
    entries = draft.ours.entries(inode)
    paths = {draft.tree.path(inode), *(path_of(draft.tree, entry) for entry in entries)}
    planned = (
        listed.conflict for outcome in draft.outcomes for listed in outcome.effects.conflicts
    )
    return any(draft.local.is_conflicted(path, draft.change) for path in paths) or any(
        not paths.isdisjoint(conflict.paths_affected) for conflict in planned
    )


def _prepare(draft: WorkingCopy, conceal: Conceal, top: int) -> str:
    """Fence a subtree that is to get more readers, or return why it must not get them."""
    inodes = _subtree(draft, top)
    remote = {inode: now for inode in inodes if (now := draft.remote(inode))}
    author = _Present(draft)
    if _has_conflict(draft, top) or any(
        draft.is_changed(inode)
        or draft.tree.late.has_other_contents(inode, draft.moment)
        or (inode != top and draft.permissions(now).exceeds(author.permissions(inode)))
        for inode, now in remote.items()
    ):
        return UNSEEN
    numbers = {now.inode for now in remote.values()}
    if any(
        _has_unseen_entries(draft, inode, numbers)
        for inode, now in remote.items()
        if now.kind is Kind.DIRECTORY and (inode == top or draft.permissions(now).readers)
    ):
        return UNLISTED
    existing = [now for now in remote.values() if now.inode not in draft.progress.created]
    if len(existing) > GUARDED_MAX and not draft.may_watch:
        return UNVERIFIED
    for now in existing:
        if len(existing) > GUARDED_MAX:
            draft.guards.watch(draft.change, now)
        else:
            draft.guards.add(now, contents=True)
    for inode, now in remote.items():
        if not draft.local.is_linked(inode):
            conceal(inode, now)
    return ""


def _has_unseen_entries(draft: WorkingCopy, directory: int, cached: set[int]) -> bool:
    """Whether a remote directory has an inode that was not cached at the present change. No version
    then shows whether another client has written it since. ``cached``: remote numbers."""
    if draft.tree.late.was_listed_after(directory, draft.moment):
        return True
    entries = {(directory, name) for name, _ in draft.tree.names(directory)}
    for number in draft.log.trail(directory).entries:
        logged = entries_of(draft.local.item(number).request)
        entries.update(entry for entry in logged if entry[0] == directory)
    seen = {
        draft.remote_name(entry)
        for entry in sorted(entries)
        if (found := draft.lookup(entry)) and found.inode in cached
    }
    return len(seen) < draft.existing(directory).size


def _subtree(draft: WorkingCopy, top: int) -> list[int]:
    """An inode and the cached inodes below it, including those that the log takes out of it."""
    inodes = [top]
    found = {top}
    for inode in inodes:
        if draft.local.is_kind(inode, Kind.DIRECTORY):
            changes = [draft.local.item(number).change for number in draft.log.trail(inode).entries]
            below = {child for _, child in draft.tree.names(inode)}
            below.update(child for change in changes for child in (change.target, change.displaced))
            inodes += sorted(child for child in below - found if draft.tree.inode(child))
            found |= below
    return inodes
