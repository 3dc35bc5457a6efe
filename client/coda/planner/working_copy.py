"""The planner's working copy: the remote state and the bases, as the steps so far leave them.

``WorkingCopy`` reads ``Facts``, and produces a ``PlannedOutcome`` for each change. Its arguments
are local inode numbers and entries. Remote inodes are passed as their attributes.
"""

from collections.abc import Callable, Iterable, Iterator
from copy import copy
from dataclasses import dataclass, field, fields
from functools import partial
from typing import Any, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from ....fs import acl
from ....fs.attributes import Attributes, Kind, was_only_invalidated
from ....fs.messages.meta import (
    Change,
)
from ....fs.messages.modlog import Ancestor, Guard
from ...merge.permissions import Permissions
from ..disconnected.conflicts import Conflict, RemoteEntry
from ..disconnected.inode_numbers import InodeNumbers
from ..tree.records import Base, EntryKey, entries_of
from ..tree.tree import DEPTH_MAX, NO_VERSION
from .facts import Ask, Facts
from .units import Item, LocalState


class Step(NamedTuple):
    """One request, with remote inode numbers, for the logged change ``change``.

    ``inode``, ``ancestors``: see ``BatchedChange``. ``source``: the local file whose data a Publish
    sends. ``appended_from``: only the data from this offset on is sent, behind the remote data.
    """

    change: int
    time_ns: int
    request: Change[Any]
    inode: int = 0
    source: int = 0
    appended_from: int | None = None
    ancestors: tuple[Ancestor, ...] = ()


class Listed(msgspec.Struct, array_like=True, frozen=True):
    """A new conflict. ``ancestor``: the base whose contents it refers to. ``retained``: the local
    file whose data moves to the quarantine."""

    conflict: Conflict
    ancestor: Attributes | None = None
    retained: int = 0


class Effects(msgspec.Struct, array_like=True):
    """Updates of the journal, by local inode numbers. They are stored before the steps are sent."""

    changes: list[int] = []
    """The changes that leave the log."""
    numbers: list[tuple[int, int]] = []
    """New remote numbers; 0: the local inode no longer stands for a remote one."""
    names: list[tuple[int, bytes, bytes]] = []
    """See ``OfflineLog.renamed``."""
    bases: list[tuple[Base, bool]] = []
    """New bases, each with whether it has the remote permissions."""
    conflicts: list[Listed] = []
    moved_copies: list[tuple[RemoteEntry, RemoteEntry | None, str]] = []
    """See ``Conflicts.moved``."""
    diverged: list[int] = []
    """The directories whose remote entries differ from the local ones."""
    forked: list[tuple[int, bytes]] = []
    """The entries of a file set that now has a conflict name."""
    refused_entries: list[tuple[int, int, bytes]] = []
    """See ``EntryEditor.set_former_entry``."""


class PlannedOutcome(NamedTuple):
    """What becomes of one logged change. ``unit``: the position of its unit in the plan."""

    unit: int
    steps: list[Step]
    effects: Effects


Xattrs = dict[bytes, bytes]
FIRST_VERSION = 1
"""The ``change`` and the data version of a new inode."""


class Contents(Protocol):
    """The local data of a file: see ``Container``."""

    size: int
    version: int
    changed: bool
    is_append: bool
    mtime_ns: int | None
    written_ns: int | None


@dataclass
class PlannedEffects:
    """What a plan has changed. A prediction passes it to the plan of the next changes."""

    next_inode: int
    done: set[int] = field(default_factory=set)
    numbers: dict[int, int] = field(default_factory=dict)
    names: dict[EntryKey, bytes] = field(default_factory=dict)
    bases: dict[int, Base] = field(default_factory=dict)
    # by remote numbers
    inodes: dict[int, Attributes] = field(default_factory=dict)
    xattrs: dict[int, Xattrs] = field(default_factory=dict)
    entries: dict[EntryKey, int] = field(default_factory=dict)
    created: dict[int, int] = field(default_factory=dict)
    """The new inodes, each with its directory."""

    def copy(self) -> PlannedEffects:
        """An independent copy."""
        return PlannedEffects(*(copy(getattr(self, member.name)) for member in fields(self)))


class LocalView:
    """The local state before the changes that are not planned yet. It only reads ``progress``."""

    def __init__(self, local: LocalState, progress: PlannedEffects) -> None:
        self._local = local
        self._log = local.log
        self._tree = local.tree
        self._progress = progress
        self._permission_changes: dict[int, list[int]] = {}

    def pending(self, inode: int) -> list[Item]:
        """The remaining changes of an inode."""
        return [item for item in self._local.own(inode) if item.number not in self._progress.done]

    def will_set_permissions(self, inode: int) -> bool:
        """Whether a remaining change of an inode ``sets_permissions``."""
        if inode not in self._permission_changes:
            found = [item.number for item in self._local.own(inode) if item.sets_permissions]
            self._permission_changes[inode] = found
        return not self._progress.done.issuperset(self._permission_changes[inode])

    def occupant(self, entry: EntryKey) -> int:
        """The inode of a name, or 0."""
        return self._log.inode_before(entry, self._progress.done)

    def entries(self, inode: int) -> list[EntryKey]:
        """The cached names of an inode."""
        candidates = dict.fromkeys(self._candidates(inode))
        return [entry for entry in candidates if self.occupant(entry) == inode]

    def first_entry(self, inode: int, accepts: Callable[[EntryKey], bool]) -> EntryKey | None:
        """The first of ``entries`` that is accepted. It visits no further name."""
        own = (entry for entry in self._candidates(inode) if self.occupant(entry) == inode)
        return next(filter(accepts, own), None)

    def _candidates(self, inode: int) -> Iterator[EntryKey]:
        base = self._progress.bases.get(inode) or self._local.base(inode)
        if base and base.parent:
            yield base.parent, base.name
        yield from self._tree.each_name_of(inode)
        for number in sorted(self._log.trail(inode).own):
            yield from entries_of(self._local.item(number).request)

    def entry(self, inode: int) -> EntryKey | None:
        """A name of an inode, or a former name."""
        for entry in self._candidates(inode):
            if self.occupant(entry) == inode:
                return entry
        base = self._local.base(inode)
        return (base.parent, base.name) if base and base.parent else self._tree.entry(inode)

    def upwards(self, directory: int) -> list[int]:
        """A directory and its cached ancestors."""
        path = [directory]
        while (
            len(path) < DEPTH_MAX and (entry := self.entry(path[-1])) and self._tree.inode(entry[0])
        ):
            path.append(entry[0])
        return path


class Guards:
    """The facts that must still hold when the steps of a plan are applied. The steps themselves
    check the names that they remove or create, and the version that a Publish replaces.

    Guards describe the servers before the first step. So they are made from ``facts``, and an entry
    that a step has changed gets none.
    """

    def __init__(self, facts: Facts) -> None:
        self.by_inode: dict[int, Guard] = {}
        self.watched: dict[int, list[Guard]] = {}
        """See ``Plan.watched``."""
        self.renamed: set[EntryKey] = set()
        """The remote entries that steps have changed."""
        self._facts = facts

    def add(self, now: Attributes, *, contents: bool = False) -> None:
        """Rely on the permissions and names of a remote inode, and perhaps on its contents."""
        seen = self._facts.attributes(now.inode)
        if seen is not None:
            guard = self.by_inode.get(now.inode) or _guard_of(seen, 0)
            self.by_inode[now.inode] = (
                replace(guard, data_version=seen.data_version) if contents else guard
            )

    def add_entry(self, directory: Attributes, name: bytes, found: Attributes | None) -> None:
        """Rely on the remote inode that was ``found`` at an entry, and on its contents."""
        self.add(directory)
        if found is not None:
            self.add(found, contents=True)
        if directory.inode in self.by_inode and (directory.inode, name) not in self.renamed:
            self.by_inode[directory.inode].entries.append((name, found.inode if found else 0))

    def watch(self, change: int, now: Attributes) -> None:
        """Like ``add`` with ``contents``, without taking space in the transaction."""
        seen = self._facts.attributes(now.inode)
        if seen is not None:
            self.watched.setdefault(change, []).append(_guard_of(seen, seen.data_version))


class WorkingCopy:
    """One plan under construction.

    Its state has three lifetimes:

    - ``progress`` overlays the stored state with the results of all steps so far, and can outlast
      the plan. A query reads ``progress`` first, and then the log (local numbers) or ``facts``
      (remote numbers). ``progress.bases`` and ``progress.entries`` also cache what was read.
    - ``guards`` and ``_stated`` belong to the plan. ``_stated`` has the ancestors that earlier
      steps have described, so that later steps omit them.
    - ``_steps``, ``effects`` and ``_rebased`` belong to one outcome; ``finish`` moves them to
      ``outcomes``. ``effects`` repeats, for the journal, the outcome's changes of ``done``,
      ``numbers`` and ``names`` in ``progress``, and the bases of the inodes in ``_rebased``.
    """

    def __init__(
        self,
        local: LocalState,
        numbers: InodeNumbers,
        contents: Callable[[int], Contents | None],
        facts: Facts,
        progress: PlannedEffects,
    ) -> None:
        self.local = local
        self.log = local.log
        self.tree = local.tree
        self.contents = contents
        self.facts = facts
        self.progress = progress
        self.ours = LocalView(local, progress)
        self.to_local = numbers.to_local
        self.outcomes: list[PlannedOutcome] = []
        self.effects = Effects()
        self.guards = Guards(facts)
        self.may_watch = False
        """Whether the change that is being planned can use ``Guards.watch``."""
        self.unit = self.change = self.time_ns = 0
        """The unit, the number and the time of the change that is being planned."""
        self.moment = 0
        """That of the author's view: see `tree/late_updates.py`."""
        self.about_directories: dict[object, Any] = {}
        """Answers of `views.py`, which last until any directory gets other permissions or names."""
        self._numbers = numbers
        self._steps: list[Step] = []
        self._rebased: dict[int, None] = {}
        self._stated: dict[int, Ancestor] = {}

    def finish(self) -> None:
        """Complete an outcome. Its effects are recorded together with its last step."""
        for inode in self._rebased:
            now = self.remote(inode)
            base = self.base(inode)
            parent, name = self.ours.entry(inode) or (base.parent, base.name)
            is_same = now is not None and self.permissions(now) == self.base_permissions(inode)
            self.effects.bases.append((replace(base, parent=parent, name=name), is_same))
        self.outcomes.append(PlannedOutcome(self.unit, self._steps, self.effects))
        self._steps, self.effects, self._rebased = [], Effects(), {}

    def consume(self, items: Iterable[Item]) -> None:
        """Let changes leave the log with this outcome."""
        for item in [item for item in items if item.number not in self.progress.done]:
            self.progress.done.add(item.number)
            self.effects.changes.append(item.number)
            self.changes(item.subject, item.change.displaced)

    def changes(self, *inodes: int) -> None:
        """Note that the permissions or the names of inodes change in any view."""
        if self.about_directories and any(
            self.local.is_kind(one, Kind.DIRECTORY) for one in inodes
        ):
            self.about_directories.clear()

    # --- the local state after all changes

    def last(self, inode: int) -> tuple[Attributes, Xattrs]:
        """The local state of an inode after all changes."""
        known = self.tree.require(inode)
        if not self.tree.has_xattrs(known):
            return known.attributes(), self.base(inode).xattrs
        return known.attributes(), self.tree.xattrs(inode) if known.xattrs else {}

    def last_permissions(self, inode: int) -> Permissions:
        """The local permissions of an inode after all changes."""
        return self._as_read(inode, Permissions.of(*self.last(inode)))

    def _as_read(self, inode: int, permissions: Permissions) -> Permissions:
        """An ACL that is not cached, or is older than the cached attributes, counts as known only
        while the inode is unchanged."""
        known = self.tree.inode(inode)
        if known is None or not known.xattrs:
            return permissions
        seen = _stored_base(self.local, None, inode).attributes
        if self.tree.xattrs_at(inode) in (NO_VERSION, seen.change):
            return permissions
        now = self.remote(inode) and self.facts.attributes(self.number(inode))
        is_same = now and _guard_of(seen, 0).admits(now)
        return permissions if is_same else permissions._replace(access_acl=None, unread_acl=inode)

    # --- the bases

    def base(self, inode: int) -> Base:
        """The state of an inode on which its remaining changes are based."""
        if inode not in self.progress.bases:
            base = _stored_base(self.local, self.contents(inode), inode)
            now = self.remote(inode)
            if now is not None and was_only_invalidated(base.attributes, now):
                base = replace(
                    base, attributes=replace(base.attributes, data_version=now.data_version)
                )
            if now is not None and base.attributes.has_xattrs and not base.xattrs:  # not cached
                base = replace(base, xattrs=self.xattrs(now))
            self.progress.bases[inode] = base
        return self.progress.bases[inode]

    def base_permissions(self, inode: int) -> Permissions:
        """The permissions of ``base``."""
        base = self.base(inode)
        return self._as_read(inode, Permissions.of(base.attributes, base.xattrs))

    def rebase(self, inode: int, **values: Any) -> None:
        """Change attributes of a base."""
        base = self.base(inode)
        self.progress.bases[inode] = replace(base, attributes=replace(base.attributes, **values))
        self._rebased[inode] = None

    def diverge(self, *directories: int) -> None:
        """Note that directories retain remote entries which the log has removed or replaced. No
        conflict need be listed there, so they count as changed, and get no more readers."""
        self.effects.diverged += directories
        for directory in directories:
            if self.tree.inode(directory) and self.remote(directory):
                self.rebase(directory, data_version=NO_VERSION)

    def retain_restriction(self, item: Item) -> None:
        """Note that a change is not applied. If it takes readers away, or decides whom a later mode
        admits, its author's later changes may rely on that. So it enters the base, and thus stays
        in the local tree."""
        inode, request = item.subject, item.request
        if not (item.sets_permissions and (now := self.remote(inode))):
            return
        theirs, meant = self.permissions(now), self.base_permissions(inode).after(request)
        if theirs.exceeds(meant) or not theirs.has_classes_of(meant):
            self.rebase(inode, mode=meant.mode, uid=meant.uid, gid=meant.gid)
            self._rebase_xattr(inode, acl.ACCESS, meant.access_acl)

    def _rebase_xattr(self, inode: int, name: bytes, value: bytes | None) -> None:
        xattrs = with_xattr(self.base(inode).xattrs, name, value)
        self.rebase(inode, has_xattrs=bool(xattrs))
        self.progress.bases[inode] = replace(self.base(inode), xattrs=xattrs)

    def bind(self, inode: int, now: Attributes | None) -> None:
        """Let a local inode stand for another remote inode, or for none."""
        self.changes(inode)
        self.progress.numbers[inode] = number = 0 if now is None else now.inode
        self.effects.numbers.append((inode, number))
        if now is not None:
            self.progress.bases[inode] = Base(replace(now, inode=inode), xattrs=self.xattrs(now))
            self._rebased[inode] = None

    def remote_name(self, entry: EntryKey) -> bytes:
        """The name that stands for a local name on the servers."""
        return self.progress.names.get(entry) or self.log.remote_name(*entry)

    def set_remote_name(self, entry: EntryKey, name: bytes) -> None:
        """Change ``remote_name``."""
        if name != self.remote_name(entry):
            self.progress.names[entry] = name
            self.effects.names.append((*entry, name))

    # --- the remote state

    def number(self, inode: int) -> int:
        """The remote number of an inode; 0: the servers do not know the inode."""
        if inode in self.progress.numbers:
            return self.progress.numbers[inode]
        return self._numbers.existing(inode)

    def remote(self, inode: int) -> Attributes | None:
        """The remote inode for which a local one stands, if it has a name."""
        return self.attributes(self.number(inode))

    def existing(self, inode: int) -> Attributes:
        """Like ``remote``, for an inode that is known to exist."""
        now = self.remote(inode)
        assert now is not None, f"inode {inode} is on the servers"
        return now

    def attributes(self, number: int) -> Attributes | None:
        """The inode with a remote number, if it has a name."""
        if not number:
            return None
        now = self.progress.inodes.get(number) or self.facts.ask((Ask.ATTRIBUTES, number), None)
        return now if now is not None and now.links else None

    def lookup(self, entry: EntryKey, name: bytes = b"") -> Attributes | None:
        """The remote inode at a local entry, or under another ``name`` beside it."""
        directory = self.remote(entry[0])
        if directory is None:
            return None
        key = directory.inode, name or self.remote_name(entry)
        if key not in self.progress.entries and directory.inode not in self.progress.created:
            in_base = self._numbers.to_remote(self.log.inode_before((entry[0], key[1])))
            self.progress.entries[key] = self.facts.entry(key, in_base)
        return self.attributes(self.progress.entries.get(key, 0))

    def is_at(self, inode: int, entry: EntryKey) -> bool:
        """Whether an inode has a local entry on the servers too."""
        found = self.lookup(entry)
        return found is not None and found.inode == self.number(inode)

    def shared_entry(self, inode: int) -> EntryKey | None:
        """The first local name that an inode has on the servers too."""
        return self.ours.first_entry(inode, partial(self.is_at, inode))

    def xattrs(self, now: Attributes) -> Xattrs:
        """The extended attributes of a remote inode."""
        if now.inode in self.progress.xattrs or not now.has_xattrs:
            return self.progress.xattrs.get(now.inode, {})
        base = self.local.base(self.to_local(now.inode))
        if base is not None and base.xattrs and base.attributes.change == now.change:
            return base.xattrs
        return self.facts.ask((Ask.XATTRS, now.inode), {})

    def permissions(self, now: Attributes) -> Permissions:
        """The permissions of a remote inode."""
        return Permissions.of(now, self.xattrs(now))

    def is_changed(self, inode: int) -> bool:
        """Whether another client has changed the data or the entries of an existing inode."""
        now = self.remote(inode)
        return now is not None and now.data_version != self.base(inode).attributes.data_version

    def guard_entry(self, entry: EntryKey) -> None:
        """Rely on the remote inode at a local entry, and on its contents."""
        self.guards.add_entry(self.existing(entry[0]), self.remote_name(entry), self.lookup(entry))


def with_xattr(xattrs: Xattrs, name: bytes, value: bytes | None) -> Xattrs:
    return {key: stored for key, stored in {**xattrs, name: value}.items() if stored is not None}


def _guard_of(seen: Attributes, data_version: int) -> Guard:
    return Guard(seen.inode, seen.change - seen.data_version, data_version, [])


def is_unchanged(local: LocalState, cached: Contents | None, inode: int, now: Attributes) -> bool:
    """Whether a remote file has the contents on which the local file is based."""
    base = _stored_base(local, cached, inode).attributes
    return now.data_version == base.data_version or was_only_invalidated(base, now)


def _stored_base(local: LocalState, cached: Contents | None, inode: int) -> Base:
    if (base := local.base(inode)) is not None:
        return base
    known = local.tree.require(inode).attributes()
    if cached is not None and 0 < cached.version < known.data_version:
        known = replace(known, data_version=cached.version)
    return Base(known, xattrs=local.tree.xattrs(inode))
