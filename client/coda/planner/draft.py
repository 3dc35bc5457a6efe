"""The planner's working copy: the remote state and the bases, as the steps so far leave them.

``Draft`` reads ``Facts``, and produces a ``PlannedOutcome`` for each change. Its arguments are
local inode numbers and entries. Remote inodes are passed as their attributes.

Each step that can give data more readers passes the privacy gate (`merge/gate.py`). A rule that has
a better outcome than a refusal asks first, with the methods that end in ``objection``.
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
from ....fs.errors import Code, TideError
from ....fs.messages.meta import (
    Change,
    Link,
    Publish,
    RemoveDirectory,
    RemoveXattr,
    Rename,
    SetAttributes,
    SetXattr,
    Unlink,
)
from ....fs.messages.modlog import Ancestor, Guard
from ...merge.gate import Objection
from ...merge.permissions import Permissions
from ..disconnected.conflicts import Conflict, RemoteEntry
from ..disconnected.inode_numbers import InodeNumbers
from ..tree.records import Base, EntryKey, entries_of
from ..tree.tree import DEPTH_MAX, NO_VERSION, decoded
from .facts import Ask, Facts
from .units import Item, LocalState
from .views import gate_of


class ExposureError(TideError):
    """The gate objects to a step. Unless a rule handles that, the change is listed as refused."""

    def __init__(self, objection: Objection) -> None:
        super().__init__(Code.ACCESS_DENIED, objection.cause)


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

    def copy(self) -> "PlannedEffects":
        """An independent copy."""
        return PlannedEffects(*(copy(getattr(self, member.name)) for member in fields(self)))


class LocalView:
    """The local state before the changes that are not planned yet. It only reads ``progress``."""

    def __init__(self, local: LocalState, progress: PlannedEffects) -> None:
        self._local = local
        self._log = local.log
        self._tree = local.tree
        self._progress = progress

    def pending(self, inode: int) -> list[Item]:
        """The remaining changes of an inode."""
        return [item for item in self._local.own(inode) if item.number not in self._progress.done]

    def occupant(self, entry: EntryKey) -> int:
        """The inode of a name, or 0."""
        return self._log.inode_before(entry, self._progress.done)

    def entries(self, inode: int) -> list[EntryKey]:
        """The cached names of an inode."""
        candidates = dict.fromkeys(self._candidates(inode))
        return [entry for entry in candidates if self.occupant(entry) == inode]

    def _candidates(self, inode: int) -> Iterator[EntryKey]:
        base = self._progress.bases.get(inode) or self._local.base(inode)
        if base and base.parent:
            yield base.parent, base.name
        yield from self._tree.names_of(inode)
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


class Draft:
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
        self._numbers = numbers
        self._steps: list[Step] = []
        self._rebased: dict[int, None] = {}
        self._stated: dict[int, Ancestor] = {}
        self.gate = gate_of(self)
        self._passed: set[tuple[object, ...]] = set()
        """What the gate has let pass, by change."""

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
        numbers = [item.number for item in items if item.number not in self.progress.done]
        self.progress.done.update(numbers)
        self.effects.changes += numbers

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
        """The remote ACL stands in for one that is not cached only while the inode is unchanged."""
        known = self.tree.inode(inode)
        if known is None or self.tree.has_xattrs(known):
            return permissions
        seen = _stored_base(self.local, None, inode).attributes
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
        """Note that a change is not applied. If it takes readers away, its author's later changes
        may rely on that, so it enters the base, and thus stays in the local tree."""
        inode, request = item.subject, item.request
        if not (item.sets_permissions and (now := self.remote(inode))):
            return
        meant = self.base_permissions(inode).after(request)
        if self.permissions(now).exceeds(meant):
            self.rebase(inode, mode=meant.mode, uid=meant.uid, gid=meant.gid)
            self._rebase_xattr(inode, acl.ACCESS, meant.access_acl)

    def _rebase_xattr(self, inode: int, name: bytes, value: bytes | None) -> None:
        xattrs = _with_xattr(self.base(inode).xattrs, name, value)
        self.rebase(inode, has_xattrs=bool(xattrs))
        self.progress.bases[inode] = replace(self.base(inode), xattrs=xattrs)

    def bind(self, inode: int, now: Attributes | None) -> None:
        """Let a local inode stand for another remote inode, or for none."""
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

    # --- the gate

    def data_objection(self, inode: int, holder: int = 0) -> Objection | None:
        """Against the data of a file in its remote inode, or in that of ``holder``."""
        return self._noted(self.gate.data(inode, holder=holder), "data", inode)

    def whole_objection(self, inode: int, own: Permissions, directory: int) -> Objection | None:
        """Against a file that gets all its data and the permissions ``own`` at once. The caller
        may continue with these permissions, or after an objection with access only for the owner.
        ``directory``: that of a new inode, or 0."""
        self._passed.update((self.change, kind, inode) for kind in ("data", "permissions"))
        is_file = self.local.is_kind(inode, Kind.FILE)
        return self.gate.data(inode, own=own, directory=directory) if is_file else None

    def name_objection(self, inode: int, target: int) -> Objection | None:
        """Against a name for an existing inode in the directory ``target``."""
        present = (entry[0] for entry in self.ours.entries(inode) if self.is_at(inode, entry))
        moved = entries_of(self.local.item(self.change).request)[0]
        source = moved[0] if self.is_at(inode, moved) else next(present, 0)
        return self._noted(self.gate.name(inode, source, target), "name", inode, target)

    def _noted(self, objection: Objection | None, *request: object) -> Objection | None:
        (self._passed.discard if objection else self._passed.add)((self.change, *request))
        return objection

    def _require(self, ask: Callable[[], Objection | None], *request: object) -> None:
        if (self.change, *request) not in self._passed and (objection := ask()):
            raise ExposureError(objection)

    def _require_permissions(self, request: SetAttributes | SetXattr | RemoveXattr) -> None:
        gate, inode = self.gate, request.inode
        own, meant = (
            view.permissions(inode).after(request) for view in (gate.servers, gate.author)
        )
        self._require(partial(gate.permissions, inode, own, meant), "permissions", inode)

    # --- steps

    def _step(self, request: Change[Any], inode: int = 0) -> None:
        self._steps.append(Step(self.change, self.time_ns, request, inode))

    def take_name(self, request: RemoveDirectory | Unlink, gone: Attributes) -> None:
        """Add a removal. The caller describes its result."""
        self._step(request, gone.inode)

    def give_names(self, request: Link | Rename, *arrivals: tuple[int, int]) -> None:
        """Add a request that gives inodes names in directories. The caller describes its result."""
        for arrival in arrivals:
            self._require(partial(self.name_objection, *arrival), "name", *arrival)
        self._step(request, self.number(arrivals[0][0]) if isinstance(request, Rename) else 0)

    def state_deletion(self, inode: int, directory: int) -> None:
        """Let the last step, which deletes a name of an inode, state the local permissions."""
        deletions = self.log.deletions
        packed = self.local.item(self.change).change.ancestors
        seen: list[Ancestor] = decoded(list[Ancestor], packed) if packed else []
        if not seen or seen[0].inode != directory:
            seen = deletions.ancestors(directory)
        if known := self.tree.inode(inode):
            seen.append(deletions.described(known, directory))
        remote = (
            replace(
                ancestor,
                inode=self.number(ancestor.inode),
                parent=self.number(ancestor.parent) or ancestor.parent,
            )
            for ancestor in seen
        )
        news = tuple(
            ancestor
            for ancestor in remote
            if ancestor.inode and self._stated.get(ancestor.inode) != ancestor
        )
        self._stated.update((ancestor.inode, ancestor) for ancestor in news)
        self._steps[-1] = self._steps[-1]._replace(ancestors=news)

    def update(self, inode: int, **values: Any) -> None:
        """Change attributes of an inode on the servers and in its base."""
        self.rebase(inode, **values)
        self._update_remote(self.existing(inode), **values)

    def _update_remote(self, now: Attributes, **values: Any) -> None:
        self.guards.add(now)
        self.progress.inodes[now.inode] = replace(now, **values)

    def add_links(self, inode: int, count: int) -> None:
        """Describe a step that gives an inode a name (1), moves one (0) or removes one (-1)."""
        now = self.existing(inode)
        before = self.base(inode).attributes
        is_gone = now.kind is Kind.DIRECTORY and count < 0
        self.rebase(inode, links=0 if is_gone else max(0, before.links + count))
        self._update_remote(now, links=0 if is_gone else now.links + count)

    def set_entry(self, entry: EntryKey, inode: int) -> None:
        """Describe a step that gives an entry to an inode, or frees it (0)."""
        now = self.existing(entry[0])
        added = 1 if inode else 0
        removed = 0 if self.lookup(entry) is None else 1
        values = {"data_version": now.data_version + 1, "size": now.size + added - removed}
        self.rebase(entry[0], **({} if self.is_changed(entry[0]) else values))
        self._update_remote(now, **values)
        self.guards.renamed.add(key := (now.inode, self.remote_name(entry)))
        self.progress.entries[key] = self.number(inode)

    def create(self, inode: int, entry: EntryKey, request: Any) -> None:
        """Create the remote inode for a local one, with the permissions that the servers derive
        (``make_inode`` in `metaserver/state/operations/`)."""
        directory = self.existing(entry[0])
        made = self.last(inode)[0]
        number = self.progress.next_inode
        self.progress.next_inode = self.progress.next_inode + 1
        self._step(replace(request, parent=directory.inode, name=self.remote_name(entry)), number)
        is_directory = made.kind is Kind.DIRECTORY
        inherited = directory.mode & acl.SET_GROUP_ID
        initial = acl.InitialPermissions(made.mode, None, None)
        if made.kind is not Kind.SYMLINK:
            default = self.xattrs(directory).get(acl.DEFAULT)
            initial = acl.initial_permissions(
                request.mode | inherited if is_directory else request.mode,
                request.umask,
                acl.decode(default) if default else None,
                is_directory=is_directory,
            )
        acls = zip(acl.NAMES, initial[1:], strict=True)
        self.progress.xattrs[number] = {
            name: acl.encode(access_list) for name, access_list in acls if access_list
        }
        self.progress.created[number] = directory.inode
        self.progress.inodes[number] = made = replace(
            made,
            inode=number,
            mode=initial.mode,
            links=2 if is_directory else 1,
            uid=request.uid,
            gid=directory.gid if inherited else request.gid,
            size=made.size if made.kind is Kind.SYMLINK else 0,
            change=FIRST_VERSION,
            data_version=FIRST_VERSION,
        )
        self.bind(inode, made)
        self.set_entry(entry, inode)

    def set_attributes(self, request: SetAttributes) -> None:
        """Change attributes. Only an owner may state a time, so the time of the change is sent as
        "now" (utimensat(2))."""
        inode = request.inode
        mode = request.mode
        if (mode, request.uid, request.gid) != (None, None, None):
            self._require_permissions(request)
        xattrs = self.xattrs(self.existing(request.inode))
        values = {
            attribute: getattr(request, attribute)
            for attribute in ("mode", "uid", "gid", "atime_ns", "mtime_ns")
        }
        self.update(
            inode, **{attribute: value for attribute, value in values.items() if value is not None}
        )
        if mode is not None and acl.ACCESS in xattrs:
            self._note_xattr(
                inode, acl.ACCESS, acl.encode(acl.with_mode(acl.decode(xattrs[acl.ACCESS]), mode))
            )
        if request.atime_ns == self.time_ns:
            request = replace(request, atime_ns=None, atime_now=True)
        if request.mtime_ns == self.time_ns:
            request = replace(request, mtime_ns=None, mtime_now=True)
        self._step(replace(request, inode=self.number(inode)))

    def set_xattr(self, request: SetXattr | RemoveXattr) -> None:
        """Set or remove an extended attribute."""
        inode = request.inode
        value = None
        self.update(inode)
        if isinstance(request, SetXattr):
            request, value = replace(request, flags=0), request.value
        if request.name == acl.ACCESS:
            self._require_permissions(request)
            after = self.permissions(self.existing(inode)).after(request)
            self.update(inode, mode=after.mode)
            value = after.access_acl
        self._note_xattr(inode, request.name, value)
        self._step(replace(request, inode=self.number(inode)))

    def _note_xattr(self, inode: int, name: bytes, value: bytes | None) -> None:
        now = self.existing(inode)
        self.progress.xattrs[now.inode] = _with_xattr(self.xattrs(now), name, value)
        self._rebase_xattr(inode, name, value)

    def publish(self, inode: int, *, appends: bool = False) -> None:
        """Send the newest data of a file, which completes all its logged writes. ``appends``: add
        the unsent data to another client's version, which the base then still lacks."""
        self._require(partial(self.data_objection, inode), "data", inode)
        now = self.existing(inode)
        cached = self.contents(inode)
        mtime_ns = self.last(inode)[0].mtime_ns
        assert cached is not None, f"inode {inode} is cached"
        if cached.changed and cached.mtime_ns is not None:
            mtime_ns = cached.mtime_ns
        start = self.base(inode).attributes.size if appends else None
        size = cached.size if start is None else now.size + cached.size - start
        unlogged_ns = (cached.written_ns or 0) if cached.changed else 0
        written_ns = max(self.last(inode)[0].ctime_ns, unlogged_ns)
        time_ns = max(self.time_ns, unlogged_ns)
        request = Publish(now.inode, 0, size, mtime_ns, now.data_version, written_ns)
        self._steps.append(Step(self.change, time_ns, request, 0, inode, start))
        values = {"size": size, "mtime_ns": mtime_ns, "data_version": now.data_version + 1}
        self.rebase(inode, **({"size": cached.size} if appends else values))
        self._update_remote(now, **values)
        self.consume_writes(inode)

    def consume_writes(self, inode: int) -> None:
        """Let the logged writes of a file leave the log."""
        self.consume(map(self.local.item, self.log.trail(inode).stores))


def _with_xattr(xattrs: Xattrs, name: bytes, value: bytes | None) -> Xattrs:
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
